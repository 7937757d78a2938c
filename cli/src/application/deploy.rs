//! `naru deploy`: takes a project, a file or an image to a URL.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, LimitRangeItem, PersistentVolumeClaim, Secret, Service},
};
use naru_model::{duration, quantity::Quantity, validation::names::config_map_key};
use serde_json::{Value, json};

use super::{
    api::{self, ApplicationApi},
    migrations,
    objects::{Application, Track, typed},
    route::{self, HttpRoute},
    scaling::{ProgramKind, Scaling, scales_to_zero},
    storage::{self, Data, StorageRequest},
    transaction::{Transaction, interruptible},
    version::{self, VersionChanges},
};
use crate::{
    args::{self, DeployArgs, ManifestFormat},
    cluster::NotRunning,
    output,
    program::{DataUse, Program, Trigger},
    project::Project,
    signals,
};

const DEFAULT_STORAGE: &str = "1Gi";

/// The values of the flags that are read from files and from the environment.
struct Inputs {
    variables: BTreeMap<String, String>,
    secrets: BTreeMap<String, String>,
    migrations: BTreeMap<String, String>,
}

/// The objects that the application has before the command.
#[derive(Default)]
struct CurrentObjects {
    stable: Option<Deployment>,
    canary: Option<Deployment>,
    route: Option<HttpRoute>,
    claim: Option<PersistentVolumeClaim>,
    /// Whether the namespace enforces the Pod Security Standard `restricted`.
    is_restricted: bool,
    limit_ranges: Vec<LimitRangeItem>,
}

/// The objects that the command writes.
struct Manifests {
    secret: Option<Secret>,
    migrations: Option<ConfigMap>,
    claim: Option<PersistentVolumeClaim>,
    deployment: Deployment,
    service: Service,
    route: HttpRoute,
    /// Warnings and notices, for stderr.
    notes: Vec<String>,
}

pub async fn deploy(args: DeployArgs) -> anyhow::Result<()> {
    // Everything that can be checked without a build comes first.
    let inputs = Inputs::read(&args)?;
    if let Some(name) = &args.name {
        application("default", name)?;
    }
    let project = Project::detect(Path::new(&args.program))?;
    let connection = match api::connect(&args.cluster).await {
        Err(error) if args.dry_run && error.is::<NotRunning>() => None,
        connection => Some(connection?),
    };
    let interrupt = signals::shutdown_token()?;
    let (program, default_name) = interruptible(&interrupt, load(&args.program, project)).await?;
    let name = args.name.as_ref().unwrap_or(&default_name);
    if program.serves_http() == Some(false) && args.port.is_none() {
        bail!("{} is not an HTTP service: use `naru run`, or --port if it listens on a socket", args.program);
    }
    let data_use = async { Ok(program.data_use(connection.as_ref().map(|(cluster, _)| cluster)).await) };
    let data_use = interruptible(&interrupt, data_use).await?;
    let plan = |application: &Application, current: &CurrentObjects, image: String| {
        Manifests::new(
            application,
            current,
            &args,
            &data_use,
            inputs.changes(application, &args, &program, image),
        )
    };
    let Some((cluster, namespace)) = connection else {
        let application = application(args.cluster.namespace.as_deref().unwrap_or("default"), name)?;
        let image = program.reference(&application.namespace);
        return plan(&application, &CurrentObjects::default(), image)?.print(args.output);
    };

    let api = ApplicationApi { client: cluster.client.clone(), application: application(&namespace, name)? };
    let current = CurrentObjects::read(&api, track(&args)).await?;
    let manifests = plan(&api.application, &current, program.reference(&namespace))?;
    route::check_hosts(&api, &manifests.route).await?;
    if args.dry_run {
        return manifests.print(args.output);
    }
    let image = interruptible(&interrupt, program.upload(&cluster, &namespace)).await?;
    let manifests = plan(&api.application, &current, image)?;

    let (previous, after_undo) = match (track(&args), &current.stable) {
        (Track::Stable, None) => (None, "nothing was deployed"),
        (Track::Stable, Some(stable)) => (Some(stable), "the previous version stays in place"),
        (Track::Canary, _) => (current.canary.as_ref(), "requests go where they went before"),
    };
    manifests.print_notes();
    eprintln!("naru: starting {}", api.application.name_of(track(&args)));
    let url = Transaction::run(&api, &interrupt, after_undo, async |transaction| {
        manifests.write(transaction, previous, args.rollout.timeout).await
    })
    .await?;
    api.collect_garbage().await?;
    match args.canary {
        Some(percent) => eprintln!(
            "naru: the canary gets {percent}% of the requests; finish with `naru promote {0}` or `naru rollback {0}`",
            api.application.arguments()
        ),
        None => eprintln!("naru: {name} is ready"),
    }
    output::say(url)
}

