//! The table. Descriptions are Markdown, and their links are relative to `docs/reference`.

use crate::value::{self, ValueType, ValueType::WasmOption};

/// A name under `naru.dev`, in one of the places where it has a meaning.
#[derive(Debug)]
pub struct Setting {
    pub name: &'static str,
    pub field: Field,
    /// The kinds of objects that it belongs on. `Pod` includes pod templates.
    pub kinds: &'static [&'static str],
    /// `None` if Naru alone sets it. Such values are not checked, so that nodes and servers of different builds work together.
    pub value: Option<ValueType>,
    pub description: &'static str,
}

/// The part of an object in which a name occurs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    Annotation,
    Label,
    /// A key of a ResourceQuota's `spec.hard`.
    QuotaResource,
    /// A place that the API server does not check, such as `finalizer`.
    Other(&'static str),
}

impl Field {
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Annotation => "annotation",
            Self::Label => "label",
            Self::QuotaResource => "quota resource",
            Self::Other(noun) => noun,
        }
    }
}

impl Setting {
    /// Where it belongs, such as `annotation of Gateway or IngressClass`.
    pub fn place(&self) -> String {
        format!("{} of {}", self.field.noun(), self.kinds.join(" or "))
    }
}

type Text = &'static str;
type Kinds = &'static [&'static str];

const fn annotation(name: Text, kinds: Kinds, value: ValueType, description: Text) -> Setting {
    Setting { name, field: Field::Annotation, kinds, value: Some(value), description }
}

const fn label(name: Text, kinds: Kinds, value: ValueType, description: Text) -> Setting {
    Setting { name, field: Field::Label, kinds, value: Some(value), description }
}

/// A name that Naru alone sets or defines.
const fn own(name: Text, field: Field, kinds: Kinds, description: Text) -> Setting {
    Setting { name, field, kinds, value: None, description }
}

/// Stands for each kind with a `scale` subresource, other than Application.
pub(crate) const WORKLOAD: &str = "a workload with replicas";
const POD: Kinds = &["Pod"];
const NAMESPACE: Kinds = &["Namespace"];
const DEPLOYMENT: Kinds = &["Deployment"];
const APPLICATION: Kinds = &["Application"];
const CLASS: Kinds = &["IngressClass"];
const GATEWAYS: Kinds = &["Gateway", "IngressClass"];
const ROUTES: Kinds = &["Ingress", "HTTPRoute", "GRPCRoute"];
const DRIVER: Kinds = &["CSIDriver"];
const GRANTS: Kinds = &["ServiceAccount", "Secret", "RoleBinding", "ClusterRoleBinding"];
const CRI: Field = Field::Other("CRI annotation");

const COUNT: ValueType = WasmOption("a number above zero");
const DURATION: ValueType = WasmOption("a duration, such as 500ms or 30s");
const OWNER: ValueType = WasmOption("a name, such as that of an application");

