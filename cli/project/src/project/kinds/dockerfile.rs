//! A project with a Dockerfile or a Containerfile, which the user's docker, podman or buildah builds to a Linux image.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use async_trait::async_trait;
use naru_oci_fallback::{ImageArchive, content_digest, host_architecture};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::process::Command;

use super::Detected;
use crate::{
    project::{
        file::{Build, FILE_NAME, ProjectFile},
        kind::{Built, Kind},
        process,
        toolchain::{installation, is_installed, query},
    },
    user_cache,
};

pub const FILE_NAMES: [&str; 2] = ["Dockerfile", "Containerfile"];
/// The time for Docker's daemon to respond.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(10);
/// The hexadecimal digits of the directory's digest in the tag of the built image.
const TAG_DIGITS: usize = 12;

struct Dockerfile {
    dir: PathBuf,
    manifest: PathBuf,
    /// The last arguments of the builder: the stage, the values of `ARG`s and the context.
    arguments: Vec<String>,
    warnings: Vec<String>,
    /// As images name it.
    architecture: String,
    /// Has the archive of the last build. It is outside the project, where `COPY . .` would put it into the next image.
    output: Mutex<Option<TempDir>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Builder {
    Docker,
    Podman,
    Buildah,
}

/// Finds a project whose `[build]` is for a Dockerfile, although it may look like another kind.
pub fn detect_chosen(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    if file.is_some_and(|file| file.build.is_for_dockerfile()) { detect(dir, file) } else { Ok(None) }
}

pub fn detect(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    const KEYS: &str = "`dockerfile`, `context`, `target` and `args` under [build] are for a Dockerfile";
    let default = ProjectFile::default();
    let ProjectFile { build, env, .. } = file.unwrap_or(&default);
    let usual = || FILE_NAMES.iter().map(|name| dir.join(name)).find(|path| path.is_file());
    let Some(manifest) = build.dockerfile.as_ref().map(|name| dir.join(name)).or_else(usual) else {
        ensure!(
            !build.is_for_dockerfile(),
            "{KEYS}, and this project has none: add one, or remove them from {FILE_NAME}"
        );
        return Ok(None);
    };
    ensure!(
        !build.is_for_dockerfile() || (build.base.is_none() && build.output.is_none()),
        "{KEYS}, which has no `base` or `output`: remove one or the other from {FILE_NAME}"
    );
    let text = fs::read(&manifest).with_context(|| format!("cannot read {}", manifest.display()))?;
    let declared = declared_args(&String::from_utf8_lossy(&text));
    let unset = declared.iter().filter(|name| env.contains_key(*name) && !build.args.contains_key(*name));
    let warning = |name: &String| {
        format!(
            "the Dockerfile's ARG {name} does not get the value under [env]: add it under [build.args] in {FILE_NAME}"
        )
    };
    Ok(Some(Box::new(Dockerfile {
        dir: dir.to_owned(),
        manifest,
        arguments: arguments(dir, build),
        warnings: unset.map(warning).collect(),
        architecture: host_architecture(),
        output: Mutex::default(),
    })))
}

fn arguments(dir: &Path, build: &Build) -> Vec<String> {
    let target = build.target.iter().map(|stage| format!("--target={stage}"));
    let values = build.args.iter().map(|(name, value)| format!("--build-arg={name}={value}"));
    // An absolute path cannot be taken for a flag or a URL.
    let context =
        build.context.as_ref().map_or_else(|| ".".to_owned(), |path| dir.join(path).display().to_string());
    target.chain(values).chain([context]).collect()
}

/// The names in a Dockerfile's `ARG` instructions.
fn declared_args(text: &str) -> BTreeSet<String> {
    let text = text.replace('\r', "").replace("\\\n", " ");
    let instructions = text.lines().filter_map(|line| line.trim_start().split_once(char::is_whitespace));
    let lists = instructions.filter(|(instruction, _)| instruction.eq_ignore_ascii_case("ARG"));
    let words = lists.flat_map(|(_, list)| list.split_whitespace());
    words.filter_map(|word| word.split('=').next()).map(str::to_owned).collect()
}

#[async_trait(?Send)]
impl Kind for Dockerfile {
    fn manifest(&self) -> &Path {
        &self.manifest
    }

    async fn build(&self) -> anyhow::Result<Built> {
        let builder = Builder::choose(is_installed, has_docker_daemon(&self.dir).await)?;
        // The tag keeps the builder's cache from being pruned. Each project has its own.
        let digest = content_digest(self.dir.as_os_str().as_encoded_bytes());
        let tag = format!("localhost/naru-build:{}", &digest[digest.len() - TAG_DIGITS..]);
        self.build_image(builder, &tag).await?;

        // The usual temporary directory may be in memory.
        let cache = user_cache::dir("builds")?;
        let output = fs::create_dir_all(&cache).and_then(|()| tempfile::tempdir_in(&cache));
        let output = output.with_context(|| {
            format!("cannot write {}: set XDG_CACHE_HOME to another directory", cache.display())
        })?;
        let archive = output.path().join("image.tar");
        builder.export(&tag, &archive).await?;
        self.check_architecture(&archive)?;
        *self.output.lock() = Some(output);
        Ok(Built::Archive(archive))
    }

    async fn built(&self) -> anyhow::Result<Built> {
        bail!("the image of a Dockerfile is not kept: leave out --no-build")
    }

