//! A WSGI or ASGI application with native packages. pip installs wheels for the base image, and Uvicorn serves it.

use std::{fs, path::Path};

use anyhow::{Context as _, bail};
use tokio::process::Command;

use super::{
    files::{APP_DIR, Mapping},
    pull,
};
use crate::{
    base_image::BaseImage,
    build::{BuildMode, built::Built, interpreter, output, process, python::REFUSAL_RECORD},
    detect::{python::Python, server::PYTHON_PORT},
    file_rules::selection,
    manifest::{naru_toml::FILE_NAME, python_requirement::minor_version},
    program::{LayerEntry, ServerParts},
};

const PACKAGES_DIR: &str = "/packages";
/// The file in which `install.py` names a version of Python that the packages fit, if they do not fit the base's.
const OTHER_PYTHON_RECORD: &str = "other-python";
const SERVE: (&str, &str) = ("/naru/serve.py", include_str!("../../../../interpreters/servers/serve.py"));
const DJANGO_HOSTS: (&str, &str) = (
    "/naru/naru_django_hosts.py",
    include_str!("../../../../interpreters/python/guest/naru_python/django_hosts.py"),
);
const DJANGO_STATIC: (&str, &str) = (
    "/naru/naru_django_static.py",
    include_str!("../../../../interpreters/python/guest/naru_python/django_static.py"),
);
const INSTALL: (&str, &str) = ("install.py", include_str!("../../../../interpreters/servers/install.py"));
/// The modules that `install.py` shares with the build for WebAssembly.
const MODULES: &[(&str, &str)] = interpreter::embed!["../../../../interpreters/python/host/":
    "installer.py", "interpreter.py", "package_sources.py", "packages.py", "target_pip.py", "../requirements.txt"];

impl Python {
    /// Unless the user has named `base`, it gives way to an official image that the packages fit.
    pub(super) async fn build_server(
        &self,
        mut base: BaseImage,
        is_named: bool,
        mode: BuildMode,
    ) -> anyhow::Result<Built> {
        let build_dir = output::create_build_dir(&self.dir)?.join("python-linux");
        let fallbacks = if is_named { Vec::new() } else { self.fallback_versions()? };
        if let Some(version) = self.install(&build_dir, &base, &fallbacks, mode).await? {
            eprintln!("naru: the project's packages do not fit {}, so it gets Python {version}", base.name);
            base = pull(&format!("docker.io/library/python:{version}-slim"), &base.architecture).await?;
            self.install(&build_dir, &base, &[], mode).await?;
        }
        let installed = build_dir.join("packages").canonicalize()?;
        // That file has the URL of a package, which may have a token.
        let found = selection::list(&installed, |path| path.ends_with("direct_url.json"))?;
        let packages = Mapping::new(&installed, PACKAGES_DIR).layer(found, LayerEntry::File)?;
        let mut own = Mapping::new(&self.dir, APP_DIR).project_layer(&self.dir)?;
        for (path, text) in [SERVE, DJANGO_HOSTS, DJANGO_STATIC] {
            own.insert(path.into(), LayerEntry::Script(text));
        }
        let parts = ServerParts {
            layers: vec![packages, own],
            command: vec!["python3".into(), SERVE.0.into(), self.entry.value.clone()],
            working_dir: APP_DIR.into(),
            programs_dir: Path::new(PACKAGES_DIR).join("bin"),
            env: vec![("PYTHONUSERBASE", PACKAGES_DIR), ("PYTHONUNBUFFERED", "1")],
            port: PYTHON_PORT,
            ..ServerParts::default()
        };
        Ok(Built::Server(base, parts))
    }

    /// Fills `packages` in `build_dir`, or else returns the first of the minor versions `fallbacks` that the packages fit.
    async fn install(
        &self,
        build_dir: &Path,
        base: &BaseImage,
        fallbacks: &[&str],
        mode: BuildMode,
    ) -> anyhow::Result<Option<String>> {
        let version = base.variable("PYTHON_VERSION").filter(|version| minor_version(version).is_some());
        let version = version.with_context(|| {
            format!("{} does not set PYTHON_VERSION, as the official images do: name another `base` in {FILE_NAME}", base.name)
        })?;
        let scripts = build_dir.join("host");
        for (name, text) in MODULES.iter().chain([&INSTALL]) {
            let written = fs::create_dir_all(&scripts).and_then(|()| fs::write(scripts.join(name), text));
            written.with_context(|| format!("cannot write {}", scripts.display()))?;
        }
        let (refusal, other) = (build_dir.join(REFUSAL_RECORD), build_dir.join(OTHER_PYTHON_RECORD));
        for record in [&refusal, &other] {
            let _ = fs::remove_file(record);
        }
        let machine = if base.architecture == "arm64" { "aarch64" } else { "x86_64" };
        let mut command = Command::new("python3");
        command.arg("-Es").arg(scripts.join(INSTALL.0)).arg(build_dir).args([version, machine]);
        command.arg(crate::user_cache::dir("interpreters")?).args(fallbacks).envs([mode.pip_variable()]);
        let outcome = process::run(INSTALL.0, command.current_dir(&self.dir)).await;
        if let Ok(reason) = fs::read_to_string(refusal) {
            bail!(reason);
        }
        outcome?;
        Ok(fs::read_to_string(other).ok())
    }
}
