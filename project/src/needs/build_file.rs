//! The file of `naru build`: a program with its settings for each environment, and no secret.
//!
//! It is a tar archive. The first member has the number of its format, then come its description and its images, and the last
//! member has the checksums of those. A change of any type in the description needs a new [`FORMAT`].

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufWriter, Read, Seek as _, Write},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::program::{Extent, Program, StoredProgram};

/// Files with this extension are never deployed as part of a project.
pub const EXTENSION: &str = "naru";
const FIRST_MEMBER: &str = "naru-build";
const FORMAT: &str = "1\n";
const CHECKSUMS: &str = "SHA256SUMS";
/// The description, and two images.
const MAX_PARTS: usize = 3;

/// A build, as its file has it.
pub struct BuildFile {
    pub(super) name: String,
    pub(super) commit: Option<String>,
    pub(super) program: Program,
    pub(super) environments: Environments,
}

/// For each environment, its `Inputs`, or the reason for which the build does not fit it. The top level has the empty name.
pub(super) type Environments = BTreeMap<String, Result<Value, String>>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Description {
    name: String,
    commit: Option<String>,
    program: StoredProgram,
    environments: Environments,
}

#[derive(Debug, thiserror::Error)]
pub enum BuildFileError {
    #[error("{} is no file of `naru build`: make one with `naru build -o FILE.{EXTENSION}`", .0.display())]
    Foreign(PathBuf),
    #[error("{} was built by another version of Naru: deploy it with that version, or build it again", .0.display())]
    OtherFormat(PathBuf),
    #[error("{} is damaged or incomplete ({reason}): copy it again, or build it again", .path.display())]
    Damaged { path: PathBuf, reason: String },
}

/// Computes the checksum of all that is read.
struct Hashed<R>(R, Sha256);

impl BuildFile {
    /// Whether `path` is meant as a build file, by its name or by its first bytes.
    pub fn is_meant(path: &Path) -> bool {
        path.extension().is_some_and(|extension| extension == EXTENSION) && !path.is_dir()
            || has_first_member(path)
    }

    /// The names of the environments to which it can be deployed. The top level has the empty name.
    pub fn environments(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.environments
            .iter()
            .map(|(name, inputs)| (name.as_str(), inputs.as_ref().err().map(String::as_str)))
    }

    pub(crate) fn program(&self) -> &Program {
        &self.program
    }

    /// Whether any environment has this key of `naru.toml`. Inputs that are no map could hide it.
    pub(crate) fn sets(&self, key: &str) -> bool {
        self.environments
            .values()
            .flatten()
            .any(|inputs| !inputs.is_object() || inputs["file"].get(key).is_some())
    }

