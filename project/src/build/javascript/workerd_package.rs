//! The makers' package with workerd's binary. npm fetches it once for all of a user's projects.
//!
//! The package's archive is itself a layer of the image, so all applications share it.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::read::GzDecoder;
use naru_oci_fallback::{PackedLayer, content_digest};
use sha2::{Digest as _, Sha512};
use tokio::process::Command;

use crate::{build::process, user_cache};

/// Before it is raised, the new version must open the objects in `tests/projects/objects/stored`.
pub const VERSION: &str = "1.20270101.1";
/// The compatibility date of [`VERSION`].
pub const DATE: &str = "2027-01-01";
/// For each processor, the package, and its `integrity` in npm's registry.
const PACKAGES: [(&str, &str, &str); 2] = [
    (
        "amd64",
        "@cloudflare/workerd-linux-64",
        "sha512-eaGzrwrSu5cyheX8LfOhHhEXX987i5PsKqj6U1jALPylwmZ65ThG4YakxLTSHLPAcJQsDE+cTiQWcg4k5zoyOA==",
    ),
    (
        "arm64",
        "@cloudflare/workerd-linux-arm64",
        "sha512-Q9BqrZI2yUSMaTOaeajsrh8KRaCQ8lMxdOp24ITfE5LLotx+dgW8VQXhk/Yd+EgRdEtSfbwVeIOMxDwWWBg1ew==",
    ),
];
const ARCHIVE: &str = "package.tgz";
/// The file with the digest of the archive after decompression.
const DIFF_ID: &str = "diff-id";
/// In the archive.
const BINARY: &str = "package/bin/workerd";

/// A verified package in the user's cache.
pub struct Package {
    dir: PathBuf,
    integrity: &'static str,
}

#[derive(Debug, thiserror::Error)]
enum PackageError {
    #[error("workerd is only for amd64 and arm64, and not for {0:?}")]
    Architecture(String),
    #[error("{0} does not have the checksum of the makers' release: check the registry in npm's settings")]
    Checksum(String),
}

impl Package {
    pub async fn fetch(architecture: &str) -> anyhow::Result<Self> {
        let known = PACKAGES.into_iter().find(|(known, ..)| *known == architecture);
        let (_, name, integrity) = known.ok_or_else(|| PackageError::Architecture(architecture.into()))?;
        let cache = user_cache::dir("workerd")?;
        let (dir, release) = (cache.join(format!("{VERSION}-{architecture}")), format!("{name}@{VERSION}"));
        if !dir.join(DIFF_ID).is_file() {
            eprintln!("naru: fetching workerd {VERSION}, once for all projects");
            let unwritable =
                || format!("cannot write {}: set XDG_CACHE_HOME to another directory", cache.display());
            let work = fs::create_dir_all(&cache)
                .and_then(|()| tempfile::tempdir_in(&cache))
                .with_context(unwritable)?;
            let mut npm = Command::new("npm");
            npm.args(["pack", "--ignore-scripts", "--loglevel=error", &release]).current_dir(work.path());
            let file = process::output("npm pack", &mut npm)
                .await
                .with_context(|| format!("cannot fetch {release}"))?;
            let (from, target) = (work.path().join(file.trim()), dir.clone());
            tokio::task::spawn_blocking(move || install(&from, &release, integrity, &target)).await??;
        }
        Ok(Self { dir, integrity })
    }

    /// The layer that has `/package/bin/workerd`. Blocks.
    pub fn layer(&self) -> anyhow::Result<PackedLayer> {
        let read = || PackedLayer::of_gzip(self.open()?, fs::read_to_string(self.dir.join(DIFF_ID))?);
        read().with_context(|| self.damaged())
    }

    /// The binary, for running it on this host. Blocks.
    pub fn binary(&self) -> anyhow::Result<PathBuf> {
        let path = self.dir.join("workerd");
        let unpack = || {
            let work = tempfile::tempdir_in(&self.dir)?;
            tar::Archive::new(GzDecoder::new(self.open()?)).unpack(work.path())?;
            fs::rename(work.path().join(BINARY), &path)
        };
        if !path.is_file() {
            unpack().with_context(|| self.damaged())?;
        }
        Ok(path)
    }

    /// The archive, unless it has changed in the cache.
    fn open(&self) -> io::Result<File> {
        let path = self.dir.join(ARCHIVE);
        if integrity_of(&fs::read(&path)?) != self.integrity {
            return Err(io::Error::other("it has another checksum than the makers' release"));
        }
        File::open(path)
    }

    fn damaged(&self) -> String {
        format!("cannot use workerd's package: delete {}, and try again", self.dir.display())
    }
}

/// Moves the downloaded `archive` into `dir`, if it has this `integrity`. The file [`DIFF_ID`] comes last.
fn install(archive: &Path, release: &str, integrity: &str, dir: &Path) -> anyhow::Result<()> {
    let bytes = fs::read(archive).with_context(|| format!("npm has not written {release}"))?;
    if integrity_of(&bytes) != integrity {
        return Err(PackageError::Checksum(release.into()).into());
    }
    let store = || {
        let (mut plain, diff_id) = (Vec::new(), archive.with_file_name(DIFF_ID));
        GzDecoder::new(bytes.as_slice()).read_to_end(&mut plain)?;
        fs::write(&diff_id, content_digest(&plain))?;
        fs::create_dir_all(dir)?;
        for (from, name) in [(archive, ARCHIVE), (&diff_id, DIFF_ID)] {
            File::open(from)?.sync_all()?;
            fs::rename(from, dir.join(name))?;
        }
        io::Result::Ok(())
    };
    store().with_context(|| format!("cannot write {}", dir.display()))
}

fn integrity_of(bytes: &[u8]) -> String {
    format!("sha512-{}", BASE64_STANDARD.encode(Sha512::digest(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_with_another_checksum_is_not_kept() {
        let cache = tempfile::tempdir().unwrap();
        let (archive, dir) = (cache.path().join("download"), cache.path().join("package"));
        fs::write(&archive, "another program").unwrap();
        let error = install(&archive, "workerd@1", PACKAGES[0].2, &dir).unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(PackageError::Checksum(_))) && !dir.exists());

        fs::create_dir(&dir).unwrap();
        fs::rename(archive, dir.join(ARCHIVE)).unwrap();
        let error = Package { dir, integrity: PACKAGES[0].2 }.layer().err().unwrap();
        assert!(format!("{error:#}").contains("another checksum"), "{error:#}");
    }

    #[test]
    fn the_probes_are_judged_by_the_same_version() {
        let probes: serde_json::Value =
            serde_json::from_str(include_str!("../../../../tools/probe-packages.json")).unwrap();
        assert_eq!(probes["overrides"]["workerd"], VERSION);
    }
}