/// Builds the project, if there is one. Returns the program, and the application's default name.
async fn load(source: &str, project: Option<Project>) -> anyhow::Result<(Program, String)> {
    let Some(project) = project else {
        let program = Program::load(source)?;
        let name = program.name();
        return Ok((program, name));
    };
    let built = project.build().await?;
    Ok((Program::load(&built.to_string_lossy())?, project.name()))
}

fn application(namespace: &str, name: &str) -> anyhow::Result<Application> {
    let invalid = |error| {
        anyhow::anyhow!("an application cannot be called {name:?}: {error}; choose a name with --name")
    };
    Application::new(namespace, name).map_err(invalid)
}

fn track(args: &DeployArgs) -> Track {
    if args.canary.is_some() { Track::Canary } else { Track::Stable }
}

impl Inputs {
    fn read(args: &DeployArgs) -> anyhow::Result<Self> {
        let secrets = args.secret.iter().map(|text| args::variable(text).context("--secret"));
        let secrets: BTreeMap<_, _> = secrets.collect::<Result<_, _>>()?;
        let is_valid = |name: &String| config_map_key(name).is_empty();
        ensure!(secrets.keys().all(is_valid), "--secret: a name may have letters, digits, '-', '_' and '.'");
        let migrations = args
            .migrations
            .as_deref()
            .map(migrations::read)
            .transpose()
            .context("--migrations")?
            .unwrap_or_default();
        Ok(Self { variables: args.environment.variables()?, secrets, migrations })
    }

    fn changes(
        &self,
        application: &Application,
        args: &DeployArgs,
        program: &Program,
        image: String,
    ) -> VersionChanges {
        // A hash of the values would let those who can only read pods guess them.
        let suffix = format!("{:08x}", rand::random::<u32>());
        let given = |values: &BTreeMap<String, String>| (!values.is_empty()).then(|| values.clone());
        VersionChanges {
            image,
            deployed_at: Timestamp::now().to_string(),
            is_http_component: program.serves_http() == Some(true),
            variables: self.variables.clone(),
            secret: given(&self.secrets).map(|values| application.secret(&suffix, values)),
            unset: args.unset.clone(),
            migrations: given(&self.migrations).map(|files| application.migrations(&suffix, files)),
            args: args.args.clone(),
            port: args.port,
            health_path: args.health_path.clone(),
            memory: args.memory,
            cpu: args.cpu,
            request_timeout: args.request_timeout.map(go_duration),
        }
    }
}

fn go_duration(time: Duration) -> String {
    duration::go(SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX))
}

impl CurrentObjects {
    /// Fails if an object that `track` needs is not the application's.
    async fn read(api: &ApplicationApi, track: Track) -> anyhow::Result<Self> {
        let application = &api.application;
        api.get::<Service>(&application.name_of(track)).await?;
        Ok(Self {
            stable: api.get(&application.name).await?,
            canary: match track {
                Track::Stable => api.canary().await?,
                Track::Canary => api.get(&application.name_of(track)).await?,
            },
            route: api.get(&application.name).await?,
            claim: api.list().await?.pop(),
            is_restricted: api.is_restricted().await,
            limit_ranges: api.limit_ranges().await,
        })
    }
}