    /// Reads and verifies the whole file. Blocks.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        if !has_first_member(path) {
            return Err(BuildFileError::Foreign(path.into()).into());
        }
        let damaged = |error: anyhow::Error| BuildFileError::Damaged {
            path: path.into(),
            reason: format!("{error:#}"),
        };
        Ok(Self::unpack(file).map_err(damaged)?.ok_or_else(|| BuildFileError::OtherFormat(path.into()))?)
    }

    /// `None` for another format.
    fn unpack(file: File) -> anyhow::Result<Option<Self>> {
        let mut archive = tar::Archive::new(file);
        let mut members = archive.entries()?;
        let mut next = || anyhow::Ok(members.next().context("it ends early")??);
        if io::read_to_string(next()?.take(16))? != FORMAT {
            return Ok(None);
        }
        let (mut parts, mut checksums) = (Vec::new(), String::new());
        loop {
            let member = next()?;
            let name = member.path()?.display().to_string();
            // A sparse member could fill the disk.
            anyhow::ensure!(member.header().entry_type().is_file(), "{name} is no plain file");
            if name == CHECKSUMS || parts.len() == MAX_PARTS {
                anyhow::ensure!(
                    io::read_to_string(member.take(4096))? == checksums,
                    "a checksum does not match"
                );
                break;
            }
            let (mut content, mut part) = (Hashed(member, Sha256::new()), tempfile::tempfile()?);
            io::copy(&mut content, &mut part)?;
            checksums += &content.line(&name);
            part.rewind()?;
            parts.push(part);
        }
        let mut parts = parts.into_iter();
        let Description { name, commit, program, environments } =
            serde_json::from_reader(io::BufReader::new(parts.next().context("it is empty")?))?;
        Ok(Some(Self { name, commit, program: program.into_program(&mut parts)?, environments }))
    }

    /// Replaces `path` once the file is whole. Blocks.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let write = || {
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let mut draft =
                tempfile::Builder::new().prefix(".").suffix(&format!(".{EXTENSION}")).tempfile_in(dir)?;
            self.pack(BufWriter::new(&mut draft))?;
            draft.as_file().set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
            draft.as_file().sync_all()?;
            draft.persist(path)?;
            anyhow::Ok(())
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    fn pack(&self, output: impl Write) -> anyhow::Result<()> {
        let mut images = Vec::new();
        let description = serde_json::to_vec_pretty(&Description {
            name: self.name.clone(),
            commit: self.commit.clone(),
            program: StoredProgram::new(&self.program, &mut images),
            environments: self.environments.clone(),
        })?;
        let mut archive = tar::Builder::new(output);
        let mut append = |name: &str, content: &Extent| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(content.size());
            let mut content = Hashed(content.clone(), Sha256::new());
            archive.append_data(&mut header, name, &mut content).map(|()| content.line(name))
        };
        append(FIRST_MEMBER, &Extent::of_bytes(&FORMAT.into()))?;
        let mut checksums = append("build.json", &Extent::of_bytes(&description.into()))?;
        for (number, image) in images.iter().enumerate() {
            checksums += &append(&format!("image-{number}"), image)?;
        }
        append(CHECKSUMS, &Extent::of_bytes(&checksums.into()))?;
        Ok(archive.into_inner()?.flush()?)
    }
}

/// A pipe is not opened, since that would take its data.
fn has_first_member(path: &Path) -> bool {
    let mut start = [0; FIRST_MEMBER.len() + 1];
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start.strip_suffix(b"\0") == Some(FIRST_MEMBER.as_bytes())
}

impl<R> Hashed<R> {
    /// As `sha256sum` prints it.
    fn line(self, name: &str) -> String {
        let digits: Vec<_> = self.1.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{}  {name}\n", digits.concat())
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.update(&buffer[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_read_whole_or_refused_with_its_fault() {
        let dir = tempfile::tempdir().unwrap();
        let (module, path) = (dir.path().join("web.wasm"), dir.path().join("web.naru"));
        fs::write(&module, wat::parse_str(r#"(module (func (export "_start")))"#).unwrap()).unwrap();
        let program = Program::load(module.to_str().unwrap()).unwrap();
        let environments = [("qa".into(), Err("no".into()))].into();
        let build = BuildFile { name: "web".into(), commit: Some("abcd123".into()), program, environments };
        build.write(&path).unwrap();
        let read = BuildFile::read(&path).unwrap();
        assert_eq!(read.program.reference("shop"), build.program.reference("shop"));
        assert_eq!((read.commit, read.environments), (build.commit, build.environments));

        let whole = fs::read(&path).unwrap();
        let changed = |old: &[u8]| {
            let mut bytes = whole.clone();
            bytes[512 + whole[512..].windows(old.len()).position(|window| window == old).unwrap()] ^= 2;
            bytes
        };
        let mut sparse = whole.clone();
        let mut header = tar::Header::from_byte_slice(&whole[1024..1536]).clone();
        header.set_entry_type(tar::EntryType::GNUSparse);
        header.set_size(0);
        let gnu = header.as_gnu_mut().unwrap();
        gnu.set_real_size(1 << 20);
        gnu.sparse[0].set_offset(1 << 20);
        gnu.sparse[0].set_length(0);
        header.set_cksum();
        sparse[1024..1536].copy_from_slice(header.as_bytes());
        for (bytes, expected) in [
            (sparse, "build.json is no plain file"),
            (changed(b"1\n"), "another version of Naru"),
            (changed(b"abcd123"), "a checksum does not match"),
            (changed(b"_start"), "a checksum does not match"),
            (whole[..whole.len() - 2048].to_vec(), "damaged or incomplete"),
            (whole[1..].to_vec(), "no file of `naru build`"),
        ] {
            fs::write(&path, bytes).unwrap();
            let error = BuildFile::read(&path).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
