//! `naru deploy`: builds and uploads a program, writes its Application, and watches the cluster roll it out.
//!
//! All checks come before the first change, apart from the empty namespace of a new environment.
//! The rollout is one conditional write, so a killed command leaves none half done.

mod http_status;
mod members;
mod trust;
mod writes;

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use futures::future::LocalBoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use naru_application::{Application, names::ApplicationName, secret_scopes::SecretScopes};
use naru_model::Object as _;
use naru_project::{
    BuildMode, BuildOptions, DataUse, Existing, Inputs, LinuxTarget, Needs, Plan, Program, Source, Target,
};
use tempfile::TempPath;
use writes::{Writes, has_failed};

use super::{
    api::ApplicationApi,
    progress::Goal,
    registry_login::{self, NewLogin},
    retry::{retry, status_code},
    rollout, schema,
    unkept_files::{self, AcceptedLoss},
};
use crate::{
    args::DeployArgs,
    cluster::{self, Cluster, NotRunning},
    environment, image,
    key_value::list_stores,
    output, signals,
};

const CONFLICT: Option<u16> = Some(409);

/// A deployment, as the build of a Linux image sees it.
struct LinuxDeployment<'a> {
    /// A dry run may have none.
    cluster: Option<&'a Cluster>,
    inputs: &'a Inputs,
}

/// The cluster, or the error that follows those in the project's own files. A dry run may have neither.
struct Connection {
    cluster: Option<Cluster>,
    error: Cell<Option<anyhow::Error>>,
}

/// A deployment that is built, and has passed all checks.
struct Prepared {
    /// `None` for a dry run.
    destination: Option<(Cluster, ApplicationApi)>,
    before: Option<Application>,
    writes: Writes,
    program: Program,
    data_use: DataUse,
    login: Option<NewLogin>,
    commit: Option<String>,
}

pub async fn deploy(args: DeployArgs) -> anyhow::Result<()> {
    let prints_status = args.print_status;
    let outcome = run(args).await;
    if prints_status && let Err(error) = &outcome {
        output::say(http_status::of(error).as_u16())?;
    }
    outcome
}

async fn run(mut args: DeployArgs) -> anyhow::Result<()> {
    let interrupt = signals::shutdown_token()?;
    let _pulled = interrupt.run_until_cancelled(pull_build(&mut args)).await.context("interrupted")??;
    let connection = interrupt.run_until_cancelled(Connection::open(&args)).await.context("interrupted")?;
    let is_untrusted = trust::is_untrusted(&args, connection.cluster.as_ref());
    let source = if interrupt.run_until_cancelled(is_untrusted).await.context("interrupted")?? {
        interrupt.run_until_cancelled(open_untrusted(&args)).await.context("interrupted")??
    } else if let Some(members) =
        naru_project::open_members(Path::new(&args.source), args.cluster.environment.as_deref())?
    {
        return members::deploy(&args, &connection, &members, &interrupt).await;
    } else {
        open(&args)?
    };
    let prepared = interrupt
        .run_until_cancelled(prepare(&args, &connection, &source, &BTreeSet::new(), &BTreeSet::new()))
        .await
        .context("interrupted")??;
    if args.dry_run {
        return writes::print([&prepared.writes].into_iter(), args.output);
    }
    let (written, secrets_version) =
        interrupt.run_until_cancelled(prepared.write()).await.context("interrupted")??;
    let goal =
        Goal { written: &written, secrets_version: secrets_version.as_deref(), is_version_fixed: true };
    let served = rollout::complete(prepared.api(), &goal, None).await?;
    if args.output.is_none() {
        return served.print_url();
    }
    let is_changed = prepared.before.as_ref().is_none_or(|before| prepared.writes.changes(before));
    output::say(format_args!("{:#}", served.report(is_changed)))
}

