//! The kind CustomResourceDefinition.

use k8s_openapi::{
    apiextensions_apiserver::pkg::apis::apiextensions::v1::{
        CustomResourceConversion, CustomResourceDefinition, CustomResourceDefinitionStatus,
    },
    jiff::Timestamp,
};
use naru_model::custom_resource::{CLEANUP, is_true};
use naru_model::{ResourceInfo, validation::FieldErrors};
use serde_json::Value;

use super::{check, warnings};
use crate::{Behavior, Column, Context, Kind, capabilities::Lifecycle, podspec::OrEmpty as _, table};

pub struct Definitions;

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "apiextensions.k8s.io",
    namespaced: false,
    subresources: &["status"],
    categories: &["api-extensions"],
    ..ResourceInfo::core(
        "CustomResourceDefinition",
        "customresourcedefinitions",
        "customresourcedefinition",
        &["crd", "crds"],
    )
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column("Scope", "string", 0, "Cluster/Namespaced"),
    table::column("Versions", "string", 0, "Served versions"),
    table::CREATED_AT,
    table::column("Group", "string", 1, "API group"),
    table::column("Kind", "string", 1, "CustomResource kind"),
    table::column("ShortNames", "string", 1, "Short names"),
    table::column("Established", "boolean", 1, "Established status"),
];

impl Kind for Definitions {
    type Object = CustomResourceDefinition;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { revalidates: false, ..Behavior::default() }
    }

    fn default(&self, definition: &mut CustomResourceDefinition) {
        let names = &mut definition.spec.names;
        if names.singular.or_empty().is_empty() {
            names.singular = Some(names.kind.to_lowercase());
        }
        if names.list_kind.or_empty().is_empty() && !names.kind.is_empty() {
            names.list_kind = Some(format!("{}List", names.kind));
        }
        let conversion = definition
            .spec
            .conversion
            .get_or_insert_with(|| CustomResourceConversion { strategy: "None".into(), webhook: None });
        let client = conversion.webhook.as_mut().and_then(|webhook| webhook.client_config.as_mut());
        if let Some(service) = client.and_then(|client| client.service.as_mut()) {
            service.port.get_or_insert(443);
        }
    }

    fn prepare_create(&self, definition: &mut CustomResourceDefinition, _context: &Context<'_>) {
        definition.status = None;
        store_storage_version(definition);
    }

    fn prepare_update(
        &self,
        new: &mut CustomResourceDefinition,
        old: &CustomResourceDefinition,
        _context: &Context<'_>,
    ) {
        new.status.clone_from(&old.status);
        store_storage_version(new);
    }

    fn prepare_status_update(
        &self,
        new: &mut CustomResourceDefinition,
        old: &CustomResourceDefinition,
        _context: &Context<'_>,
    ) {
        new.spec = old.spec.clone();
        new.metadata.labels.clone_from(&old.metadata.labels);
        new.metadata.annotations.clone_from(&old.metadata.annotations);
        new.metadata.owner_references.clone_from(&old.metadata.owner_references);
    }

    fn validate(&self, definition: &CustomResourceDefinition, errors: &mut FieldErrors) {
        check::definition(definition, errors);
    }

    fn validate_create(&self, definition: &CustomResourceDefinition, errors: &mut FieldErrors) {
        let prefix = definition.metadata.generate_name.or_empty();
        if !prefix.is_empty() {
            check::own_name(definition, "generateName", prefix, errors);
        }
        check::own_group(definition, errors);
        check::stored_versions(definition, errors);
    }

    fn validate_update(
        &self,
        new: &CustomResourceDefinition,
        old: &CustomResourceDefinition,
        errors: &mut FieldErrors,
    ) {
        check::update(new, old, errors);
    }

    fn validate_status_update(
        &self,
        new: &CustomResourceDefinition,
        _old: &CustomResourceDefinition,
        errors: &mut FieldErrors,
    ) {
        check::status(new, errors);
    }

    fn warnings(
        &self,
        definition: &CustomResourceDefinition,
        old: Option<&CustomResourceDefinition>,
    ) -> Vec<String> {
        let known = old.map(warnings::warnings).unwrap_or_default();
        warnings::warnings(definition).into_iter().filter(|text| !known.contains(text)).collect()
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, definition: &CustomResourceDefinition, _now: Timestamp) -> Vec<Value> {
        let (spec, meta) = (&definition.spec, &definition.metadata);
        vec![
            table::name(meta),
            spec.scope.as_str().into(),
            served_versions(definition).into(),
            table::created_at(meta),
            spec.group.as_str().into(),
            spec.names.kind.as_str().into(),
            spec.names.short_names.or_empty().join(",").into(),
            is_true(definition, "Established").into(),
        ]
    }

    fn lifecycle(&self) -> Option<&dyn Lifecycle<CustomResourceDefinition>> {
        Some(self)
    }
}