    fn is_linux(&self) -> bool {
        true
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }

    fn set_architecture(&mut self, architecture: String) {
        self.architecture = architecture;
    }
}

impl Dockerfile {
    async fn build_image(&self, builder: Builder, tag: &str) -> anyhow::Result<()> {
        let mut command = Command::new(builder.program());
        command.args(["build", "--tag", tag, "--file"]).arg(&self.manifest).current_dir(&self.dir);
        if builder != Builder::Docker {
            // Without this, buildah has no cache, and makes one layer of all steps.
            command.arg("--layers");
        } else if has_load_flag(&self.dir).await {
            // Otherwise a builder such as that of BUILDX_BUILDER keeps the image, and `docker save` finds the previous one.
            command.arg("--load");
        }
        // The flag makes podman and buildah query registries for images that they have.
        let is_foreign = self.architecture != host_architecture();
        if is_foreign {
            command.arg(format!("--platform=linux/{}", self.architecture));
        }
        let built =
            process::run(&format!("{} build", builder.program()), command.args(&self.arguments)).await;
        if is_foreign {
            return built.with_context(|| {
                format!(
                    "the nodes are {}, so RUN needs an emulator such as qemu-user-static",
                    self.architecture
                )
            });
        }
        built
    }

    fn check_architecture(&self, archive: &Path) -> anyhow::Result<()> {
        let image =
            File::open(archive).and_then(ImageArchive::read).context("cannot read the built image")?;
        ensure!(
            image.architecture == self.architecture,
            "the image is for {}, but the nodes are {1}: build it from a base image for {1}, without another --platform or \
             DOCKER_DEFAULT_PLATFORM",
            image.architecture,
            self.architecture
        );
        Ok(())
    }
}

impl Builder {
    /// The first usable one.
    fn choose(is_installed: impl Fn(&str) -> bool, has_docker_daemon: bool) -> anyhow::Result<Self> {
        if has_docker_daemon {
            return Ok(Self::Docker);
        }
        if let Some(builder) =
            [Self::Podman, Self::Buildah].into_iter().find(|builder| is_installed(builder.program()))
        {
            return Ok(builder);
        }
        let remedy = format!("install buildah {}", installation("buildah", "buildah"));
        ensure!(
            !is_installed("docker"),
            "Docker's daemon does not respond: start it, so that `docker version` succeeds, or {remedy}"
        );
        bail!("a Dockerfile needs docker, podman or buildah: {remedy}")
    }

    fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    /// Writes the image `tag` to the file `archive`.
    async fn export(self, tag: &str, archive: &Path) -> anyhow::Result<()> {
        let mut command = Command::new(self.program());
        match self {
            Self::Docker => command.args(["save", "--output"]).arg(archive).arg(tag),
            Self::Podman => {
                command.args(["save", "--quiet", "--format=oci-archive", "--output"]).arg(archive).arg(tag)
            }
            Self::Buildah => {
                command.args(["push", "--quiet", tag]).arg(format!("oci-archive:{}", archive.display()))
            }
        };
        let name = format!("{} {}", self.program(), if self == Self::Buildah { "push" } else { "save" });
        process::run(&name, &mut command).await
    }
}

async fn has_docker_daemon(dir: &Path) -> bool {
    let version = tokio::time::timeout(DAEMON_TIMEOUT, query(dir, "docker", &["version"])).await;
    version.is_ok_and(|version| version.is_some())
}

/// Whether `docker build` is Buildx. The legacy builder refuses `--load`.
async fn has_load_flag(dir: &Path) -> bool {
    query(dir, "docker", &["build", "--help"]).await.is_some_and(|help| help.contains("--load"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_settings_reach_the_builder_or_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("web.docker"), "FROM scratch\narg A=1 \\\n  B\nENV C=1").unwrap();
        let file = |build: &str| {
            ProjectFile::parse(&format!("env = {{ A = 1, B = 1, C = 1 }}\n[build]\n{build}")).unwrap()
        };
        let whole = file("dockerfile = 'web.docker'\ncontext = '..'\ntarget = 'web'\nargs.A = 2");
        assert_eq!(arguments(Path::new("/a"), &whole.build), ["--target=web", "--build-arg=A=2", "/a/.."]);
        let warnings = detect_chosen(dir.path(), Some(&whole)).unwrap().unwrap().warnings();
        assert!(matches!(&warnings[..], [only] if only.contains("ARG B")), "{warnings:?}");
        for build in ["target = 'web'", "dockerfile = 'other'", "dockerfile = 'web.docker'\nbase = 'node'"] {
            assert!(detect_chosen(dir.path(), Some(&file(build))).is_err(), "{build}");
        }
    }

    #[test]
    fn the_first_usable_builder_is_chosen_or_one_is_recommended() {
        let choose = |installed: &str, has_daemon| {
            Builder::choose(|program| installed.contains(program), has_daemon)
                .map_err(|error| error.to_string())
        };
        assert_eq!(choose("docker podman", true), Ok(Builder::Docker));
        assert_eq!(choose("docker podman buildah", false), Ok(Builder::Podman));
        assert_eq!(choose("docker buildah", false), Ok(Builder::Buildah));
        assert!(
            choose("docker", false).unwrap_err().starts_with("Docker's daemon does not respond: start it")
        );
        assert!(choose("", false).unwrap_err().contains("docker, podman or buildah: install buildah with"));
    }
}