/// `members` names the applications that are deployed together with this one, and `queues` their Queues.
async fn prepare(
    args: &DeployArgs,
    connection: &Connection,
    source: &Source,
    members: &BTreeSet<&str>,
    queues: &BTreeSet<String>,
) -> anyhow::Result<Prepared> {
    if let Some(plan) = source.plan() {
        let name = args.name.clone().unwrap_or_else(|| plan.name());
        eprintln!("naru: {}", output::printable(&format!("{name} is {}", plan.summary()), &[]));
    }
    // Everything that can be checked without a build comes first.
    let mut inputs = Inputs::of_deployment(source, &args.settings)?;
    if let Some(name) = &args.name {
        application_name("default", name)?;
    }
    let (cluster, namespace) = connection.destination(args).await?;
    check_bindings(source, &inputs, args, cluster.as_ref(), &namespace, members).await?;
    let mut default_migrations = BTreeMap::new();
    if let Some(plan) = source.plan()
        && !args.settings.unset.iter().any(|key| key == "migrations")
        && (plan.unapplied_schema(&args.settings.program).is_some()
            || plan.drizzle_config(&args.settings.program).is_some())
    {
        let name = application_name(&namespace, &args.name.clone().unwrap_or_else(|| plan.name()))?;
        let api = cluster.as_ref().map(|cluster| ApplicationApi::new(cluster, name.clone()));
        schema::generate(plan, api.as_ref(), args).await?;
        if let Some(unapplied) = plan.unapplied_schema(&args.settings.program) {
            default_migrations = schema::settle(&unapplied, &name, api.as_ref(), &args.cluster).await?;
        }
    }
    let mode = build_mode(args, source)?;
    // The build may write files that Git does not ignore. `git status` runs the repository's filters, which a dry run must not.
    let commit =
        if args.dry_run && source.plan().is_some() { None } else { source.commit(args.no_build).await };
    let linux = LinuxDeployment { cluster: cluster.as_ref(), inputs: &inputs };
    let options = BuildOptions { mode, flags: &args.settings.program, linux: Some(&linux) };
    let artifact = source.build(options).await.map_err(|error| {
        if mode == BuildMode::LastResult && !args.no_build {
            anyhow!("{error:#}; for --dry-run, you can also give the file of `naru build`")
        } else {
            error
        }
    })?;
    inputs.add_artifact(&artifact)?;
    if let Some(plan) = source.plan().filter(|_| mode != BuildMode::LastResult) {
        plan.record_built_commit(commit.as_deref());
    }
    inputs.set_default_migrations(default_migrations);
    let (program, plan) = (&artifact.program, artifact.revised_plan.as_ref().or(source.plan()));
    check_bindings(source, &inputs, args, cluster.as_ref(), &namespace, members).await?;
    let name = application_name(&namespace, &args.name.clone().unwrap_or_else(|| source.name(program)))?;

    let api = cluster.as_ref().map(|cluster| ApplicationApi::new(cluster, name.clone()));
    let existing = match &api {
        Some(api) => with_stores(api, read_existing(api).await?).await?,
        None => Existing::default(),
    };
    check_canary(&name, existing.application.as_ref(), args.canary.is_some())?;
    inputs.check_libraries(program, &existing)?;
    let reference = program.reference(&namespace);
    let login = NewLogin::read(&args.login, &reference)?;
    let auth = match (&login, &api) {
        (None, Some(api)) => registry_login::stored(api, &inputs, &existing, &reference).await?,
        _ => login.as_ref().map(NewLogin::auth),
    };
    let data_use = image::data_use(program, cluster.as_ref(), auth).await;
    if let Some(login) = &login {
        login.check(&data_use)?;
        inputs.set_image_pull_secret(&name.registry_logins());
    }
    let target = Target { name: &name, image: reference, data_use: &data_use, existing: Some(&existing) };
    let mut needs = Needs::derive(&inputs, &target)?;
    super::send_to::resolve(api.as_ref(), &name.name, &mut needs.spec, existing.application.as_ref(), queues)
        .await?;
    let notes = needs.notes.clone();
    let before = existing.application.clone();
    let mut writes = Writes::new(&name, existing.application, needs, args, commit.clone())?;
    if !members.is_empty() {
        writes.keep_commit(before.as_ref());
    }
    for note in notes {
        eprintln!("naru: {}", output::printable(&note, &[]));
    }
    super::secret::warn_of_unchecked_passwords(&writes.application, &writes.secrets);
    let Writes { application, migrations, secrets, .. } = &writes;
    schema::check_wanted(api.as_ref(), application, migrations.as_ref(), secrets, plan, args).await?;
    let destination = cluster.zip(api.map(|api| api.chosen_by(&args.cluster))).filter(|_| !args.dry_run);
    let prepared =
        Prepared { destination, before, writes, program: program.clone(), data_use, login, commit };
    let accepted = match (args.loss.yes, inputs.declines_storage()) {
        (true, _) => AcceptedLoss::All,
        (false, true) => AcceptedLoss::PlainFiles,
        (false, false) => AcceptedLoss::Nothing,
    };
    prepared.check_with_cluster(accepted, members).await?;
    Ok(prepared)
}

