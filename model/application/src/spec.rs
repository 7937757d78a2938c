//! The object and its spec. The docstrings of fields are the texts of `kubectl explain`.

mod decode;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    NamespaceResourceScope,
    apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::ObjectMeta, runtime::RawExtension},
};
use naru_model::schemas;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ApplicationQueue, ApplicationSchedule, ApplicationStatus, Login,
    notation::{Notation, serde_with_notation},
    schema,
    workerd::Workerd,
};

/// A program with its versions, its URL and its data. The cluster rolls out each new version, and keeps the last good one
/// serving if that fails.
#[derive(Debug, Clone, PartialEq, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Application", transform = schema::object)]
pub struct Application {
    /// `naru.dev/v1alpha1`.
    pub api_version: String,
    /// `Application`.
    pub kind: String,
    /// The standard metadata. The name is also that of the Deployment, the Service, the route, and the owner of its data.
    #[schemars(with = "schemas::ObjectMeta")]
    pub metadata: ObjectMeta,
    /// The desired state. The cluster never changes it.
    pub spec: ApplicationSpec,
    /// The observed state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<ApplicationStatus>,
    /// The way in which the client wrote the spec.
    #[serde(skip)]
    pub notation: Notation,
}

serde_with_notation!(Application, ApplicationSpec, ApplicationStatus);

/// The desired version, and the settings that all versions share.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.ApplicationSpec", transform = schema::object)]
pub struct ApplicationSpec {
    #[serde(flatten)]
    pub version: Version,
    /// Runs this version beside the stable one, instead of replacing it. Removing this field promotes the version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// The clients that can reach the application. The default is `Public`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expose: Option<Exposure>,
    /// The host names of a public application, which its namespace then owns. The default is a name under the cluster's
    /// domain, or else under `.localhost`. With a path, as in `shop.example.com/api`, it gets only the requests at and below
    /// that, and other applications of the namespace can have the rest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Host names whose visitors are sent to the first of `hosts`, such as `www.example.com`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub redirect_hosts: Vec<String>,
    /// The checks that visitors must pass at the gateways. Calls within the cluster pass none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<Login>,
    /// Whether gateways compress responses with text. The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compress: Option<bool>,
    /// A certificate of your own. Without one, a cluster that has an ACME account orders certificates for the hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// The names of Secrets that others manage, such as Helm or an operator. Their keys are variables of all versions, and new
    /// values replace the pods. A later Secret takes precedence over an earlier one, and `naru secret set` over all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// The limits that gateways apply to the clients of a public application.
    #[serde(skip_serializing_if = "ClientLimits::is_empty")]
    pub client_limits: ClientLimits,
    /// The number of pods, or their minimum with `maxReplicas`. The default is 1, or 2 on several nodes for an HTTP service
    /// that has no volume and does not scale to zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,
    /// The maximum number of pods. With it, the HorizontalPodAutoscaler `NAME` scales on the requests in flight.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_replicas: Option<i32>,
    /// The average number of requests in flight per pod that the autoscaler aims for. The default is 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_requests: Option<i32>,
    /// The time without requests after which a WebAssembly service is unloaded, such as `10m`. The default is `1m`.
    /// With this field, a `Process` is scaled to zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_timeout: Option<String>,
    /// Deletes the pods of an idle application. Its next request then needs the control plane.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub scale_to_zero: bool,
    /// Stops all pods, and keeps requests, schedules and messages from starting any. Data, secrets and hosts stay. A new
    /// version waits until this field is removed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// The queues to which the program sends messages, and whose messages it handles. Each becomes the Queue `NAME.QUEUE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<ApplicationQueue>,
    /// Requests that the program gets by the clock. Each becomes the Queue `NAME.schedule.SCHEDULE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<ApplicationSchedule>,
    /// The directories that the claim `NAME-data` keeps, in one copy. The claim outlives the application. SQLite databases
    /// and blobs need no claim: they are replicated in the cluster's data store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
    /// The time in which a version must become ready. The default is 180, or 600 with new migrations.
    /// Its release command has the same time before that, or 600 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress_deadline_seconds: Option<i32>,
}

