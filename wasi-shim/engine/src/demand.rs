//! Counts the containers that need each wasm file, so that no file is optimized for nobody.
//!
//! The count is by digest and not by module: replicas, and applications on one interpreter, wait for the same compiler.

use std::time::Duration;

use ahash::AHashMap;
use tokio::sync::watch;

/// The number of [`FileDemand`]s for each digest. None is zero.
type Counts = AHashMap<String, usize>;

#[derive(Default)]
pub struct Demands(watch::Sender<Counts>);

/// A container's need for the faster code of a wasm file. It ends when this is dropped.
pub struct FileDemand {
    counts: watch::Sender<Counts>,
    digest: String,
}

impl Demands {
    pub fn add(&self, digest: &str) -> FileDemand {
        self.0.send_modify(|counts| *counts.entry(digest.to_owned()).or_default() += 1);
        FileDemand { counts: self.0.clone(), digest: digest.to_owned() }
    }

    /// Waits until the file has been without demand for `grace`.
    pub async fn until_unneeded(&self, digest: &str, grace: Duration) {
        let mut counts = self.0.subscribe();
        loop {
            let _ = counts.wait_for(|counts| !counts.contains_key(digest)).await;
            let needed_again = counts.wait_for(|counts| counts.contains_key(digest));
            if tokio::time::timeout(grace, needed_again).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for FileDemand {
    fn drop(&mut self) {
        self.counts.send_modify(|counts| match counts.get_mut(&self.digest) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.remove(&self.digest);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_file_is_needed_until_its_last_container_is_gone() {
        let demands = Demands::default();
        let (first, second, _other) = (demands.add("a"), demands.add("a"), demands.add("b"));
        let mut unneeded = pin!(demands.until_unneeded("a", Duration::ZERO));
        drop(first);
        assert!(poll!(&mut unneeded).is_pending());
        assert_eq!(demands.0.borrow().get("a"), Some(&1));
        drop(second);
        unneeded.await;
        assert_eq!(demands.0.borrow().len(), 1);
    }
}
