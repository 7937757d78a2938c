//! `naru deploy`: builds and uploads a program, writes its Application, and watches the cluster roll it out.
//!
//! All checks come before the first change, apart from the empty namespace of a new environment.
//! The rollout is one conditional write, so a killed command leaves none half done.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use futures::future::LocalBoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::api::PostParams;
use naru_application::{
    Application, Canary, Exposure, HOST_VARIABLE, ProgramKind, Version, VersionState,
    names::{ApplicationName, BOUND_STORES, RUNTIME_CONFIG_KEY},
    secret_scopes::SecretScopes,
};
use naru_model::{
    Object as _,
    validation::{FieldErrors, summary},
};
use naru_project::{BuildOptions, Existing, Inputs, LinuxTarget, Needs, Plan, Source, Target};
use serde_json::{Value, json};

use super::{
    api::{self, ApplicationApi},
    registry_login::{self, NewLogin},
    retry::{retry, status_code},
    rollout, schema,
    unkept_files::{self, AcceptedLoss},
    withdrawal,
};
use crate::{
    args::{DeployArgs, ManifestFormat},
    cluster::{self, Cluster, NotRunning},
    environment, image,
    key_value::list_stores,
    output, signals,
};

const CONFLICT: Option<u16> = Some(409);

/// The writes of a deployment.
struct Writes {
    application: Application,
    migrations: Option<ConfigMap>,
    secrets: BTreeMap<String, String>,
    removed_secrets: Vec<String>,
}

/// A deployment, as the build of a Linux image sees it.
struct LinuxDeployment<'a> {
    /// A dry run may have none.
    cluster: Option<&'a Cluster>,
    inputs: &'a Inputs,
}

/// A deployment that the cluster has accepted.
struct Written {
    api: ApplicationApi,
    application: Application,
    secrets_version: Option<String>,
}

pub async fn deploy(args: DeployArgs) -> anyhow::Result<()> {
    let interrupt = signals::shutdown_token()?;
    let written = interrupt.run_until_cancelled(build_and_write(&args)).await.context("interrupted")??;
    let Some(Written { api, application, secrets_version }) = written else { return Ok(()) };
    rollout::finish(&api.chosen_by(&args.cluster), &application, secrets_version.as_deref()).await
}

/// `None` for a dry run.
async fn build_and_write(args: &DeployArgs) -> anyhow::Result<Option<Written>> {
    let source = open(args)?;
    if let Some(plan) = source.plan() {
        let name = args.name.clone().unwrap_or_else(|| plan.name());
        eprintln!("naru: {}", output::printable(&format!("{name} is {}", plan.summary()), &[]));
    }
    // Everything that can be checked without a build comes first.
    let mut inputs = Inputs::of_deployment(&source, &args.settings)?;
    if let Some(name) = &args.name {
        application_name("default", name)?;
    }
    let (cluster, namespace) = match connect(args).await {
        Ok((cluster, namespace)) => (Some(cluster), namespace),
        Err(error) if args.dry_run && error.is::<NotRunning>() => {
            (None, args.cluster.namespace_or("default")?)
        }
        Err(error) => return Err(error),
    };
    check_bindings(&source, &inputs, args, cluster.as_ref(), &namespace).await?;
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
    // The build may write files that Git does not ignore.
    let commit = match source.plan() {
        Some(plan) => plan.commit().await,
        None => None,
    };
    let linux = LinuxDeployment { cluster: cluster.as_ref(), inputs: &inputs };
    let options =
        BuildOptions { reuses_result: args.no_build, flags: &args.settings.program, linux: Some(&linux) };
    let artifact = source.build(options).await?;
    inputs.add_artifact(&artifact)?;
    inputs.set_default_migrations(default_migrations);
    let (program, plan) = (&artifact.program, artifact.revised_plan.as_ref().or(source.plan()));
    check_bindings(&source, &inputs, args, cluster.as_ref(), &namespace).await?;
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
    let needs = Needs::derive(&inputs, &target)?;
    let notes = needs.notes.clone();
    let before = existing.application.clone();
    let writes = Writes::new(&name, existing.application, needs, args, commit)?;
    for note in notes {
        eprintln!("naru: {}", output::printable(&note, &[]));
    }
    super::secret::warn_of_unchecked_passwords(&writes.application, &writes.secrets);
    let Writes { application, migrations, secrets, .. } = &writes;
    schema::check_wanted(api.as_ref(), application, migrations.as_ref(), secrets, plan, args).await?;
    let Some((cluster, api)) = cluster.zip(api).filter(|_| !args.dry_run) else {
        return writes.print(args.output).map(|()| None);
    };

    writes.check_admission(&api).await?;
    let names_secrets = !writes.secrets.is_empty() || !writes.removed_secrets.is_empty();
    if writes.application.spec.storage.as_ref().is_some_and(|storage| storage.backup.is_some()) {
        super::volume::check_schedule(&cluster, &name).await?;
    }
    let is_new = writes.application.metadata.uid.is_none();
    let replaces_pods = |before: &Application| {
        names_secrets
            || before.spec != writes.application.spec
            || SecretScopes::of(before).restricted != SecretScopes::of(&writes.application).restricted
    };
    if before.as_ref().is_some_and(replaces_pods) {
        let accepted = match (args.loss.yes, inputs.declines_storage()) {
            (true, _) => AcceptedLoss::All,
            (false, true) => AcceptedLoss::PlainFiles,
            (false, false) => AcceptedLoss::Nothing,
        };
        unkept_files::confirm_beyond(&api, accepted).await?;
    }
    image::upload_program(program, &cluster, &namespace).await?;
    if let Some(login) = &login {
        login.store(&api).await?;
    }
    if let Some(migrations) = &writes.migrations {
        create_migrations(&api, migrations).await?;
    }
    let images =
        super::secret::deployed_images(before.as_ref(), &writes.application, &writes.secrets, &data_use);
    // A deployment that names no secret promises nothing about them.
    let secrets_version = if names_secrets {
        api.change_secrets(&writes.secrets, &writes.removed_secrets, Some(&images)).await?
    } else {
        None
    };
    if is_new {
        super::older_stores::record(&api).await?;
    }
    let application = api.write(&writes.application).await?;
    if !application.spec.stopped {
        eprintln!("naru: starting {}", name.name);
    }
    Ok(Some(Written { api, application, secrets_version }))
}