/// All that a rollback restores.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Version", transform = schema::object)]
pub struct Version {
    /// The image of the program: WebAssembly or Linux. Required.
    pub image: String,
    /// The name of a Secret of the type `kubernetes.io/dockerconfigjson`, with the login for the image's registry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_pull_secret: Option<String>,
    /// The kind of program in the image, which decides about replicas and idling. The default is `Process`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<ProgramKind>,
    /// Set if the image runs JavaScript on workerd. The program is then a `Process`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workerd: Option<Workerd>,
    /// The program's arguments. They are literal: `$(NAME)` is not expanded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// Environment variables, with literal values. The application's secrets are added, and take precedence.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The limits of each pod.
    #[serde(skip_serializing_if = "Limits::is_empty")]
    pub limits: Limits,
    /// The port on which a `Process` listens. The default is 8080.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<i32>,
    /// A path that must respond with success before a pod gets requests, such as `/healthz`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_path: Option<String>,
    /// Whether a new version of a `wasi:http` service or a Linux server without a `healthPath` gets `GET /` before it serves.
    /// It fails if it throws, traps or responds with 500, unless the serving version does so, too. A Linux server also fails
    /// if it logs a refused write while it starts. The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_request: Option<bool>,
    /// The name of a ConfigMap with migrations for the SQLite database. Each is applied once, before the version starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migrations: Option<String>,
    /// A program of the image with its literal arguments, such as `[python, manage.py, migrate]`. It runs once, as a Job,
    /// before the version starts. If it fails, so does the version. Rollbacks, restarts and new secrets do not run it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub release: Vec<String>,
    /// For labels that guests open, the key-value store of the namespace that each one means. Applications that name the
    /// same store share it. By default, each label is a store of this application alone.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub key_value_stores: BTreeMap<String, String>,
    /// For names to which WebAssembly guests send messages, the queue of another application of the namespace that each one
    /// means, such as `mail: orders.mail`. Guests can send only to these and to the application's own queues.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub send_to: BTreeMap<String, String>,
    /// A strategic merge patch of the pod template, for all else. The program's container is called `main`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true, "x-kubernetes-map-type" = "atomic"))]
    #[schemars(with = "Option<schemas::RawExtension>")]
    pub pod_template_patch: Option<RawExtension>,
    /// The commit of the source code, for the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Any text, usually a time. Changing it makes a new version with new pods: to pull a tag again, or to retry a version
    /// that has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarted_at: Option<String>,
}

/// The properties of a program that decide about its default scaling.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "dev.naru.v1alpha1.ProgramKind", transform = schema::enumeration)]
pub enum ProgramKind {
    /// A `wasi:http` service of which several replicas may run.
    Stateless,
    /// A `wasi:http` service that has local files.
    Stateful,
    /// WebAssembly with a message trigger. It never idles, and may also serve HTTP.
    Subscriber,
    /// A wasmCloud workload whose service runs beside its components, as the container `service`. It has one replica, and
    /// never idles.
    WithService,
    /// A Linux container or a WebAssembly command, which a node cannot unload.
    #[default]
    Process,
}

/// The ways in which an application can be reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "dev.naru.v1alpha1.Exposure", transform = schema::enumeration)]
pub enum Exposure {
    /// HTTP at its hosts, and as `http://NAME` in the cluster.
    #[default]
    Public,
    /// HTTP as `http://NAME` in the cluster only.
    Private,
    /// Plain TCP as `NAME:PORT` in the cluster only. Its pods keep running by default.
    #[serde(rename = "TCP")]
    Tcp,
    /// No port, as for a worker. Its pods keep running.
    None,
}

/// The limits of a pod.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Limits", transform = schema::object)]
pub struct Limits {
    /// Memory, such as `128Mi`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::Quantity>")]
    pub memory: Option<Quantity>,
    /// Cores, such as `500m`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::Quantity>")]
    pub cpu: Option<Quantity>,
    /// The time in which a WebAssembly guest must begin a response, such as `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_timeout: Option<String>,
}