impl Prepared {
    fn api(&self) -> &ApplicationApi {
        &self.destination.as_ref().expect("a dry run only prints").1
    }

    async fn check_with_cluster(
        &self,
        accepted: AcceptedLoss,
        members: &BTreeSet<&str>,
    ) -> anyhow::Result<()> {
        let Self { destination: Some((cluster, api)), before, writes, .. } = self else { return Ok(()) };
        if let Some(tenant) =
            crate::tenant::suspended(&api.client, Some(&api.application.namespace)).await.first()
        {
            bail!("cannot deploy {}: {}", api.application.name, crate::tenant::suspension_notice(tenant));
        }
        writes.check_admission(api).await?;
        super::logins::check(api, before.as_ref(), &writes.application, members).await?;
        if writes.application.spec.storage.as_ref().is_some_and(|storage| storage.backup.is_some()) {
            super::volume::check_schedule(cluster, &api.application).await?;
        }
        let replaces_pods = |before: &Application| {
            writes.names_secrets()
                || before.spec != writes.application.spec
                || SecretScopes::of(before).restricted != SecretScopes::of(&writes.application).restricted
        };
        if before.as_ref().is_some_and(replaces_pods) {
            unkept_files::confirm_beyond(api, accepted).await?;
        }
        Ok(())
    }

    /// Returns the Application that the cluster has accepted, and the version of its Secret if that has changed.
    async fn write(&self) -> anyhow::Result<(Application, Option<String>)> {
        let ((cluster, api), writes) =
            (self.destination.as_ref().expect("a dry run only prints"), &self.writes);
        image::upload_program(&self.program, cluster, &api.application.namespace).await?;
        if let Some(login) = &self.login {
            login.store(api).await?;
        }
        if let Some(migrations) = &writes.migrations {
            create_migrations(api, migrations).await?;
        }
        let images = super::secret::deployed_images(
            self.before.as_ref(),
            &writes.application,
            &writes.secrets,
            &self.data_use,
        );
        // A deployment that names no secret promises nothing about them.
        let secrets_version = if writes.names_secrets() {
            api.change_secrets(&writes.secrets, &writes.removed_secrets, Some(&images)).await?
        } else {
            None
        };
        if self.before.is_none() {
            super::older_stores::record(api).await?;
        }
        let application = api.write(&writes.application).await?;
        if !application.spec.stopped {
            eprintln!("naru: starting {}", api.application.name);
        }
        Ok((application, secrets_version))
    }
}

impl Connection {
    async fn open(args: &DeployArgs) -> Self {
        match cluster::running_or_own(args.cluster.kubeconfig.as_deref())
            .await
            .and_then(Cluster::without_retries)
        {
            Ok(cluster) => Self { cluster: Some(cluster), error: Cell::new(None) },
            Err(error) => {
                let error = Some(error).filter(|error| !(args.dry_run && error.is::<NotRunning>()));
                Self { cluster: None, error: Cell::new(error) }
            }
        }
    }

    /// The cluster and the namespace. That of a new environment is created now, since the remedies for later refusals, such
    /// as `naru db sql`, need it.
    async fn destination(&self, args: &DeployArgs) -> anyhow::Result<(Option<Cluster>, String)> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        let Some(cluster) = &self.cluster else { return Ok((None, args.cluster.namespace_or("default")?)) };
        let namespace = if args.dry_run {
            args.cluster.namespace_or(&cluster.config.default_namespace)?
        } else {
            environment::create(cluster, &args.cluster).await?;
            environment::namespace(cluster, &args.cluster).await?
        };
        Ok((Some(cluster.clone()), namespace))
    }
}

