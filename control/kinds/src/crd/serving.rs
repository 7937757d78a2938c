//! Adds the resources of CustomResourceDefinitions to the served ones, and follows changes to the
//! definitions.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock, atomic::AtomicU64},
    time::Duration,
};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceColumnDefinition, CustomResourceDefinition, CustomResourceDefinitionVersion,
    JSONSchemaProps,
};
use naru_apimachinery::Catalog;
use naru_model::custom_resource::is_true;
use tokio_util::sync::CancellationToken;

use super::{
    CustomKind, RESOURCE,
    conversion::Conversion,
    custom::{CustomColumn, Identity, ScalePaths},
    info::VersionFacts,
    jsonpath::JsonPath,
    schema::Schema,
};
use crate::{
    Kinds, Served,
    podspec::OrEmpty as _,
    store::{Entry, Lagged, Revision, Scope, Store},
};

/// The delay after an error, before definitions are watched again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves custom resources on this member of the control plane.
pub struct CustomResources {
    store: Store,
    catalog: Arc<Catalog>,
    builtin: Arc<Kinds>,
    /// The CRDs currently served; `None` before the first call of `refresh`.
    known: Option<HashMap<String, ServedDefinition>>,
}

/// A CRD and the resources served for it.
struct ServedDefinition {
    inputs: ServingInputs,
    served: Vec<Arc<Served>>,
}

/// The fields of a CRD that determine how its objects are served.
#[derive(PartialEq)]
struct ServingInputs {
    uid: String,
    generation: Option<i64>,
    is_terminating: bool,
    names: String,
    stored_versions: Vec<String>,
}

impl CustomResources {
    pub fn new(store: Store, catalog: Arc<Catalog>) -> Self {
        let builtin = catalog.kinds().clone();
        Self { store, catalog, builtin, known: None }
    }

    /// A copy of this value that has not loaded any CRDs yet.
    pub fn anew(&self) -> Self {
        Self {
            store: self.store.clone(),
            catalog: self.catalog.clone(),
            builtin: self.builtin.clone(),
            known: None,
        }
    }

