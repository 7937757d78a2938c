//! Takes a plan through the steps of its build, and packs the result.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Instant};

use anyhow::Context as _;
use futures::future::LocalBoxFuture;
use naru_oci_fallback::host_architecture;
use tokio::sync::OnceCell;

use super::{
    artifact::Artifact,
    built::Built,
    python::{NativePackages, NeedsLinux, READ_ONLY_VARIABLE},
    remedy,
    wit::MissingPackages,
    workerd,
};
use crate::{
    advice::{code::Code, scratch_paths},
    detect::{
        Recipe,
        server::{Language, Server},
    },
    flags::ProgramArgs,
    manifest::naru_toml::{Kind, ProjectFile},
    plan::Plan,
    program::{ImageParts, Program},
};

/// Builds one plan, as often as its files change.
#[derive(Default)]
pub struct Builder {
    /// Set once all toolchains have been found.
    has_tools: OnceCell<()>,
    /// Set after the one attempt to fetch WIT packages. Without a network, each save under `naru dev` would wait for another.
    has_fetched: OnceCell<()>,
}

/// The steps of a build that may run on this host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BuildMode {
    Full,
    /// Nothing of the project's own, so npm installs no packages, and pip builds none. Only for a plan without a [`Plan::first_command`].
    NoCommands,
    /// Nothing: the result of an earlier build is packed.
    LastResult,
}

impl BuildMode {
    /// The variable for the scripts that run pip.
    pub(super) fn pip_variable(self) -> (&'static str, &'static str) {
        ("NARU_DRY_RUN", if self == Self::Full { "" } else { "true" })
    }
}

#[derive(Clone, Copy)]
pub struct BuildOptions<'a> {
    pub mode: BuildMode,
    /// The files that they name are kept out of the program.
    pub flags: &'a ProgramArgs,
    /// `None` for a command that builds only WebAssembly.
    pub linux: Option<&'a dyn LinuxTarget>,
}

/// The deployment for which a Linux image is built. It is queried only if the project needs one.
pub trait LinuxTarget {
    /// Fails if it cannot run the image of `plan`. Returns the processor of its nodes, such as `arm64`, if that is known.
    fn admit<'a>(&'a self, plan: &'a Plan) -> LocalBoxFuture<'a, anyhow::Result<Option<String>>>;

    /// Whether a server without a Dockerfile, or Python, is kept from writing the project's files outside a volume.
    fn needs_read_only_files(&self) -> bool;
}

impl Builder {
    /// Checks that the tools for a build are installed.
    ///
    /// # Errors
    /// The first missing tool, with the command that installs it.
    pub fn check_tools<'a>(&'a self, plan: &'a Plan) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        let check = async move {
            for (command, manifest) in plan.commands()? {
                command.check(&manifest).await?;
            }
            if plan.runs_recipe() {
                for toolchain in plan.toolchains()? {
                    toolchain.check(&plan.dir).await?;
                }
            }
            anyhow::Ok(())
        };
        Box::pin(async move { self.has_tools.get_or_try_init(|| check).await.copied() })
    }

    /// Builds the project, and says so on stderr. Dropping the future stops the build.
    pub(crate) async fn build(&self, plan: &Plan, options: BuildOptions<'_>) -> anyhow::Result<Artifact> {
        let _lock = plan.lock_build().await;
        let outcome = self.build_recipe(plan, options).await;
        let cause = outcome.as_ref().err().and_then(anyhow::Error::downcast_ref::<NeedsLinux>);
        let (Some(NeedsLinux { reason }), Recipe::Python(python)) = (cause, plan.recipe()) else {
            return outcome;
        };
        check_may_use_linux(plan, reason)?;
        if options.linux.is_none() {
            return outcome;
        }
        let server = Server::recipe(plan.file(), Language::Python(python.clone()), reason.clone());
        let revised = plan.with_recipe(server)?;
        let artifact = self.build_recipe(&revised, options).await?;
        Ok(Artifact { revised_plan: Some(revised), ..artifact })
    }

    async fn build_recipe(&self, plan: &Plan, options: BuildOptions<'_>) -> anyhow::Result<Artifact> {
        let mut architecture = None;
        if let Some(target) = options.linux.filter(|_| plan.is_linux() || plan.workerd_reason().is_some()) {
            if let Recipe::Server(server) = plan.recipe() {
                server.check_stores(&Code::read(&plan.dir)?)?;
            }
            architecture = target.admit(plan).await?;
        }
        let built = if options.mode == BuildMode::LastResult || plan.image().is_some() {
            plan.built().await?
        } else {
            eprintln!("naru: building {}", plan.name());
            plan.record_built_commit(None);
            let started = Instant::now();
            let needs_tools = plan.is_linux() || matches!(plan.recipe(), Recipe::Python(_));
            let built = if options.mode == BuildMode::NoCommands && !needs_tools {
                plan.build_without_commands().await?
            } else {
                self.run(plan, &architecture.clone().unwrap_or_else(host_architecture), options.mode).await?
            };
            eprintln!("naru: built in {:.1} s", started.elapsed().as_secs_f64());
            built
        };
        let built = match built {
            Built::Parts(parts) if parts.workerd.is_some() => {
                return pack_for_workerd(plan, parts, options, architecture).await;
            }
            built => built,
        };
        let base_python = match &built {
            Built::Server(base, _) => base.variable("PYTHON_VERSION").map(String::from),
            _ => None,
        };
        let is_read_only = options.linux.is_some_and(LinuxTarget::needs_read_only_files);
        let built = if is_read_only { with_read_only_files(plan, built)? } else { built };
        let program = pack(plan, built, options.flags).await?;
        Artifact::observe(program, plan, base_python.as_deref())
    }

    /// Runs the tools. A Linux image is built for `architecture`. Dropping the future stops the tools.
    pub(super) async fn run(
        &self,
        plan: &Plan,
        architecture: &str,
        mode: BuildMode,
    ) -> anyhow::Result<Built> {
        self.check_tools(plan).await?;
        let commands = plan.commands()?;
        // A Dockerfile's build has its own tools.
        let own_dir = (!plan.is_linux()).then_some(plan.dir());
        let dirs: BTreeSet<_> =
            commands.iter().map(|(command, _)| command.dir.as_path()).chain(own_dir).collect();
        let fetch = async {
            for missing in dirs.iter().filter_map(|dir| MissingPackages::find(dir)) {
                missing.fetch().await;
            }
        };
        self.has_fetched.get_or_init(|| fetch).await;
        // The times of files come from a coarser clock than `SystemTime::now`, and may lag behind it.
        let start = tempfile::tempfile().and_then(|file| file.metadata()?.modified()).ok();
        let built = match plan.run_build(architecture, mode).await {
            Ok(built) => Ok(built),
            Err(error) => Err(remedy::explain(plan.explain_missing(error), &commands, &dirs).await),
        };
        plan.add_assets(built.with_context(|| format!("cannot build {}", plan.name()))?, start)
    }
}

