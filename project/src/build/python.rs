//! Ships a WSGI or ASGI application as files beside the interpreter of `interpreters/python`.
//!
//! The interpreter's own scripts install the packages and write bytecode, since they know its version of Python.

pub mod sources; // Copies the project's files.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use tokio::process::Command;

use super::{BuildMode, built::Built, interpreter, output, process};
use crate::{
    detect::python::Python,
    file_rules::FileRules,
    origin::Place,
    program::{FileLayer, ImageParts},
};

/// The interpreter's, as in `host/packages.py`.
pub const VERSION: &str = "3.14";
/// The variable from which the interpreter reads `module:name`.
const ENTRY_VARIABLE: &str = "NARU_PYTHON_APPLICATION";
/// With this variable, the interpreter refuses to write the project's files outside a volume.
pub const READ_ONLY_VARIABLE: &str = "NARU_PYTHON_READ_ONLY";
/// The file that marks a finished build.
const COMPLETE_RECORD: &str = "complete";
const MODULE: &str = "python.wasm";
const LIBRARY: &str = "library";
/// The file in which `host/project.py` explains why the project cannot run.
pub const REFUSAL_RECORD: &str = "refusal";
/// The file in which `host/project.py` names the packages that need their native code, or another Python.
const NATIVE_RECORD: &str = "native";
const INTERPRETER_SOURCES: &[(&str, &str)] = interpreter::embed![
    "../../../interpreters/python/":
    "guest/_ssl.py",
    "guest/naru_exports.py",
    "guest/naru_python/__init__.py",
    "guest/naru_python/application.py",
    "guest/naru_python/asgi.py",
    "guest/naru_python/build_steps.py",
    "guest/naru_python/command.py",
    "guest/naru_python/django_hosts.py",
    "guest/naru_python/django_static.py",
    "guest/naru_python/event_loop.py",
    "guest/naru_python/exchange.py",
    "guest/naru_python/gaps.py",
    "guest/naru_python/hashes.py",
    "guest/naru_python/logins.py",
    "guest/naru_python/outgoing.py",
    "guest/naru_python/preload.py",
    "guest/naru_python/propagation.py",
    "guest/naru_python/spin_sdk_alias.py",
    "guest/naru_python/sqlite/__init__.py",
    "guest/naru_python/sqlite/dbapi.py",
    "guest/naru_python/sqlite/files.py",
    "guest/naru_python/sqlite/functions.py",
    "guest/naru_python/sqlite/session.py",
    "guest/naru_python/sqlite/statements.py",
    "guest/naru_python/streams.py",
    "guest/naru_python/tls.py",
    "guest/naru_python/volumes.py",
    "guest/naru_python/websocket.py",
    "guest/naru_python/wsgi.py",
    "host/installer.py",
    "host/interpreter.py",
    "host/package_sources.py",
    "host/packages.py",
    "host/project.py",
    "host/sandbox.py",
    "host/target_pip.py",
    "requirements.txt",
    "wit/deps/crypto.wit",
    "wit/deps/incoming.wit",
    "wit/deps/net.wit",
    "wit/deps/sqlite.wit",
    "world.wit",
];

/// The build has found that the project cannot be WebAssembly, but can be a Linux server.
#[derive(Debug, thiserror::Error)]
#[error(
    "the project cannot run as WebAssembly, because {reason}: `naru deploy` runs it as a Linux container"
)]
pub struct NeedsLinux {
    /// A clause that can follow "because".
    pub reason: String,
}

/// As [`NeedsLinux`], for a project whose `naru.toml` asks for WebAssembly.
#[derive(Debug, thiserror::Error)]
#[error(
    "{place}: `kind = \"python\"` means WebAssembly, but {reason}: set `kind = \"python-linux\"` to run the project as a Linux \
     container, or change those packages"
)]
pub struct NativePackages {
    pub place: Place,
    pub reason: String,
}

impl Python {
    pub(super) async fn build(&self, mode: BuildMode) -> anyhow::Result<Built> {
        let build =
            async |dir: &Path| process::run("interpreter.py", &mut script(dir, "interpreter.py")).await;
        let interpreter = interpreter::cached("python", INTERPRETER_SOURCES, build).await?;
        self.copy_sources().await?;
        let build_dir = self.build_dir();
        let mut command = script(&interpreter, "project.py");
        command.arg(&build_dir).arg(&self.entry.value).current_dir(&self.dir).envs([mode.pip_variable()]);
        let outcome = process::run("project.py", &mut command).await;
        if let Ok(reason) = fs::read_to_string(build_dir.join(REFUSAL_RECORD)) {
            anyhow::bail!(reason);
        }
        if let Ok(reason) = fs::read_to_string(build_dir.join(NATIVE_RECORD)) {
            return Err(NeedsLinux { reason }.into());
        }
        outcome?;
        for name in [MODULE, LIBRARY] {
            output::keep(&interpreter.join(name), &build_dir.join(name))?;
        }
        let record = build_dir.join(COMPLETE_RECORD);
        fs::write(&record, "").with_context(|| format!("cannot write {}", record.display()))?;
        self.built()
    }