/// Also returns the namespace. That of a new environment is created now, since the remedies for later refusals, such as
/// `naru db sql`, need it.
async fn connect(args: &DeployArgs) -> anyhow::Result<(Cluster, String)> {
    let cluster = cluster::running_or_own(args.cluster.kubeconfig.as_deref()).await?.without_retries()?;
    let namespace = if args.dry_run {
        args.cluster.namespace_or(&cluster.config.default_namespace)?
    } else {
        environment::create(&cluster, &args.cluster).await?;
        environment::namespace(&cluster, &args.cluster).await?
    };
    Ok((cluster, namespace))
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
    if let Some(reason) = plan.linux_reason() {
        let (name, reason) = (plan.name(), output::printable(reason, &[]));
        if let Some(cluster) = cluster {
            ensure!(
                !image::is_wasm_only(cluster).await,
                "{name} needs a Linux container, because {reason}, and this cluster runs only WebAssembly: create one \
                 with `sudo naru up --network host` and another --data-dir"
            );
        }
        eprintln!("naru: {name} runs as a Linux container, because {reason}");
        eprintln!("naru: so it shares its node's kernel, and has none of Naru's stores");
    }
    Ok(())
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
) -> anyhow::Result<()> {
    let Some(plan) = source.plan() else { return Ok(()) };
    let name = application_name(namespace, &args.name.clone().unwrap_or_else(|| plan.name()))?;
    let (mut existing, mut absent) = (Existing::default(), BTreeSet::new());
    if let Some(cluster) = cluster {
        let api = ApplicationApi::new(cluster, name.clone());
        existing = read_existing(&api).await?;
        let services = api.namespaced::<Service>();
        for service in inputs.services() {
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
    let (claim, secret_names) = tokio::try_join!(api.claim(), api.secret_names())?;
    let named_secret_keys = match &application {
        // The rollout reports a Secret that is missing.
        Some(current) => api.named_secret_keys(&current.spec.secrets).await.unwrap_or_default(),
        None => BTreeMap::new(),
    };
    Ok(Existing { application, claim, secret_names, named_secret_keys, ..Existing::default() })
}

/// Adds the stores that have keys, if the last deployment has bound any.
async fn with_stores(api: &ApplicationApi, mut existing: Existing) -> anyhow::Result<Existing> {
    if existing.application.iter().any(|current| !naru_project::recorded(current, BOUND_STORES).is_empty()) {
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

/// Whether the latest rollout of `version` has failed.
fn has_failed(application: &Application, version: &Version) -> bool {
    let mut history = application.status.iter().flat_map(|status| &status.history);
    history
        .rfind(|record| record.version == *version)
        .is_some_and(|record| record.state == VersionState::Failed)
}

/// Whether the cluster would skip the release command of `version`, because that has served before. The database may have
/// been restored since.
fn looks_like_rollback(application: &Application, version: &Version) -> bool {
    let Some(status) = application.status.as_ref().filter(|_| !version.release.is_empty()) else {
        return false;
    };
    let latest = status.history.iter().rfind(|record| record.version == *version);
    latest.is_some_and(|record| {
        ![status.version, status.desired_version, status.canary_version].contains(&Some(record.number))
    })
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

impl Writes {
    fn new(
        name: &ApplicationName,
        current: Option<Application>,
        needs: Needs,
        args: &DeployArgs,
        commit: Option<String>,
    ) -> anyhow::Result<Self> {
        let Needs { mut spec, mut secrets, removed_secrets, migrations, runtime_config, annotations, .. } =
            needs;
        let mut application =
            current.unwrap_or_else(|| Application::new(&name.namespace, &name.name, Default::default()));
        spec.canary = args.canary.map(|percent| Canary { percent: percent.into() });
        spec.progress_deadline_seconds =
            args.timeout.map(|timeout| i32::try_from(timeout.as_secs().max(1)).unwrap_or(i32::MAX));
        if commit.is_some() || spec.version.image != application.spec.version.image {
            spec.version.commit = commit;
        }
        // Only a new version is tried, and can fail. A program that checks its host must be tried at a new one.
        let checks_new_host = application.spec.version.env.contains_key(HOST_VARIABLE)
            && (&spec.hosts, spec.expose) != (&application.spec.hosts, application.spec.expose);
        // These fields are not in the pod template, so a change of them alone would keep the pod that has failed.
        let Version { first_request, commit, .. } = application.spec.version.clone();
        let with_same_pods = Version { first_request, commit, ..spec.version.clone() };
        // A tag may mean another image now, and the cause of a failure may be gone.
        if !spec.version.image.contains("@sha256:")
            || checks_new_host
            || has_failed(&application, &spec.version)
            || has_failed(&application, &with_same_pods)
            || looks_like_rollback(&application, &spec.version)
        {
            spec.version.restarted_at = Some(Timestamp::now().to_string());
        }
        if spec.canary.is_some() {
            ensure!(
                spec.version.program != Some(ProgramKind::WithService),
                "{} has a service, which a canary would run a second time: leave out --canary",
                name.name
            );
            ensure!(
                matches!(spec.expose.unwrap_or_default(), Exposure::Public | Exposure::Private),
                "{} gets no HTTP requests to share with a canary: leave out --canary",
                name.name
            );
            ensure!(
                spec.storage.iter().all(|storage| storage.paths.is_empty()),
                "two pods must not write the files in the claim of {}, so it can have no canary: leave out --canary",
                name.name
            );
        }
        let migrations =
            spec.version.migrations.as_ref().filter(|_| !migrations.is_empty()).map(|map_name| ConfigMap {
                metadata: name.metadata(map_name),
                data: Some(migrations),
                immutable: Some(true),
                ..ConfigMap::default()
            });
        secrets.extend(runtime_config.map(|text| (RUNTIME_CONFIG_KEY.to_owned(), text)));

        let before = std::mem::replace(&mut application.spec, spec);
        if application.metadata.uid.is_some() {
            withdrawal::record(&before, &mut application);
        }
        application.status = None;
        api::copy_annotations(Some(&annotations), &mut application);
        let mut errors = FieldErrors::default();
        naru_application::validate(&application, &mut errors);
        ensure!(errors.is_empty(), "cannot deploy {}: {}", name.name, summary(&errors.0));
        Ok(Self { application, migrations, secrets, removed_secrets })
    }

    /// Fails if the API server would refuse the Application, so that no secret changes for a version that cannot follow.
    async fn check_admission(&self, api: &ApplicationApi) -> anyhow::Result<()> {
        let (applications, wanted) = (api.namespaced::<Application>(), &self.application);
        let params = PostParams { dry_run: true, ..PostParams::default() };
        let outcome = if wanted.metadata.uid.is_some() {
            retry(|| applications.replace(wanted.name(), &params, wanted)).await
        } else {
            retry(|| applications.create(&params, wanted)).await
        };
        match outcome {
            // The write itself distinguishes a new status from another client's spec.
            Err(error) if status_code(&error) != CONFLICT => {
                Err(error.context(format!("cannot deploy {}", wanted.name())))
            }
            _ => Ok(()),
        }
    }

    /// Prints the objects as manifests. Secrets are only named.
    fn print(&self, format: ManifestFormat) -> anyhow::Result<()> {
        if !self.secrets.is_empty() {
            let names: Vec<_> = self.secrets.keys().map(String::as_str).collect();
            eprintln!("naru: the output leaves out the secrets {}", names.join(", "));
        }
        let wanted = &self.application;
        let mut application = Application::new(wanted.namespace(), wanted.name(), wanted.spec.clone());
        api::copy_annotations(wanted.metadata.annotations.as_ref(), &mut application);
        let objects: Vec<Value> =
            self.migrations.iter().map(|map| json!(map)).chain([json!(application)]).collect();
        match format {
            ManifestFormat::Json => output::say(format_args!(
                "{:#}",
                json!({ "apiVersion": "v1", "kind": "List", "items": objects })
            )),
            ManifestFormat::Yaml => {
                let documents = objects.iter().map(serde_saphyr::to_string).collect::<Result<Vec<_>, _>>()?;
                output::write_data(documents.join("---\n").as_bytes())
            }
        }
    }
}

#[cfg(test)]
mod tests {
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