/// The limits for each client, which is an IPv4 address or an IPv6 /64 network. Each node counts on its own.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.ClientLimits", transform = schema::object)]
pub struct ClientLimits {
    /// The largest body of a request, such as `10Mi`. A larger one gets 413.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::Quantity>")]
    pub body_size: Option<Quantity>,
    /// The requests per second, minute or hour, such as `20/s`, `600/m` or `1000/h`. Further ones get 429.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<String>,
    /// The requests in flight and open WebSockets. Further ones get 429.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<i32>,
}

/// The share of a version that runs beside the stable one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "dev.naru.v1alpha1.Canary", transform = schema::object)]
pub struct Canary {
    /// The canary's share of the requests to the application's hosts, and of WebAssembly's calls to `http://NAME`, from 0
    /// to 100.
    pub percent: i32,
}

/// A certificate for the application's hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Tls", transform = schema::object)]
pub struct Tls {
    /// The name of a Secret of the type `kubernetes.io/tls`.
    pub secret_name: String,
}

/// The data in an application's claim.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "dev.naru.v1alpha1.Storage", transform = schema::object)]
pub struct Storage {
    /// The size of a new claim. The default is `1Gi`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::Quantity>")]
    pub size: Option<Quantity>,
    /// Directories of the container to keep. The application can then have one replica only, and no canary.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// Saves the data as often as the servers save snapshots, and beside those. By default, it has no backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<VolumeBackup>,
}

/// The way in which a consistent backup of the claim is made. Exactly one field is required.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "dev.naru.v1alpha1.VolumeBackup", transform = schema::object)]
pub struct VolumeBackup {
    /// A program of the image with its literal arguments, such as `[pg_dumpall, -U, postgres]`. It runs in the
    /// application's container, and its output is the backup. An application that is stopped or asleep is copied instead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dump: Vec<String>,
    /// Stops the application, copies its files, and starts it again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub copy: bool,
}

impl Application {
    /// An application without a status.
    pub fn new(namespace: &str, name: &str, spec: ApplicationSpec) -> Self {
        let metadata = ObjectMeta {
            namespace: Some(namespace.into()),
            name: Some(name.into()),
            ..ObjectMeta::default()
        };
        Self { metadata, spec, ..Self::default() }
    }

    /// The last version that became ready.
    pub fn serving(&self) -> Option<&Version> {
        let status = self.status.as_ref()?;
        Some(&status.record(status.version?)?.version)
    }

    /// The list that the last deployment has left in one of its annotations.
    pub fn recorded(&self, annotation: &str) -> BTreeSet<String> {
        let text = self.metadata.annotations.as_ref().and_then(|all| all.get(annotation));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }
}

impl Default for Application {
    fn default() -> Self {
        Self {
            api_version: <Self as k8s_openapi::Resource>::API_VERSION.into(),
            kind: <Self as k8s_openapi::Resource>::KIND.into(),
            metadata: ObjectMeta::default(),
            spec: ApplicationSpec::default(),
            status: None,
            notation: Notation::default(),
        }
    }
}

impl k8s_openapi::Resource for Application {
    const API_VERSION: &'static str = "naru.dev/v1alpha1";
    const GROUP: &'static str = "naru.dev";
    const KIND: &'static str = "Application";
    const VERSION: &'static str = "v1alpha1";
    const URL_PATH_SEGMENT: &'static str = "applications";
    type Scope = NamespaceResourceScope;
}

impl k8s_openapi::Metadata for Application {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl Version {
    /// Whether the program learns its port from the variable `PORT`. That of a Worker would be a binding.
    pub(crate) fn reads_port(&self) -> bool {
        self.program.unwrap_or_default() == ProgramKind::Process && self.workerd.is_none()
    }

    /// Whether the two differ at most by a restart.
    pub fn is_restart_of(&self, other: &Self) -> bool {
        *self == Self { restarted_at: self.restarted_at.clone(), ..other.clone() }
    }
}

impl Storage {
    /// A list for a message, such as `files in /a and files in /b`. Empty if nothing is kept.
    pub fn describe(&self) -> String {
        self.paths.iter().map(|path| format!("files in {path}")).collect::<Vec<_>>().join(" and ")
    }
}

impl ClientLimits {
    /// Whether no limit is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Limits {
    /// Whether no limit is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