impl LinuxTarget for LinuxDeployment<'_> {
    fn admit<'a>(&'a self, plan: &'a Plan) -> LocalBoxFuture<'a, anyhow::Result<Option<String>>> {
        Box::pin(async move {
            announce_linux(plan, self.cluster).await?;
            let Some(cluster) = self.cluster else { return Ok(None) };
            Ok(image::node_architecture(cluster).await)
        })
    }

    fn needs_read_only_files(&self) -> bool {
        !self.inputs.declines_storage()
    }
}

/// If Linux is Naru's choice, says so, and checks that the cluster has it.
async fn announce_linux(plan: &Plan, cluster: Option<&Cluster>) -> anyhow::Result<()> {
    let Some(reason) = plan.linux_reason().or(plan.workerd_reason()) else { return Ok(()) };
    let (name, reason, is_workerd) =
        (plan.name(), output::printable(reason, &[]), plan.workerd_reason().is_some());
    if let Some(cluster) = cluster {
        ensure!(
            !image::is_wasm_only(cluster).await,
            "{name} needs {}a Linux container, because {reason}, and this cluster runs only WebAssembly: create one with \
             `sudo naru up --network host` and another --data-dir{}",
            if is_workerd { "workerd in " } else { "" },
            if is_workerd {
                "; or, to do without that feature, add `engine = \"interpreter\"` to naru.toml"
            } else {
                ""
            }
        );
    }
    if is_workerd {
        eprintln!("naru: {name} runs on workerd, in a Linux container, because {reason}");
    } else {
        eprintln!("naru: {name} runs as a Linux container, because {reason}");
        eprintln!("naru: so it shares its node's kernel, and has none of Naru's stores");
    }
    Ok(())
}

/// If the source is the address of a build, replaces it with a file that lasts as long as the result.
async fn pull_build(args: &mut DeployArgs) -> anyhow::Result<Option<TempPath>> {
    let Some(name) = args.source.strip_prefix(image::builds::SCHEME) else { return Ok(None) };
    ensure!(
        args.login.username.is_none(),
        "only this host pulls a build: use `docker login` in place of --username"
    );
    let file = image::builds::pull(name).await?;
    args.source = file.to_str().context("TMPDIR is not UTF-8")?.into();
    Ok(Some(file))
}

fn build_mode(args: &DeployArgs, source: &Source) -> anyhow::Result<BuildMode> {
    if args.no_build {
        return Ok(BuildMode::LastResult);
    }
    let Some(plan) = source.plan().filter(|_| args.dry_run) else { return Ok(BuildMode::Full) };
    let Some(command) = plan.first_command()? else { return Ok(BuildMode::NoCommands) };
    eprintln!("naru: a dry run does not run `{command}`, and takes the result of the last build");
    Ok(BuildMode::LastResult)
}

async fn open_untrusted(args: &DeployArgs) -> anyhow::Result<Source> {
    let source =
        Source::open_untrusted(&args.source, args.cluster.environment.as_deref(), args.name.as_deref());
    source.await.with_context(|| {
        let hint = if args.untrusted.is_none() { " (for your own, give --untrusted=false)" } else { "" };
        format!("cannot deploy {} as a stranger's work{hint}", args.source)
    })
}

fn open(args: &DeployArgs) -> anyhow::Result<Source> {
    if let Some(name) = &args.name
        && args.source == "."
        && !args.settings.program.secret.is_empty()
        && Plan::detect(Path::new("."))?.is_none()
    {
        bail!(
            "this directory has no project: to change only a secret, use `naru secret set NAME --app {name}`"
        );
    }
    Source::open_for(&args.source, args.cluster.environment.as_deref())?
        .with_nearby_project(Path::new("."), args.name.as_deref())
}

/// See [`Inputs::check_bindings`]. A dry run may have no `cluster`.
async fn check_bindings(
    source: &Source,
    inputs: &Inputs,
    args: &DeployArgs,
    cluster: Option<&Cluster>,
    namespace: &str,
    members: &BTreeSet<&str>,
) -> anyhow::Result<()> {
    let Some(name) = source.project_name() else { return Ok(()) };
    let name = application_name(namespace, args.name.as_ref().unwrap_or(&name))?;
    let (mut existing, mut absent) = (Existing::default(), BTreeSet::new());
    if let Some(cluster) = cluster {
        let api = ApplicationApi::new(cluster, name.clone());
        existing = read_existing(&api).await?;
        let services = api.namespaced::<Service>();
        for service in inputs.services().filter(|service| !members.contains(service)) {
            let found = retry(|| services.get_opt(service)).await;
            if found.with_context(|| format!("cannot read the Service {service}"))?.is_none() {
                absent.insert(service);
            }
        }
    }
    inputs.check_bindings(&existing, &absent).with_context(|| format!("cannot deploy {}", name.name))
}