impl Manifests {
    fn new(
        application: &Application,
        current: &CurrentObjects,
        args: &DeployArgs,
        data_use: &DataUse,
        changes: VersionChanges,
    ) -> anyhow::Result<Self> {
        let (name, track) = (&application.name, track(args));
        match (track, &current.stable, &current.canary) {
            (Track::Canary, None, _) => {
                bail!("{name} has no version that a canary could join: deploy it without --canary")
            }
            (Track::Stable, Some(_), Some(_)) => {
                bail!(
                    "{name} has a canary: replace it with --canary, or run `naru promote {0}` or `naru rollback {0}`",
                    application.arguments()
                )
            }
            _ => {}
        }
        let base = current.canary.as_ref().or(current.stable.as_ref());
        let mut deployment = application.deployment(track, base.unwrap_or(&application.first_deployment()));
        let kept = current.claim.iter().filter(|_| base.is_none()).flat_map(storage::recorded_paths);
        let paths: BTreeSet<_> = kept.chain(args.storage_path.iter().cloned()).collect();
        let paths: Vec<_> = paths.into_iter().collect();
        let storage = StorageRequest {
            data_use,
            has_storage_flag: args.storage.is_some(),
            has_claim: current.claim.is_some(),
            paths: &paths,
            has_migrations: args.migrations.is_some(),
            no_storage: args.no_storage,
        };
        changes.apply(&mut deployment.spec.template)?;
        storage.apply(application, &mut deployment.spec.template)?;
        if current.is_restricted {
            version::restrict(&mut deployment.spec.template);
        }

        let kind = ProgramKind::new(data_use, ProgramKind::of(&deployment.spec.template));
        kind.record(&mut deployment.spec.template);
        version::set_requests(&mut deployment.spec.template, &current.limit_ranges)?;
        let scaling = chosen_scaling(name, current.stable.as_ref(), args, data_use, kind)?;
        scaling.apply_to_template(&mut deployment.spec.template);
        deployment.spec.replicas = None;
        scaling.apply(&mut deployment);
        // The Deployment in the cluster may keep replicas that kubectl or an autoscaler has set.
        let mut live = current.stable.clone().unwrap_or_default();
        live.spec.template = deployment.spec.template.clone();
        scaling.apply(&mut live);
        let has_several_replicas = live.spec.replicas > Some(1);

        let data = Data::of(application, &deployment.spec.template);
        let is_exclusive =
            |deployment: &Deployment| storage::is_exclusive(application, &deployment.spec.template);
        if is_exclusive(&deployment) {
            ensure!(
                !has_several_replicas,
                "two pods must not write the files in the claim of {name}, so it can have one replica only: give --replicas 1"
            );
            deployment.spec.strategy = Some(typed(json!({ "type": "Recreate" })));
        }
        ensure!(
            track == Track::Stable || !(is_exclusive(&deployment) || current.stable.iter().any(is_exclusive)),
            "two pods must not write the files in the claim of {name}, so it can have no canary: leave out --canary"
        );
        if data.contains(&Data::Sqlite) && has_several_replicas {
            bail!(
                "{name} uses SQLite, so it can have one replica only: give --replicas 1, or --no-storage if it only imports SQLite"
            );
        }
        let has_stopped_scaling_to_zero = current.stable.as_ref().is_some_and(scales_to_zero)
            && !scales_to_zero(&deployment)
            && args.replicas.is_none()
            && args.scale_to_zero.is_none();
        let idling = has_stopped_scaling_to_zero.then(|| {
            format!("this version of {name} keeps its pods while it is idle; --scale-to-zero deletes them, as before")
        });
        let warning = storage.warning(application, &deployment.spec.template);
        let unprotected = (!data.is_empty()).then(|| {
            let (data, claim) = (Data::describe(&data), application.data_name());
            format!("the claim {claim} has the only copy of the {data}: snapshots leave it out")
        });
        Ok(Self {
            notes: warning
                .map(|warning| format!("warning: {warning}"))
                .into_iter()
                .chain(unprotected)
                .chain(idling)
                .collect(),
            secret: changes.secret,
            migrations: changes.migrations,
            claim: (!data.is_empty())
                .then(|| claim(application, current.claim.as_ref(), args.storage))
                .transpose()?,
            deployment,
            service: application.service(track),
            route: HttpRoute::new(application, current.route.as_ref(), &args.host, args.canary),
        })
    }