/// Fails if `naru.toml` asks for WebAssembly. `reason` names the packages that need Linux.
fn check_may_use_linux(plan: &Plan, reason: &str) -> Result<(), NativePackages> {
    match plan.file().filter(|file| file.kind == Some(Kind::Python)) {
        Some(file) => {
            Err(NativePackages { place: file.place(&plan.tree(), &["kind"]), reason: reason.into() })
        }
        None => Ok(()),
    }
}

fn with_read_only_files(plan: &Plan, built: Built) -> anyhow::Result<Built> {
    Ok(match (built, plan.recipe()) {
        (Built::Server(base, parts), _) => {
            Built::Server(base, parts.with_read_only_files(&scratch_paths::find(&Code::read(&plan.dir)?)))
        }
        (Built::Parts(mut parts), Recipe::Python(_)) => {
            parts.env.push((READ_ONLY_VARIABLE.into(), "true".into()));
            Built::Parts(parts)
        }
        (other, _) => other,
    })
}

/// `architecture` is that of the nodes, if the plan has known of workerd before its build.
async fn pack_for_workerd(
    plan: &Plan,
    parts: ImageParts,
    options: BuildOptions<'_>,
    mut architecture: Option<String>,
) -> anyhow::Result<Artifact> {
    let private: Vec<_> = plan.private_paths().into_iter().chain(options.flags.files().cloned()).collect();
    let Some(target) = options.linux else {
        let (sidecar, local) = workerd::prepare_locally(plan, parts, private).await?;
        return Ok(Artifact {
            local_workerd: Some(Arc::new(local)),
            ..Artifact::observe(sidecar, plan, None)?
        });
    };
    if let (None, Recipe::JavaScript(javascript)) = (plan.workerd_reason(), plan.recipe())
        && let Some(built) = javascript.as_built()?
    {
        architecture = target.admit(&plan.with_recipe(Recipe::JavaScript(Box::new(built)))?).await?;
    }
    let program =
        workerd::pack(plan, parts, private, &architecture.unwrap_or_else(host_architecture)).await?;
    Artifact::observe(program, plan, None)
}

async fn pack(plan: &Plan, built: Built, flags: &ProgramArgs) -> anyhow::Result<Program> {
    let named: Vec<PathBuf> = flags.files().cloned().collect();
    if let Recipe::Python(python) = plan.recipe() {
        // Its build has copied the project.
        let configs =
            plan.file().into_iter().flat_map(ProjectFile::runtime_configs).map(|path| plan.dir.join(path));
        named.iter().cloned().chain(configs).try_for_each(|file| python.withhold(&file))?;
    }
    let (name, private) = (plan.name(), [plan.private_paths(), named.clone()].concat());
    let load = move || match built {
        Built::Image(name) => Program::of_image(&name),
        Built::File(path) => Program::load(path.to_str().context("the project's path is not UTF-8")?),
        Built::Parts(parts) => Program::of_parts(&parts, &name, &private),
        Built::Workload(components) => Program::of_workload(&components, &name),
        Built::Server(base, parts) => Program::of_server(&base, &parts, &name, &named),
        Built::Archive(archive) => Program::of_archive(&archive.path, &name),
    };
    tokio::task::spawn_blocking(load).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn native_packages_lead_to_linux_only_if_the_kind_is_left_open() {
        let check = |file: &str| {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("app.py"), "app = Flask()").unwrap();
            std::fs::write(dir.path().join("naru.toml"), file).unwrap();
            check_may_use_linux(&Plan::detect(dir.path()).unwrap().unwrap(), "numpy has native code")
        };
        check("entry = 'app:app'").unwrap();
        let error = check("\nkind = 'python'").unwrap_err().to_string();
        let parts = ["naru.toml, line 2: ", "numpy has native code", "`kind = \"python-linux\"`"];
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    }
}