async fn read_existing(api: &ApplicationApi) -> anyhow::Result<Existing> {
    let application = api.read().await?;
    let (config_maps, record_name) = (api.namespaced::<ConfigMap>(), api.application.data_name());
    let (claim, secret_names, data_record) =
        tokio::try_join!(api.claim(), api.secret_names(), retry(|| config_maps.get_opt(&record_name)))?;
    let data_record =
        data_record.filter(|map| ApplicationName::of(&map.metadata).as_ref() == Some(&api.application));
    let named_secret_keys = match &application {
        // The rollout reports a Secret that is missing.
        Some(current) => api.named_secret_keys(&current.spec.secrets).await.unwrap_or_default(),
        None => BTreeMap::new(),
    };
    Ok(Existing { application, claim, data_record, secret_names, named_secret_keys, ..Existing::default() })
}

/// Adds the stores that have keys, if the last deployment has bound any.
async fn with_stores(api: &ApplicationApi, mut existing: Existing) -> anyhow::Result<Existing> {
    if !existing.layout().bound_stores.is_empty() {
        let listed = list_stores(&api.client, &api.application.namespace).await;
        existing.stores = listed.context("cannot list the key-value stores")?.stores.into_keys().collect();
    }
    Ok(existing)
}

fn application_name(namespace: &str, name: &str) -> anyhow::Result<ApplicationName> {
    ApplicationName::new(namespace, name).map_err(|error| {
        anyhow!("an application cannot be called {name:?}: {error}; choose a name with --name")
    })
}

/// Fails if a new version cannot join, or replace, the versions that serve.
fn check_canary(
    name: &ApplicationName,
    current: Option<&Application>,
    is_canary: bool,
) -> anyhow::Result<()> {
    let status = current.and_then(|current| current.status.as_ref());
    if is_canary {
        ensure!(
            status.is_some_and(|status| status.version.is_some()),
            "{} has no version that a canary could join: deploy it without --canary",
            name.name
        );
    } else if let Some(current) = current.filter(|current| current.spec.canary.is_some()) {
        let is_over = has_failed(current, &current.spec.version)
            && status.is_some_and(|status| status.canary_version.is_none());
        ensure!(
            is_over,
            "{1} has a canary: replace it with --canary, or run `naru promote {0}` or `naru rollback {0}`",
            name.arguments(),
            name.name
        );
    }
    Ok(())
}

/// Creates the ConfigMap, unless an earlier deployment has.
async fn create_migrations(api: &ApplicationApi, migrations: &ConfigMap) -> anyhow::Result<()> {
    match api.create(migrations).await {
        Err(error) if status_code(&error) == CONFLICT => {}
        created => return created.map(drop),
    }
    let name = migrations.name();
    let found = api.get::<ConfigMap>(name).await?;
    ensure!(
        found.is_some_and(|found| found.data == migrations.data),
        "the ConfigMap {name} does not have these migrations: delete it, and deploy again"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_canary_that_has_failed_and_does_not_serve_is_replaced_by_a_stable_version() {
        let name = ApplicationName::new("shop", "web").unwrap();
        let check = |state: &str, mut status: Value, is_canary: bool| {
            status["history"] = json!([{ "number": 2, "state": state, "version": { "image": "web:v2" } }]);
            let spec = json!({ "image": "web:v2", "canary": { "percent": 10 } });
            let current = json!({ "metadata": { "uid": "one" }, "spec": spec, "status": status });
            check_canary(&name, Some(&serde_json::from_value(current).unwrap()), is_canary).is_ok()
        };
        assert!(check("Failed", json!({ "version": 1 }), false));
        assert!(!check("Failed", json!({ "version": 1, "canaryVersion": 1 }), false));
        assert!(!check("Starting", json!({ "version": 1 }), false));
        assert!(check("Canary", json!({ "version": 1 }), true));
        assert!(!check("Failed", json!({}), true));
        assert!(check_canary(&name, None, true).is_err());
    }
}
