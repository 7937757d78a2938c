//! RuntimeClasses: select the runtime handler for a pod, with its overhead and the nodes that have it.

use k8s_openapi::{api::node::v1::RuntimeClass, jiff::Timestamp};
use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path, meta},
};
use serde_json::{Value, json};

use super::{
    Behavior, Column, Kind,
    podspec::{
        OrEmpty, canonical_quantities, check, container_amount, container_resource_name, tolerations,
        warnings,
    },
    table,
};

pub struct RuntimeClasses;

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "node.k8s.io",
    namespaced: false,
    ..ResourceInfo::core("RuntimeClass", "runtimeclasses", "runtimeclass", &[])
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column(
        "Handler",
        "string",
        0,
        "handler specifies the underlying runtime and configuration that the CRI implementation will use to handle pods of this class. The possible values are specific to the node & CRI configuration.  It is assumed that all handlers are available on every node, and handlers of the same name are equivalent on every node. For example, a handler called \"runc\" might specify that the runc OCI runtime (using native Linux containers) will be used to run the containers in a pod. The Handler must be lowercase, conform to the DNS Label (RFC 1123) requirements, and is immutable.",
    ),
    table::AGE,
];

impl Kind for RuntimeClasses {
    type Object = RuntimeClass;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { has_generation: false, ..Behavior::default() }
    }

    fn default(&self, class: &mut RuntimeClass) {
        canonical_quantities(class.overhead.as_mut().and_then(|overhead| overhead.pod_fixed.as_mut()));
    }

    fn validate(&self, class: &RuntimeClass, errors: &mut FieldErrors) {
        let handler = Path::new("handler");
        if class.handler.is_empty() {
            errors.required(&handler, "");
        } else {
            check::dns_label(&class.handler, &handler, errors);
        }
        let costs = class.overhead.as_ref().and_then(|overhead| overhead.pod_fixed.as_ref());
        for (name, quantity) in costs.into_iter().flatten() {
            let path = Path::new("overhead").child("limits").key(name);
            container_resource_name(name, &path, errors);
            container_amount(name, quantity, &path, errors);
        }
        let Some(scheduling) = &class.scheduling else { return };
        let path = Path::new("scheduling");
        check::labels(scheduling.node_selector.as_ref(), &path.child("nodeSelector"), errors);
        let path = path.child("tolerations");
        let list = scheduling.tolerations.or_empty();
        tolerations(list, &path, errors);
        for (index, toleration) in list.iter().enumerate() {
            if list[..index].contains(toleration) {
                errors.duplicate(&path.index(index), json!(toleration));
            }
        }
    }

    fn validate_update(&self, new: &RuntimeClass, old: &RuntimeClass, errors: &mut FieldErrors) {
        meta::immutable_field(&Path::new("handler"), &new.handler, &old.handler, errors);
    }

    fn warnings(&self, class: &RuntimeClass, _old: Option<&RuntimeClass>) -> Vec<String> {
        let selector = class.scheduling.as_ref().and_then(|scheduling| scheduling.node_selector.as_ref());
        let messages = selector.into_iter().flatten().filter_map(|(label, _)| warnings::deprecated(label));
        messages.map(|message| format!("scheduling.nodeSelector: {message}")).collect()
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, class: &RuntimeClass, now: Timestamp) -> Vec<Value> {
        vec![table::name(&class.metadata), class.handler.as_str().into(), table::age(&class.metadata, now)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check, check_update};

    #[test]
    fn the_handler_of_a_runtime_class_is_a_dns_label_and_immutable() {
        let good = "{metadata: {name: wasm}, handler: spin, overhead: {podFixed: {memory: 16Mi}}}";
        check(&RuntimeClasses, good, &[]);
        check(
            &RuntimeClasses,
            "{metadata: {name: wasm}, handler: Sp.in}",
            &["handler: Invalid value: \"Sp.in\": …"],
        );
        check(
            &RuntimeClasses,
            "{metadata: {name: wasm}, handler: spin, overhead: {podFixed: {pods: '1'}}, scheduling: {tolerations: [{operator: Exists}, {operator: Exists}]}}",
            &[
                "overhead.limits[pods]: Invalid value: \"pods\": must be a standard resource for containers",
                "scheduling.tolerations[1]: Duplicate value: {\"operator\":\"Exists\"}",
            ],
        );
        let changed = good.replace("spin", "other");
        check_update(
            &RuntimeClasses,
            good,
            &changed,
            &["handler: Invalid value: \"other\": field is immutable"],
        );
    }
}
