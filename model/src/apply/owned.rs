//! The fields of one manager, cached together with their JSON text.
//!
//! Nearly every write reads them and few writes change them, and pods of one ReplicaSet mostly have the same
//! ones. So each thread caches the texts that it parsed last, and unchanged fields are written back as the
//! text that was read.

use std::{cell::RefCell, collections::VecDeque, ops::Deref, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use serde_json::value::RawValue;

use super::Fields;

/// The number of JSON texts that each thread caches.
const REMEMBERED: usize = 16;
/// The maximum size of a cached field set, in bytes of JSON.
const LONGEST: usize = 16 << 10;

thread_local! {
    static RECENT: RefCell<VecDeque<Owned>> = const { RefCell::new(VecDeque::new()) };
}

/// The fields that one manager owns, shared copy-on-write.
#[derive(Debug, Clone, Default)]
pub(super) struct Owned {
    fields: Arc<Fields>,
    /// The JSON that the fields were parsed from; `None` after a change.
    text: Option<Arc<RawValue>>,
}

impl Owned {
    pub fn add(&mut self, other: Fields) {
        if !self.fields.has_all(&other) {
            self.changed().add(other);
        }
    }

    pub fn subtract(&mut self, other: &Fields) {
        if !self.fields.is_disjoint(other) {
            self.changed().subtract(other);
        }
    }

    /// Drops the original text, which may not be in this server's format.
    pub fn forget_text(&mut self) {
        self.text = None;
    }

    fn changed(&mut self) -> &mut Fields {
        self.text = None;
        Arc::make_mut(&mut self.fields)
    }

    fn read(text: &RawValue) -> serde_json::Result<Self> {
        let is_it = |known: &&Self| known.text.as_ref().is_some_and(|known| known.get() == text.get());
        if let Some(known) = RECENT.with_borrow(|recent| recent.iter().find(is_it).cloned()) {
            return Ok(known);
        }
        let fields = serde_json::from_str(text.get())?;
        let owned = Self { fields: Arc::new(fields), text: Some(text.to_owned().into()) };
        if text.get().len() <= LONGEST {
            RECENT.with_borrow_mut(|recent| {
                recent.truncate(REMEMBERED - 1);
                recent.push_front(owned.clone());
            });
        }
        Ok(owned)
    }
}

impl Deref for Owned {
    type Target = Fields;
    fn deref(&self) -> &Fields {
        &self.fields
    }
}

impl From<Fields> for Owned {
    fn from(fields: Fields) -> Self {
        Self { fields: Arc::new(fields), text: None }
    }
}

impl PartialEq for Owned {
    fn eq(&self, other: &Self) -> bool {
        self.fields == other.fields
    }
}

impl Eq for Owned {}

impl Serialize for Owned {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.text {
            Some(text) => text.serialize(serializer),
            None => self.fields.serialize(serializer),
        }
    }
}

/// Works with `serde_json` reading from text only, because it borrows the raw JSON.
impl<'de> Deserialize<'de> for Owned {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::read(<&RawValue>::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_managed_fields_are_written_byte_for_byte() {
        let text = r#"{"f:spec":{".":{},"f:a":{}},"f:status":{}}"#;
        let read = || serde_json::from_str::<Owned>(text).expect("fields");
        let write = |owned: &Owned| serde_json::to_string(owned).expect("JSON");
        let (mut one, other) = (read(), read());
        assert!(Arc::ptr_eq(&one.fields, &other.fields), "it was read once");
        one.add(Fields::of_paths(["spec.a"]));
        one.subtract(&Fields::of_paths(["spec.b", "spec.a.b"]));
        assert!(one.text.is_some() && write(&one) == text);

        one.add(Fields::of_paths(["spec.b"]));
        assert_eq!(write(&one), r#"{"f:spec":{".":{},"f:a":{},"f:b":{}},"f:status":{}}"#);
        one.subtract(&Fields::of_paths(["status", "spec"]));
        assert_eq!(write(&one), r#"{"f:spec":{"f:a":{},"f:b":{}}}"#);
        assert_eq!((write(&other), write(&read())), (text.into(), text.into()), "others are as they were");
    }
}