    /// Updates the served resources until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        loop {
            let seen = self.refresh();
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = self.changed(seen) => (),
            }
        }
    }

    /// Waits until any CRD changes after the revision `seen`.
    async fn changed(&self, seen: Revision) {
        match self.store.watch(Scope::all(RESOURCE), seen) {
            Ok(mut watch) => match watch.next().await {
                Ok(_) | Err(Lagged) => (),
            },
            Err(error) => {
                tracing::warn!(%error, "cannot watch CustomResourceDefinitions; trying again");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Serves the current CRDs. Returns the store revision at which they were read.
    pub fn refresh(&mut self) -> Revision {
        let view = self.store.snapshot();
        let mut known = HashMap::new();
        let mut fresh = Vec::new();
        // On the first call, resources that are already served may be outdated.
        let mut has_changed = self.known.is_none();
        let mut before = self.known.take().unwrap_or_default();
        for entry in view.range(&Scope::all(RESOURCE), None) {
            let definition = match entry.typed::<CustomResourceDefinition>() {
                Ok(definition) if is_true(&definition, "Established") => definition,
                Ok(_) => continue,
                Err(error) => {
                    tracing::error!(key = entry.key.as_str(), %error, "a stored CustomResourceDefinition cannot be decoded");
                    continue;
                }
            };
            let inputs = ServingInputs::of(&definition);
            let name = entry.meta.name.clone();
            match before.remove(&name) {
                Some(same) if same.inputs == inputs => drop(known.insert(name, same)),
                _ => {
                    let (kinds, served) = serve(&definition, &entry, &self.store);
                    fresh.extend(kinds);
                    has_changed = true;
                    known.insert(name, ServedDefinition { inputs, served });
                }
            }
        }
        if has_changed || !before.is_empty() {
            let mut kinds = Kinds::clone(&self.builtin);
            let mut names: Vec<&String> = known.keys().collect();
            names.sort();
            for name in names {
                // Custom resources cannot replace built-in ones.
                let defined = known[name].served.iter();
                let allowed = defined.filter(|served| {
                    !self.builtin.has_group_version(served.info.group, served.info.version)
                        && self.builtin.named(&served.qualified).is_none()
                });
                allowed.for_each(|served| kinds.insert(served.clone()));
            }
            self.catalog.serve(kinds);
            let now = self.store.snapshot().revision();
            for kind in &fresh {
                kind.mark_served(now);
            }
        }
        self.known = Some(known);
        view.revision()
    }
}

impl ServingInputs {
    fn of(definition: &CustomResourceDefinition) -> Self {
        let status = definition.status.as_ref();
        let names = status.and_then(|status| status.accepted_names.as_ref());
        Self {
            uid: definition.metadata.uid.or_empty().into(),
            generation: definition.metadata.generation,
            is_terminating: definition.metadata.deletion_timestamp.is_some(),
            names: serde_json::to_string(&names).unwrap_or_default(),
            stored_versions: status.and_then(|status| status.stored_versions.clone()).unwrap_or_default(),
        }
    }
}

/// The resources of all served versions. The storage version is last.
fn serve(
    definition: &CustomResourceDefinition,
    entry: &Entry,
    store: &Store,
) -> (Vec<Arc<CustomKind>>, Vec<Arc<Served>>) {
    let mut versions: Vec<_> = definition.spec.versions.iter().filter(|version| version.served).collect();
    versions.sort_by_key(|version| version.storage);
    let type_name = format!("{}, Kind={}", definition.spec.group, definition.spec.names.kind);
    let conversion = Arc::new(Conversion::new(definition.spec.conversion.as_ref(), type_name, store));
    let schemas = Arc::new(schemas(definition));
    let mut kinds = Vec::new();
    let mut served = Vec::new();
    for version in versions {
        match kind(definition, version, entry, (&conversion, &schemas)) {
            Ok(kind) => {
                let kind = Arc::new(kind);
                let names = &definition.spec.names;
                let list_kind = names.list_kind.clone().unwrap_or_else(|| format!("{}List", names.kind));
                served.push(Arc::new(Served::custom(kind.clone(), kind.type_name.clone(), list_kind)));
                kinds.push(kind);
            }
            Err(problem) => {
                tracing::error!(
                    definition = entry.meta.name,
                    version = version.name,
                    problem,
                    "a custom resource cannot be served"
                );
            }
        }
    }
    (kinds, served)
}

/// The schemas of all versions, by `apiVersion`. Stored objects may have a version that is no longer served.
type Schemas = BTreeMap<String, Arc<Schema>>;

fn schemas(definition: &CustomResourceDefinition) -> Schemas {
    let mut schemas = Schemas::new();
    // Versions often differ only in their names, and then share one compiled schema.
    let mut previous: Option<(&JSONSchemaProps, Arc<Schema>)> = None;
    for version in &definition.spec.versions {
        let props = version.schema.as_ref().and_then(|schema| schema.open_api_v3_schema.as_ref());
        let Some(props) = props else { continue };
        let same = previous.take().filter(|(known, _)| *known == props).map(|(_, schema)| schema);
        let Some(schema) = same.or_else(|| Schema::build(props).ok().map(Arc::new)) else { continue };
        schemas.insert(format!("{}/{}", definition.spec.group, version.name), schema.clone());
        previous = Some((props, schema));
    }
    schemas
}

fn kind(
    definition: &CustomResourceDefinition,
    version: &CustomResourceDefinitionVersion,
    entry: &Entry,
    (conversion, schemas): (&Arc<Conversion>, &Arc<Schemas>),
) -> Result<CustomKind, String> {
    let spec = &definition.spec;
    let names =
        definition.status.as_ref().and_then(|status| status.accepted_names.as_ref()).unwrap_or(&spec.names);
    let props = version.schema.as_ref().and_then(|schema| schema.open_api_v3_schema.as_ref());
    let props = props.ok_or("it has no schema")?;
    let storage =
        spec.versions.iter().find(|version| version.storage).ok_or("no version is the storage version")?;
    let subresources = version.subresources.as_ref();
    let has_status = subresources.is_some_and(|subresources| subresources.status.is_some());
    let scale = subresources.and_then(|subresources| subresources.scale.as_ref());
    let info = VersionFacts {
        group: &spec.group,
        version: &version.name,
        names,
        is_namespaced: spec.scope == "Namespaced",
        subresources: match (has_status, scale.is_some()) {
            (false, false) => &[],
            (true, false) => &["status"],
            (false, true) => &["scale"],
            (true, true) => &["status", "scale"],
        },
        is_terminating: definition.metadata.deletion_timestamp.is_some(),
    };
    let api_version = format!("{}/{}", spec.group, version.name);
    let columns = match version.additional_printer_columns.as_deref() {
        None | Some([]) => vec![age()],
        Some(columns) => columns.iter().map(column).collect(),
    };
    // As in Kubernetes, these are names between dots, not JSONPath.
    let fields = |text: &str| text.split('.').skip(1).map(str::to_owned).collect::<Vec<_>>();
    let scale = scale.map(|scale| ScalePaths {
        spec_replicas: fields(&scale.spec_replicas_path),
        status_replicas: fields(&scale.status_replicas_path),
        selector: scale.label_selector_path.as_deref().filter(|path| !path.is_empty()).map(fields),
    });
    let selectable = version.selectable_fields.iter().flatten().map(|field| {
        Ok((field.json_path.trim_start_matches('.').to_owned(), JsonPath::parse(&field.json_path)?))
    });
    let deprecation = (version.deprecated == Some(true)).then(|| {
        version
            .deprecation_warning
            .clone()
            .unwrap_or_else(|| format!("{api_version} {} is deprecated", names.kind))
    });
    let schema = match schemas.get(&api_version) {
        Some(schema) => schema.clone(),
        // The schema is invalid. Building it again returns the reason.
        None => Arc::new(Schema::build(props)?),
    };
    let has_one_form = spec.versions.len() == 1 && definition.metadata.generation == Some(1);
    Ok(CustomKind {
        info: info.intern(),
        type_name: type_name(&spec.group, &version.name, &names.kind),
        rules: OnceLock::new(),
        schema,
        props: serde_json::value::to_raw_value(props).map_err(|error| error.to_string())?,
        has_status,
        scale,
        columns,
        selectable: selectable.collect::<Result<_, String>>()?,
        deprecation,
        is_uniform: has_one_form,
        since: AtomicU64::new(if has_one_form { entry.revision.0 } else { u64::MAX }),
        identity: Arc::new(Identity {
            kind: names.kind.clone(),
            stored_as: format!("{}/{}", spec.group, storage.name),
            conversion: conversion.clone(),
            schemas: schemas.clone(),
            api_version,
        }),
    })
}

/// The OpenAPI type: `com.example.v1.Widget`
fn type_name(group: &str, version: &str, kind: &str) -> String {
    let reversed: Vec<&str> = group.rsplit('.').collect();
    format!("{}.{version}.{kind}", reversed.join("."))
}

fn age() -> CustomColumn {
    column(&CustomResourceColumnDefinition {
        name: "Age".into(),
        type_: "date".into(),
        json_path: ".metadata.creationTimestamp".into(),
        description: Some(crate::table::AGE.description.into()),
        ..CustomResourceColumnDefinition::default()
    })
}

fn column(definition: &CustomResourceColumnDefinition) -> CustomColumn {
    let given = definition.description.clone().filter(|text| !text.is_empty());
    CustomColumn {
        name: definition.name.clone(),
        kind: definition.type_.clone(),
        format: definition.format.clone().unwrap_or_default(),
        priority: definition.priority.unwrap_or(0),
        description: given.unwrap_or_else(|| {
            format!("Custom resource definition column (in JSONPath format): {}", definition.json_path)
        }),
        // Kubernetes accepts a definition with an invalid path. Its author gets a warning.
        path: JsonPath::parse(&definition.json_path).unwrap_or_else(|_| JsonPath::nowhere()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn versions_share_a_schema_only_if_it_is_the_same() {
        let version = |name: &str, field: &str| {
            let schema = json!({ "type": "object", "properties": { field: { "type": "string" } } });
            json!({ "name": name, "served": true, "storage": false, "schema": { "openAPIV3Schema": schema } })
        };
        let spec = json!({
            "group": "example.com", "scope": "Cluster", "names": { "kind": "Widget", "plural": "widgets" },
            "versions": [version("v1", "size"), version("v2", "size"), version("v3", "color")],
        });
        let definition =
            serde_json::from_value(json!({ "metadata": {}, "spec": spec })).expect("a definition");
        let schemas = schemas(&definition);
        assert!(Arc::ptr_eq(&schemas["example.com/v1"], &schemas["example.com/v2"]));
        let last = &schemas["example.com/v3"];
        assert!(last.child("color").is_some() && last.child("size").is_none());
    }
}
