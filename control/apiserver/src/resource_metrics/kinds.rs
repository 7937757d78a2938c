//! Resource usage of nodes and pods: `metrics.k8s.io/v1beta1`, as metrics-server serves it. Nothing is stored:
//! `crate::resource_metrics` collects the values, and `api::resource_metrics` handles requests.
//!
//! k8s-openapi has no types for this group, because it is not a part of Kubernetes' API server.

use std::collections::BTreeMap;

use k8s_openapi::{
    ClusterResourceScope, Metadata, NamespaceResourceScope, Resource,
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{ObjectMeta, Time},
    },
    jiff::{SignedDuration, Timestamp},
};
use naru_apimachinery::{Column, Kind, table};
use naru_model::{ResourceInfo, duration, quantity, schemas};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const GROUP: &str = "metrics.k8s.io";
const VERSION: &str = "v1beta1";

/// Amounts by resource: `cpu` and `memory`.
pub type Usage = BTreeMap<String, Quantity>;

/// Resource usage metrics of a container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "io.k8s.metrics.pkg.apis.metrics.v1beta1.ContainerMetrics")]
pub struct ContainerMetrics {
    /// Container name corresponding to the one from pod.spec.containers.
    pub name: String,
    /// The memory usage is the memory working set.
    #[schemars(with = "BTreeMap<String, schemas::Quantity>")]
    pub usage: Usage,
}

/// The period of a measurement.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Window {
    pub end: Timestamp,
    pub length: SignedDuration,
}

/// Defines the type and kind for node or pod metrics, which differ only in their usage field.
macro_rules! metrics {
    (
        $(#[$doc:meta])*
        $object:ident as $schema:literal, of $kind:ident: $plural:literal, $scope:ident, namespaced $namespaced:literal;
        $(#[$field_doc:meta])*
        $field:ident: $content:ty
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[schemars(rename = $schema)]
        #[serde(rename_all = "camelCase")]
        pub struct $object {
            /// The kind of this object.
            #[serde(default)]
            pub kind: String,
            /// The version of its schema.
            #[serde(default)]
            pub api_version: String,
            /// Standard object's metadata, with the labels of what was measured.
            #[serde(default)]
            #[schemars(with = "schemas::ObjectMeta")]
            pub metadata: ObjectMeta,
            /// The end of the window in which the usage was measured.
            #[schemars(with = "schemas::Time")]
            pub timestamp: Time,
            /// The length of the measurement window.
            pub window: String,
            $(#[$field_doc])*
            pub $field: $content,
        }

        impl $object {
            pub fn new(metadata: ObjectMeta, window: Window, $field: $content) -> Self {
                Self {
                    kind: Self::KIND.into(),
                    api_version: Self::API_VERSION.into(),
                    metadata,
                    timestamp: Time(window.end),
                    window: duration::go(window.length),
                    $field,
                }
            }
        }

        impl Resource for $object {
            const API_VERSION: &'static str = "metrics.k8s.io/v1beta1";
            const GROUP: &'static str = GROUP;
            const KIND: &'static str = stringify!($object);
            const VERSION: &'static str = VERSION;
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl Metadata for $object {
            type Ty = ObjectMeta;
            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }
            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        pub struct $kind;

        impl Kind for $kind {
            type Object = $object;

            fn resource(&self) -> &'static ResourceInfo {
                static INFO: ResourceInfo = ResourceInfo {
                    group: GROUP,
                    version: VERSION,
                    namespaced: $namespaced,
                    verbs: &["get", "list"],
                    ..ResourceInfo::core(stringify!($object), $plural, "", &[])
                };
                &INFO
            }

            fn add_schema(&self, generator: &mut schemars::SchemaGenerator) {
                generator.subschema_for::<$object>();
            }

            fn columns(&self) -> &'static [Column] {
                COLUMNS
            }

            fn row(&self, object: &$object, _now: Timestamp) -> Vec<Value> {
                row(&object.metadata, &object.usages(), &object.window)
            }
        }
    };
}

metrics! {
    /// Resource usage metrics of a node.
    NodeMetrics as "io.k8s.metrics.pkg.apis.metrics.v1beta1.NodeMetrics",
    of NodeUsages: "nodes", ClusterResourceScope, namespaced false;
    /// The memory usage is the memory working set.
    #[schemars(with = "BTreeMap<String, schemas::Quantity>")]
    usage: Usage
}

metrics! {
    /// Resource usage metrics of a pod.
    PodMetrics as "io.k8s.metrics.pkg.apis.metrics.v1beta1.PodMetrics",
    of PodUsages: "pods", NamespaceResourceScope, namespaced true;
    /// Metrics for all containers that ran within the window.
    containers: Vec<ContainerMetrics>
}

impl NodeMetrics {
    fn usages(&self) -> Vec<&Usage> {
        vec![&self.usage]
    }
}

impl PodMetrics {
    fn usages(&self) -> Vec<&Usage> {
        self.containers.iter().map(|container| &container.usage).collect()
    }
}

/// The same table columns as metrics-server's.
const COLUMNS: &[Column] = &[
    Column { description: "Name of the resource", ..table::NAME },
    amount("cpu"),
    amount("memory"),
    Column { format: "duration", ..table::column("Window", "string", 0, "") },
];

const fn amount(name: &'static str) -> Column {
    Column { format: "quantity", ..table::column(name, "string", 0, "") }
}

fn row(metadata: &ObjectMeta, usages: &[&Usage], window: &str) -> Vec<Value> {
    let sum = |resource: &str| {
        let amounts = usages.iter().filter_map(|usage| usage.get(resource));
        let amounts = amounts.filter_map(|amount| quantity::Quantity::try_from(amount).ok());
        amounts.sum::<quantity::Quantity>().to_string().into()
    };
    vec![table::name(metadata), sum("cpu"), sum("memory"), window.into()]
}
