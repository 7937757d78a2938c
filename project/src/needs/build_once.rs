//! Builds a project for a [`BuildFile`].
//!
//! A deployment of the file has no directory to look into. So what it would check there is checked here, and an environment
//! is left out if it needs another program.

use anyhow::{Context as _, bail, ensure};
use futures::future::LocalBoxFuture;
use serde_json::{Value, json};

use super::{Inputs, Source, build_file::BuildFile};
use crate::{
    build::{Artifact, BuildMode, BuildOptions, LinuxTarget},
    detect::{self, Recipe},
    flags::{DeploymentArgs, Expose, ProgramArgs},
    manifest::naru_toml::FILE_NAME,
    plan::Plan,
};

/// The keys of `naru.toml` that decide about the program.
const BUILD_KEYS: [&str; 8] =
    ["allow-missing", "assets", "build", "engine", "entry", "image", "kind", "start"];

/// Linux images are built for this host's processor.
struct AnyCluster {
    needs_read_only_files: bool,
    mode: BuildMode,
}

impl LinuxTarget for AnyCluster {
    fn admit<'a>(&'a self, _: &'a Plan) -> LocalBoxFuture<'a, anyhow::Result<Option<String>>> {
        Box::pin(async {
            ensure!(
                self.mode == BuildMode::Full,
                "it needs workerd: have its author run `naru build -o FILE.naru`, and deploy that file"
            );
            Ok(None)
        })
    }

    fn needs_read_only_files(&self) -> bool {
        self.needs_read_only_files
    }
}

impl BuildFile {
    /// Builds the project of `source`, with the settings of its environment. The caller checks its name.
    pub fn build(source: &Source, mode: BuildMode) -> LocalBoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async move {
            let plan = source.plan().context("it is no project: give a project's directory")?;
            check_needs_no_directory(plan)?;
            let (commit, flags) = (plan.commit().await, ProgramArgs::default());
            let cluster =
                AnyCluster { needs_read_only_files: !Inputs::of_build(source)?.declines_storage(), mode };
            let artifact = source.build(BuildOptions { mode, flags: &flags, linux: Some(&cluster) }).await?;
            plan.record_built_commit(commit.as_deref());
            let own = source.environment.clone().unwrap_or_default();
            let mut names = detect::javascript::environments(plan.dir(), plan.file())?;
            names.extend(plan.file().into_iter().flat_map(|file| file.environments.keys().cloned()));
            names.insert(String::new());
            let others = names.into_iter().filter(|name| *name != own).map(|name| {
                let inputs = inputs_for(&name, plan, &artifact).map_err(|error| format!("{error:#}"));
                (name, inputs)
            });
            let environments = others.chain([(own.clone(), Ok(stored_inputs(source, &artifact)?))]).collect();
            Ok(Self { name: plan.name(), commit, program: artifact.program.clone(), environments })
        })
    }
}

fn inputs_for(environment: &str, built: &Plan, artifact: &Artifact) -> anyhow::Result<Value> {
    let source =
        Source::open_for(&built.dir().to_string_lossy(), Some(environment).filter(|name| !name.is_empty()))?;
    let plan = source.plan().context("it has no project")?;
    ensure!(plan.name() == built.name(), "it has another name");
    let (own, other) = (build_inputs(built), build_inputs(plan));
    if let Some(((subject, _), _)) = own.iter().zip(&other).find(|(own, other)| own != other) {
        bail!("it differs in {subject}, and so needs another program");
    }
    stored_inputs(&source, &artifact.for_plan(plan)?)
}

fn stored_inputs(source: &Source, artifact: &Artifact) -> anyhow::Result<Value> {
    artifact.revised_plan.as_ref().or(source.plan()).into_iter().try_for_each(check_needs_no_directory)?;
    let mut inputs = Inputs::of_build(source)?;
    inputs.add_artifact(artifact)?;
    Ok(json!(inputs))
}

/// All that an environment can change about the program, each with its description.
fn build_inputs(plan: &Plan) -> Vec<(String, Value)> {
    let table = json!(plan.file().map(|file| file.table_over(toml::Table::new())));
    let mut inputs: Vec<_> = BUILD_KEYS.iter().map(|key| (format!("`{key}`"), table[key].clone())).collect();
    inputs.push(("`storage.enabled`".into(), table["storage"]["enabled"].clone()));
    let worker = if let Recipe::JavaScript(javascript) = plan.recipe() {
        javascript.build_inputs()
    } else {
        Value::Null
    };
    inputs.push(("the bindings, queues or build of its wrangler file".into(), worker));
    inputs
}

/// Refuses a project whose deployment would take its schema from the directory, or would be stopped for what is there.
fn check_needs_no_directory(plan: &Plan) -> anyhow::Result<()> {
    let (flags, file) = (ProgramArgs::default(), plan.file().cloned().unwrap_or_default());
    if let Some(schema) = plan.unapplied_schema(&flags) {
        bail!("nothing would apply {schema}: name its SQL as `migrations` in {FILE_NAME}");
    }
    if let Some(config) = plan.drizzle_config(&flags) {
        bail!("the project has no SQL for the tables of {}: run `drizzle-kit generate`", config.file);
    }
    if let Some(database) = plan.replaced_databases()?.first() {
        bail!(
            "the content of {database} would not be deployed: bring it with `naru db import`, and list the file in .naruignore"
        );
    }
    if let Some(setup) =
        plan.unreached_table_setup()?.filter(|_| file.release.is_none() && file.migrations.is_none())
    {
        bail!(
            "nothing would run {}, which creates the tables: name its command as `release` in {FILE_NAME}",
            setup.file
        );
    }
    if file.expose.is_none_or(|expose| expose == Expose::Public)
        && let Some(settings) = plan.django_debug_file(|name| file.env.get(name).cloned())?
    {
        bail!(
            "DEBUG is on in {settings}, so Django would show its settings and code to visitors: set DEBUG = False"
        );
    }
    Ok(())
}

impl Inputs {
    /// Without flags. The runtime configuration has credentials, and its file need not be on this host.
    fn of_build(source: &Source) -> anyhow::Result<Self> {
        let mut inputs = Self::of_deployment(
            source,
            &DeploymentArgs { unset: vec!["runtime-config".into()], ..DeploymentArgs::default() },
        )?;
        let secrets = std::mem::take(&mut inputs.declared.secrets);
        inputs.declared.unset.extend(secrets.into_keys().map(|name| (name, "--secret".into())));
        Ok(inputs)
    }
}