    pub(super) fn built(&self) -> anyhow::Result<Built> {
        let build_dir = self.build_dir();
        output::require(build_dir.join(COMPLETE_RECORD))?;
        let layer = |source: PathBuf, target: &str| {
            output::require(source).map(|source| FileLayer { source, target: target.into() })
        };
        let rules = FileRules::of_python(&self.dir)?;
        rules.check_public_in_copy(&build_dir.join("app"))?;
        Ok(Built::Parts(ImageParts {
            layers: vec![
                layer(build_dir.join(LIBRARY), "/python")?,
                layer(build_dir.join("packages"), "/packages")?,
                layer(build_dir.join("app"), "/app")?,
            ],
            module: Some(output::require(build_dir.join(MODULE))?),
            env: vec![(ENTRY_VARIABLE.into(), self.entry.value.clone())],
            withheld: rules.withheld_in("/app".into()),
            is_interpreted: true,
            ..ImageParts::default()
        }))
    }

    pub(super) fn withhold(&self, file: &Path) -> anyhow::Result<()> {
        let Ok(file) = file.canonicalize() else { return Ok(()) };
        let Ok(relative) = file.strip_prefix(&self.dir) else { return Ok(()) };
        let copy = self.build_dir().join("app").join(relative);
        if copy.is_file() {
            fs::remove_file(&copy).with_context(|| format!("cannot remove {}", copy.display()))?;
        }
        Ok(())
    }

    fn build_dir(&self) -> PathBuf {
        output::build_dir(&self.dir).join("python")
    }

    /// Replaces the last build's copy of the project, and removes its records.
    async fn copy_sources(&self) -> anyhow::Result<()> {
        output::create_build_dir(&self.dir)?;
        let (dir, build_dir) = (self.dir.clone(), self.build_dir());
        for record in [COMPLETE_RECORD, REFUSAL_RECORD, NATIVE_RECORD] {
            let _ = fs::remove_file(build_dir.join(record));
        }
        let copying = tokio::task::spawn_blocking(move || sources::copy(&dir, &build_dir.join("app")));
        for warning in copying.await?? {
            eprintln!("naru: warning: {warning}");
        }
        Ok(())
    }
}

/// A script of the interpreter in `dir`. The user's `PYTHONPATH` must not replace its tools.
fn script(dir: &Path, name: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg("-E").arg(dir.join("host").join(name));
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::origin::Origin;

    #[test]
    fn the_version_is_the_interpreter_s() {
        assert!(
            INTERPRETER_SOURCES.iter().any(|(_, text)| text.contains(&format!("\nVERSION = \"{VERSION}\"")))
        );
    }

    #[test]
    fn a_database_among_the_static_files_is_published_or_left_out_only_on_request() {
        for public in ["shop/static", "collected"] {
            let parent = tempfile::tempdir().unwrap();
            let dir = parent.path().canonicalize().unwrap();
            let python = Python {
                dir: dir.clone(),
                manifest: dir.join("app.py"),
                entry: Origin::Default.decides("app:app".into()),
                fastapi_import: None,
            };
            let (build_dir, file) = (python.build_dir(), format!("{public}/a.db"));
            for path in [
                dir.join("shop/static"),
                dir.join("collected"),
                build_dir.join("library"),
                build_dir.join("packages"),
            ] {
                fs::create_dir_all(path).unwrap();
            }
            for name in ["cities.db", file.as_str()] {
                fs::write(dir.join(name), "SQLite format 3\0").unwrap();
            }
            fs::write(dir.join("collected/staticfiles.json"), "{}").unwrap();
            fs::write(build_dir.join("python.wasm"), "").unwrap();
            fs::write(build_dir.join(COMPLETE_RECORD), "").unwrap();
            for rule in [String::new(), format!("!/{file}"), format!("/{file}")] {
                fs::write(dir.join(".naruignore"), &rule).unwrap();
                sources::copy(&dir, &build_dir.join("app")).unwrap();
                let error = python.built().err().map(|error| error.to_string());
                assert_eq!(error.is_some(), rule.is_empty(), "{rule}: {error:?}");
                assert!(error.is_none_or(|error| error.contains(&format!(".naruignore, add `!/{file}`"))));
                assert!(build_dir.join("app/cities.db").is_file());
            }
        }
    }

    #[test]
    fn every_source_of_the_interpreter_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../interpreters/python");
        let files = walkdir::WalkDir::new(&root).sort_by_file_name().into_iter().map(Result::unwrap);
        let files: Vec<_> = files
            .filter(|entry| entry.path().is_file() && !entry.path().to_string_lossy().ends_with(".pyc"))
            .map(|entry| entry.path().strip_prefix(&root).unwrap().display().to_string())
            .collect();
        assert_eq!(files, INTERPRETER_SOURCES.iter().map(|(path, _)| *path).collect::<Vec<_>>());
    }
}
