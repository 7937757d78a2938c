//! Remembers with which credentials images were pulled, so that a pod cannot run a private image only because the node has it.
//!
//! As kubelet's policy `NeverVerifyPreloadedImages` (KEP-2535): a pod without such credentials has to pull the image itself, which
//! downloads nothing but the manifest. Images without a record, such as imported ones, are for all pods.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use k8s_cri::v1 as cri;
use naru_model::image_name;
use sha2::{Digest as _, Sha256};

/// The credentials that are remembered for one image. The oldest are forgotten first.
const MAX_CREDENTIALS: usize = 100;
/// Stands for a pull without credentials.
const ANYBODY: &str = "anybody";

pub struct PullRecords {
    file: PathBuf,
    /// Held for a few lines.
    state: Mutex<State>,
    /// Held while the file is written.
    writing: tokio::sync::Mutex<()>,
}

struct State {
    /// The hashes of credentials, by image id.
    records: BTreeMap<String, Vec<String>>,
    /// The repository of each pull with credentials that is under way. Its image arrives before its record.
    pulling: Vec<String>,
}

/// A pull with credentials that is under way.
pub struct PrivatePull<'a> {
    records: &'a PullRecords,
    repository: String,
}

impl PullRecords {
    pub fn open(file: PathBuf) -> Self {
        let read = fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let records = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::error!(file = %file.display(), %error, "all pods may use the images that this node has");
            }
            BTreeMap::new()
        });
        Self {
            file,
            state: Mutex::new(State { records, pulling: Vec::new() }),
            writing: tokio::sync::Mutex::default(),
        }
    }

    /// Whether a pod with these credentials may use the image without asking its registry.
    pub fn allow(&self, image: &cri::Image, credentials: &[cri::AuthConfig]) -> bool {
        let state = self.state();
        let Some(known) = state.records.get(&image.id) else {
            let is_arriving =
                |name: &String| state.pulling.iter().any(|own| own == image_name::repository(name));
            return !image.repo_digests.iter().any(is_arriving);
        };
        credentials.iter().map(Some).chain([None]).any(|auth| known.contains(&hash(auth)))
    }

    pub fn begin_private_pull(&self, image: &str) -> PrivatePull<'_> {
        let repository = image_name::repository(image).to_owned();
        self.state().pulling.push(repository.clone());
        PrivatePull { records: self, repository }
    }

    /// The ids of the images that have a record.
    pub fn ids(&self) -> Vec<String> {
        self.state().records.keys().cloned().collect()
    }

    /// Records a pull, and forgets the images that are `gone`.
    ///
    /// # Errors
    /// The file cannot be written. The record holds until the agent ends.
    pub async fn add(&self, id: &str, auth: Option<&cri::AuthConfig>, gone: &[String]) -> io::Result<()> {
        let _turn = self.writing.lock().await;
        let bytes = {
            let (mut state, hash) = (self.state(), hash(auth));
            state.records.retain(|known, _| !gone.contains(known));
            let known = state.records.entry(id.to_owned()).or_default();
            if known.contains(&hash) || known.iter().any(|other| other == ANYBODY) {
                return Ok(());
            }
            known.push(hash);
            known.drain(..known.len().saturating_sub(MAX_CREDENTIALS));
            serde_json::to_vec(&state.records)?
        };
        let (file, new) = (self.file.clone(), self.file.with_extension("new"));
        let write = move || {
            let mut options = fs::File::options();
            let mut written = options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
            written.write_all(&bytes)?;
            written.sync_all()?;
            fs::rename(new, file)
        };
        tokio::task::spawn_blocking(write).await?
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for PrivatePull<'_> {
    fn drop(&mut self) {
        let pulling = &mut self.records.state().pulling;
        if let Some(at) = pulling.iter().position(|other| *other == self.repository) {
            pulling.swap_remove(at);
        }
    }
}

fn hash(auth: Option<&cri::AuthConfig>) -> String {
    let Some(auth) = auth else { return ANYBODY.to_owned() };
    let parts =
        [&auth.server_address, &auth.username, &auth.password, &auth.identity_token, &auth.registry_token];
    hex::encode(Sha256::digest(serde_json::json!(parts).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(password: &str) -> cri::AuthConfig {
        cri::AuthConfig { username: "ann".into(), password: password.into(), ..Default::default() }
    }

    fn image() -> cri::Image {
        cri::Image {
            id: "sha256:aa".into(),
            repo_digests: vec!["example.com/web@sha256:aa".into()],
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn a_private_image_needs_its_credentials_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || PullRecords::open(dir.path().join("pulls.json"));
        assert!(open().allow(&image(), &[]));
        open().add("sha256:aa", Some(&login("right")), &[]).await.unwrap();
        assert!(open().allow(&image(), &[login("wrong"), login("right")]));
        assert!(!open().allow(&image(), &[login("wrong")]) && !open().allow(&image(), &[]));
        open().add("sha256:aa", None, &[]).await.unwrap();
        assert!(open().allow(&image(), &[]));
        open().add("sha256:bb", None, &["sha256:aa".into()]).await.unwrap();
        assert_eq!(open().ids(), ["sha256:bb"]);
    }

    #[test]
    fn an_image_that_has_arrived_before_its_record_is_not_for_all() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::open(dir.path().join("pulls.json"));
        let pull = records.begin_private_pull("example.com/web:v1");
        assert!(!records.allow(&image(), &[]));
        drop(pull);
        assert!(records.allow(&image(), &[]));
    }
}
