//! The compiled regular expressions of schemas, shared by all definitions.
//!
//! Each takes up to about 100 KiB, and definitions repeat a few of them in many fields, versions and kinds.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use regex::Regex;

/// The patterns that are in use, by their text. Locked for a look-up, not while compiling.
static IN_USE: Mutex<BTreeMap<String, Weak<Pattern>>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
pub struct Pattern {
    pub text: String,
    pub regex: Regex,
}

impl Pattern {
    /// Compiles `text`, unless a schema already uses it.
    ///
    /// # Errors
    /// The text is not a valid regular expression.
    pub fn shared(text: &str) -> Result<Arc<Self>, String> {
        let known = IN_USE.lock().get(text).and_then(Weak::upgrade);
        if let Some(known) = known {
            return Ok(known);
        }
        let regex = naru_cel::pattern::compile(text).map_err(|error| error.to_string())?;
        let pattern = Arc::new(Self { text: text.to_owned(), regex });
        IN_USE.lock().insert(text.to_owned(), Arc::downgrade(&pattern));
        Ok(pattern)
    }
}

impl Drop for Pattern {
    fn drop(&mut self) {
        let mut in_use = IN_USE.lock();
        // Another thread may have compiled the same text again.
        if in_use.get(&self.text).is_some_and(|known| known.strong_count() == 0) {
            in_use.remove(&self.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_shared_until_its_last_user_is_dropped() {
        let text = "^only in this test$";
        let (first, second) = (Pattern::shared(text).unwrap(), Pattern::shared(text).unwrap());
        assert!(Arc::ptr_eq(&first, &second));
        drop((first, second));
        assert!(!IN_USE.lock().contains_key(text));
    }
}