impl Lifecycle<CustomResourceDefinition> for Definitions {
    fn begin_deletion(&self, definition: &mut CustomResourceDefinition) {
        // This finalizer keeps the definition until its controller has deleted all objects.
        let finalizers = definition.metadata.finalizers.get_or_insert_default();
        if !finalizers.iter().any(|finalizer| finalizer == CLEANUP) {
            finalizers.push(CLEANUP.into());
        }
        definition.metadata.deletion_grace_period_seconds = None;
    }
}

/// The table cell for the versions: `v1(storage),v1beta1`
fn served_versions(definition: &CustomResourceDefinition) -> String {
    let served = definition.spec.versions.iter().filter(|version| version.served);
    let mut names: Vec<String> = served
        .map(|version| format!("{}{}", version.name, if version.storage { "(storage)" } else { "" }))
        .collect();
    names.sort();
    names.join(",")
}

/// Adds the storage version to `status.storedVersions`.
fn store_storage_version(definition: &mut CustomResourceDefinition) {
    let Some(storage) = definition.spec.versions.iter().find(|version| version.storage) else { return };
    let status = definition.status.get_or_insert_with(CustomResourceDefinitionStatus::default);
    let stored = status.stored_versions.get_or_insert_default();
    if !stored.contains(&storage.name) {
        stored.push(storage.name.clone());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{self, assert_errors, cells, create, update_object};

    const WEBHOOK: &str = "/spec/conversion/webhook";
    const ROOT: &str = "/spec/versions/0/schema/openAPIV3Schema";
    const LIST: &str = "/spec/versions/0/schema/openAPIV3Schema/properties/list";

    /// A valid definition as text, with `changes` merged into the object at `pointer`.
    fn toys(pointer: &str, changes: Value) -> String {
        let item =
            json!({ "type": "object", "required": ["a"], "properties": { "a": { "type": "string" } } });
        let list = json!({
            "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a"], "items": item,
        });
        let version = json!({
            "name": "v1", "served": true, "storage": true, "subresources": { "status": {} },
            "schema": { "openAPIV3Schema": { "type": "object", "properties": { "list": list } } },
        });
        let webhook = json!({
            "conversionReviewVersions": ["v1"], "clientConfig": { "service": { "name": "a", "namespace": "b" } },
        });
        let mut definition = json!({
            "metadata": { "name": "toys.example.com" },
            "spec": {
                "group": "example.com", "scope": "Cluster", "names": { "kind": "Toy", "plural": "toys" },
                "conversion": { "strategy": "Webhook", "webhook": webhook }, "versions": [version],
            },
        });
        naru_model::patch::apply_merge(definition.pointer_mut(pointer).expect(pointer), &changes);
        definition.to_string()
    }

    /// The verdicts are those of kube-apiserver 1.34.
    #[test]
    fn definitions_are_accepted_and_refused_as_in_kubernetes() {
        let scale = json!({ "specReplicasPath": ".spec.a[0]", "statusReplicasPath": ".status.a" });
        let either = json!({ "subresources": null, "schema": { "openAPIV3Schema": { "anyOf": [{ "required": ["list"] }] } } });
        for (pointer, changes, expected) in [
            (LIST, json!({ "maxItems": -1, "multipleOf": 0 }), None),
            (
                ROOT,
                json!({ "properties": { "none": { "type": "object", "additionalProperties": false } } }),
                None,
            ),
            ("/spec/versions/0/subresources", json!({ "scale": scale }), None),
            ("/spec/versions/0", either, None),
            (WEBHOOK, json!({ "clientConfig": { "caBundle": "Cg==" } }), None),
            (
                ROOT,
                json!({ "anyOf": [{ "required": ["list"] }] }),
                Some("if the status subresource is enabled"),
            ),
            (ROOT, json!({ "nullable": true }), Some("nullable cannot be true at the root")),
            (ROOT, json!({ "additionalProperties": true }), Some("must not be used at the root")),
            (LIST, json!({ "$schema": "a" }), Some("$schema is not supported")),
            (LIST, json!({ "items": { "nullable": true } }), Some("items.nullable: Forbidden")),
            (
                LIST,
                json!({ "items": { "properties": { "a": { "nullable": true } } } }),
                Some("[a].nullable: Forbidden"),
            ),
            ("/spec/names", json!({ "shortNames": [""] }), Some("shortNames[0]: Invalid")),
            ("/metadata", json!({ "generateName": "a" }), Some("generateName: Invalid")),
            (WEBHOOK, json!({ "conversionReviewVersions": ["v1", "v1"] }), Some("duplicate version")),
            (
                WEBHOOK,
                json!({ "clientConfig": { "service": { "path": "a" } } }),
                Some("must start with a '/'"),
            ),
        ] {
            let text = toys(pointer, changes);
            let (_, errors) = create(&Definitions, &text);
            let is_expected = match expected {
                None => errors.is_empty(),
                Some(part) => errors.len() == 1 && errors[0].contains(part),
            };
            assert!(is_expected, "{errors:?} for {text}");
        }
    }

    #[test]
    fn an_update_of_a_definition_is_only_refused_for_what_it_changes() {
        let bundle = |text: &str| toys(WEBHOOK, json!({ "clientConfig": { "caBundle": text } }));
        let (valid, invalid) = (toys("", json!({})), toys(LIST, json!({ "$schema": "a" })));
        for (old, new, expected) in [
            (&invalid, &invalid, &[][..]),
            (&valid, &invalid, &["spec.validation.openAPIV3Schema.properties[list].$schema: Forbidden…"][..]),
            (&bundle("Cg=="), &bundle("YQ=="), &[][..]),
            (&valid, &bundle("YQ=="), &["spec.conversion.webhookClientConfig.caBundle: Invalid…"][..]),
        ] {
            let (mut old, _) = create(&Definitions, old);
            let established = serde_json::from_value(json!([{ "type": "Established", "status": "True" }]));
            old.status.get_or_insert_default().conditions = established.expect("conditions");
            let (_, errors) = update_object(&Definitions, &old, testing::decode::<Definitions>(new));
            assert_errors(&errors, expected, new);
        }
    }

    #[test]
    fn crd_table_rows_are_as_in_kubernetes() {
        let yaml = "
            metadata: {name: toys.example.com, creationTimestamp: '2026-01-01T00:00:00Z'}
            spec:
              group: example.com
              scope: Namespaced
              names: {kind: Toy, plural: toys, shortNames: [t, ty]}
              versions:
              - {name: v1beta1, served: true, storage: false}
              - {name: v1alpha1, served: false, storage: false}
              - {name: v1, served: true, storage: true}
            status:
              conditions: [{type: Established, status: 'True'}]
        ";
        let shown = "Namespaced v1(storage),v1beta1 2026-01-01T00:00:00Z example.com Toy t,ty";
        let mut expected: Vec<Value> = shown.split(' ').map(Value::from).collect();
        expected.push(json!(true));
        assert_eq!(cells(&Definitions, yaml), expected);
    }
}