/// All names, in the order of the reference page.
#[rustfmt::skip]
pub const SETTINGS: &[Setting] = &[
    annotation("wasm.naru.dev/max-requests-per-instance", POD, WasmOption("a number"),
        "The requests that an instance of a `wasi:http` container serves. The default is 128 for WASI 0.3, and otherwise 1."),
    annotation("wasm.naru.dev/max-concurrent-requests", POD, COUNT,
        "The requests that a container serves at once. [Further ones wait](../concepts/overview.md#a-request-fails-alone)."),
    annotation("wasm.naru.dev/max-concurrent-requests-per-instance", POD, COUNT,
        "The requests that a WASI 0.3 instance takes at once before another is made; `\"1\"` never shares one. By default, \
         [requests share one only if they would otherwise wait](../concepts/overview.md#a-service-has-an-instance-per-request)."),
    annotation("wasm.naru.dev/request-memory-limit", POD, WasmOption("a size, such as 64Mi"), "The memory of one request."),
    annotation("wasm.naru.dev/request-cpu-limit", POD, DURATION, "The CPU time of one request."),
    annotation("wasm.naru.dev/request-timeout", POD, DURATION, "The time until a response begins, without the wait in the queue."),
    annotation("wasm.naru.dev/idle-timeout", POD, WasmOption("a duration of at least 1s"),
        "The node unloads a service after this time without requests. [The pod stays ready](deploying.md#idle-in-place)."),
    annotation("wasm.naru.dev/allowed-outbound-hosts", POD, WasmOption("SCHEME://HOST:PORT, several with commas"),
        "[The hosts](wasm-applications.md#outbound-connections) that guests may connect to."),
    annotation("wasm.naru.dev/key-value-store", POD, WasmOption("the name of a store"),
        "[The cluster's store](storage.md) that guests open as `default`."),
    annotation("wasm.naru.dev/key-value-stores", POD, WasmOption("STORE or LABEL=STORE, several with commas"),
        "[Further stores](storage.md#choose-a-store) that guests may open."),
    annotation("wasm.naru.dev/sqlite", POD, OWNER,
        "The owner of the pod's [replicated SQLite databases](wasm-databases.md). A mount at `/.naru/sqlite` takes precedence."),
    annotation("wasm.naru.dev/blobs", POD, WasmOption("the name of a store"),
        "The pod's [replicated blob store](storage.md). A mount at `/.naru/blobs` or a bucket takes precedence."),
    annotation("wasm.naru.dev/queues", POD, OWNER,
        "The owner of the queues that guests send to: `mail` then means the Queue `OWNER.mail`."),
    annotation("wasm.naru.dev/send-to", POD, WasmOption("QUEUE or NAME=QUEUE, several with commas"),
        "[Further Queues](queues.md#send-to-another-application) of the namespace that guests may send to, such as `orders.mail`."),
    annotation("wasm.naru.dev/task", POD, WasmOption("\"true\" or \"false\""),
        "The container runs the `wasi:cli/run` of a module that could also serve requests, as for [a task](deploying.md#tasks). It fails if there is none."),
    annotation("wasm.naru.dev/restore-point", POD, WasmOption("up to 200 letters, digits and spaces"),
        "Each replicated SQLite database gets [a restore point](wasm-databases.md#history-and-restore) with this reason, or else the container does not start."),

    annotation("autoscaling.naru.dev/idle-timeout", &[WORKLOAD], value::IDLE_TIME,
        "The workload has no pods after this time without requests, until a client connects to one of its Services: see \
         [Scaling](deploying.md#sleep-while-idle)."),
    label("scheduling.naru.dev/spread", &["Deployment", "PodDisruptionBudget"], value::BOOLEAN,
        "The Deployment's replicas are kept [on several nodes](deploying.md#replicas-and-idling). Naru labels the budget that it adds."),
    annotation("scheduling.naru.dev/default-replicas", DEPLOYMENT, ValueType::OneOf(&["1", "2"]),
        "With that label, `\"1\"` means one replica while there is one node, and two afterwards."),

    label("naru.dev/isolation", NAMESPACE, ValueType::OneOf(&["process"]),
        "The namespace's new WebAssembly pods get [a worker process of their own](../concepts/tenants.md#worker-processes)."),
    label("naru.dev/tenant", NAMESPACE, value::BOOLEAN,
        "The namespace is [a tenant's](../concepts/tenants.md): it gets [the profile](tenant-profile.md), a closed network and a worker process of its own."),
    label("naru.dev/allow-linux", NAMESPACE, value::BOOLEAN, "The tenant may run [Linux images](../concepts/tenants.md#linux-images)."),
    label("naru.dev/suspended", NAMESPACE, value::BOOLEAN, "The tenant serves, runs and reads nothing. `naru tenant suspend` sets it."),
    annotation("gateway.naru.dev/domains", NAMESPACE, value::DOMAINS,
        "Further domains that belong to the namespace, each with the names below it."),
    annotation("naru.dev/image-bytes", NAMESPACE, value::SIZE,
        "The total size of [the namespace's images](images.md#limits), and of a tenant's unpacked images on each node. The default is 2Gi."),
    Setting { name: "naru.dev/object-bytes", field: Field::QuotaResource, kinds: &["ResourceQuota"], value: Some(value::SIZE),
        description: "The total size of the namespace's [objects of all kinds](tenant-limits.md#stored-objects). The default is 32Mi for a tenant, and no limit otherwise." },
    Setting { name: "naru.dev/key-value-bytes", field: Field::QuotaResource, kinds: &["ResourceQuota"], value: Some(value::SIZE),
        description: "The total size of the namespace's [key-value stores](storage.md#key-value-stores). The default is 64Mi." },
    Setting { name: "naru.dev/data-bytes", field: Field::QuotaResource, kinds: &["ResourceQuota"], value: Some(value::SIZE),
        description: "The total size of the namespace's databases, blobs and messages in [the data store](storage.md#the-data-store). The default is 2Gi." },

    annotation("gateway.naru.dev/tls", ROUTES, value::CERTIFICATE,
        "HTTPS for the object's hosts, with certificates that the cluster orders, or with that of a Secret."),
    annotation("gateway.naru.dev/share-hosts-with", ROUTES, value::NAMESPACES,
        "The namespaces that may use [the hosts that the object claims](../concepts/tenants.md#host-names)."),
    annotation("gateway.naru.dev/compress", ROUTES, value::BOOLEAN,
        "Whether gateways [compress text](gateways.md#compression). The default is `true`."),
    annotation("gateway.naru.dev/max-body-size", ROUTES, value::BODY_SIZE,
        "The largest body of a request. A larger one gets 413."),
    annotation("gateway.naru.dev/max-requests-per-client", ROUTES, value::REQUEST_RATE,
        "The rate of [each client](gateways.md#limits-for-clients) at each node. Further requests get 429."),
    annotation("gateway.naru.dev/max-connections-per-client", ROUTES, value::CONNECTIONS,
        "The requests in flight and WebSockets of [each client](gateways.md#limits-for-clients) at each node. Further ones get 429."),
    annotation("gateway.naru.dev/trusted-proxies", GATEWAYS, value::PROXIES,
        "The proxies that may [name the client](gateways.md#behind-a-proxy), in `X-Forwarded-For` or with the PROXY protocol."),
    annotation("gateway.naru.dev/access-log", GATEWAYS, value::BOOLEAN,
        "A line of JSON for each request, in `gateway/access.log` of each runtime's data directory, such as `~/.naru/nodes/naru/runtime`."),
    annotation("gateway.naru.dev/proxy-protocol", GATEWAYS, value::BOOLEAN,
        "Connections come through a load balancer that speaks the PROXY protocol, version 1 or 2."),
    annotation("gateway.naru.dev/exclusive-hosts", CLASS, value::BOOLEAN,
        "All Ingresses, and all routes on the default Gateway, claim their hosts. `--exclusive-hosts` sets it."),
    annotation("gateway.naru.dev/load-balancer", CLASS, value::BOOLEAN,
        "With false, Services without a `loadBalancerClass` are left to another controller. `--load-balancer` sets it."),
    annotation("gateway.naru.dev/domain", CLASS, value::DOMAIN, "The domain under which applications get their names. `--domain` sets it."),
    annotation("gateway.naru.dev/acme-email", CLASS, value::EMAIL,
        "The contact of the ACME account, which turns automatic HTTPS on. `--acme-email` sets it."),
    annotation("gateway.naru.dev/acme-directory", CLASS, value::HTTPS_URL,
        "The directory of a CA other than Let's Encrypt. `--acme-directory` sets it."),
    annotation("naru.dev/no-entrance-ports", &["Service"], ValueType::OneOf(&["true"]),
        "The load balancer gets no [port of the Ingresses or of the default Gateway](../concepts/tenants.md#ports-of-the-host). The API \
         server sets it when a tenant writes the Service, and only administrators can remove it."),

    annotation("naru.dev/csi-sidecars", DRIVER, value::CSI_SIDECARS, "The [sidecars of the driver](storage.md) that Naru replaces."),
    annotation("naru.dev/csi-trusted-nodes", DRIVER, value::NODES, "The nodes whose controller service may receive the driver's secrets."),
    annotation("naru.dev/csi-timeout", DRIVER, value::CSI_TIMEOUT, "The timeout for each call of the driver. The default is 2m."),

    own("deploy.naru.dev/author", Field::Annotation, APPLICATION, "The user who last changed the version. The API server overwrites any other value."),
    own("naru.dev/history-shortened-at", Field::Annotation, APPLICATION, "The time at which its databases last lost restore points early."),
    own("deploy.naru.dev/reverted", Field::Annotation, APPLICATION, "The versions that `naru rollback` has undone."),
    own("deploy.naru.dev/repeated", Field::Annotation, APPLICATION, "The number of a version with which a `naru` command has repeated an earlier one. The cluster does not take it for a rollback."),
    own("deploy.naru.dev/delete-data", Field::Annotation, APPLICATION, "If its value is the Application's uid, [the deletion](applications.md#deleting) includes the data and the secrets."),
    own("deploy.naru.dev/withdrawn", Field::Annotation, APPLICATION, "The host names that `naru deploy` has removed, until all gateways have confirmed that."),
    own("deploy.naru.dev/file-keys", Field::Annotation, APPLICATION, "The settings that came from `naru.toml`."),
    own("deploy.naru.dev/allow-missing", Field::Annotation, APPLICATION, "The missing imports that do not stop `naru deploy`."),
    own("deploy.naru.dev/process", Field::Annotation, APPLICATION, "Says that the last `Process` of `naru deploy` was WebAssembly, not Linux."),
    own("deploy.naru.dev/environment", Field::Annotation, APPLICATION, "The `--environment` of `naru deploy`, as a JSON list with one name."),
    own("deploy.naru.dev/project", Field::Annotation, APPLICATION, "The name of the project, if the application has another."),
    own("deploy.naru.dev/bound-stores", Field::Annotation, APPLICATION, "The key-value stores behind a Worker's bindings, by which `naru deploy` notices a renamed one."),
    own("deploy.naru.dev/commits", Field::Annotation, APPLICATION, "The members of its project, and the commits at which they were deployed, for `naru rollback --commit`."),
    own("deploy.naru.dev/server-files", Field::Annotation, APPLICATION, "Says that it is a server whose databases must be in its volumes."),
    own("deploy.naru.dev/unread-variables", Field::Annotation, APPLICATION, "The variables that would have no effect on the image."),
    own("deploy.naru.dev/deleted-classes", Field::Annotation, APPLICATION, "The deleted classes of Durable Objects, whose data no new class must get."),
    own("deploy.naru.dev/declined", Field::Annotation, APPLICATION, "The settings whose default `--unset` has turned off."),
    own("deploy.naru.dev/secret-scopes", Field::Annotation, APPLICATION, "The components for which manifests have meant each secret."),
    own("deploy.naru.dev/track", Field::Label, POD, "Whether an application's pod is `stable` or a `canary`."),
    own("deploy.naru.dev/drain-port", Field::Annotation, POD, "The port whose connections may finish before an application's Linux containers get their stop signal."),
    own("deploy.naru.dev/first-request", Field::Annotation, &["Deployment", "Pod"], "The version has yet to pass its first request, or the check of a Linux server's start."),
    own("deploy.naru.dev/must-subscribe", Field::Annotation, POD, "It would replace a ready pod, and so waits for its brokers."),
    own("deploy.naru.dev/program", Field::Annotation, POD, "The kind of an application's program."),
    own("deploy.naru.dev/workerd", Field::Annotation, POD, "The field `workerd` of an application's version."),
    own("deploy.naru.dev/restarted-at", Field::Annotation, POD, "The field `restartedAt` of the pod's version."),
    own("deploy.naru.dev/secrets", Field::Annotation, POD, "A salted hash of the application's secrets, so that new values make new pods."),
    own("deploy.naru.dev/secret-components", Field::Annotation, POD, "The only components that get a secret, unless the image's manifest restricts it itself."),
    own("deploy.naru.dev/withheld-from", Field::Annotation, &["Secret"], "For secrets of an application, the older images that do not get them."),
    own("deploy.naru.dev/serves", Field::Other("readiness gate"), POD, "Never true, so the pod of a task gets no traffic."),
    own("deploy.naru.dev/version", Field::Annotation, &["Deployment", "ReplicaSet", "Pod"], "The number of the application's version, for its log lines."),
    own("deploy.naru.dev/template", Field::Annotation, DEPLOYMENT, "The generation in which an application's controller wrote the pod template, and its hash."),
    own("deploy.naru.dev/requests", Field::Label, &["Service", "EndpointSlice", "Endpoints"], "Nodes count the requests to an application's `Process`. With `hold`, these also wait for a ready pod."),
    own("deploy.naru.dev/canary-percent", Field::Annotation, &["Service"], "The share of WebAssembly's calls to an application that nodes send to its canary."),
    own("deploy.naru.dev/stopped", Field::Annotation, &["Deployment", "Queue"], "Marks the objects to resume when a stopped application starts. For a Deployment, it is the number of replicas."),
    own("autoscaling.naru.dev/awake-until", Field::Annotation, DEPLOYMENT, "The time until which `naru exec` keeps an application from sleeping."),
    own("deploy.naru.dev/retired-at", Field::Annotation, DEPLOYMENT, "The time since which a canary has had no share. It is deleted soon after."),
    own("naru.dev/storage-paths", Field::Annotation, &["PersistentVolumeClaim"], "The directories that an application's claim keeps."),
    own("naru.dev/storage-stores", Field::Annotation, &["PersistentVolumeClaim"], "The `sqlite` databases and `blobs` whose only copy the claim has. Its application must mount them."),
    own("naru.dev/volume-lock", Field::Annotation, &["PersistentVolumeClaim"], "The export, import, move or backup that is in progress. It may keep the application stopped, and expires unless a server renews it."),
    own("naru.dev/restored-volume", Field::Annotation, &["PersistentVolumeClaim"], "The search for newer files than a restored snapshot knows. Pods wait for it, unless you remove it."),
    own("naru.dev/newest-backup", Field::Annotation, &["PersistentVolumeClaim"], "The time at which the newest scheduled backup began. `--backup latest` fails if that backup is out of reach."),
    own("naru.dev/backup", Field::Annotation, &["PersistentVolumeClaim"], "The time of the newest scheduled backup of an application's volume, and the error of the last attempt."),
    own("access.naru.dev/grant", Field::Label, GRANTS, "Marks the objects of `naru access grant`."),
    own("access.naru.dev/expires", Field::Annotation, &["ServiceAccount"], "The time from which the account's tokens are rejected. `naru access grant --expires` sets it."),
    own("access.naru.dev/who", Field::Annotation, GRANTS, "The person or pipeline for whom `naru access grant` made the object."),
    own("naru.dev/isolation", Field::Annotation, POD, "A copy of the namespace's label."),
    own("naru.dev/tenant", Field::Annotation, POD, "The pod was created in a tenant's namespace. It is killed once it has left the API, and its image pulls are confined."),
    own("naru.dev/namespace-uid", Field::Annotation, POD, "Keeps a namespace out of the worker and the logs of an earlier one with the same name."),
    own("naru.dev/localhost-tunnel", Field::Annotation, POD,
        "Guests' connections to localhost are offered to a port-forward of `naru dev` or `naru run` first."),
    own("naru.dev/link-local", Field::Annotation, POD, "`deny` in `restricted` namespaces: Linux containers cannot reach link-local addresses."),
    own("autoscaling.naru.dev/wakes-up", Field::Label, &["EndpointSlice"], "Connections wait for the workload to wake up."),
    own("autoscaling.naru.dev/counts-requests", Field::Label, &["EndpointSlice"], "Nodes count the Service's requests for an autoscaler."),
    own("gateway.naru.dev/owned-hosts", Field::Annotation, NAMESPACE, "The host names that the namespace owns."),
    own("gateway.naru.dev/acme-thumbprint", Field::Annotation, CLASS, "The thumbprint of the ACME account's key."),
    own("gateway.naru.dev/acme-certificate", Field::Label, &["Secret"], "The Secret has a certificate that the cluster has ordered. Nodes may read it."),
    own("gateway.naru.dev/revision", Field::Annotation, &["CustomResourceDefinition"], "The revision of the Gateway API's definitions that Naru has installed."),
    own("naru.dev/node-key", Field::Annotation, &["Node"], "The digest of the key with which a token gets the node's certificate again."),
    own("naru.dev/wireguard-key", Field::Annotation, &["Node"], "The node's public key for [WireGuard](several-hosts.md#encryption)."),
    own("naru.dev/wireguard-required", Field::Annotation, &["Node"], "The node has `--wireguard`."),
    own("naru.dev/node", Field::Label, &["PersistentVolume"], "The node that has the volume's directory."),
    own("naru.dev/offered", Field::Annotation, &["Lease"], "The holder offers a floating address to other nodes."),
    own("naru.dev/csi-controllers", Field::Annotation, &["CSINode"], "The drivers whose controller service is available on the node."),
    own("naru.dev/csi-volume-handle", Field::Annotation, &["VolumeAttachment"], "The driver's id of the volume, for detaching it."),
    own("naru.dev/application-cleanup", Field::Other("finalizer"), APPLICATION, "The cluster is removing the objects of a deleted Application."),
    own("naru.dev/csi-provisioning", Field::Other("finalizer"), &["PersistentVolumeClaim"], "A driver may be creating the claim's volume."),
    own("naru.dev/OnAllNodes", Field::Other("condition"), &["Service"], "All nodes serve the load balancer, also those that its status leaves out."),
    own("naru.dev/directory", Field::Other("`provisioner`"), &["StorageClass"], "[Volumes that are directories of nodes](storage.md)."),
    own("naru.dev/load-balancer", Field::Other("`loadBalancerClass`"), &["Service"], "Naru's own load balancers."),
    own("naru.dev/ingress", Field::Other("`controller`"), CLASS, "Naru serves the class."),
    own("naru.dev/gateway", Field::Other("`controllerName`"), &["GatewayClass"], "Naru serves the class."),
    own("naru.dev/queues", Field::Other("audience"), &["a delivery's token"], "[Followed by the namespace and the Queue](queues.md#handle)."),
    own("naru.dev/scrub", Field::Other("image"), POD, "The built-in program that empties a recycled volume."),
    own("naru.dev/images", CRI, &["a sandbox"], "The pod's images that might not be WebAssembly."),
    own("naru.dev/health-path", CRI, &["a sandbox"], "The path of the readiness probe, whose successes `naru logs` leaves out."),
    own("naru.dev/workload", CRI, &["a sandbox"], "The pod's workload, for telemetry."),
    own("naru.dev/uses-node-dns", CRI, &["a sandbox"], "The node's DNS server comes first."),
    own("naru.dev/wasm-options", CRI, &["a container"], "The parsed options of a WebAssembly container."),
    own("naru.dev/allow-linux", CRI, &["a container"], "The container of a tenant's pod may have a Linux image."),
    own("naru.dev/kept-paths", CRI, &["a container"], "The mounts of an application's claim. An empty one gets the files of the image's `VOLUME`, or of the project below `/app`."),
    own("naru.dev/first-request", CRI, &["a container"], "The service gets one `GET /` before it is ready."),
    own("naru.dev/must-subscribe", CRI, &["a container"], "It is not ready before it has subscribed, even if it serves HTTP."),
    own("naru.dev/call-chain-key", CRI, &["a container"], "The key that signs chains of calls."),
    own("naru.dev/strict-groups", CRI, &["a container"], "The image's supplementary groups are ignored."),
    own("naru.dev/image-sub-path", CRI, &["a mount"], "The `subPath` of an image volume."),
    own("naru.dev/pod-resources", CRI, &["a resize"], "The limits of the whole pod."),
];