    /// Returns the URL.
    async fn write(
        &self,
        transaction: &mut Transaction<'_>,
        previous: Option<&Deployment>,
        timeout: Duration,
    ) -> anyhow::Result<String> {
        if let Some(secret) = &self.secret {
            transaction.ensure(secret).await?;
        }
        if let Some(migrations) = &self.migrations {
            transaction.ensure(migrations).await?;
        }
        if let Some(claim) = &self.claim {
            transaction.ensure(claim).await?;
        }
        transaction.ensure(&self.service).await?;
        transaction.roll_out(previous, &self.deployment, timeout).await?;
        transaction.route(&self.route).await
    }

    fn print_notes(&self) {
        self.notes.iter().for_each(|note| eprintln!("naru: {}", output::printable(note, &[])));
    }

    fn print(&self, format: ManifestFormat) -> anyhow::Result<()> {
        self.print_notes();
        let Self { secret, migrations, claim, deployment, service, route, .. } = self;
        let objects =
            [json!(secret), json!(migrations), json!(claim), json!(deployment), json!(service), json!(route)];
        let objects: Vec<Value> = objects.into_iter().filter(|object| !object.is_null()).collect();
        match format {
            ManifestFormat::Json => output::say(format_args!(
                "{:#}",
                json!({ "apiVersion": "v1", "kind": "List", "items": objects })
            )),
            ManifestFormat::Yaml => {
                let documents = objects.iter().map(serde_saphyr::to_string).collect::<Result<Vec<_>, _>>()?;
                output::say(documents.join("---\n").trim_end())
            }
        }
    }
}

/// The scaling of `stable`, as the flags change it. Fails if they would have no effect on the program.
fn chosen_scaling(
    name: &str,
    stable: Option<&Deployment>,
    args: &DeployArgs,
    data_use: &DataUse,
    kind: ProgramKind,
) -> anyhow::Result<Scaling> {
    let current = stable.map(Scaling::of).unwrap_or_default();
    if args.idle_timeout.is_none() && args.scale_to_zero.is_none() {
        return Ok(args.replicas.map_or(current, Scaling::Fixed));
    }
    ensure!(
        !matches!(data_use, DataUse::Wasm { trigger: Trigger::Messages { .. }, .. })
            || (args.idle_timeout.is_none() && args.scale_to_zero == Some(false)),
        "{name} subscribes to messages, so it is never idle: leave out --idle-timeout and --scale-to-zero"
    );
    ensure!(
        kind != ProgramKind::Process || args.scale_to_zero != Some(false),
        "{name} is not known to be a wasi:http service, so it cannot idle in place: give --replicas to keep it running"
    );
    Ok(current.with_idling(args.idle_timeout.map(go_duration), args.scale_to_zero))
}

/// The application's claim. An existing one keeps its size, because growth could not be undone.
fn claim(
    application: &Application,
    current: Option<&PersistentVolumeClaim>,
    size: Option<Quantity>,
) -> anyhow::Result<PersistentVolumeClaim> {
    let name = application.data_name();
    if current.is_some_and(|claim| claim.metadata.deletion_timestamp.is_some()) {
        bail!("the claim {name} is being deleted: deploy again when it is gone");
    }
    let current_size = current.and_then(|claim| {
        claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0.parse::<Quantity>().ok()
    });
    if let (Some(current), Some(size)) = (current_size, size)
        && current.value() != size.value()
    {
        bail!(
            "the claim {name} has {current} already: leave out --storage, and enlarge the claim with kubectl"
        );
    }
    Ok(application.claim(&current_size.or(size).map_or(DEFAULT_STORAGE.into(), |size| size.to_string())))
}
