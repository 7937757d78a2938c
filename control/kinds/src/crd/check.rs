//! Validates CustomResourceDefinitions. Like Kubernetes, it reports a mistake that all versions have in
//! common once, with a path at the top of the spec.

use std::collections::HashSet;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceColumnDefinition, CustomResourceConversion, CustomResourceDefinition,
    CustomResourceDefinitionNames, CustomResourceDefinitionVersion, CustomResourceSubresources,
    JSONSchemaProps, SelectableField,
};
use naru_model::custom_resource::is_true;
use naru_model::validation::{FieldErrors, Path, meta::immutable_field, names};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::json;

use super::{check_schema, jsonpath::JsonPath};
use crate::{podspec::OrEmpty as _, webhook_client};

const COLUMN_TYPES: [&str; 5] = ["integer", "number", "string", "boolean", "date"];
const COLUMN_FORMATS: [&str; 11] =
    ["int32", "int64", "float", "double", "byte", "date", "date-time", "password", "", "name", "duration"];
const MAX_SELECTABLE: usize = 8;
const APPROVAL: &str = "api-approved.kubernetes.io";

/// Checks everything except the metadata.
pub fn definition(definition: &CustomResourceDefinition, errors: &mut FieldErrors) {
    let (spec, path) = (&definition.spec, Path::new("spec"));
    let name = definition.metadata.name.or_empty();
    own_name(definition, "name", name, errors);
    approval(definition, errors);
    let place = path.child("group");
    if spec.group.is_empty() {
        errors.required(&place, "");
    } else if let problems @ [_, ..] = names::dns1123_subdomain(&spec.group).as_slice() {
        errors.invalid(&place, spec.group.as_str(), &problems.join(","));
    } else if !spec.group.contains('.') {
        errors.invalid(&place, spec.group.as_str(), "should be a domain with at least one dot");
    }
    match spec.scope.as_str() {
        "" => errors.required(&path.child("scope"), ""),
        "Cluster" | "Namespaced" => (),
        other => errors.not_supported(&path.child("scope"), other, &["Cluster", "Namespaced"]),
    }
    if spec.preserve_unknown_fields == Some(true) {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(&path.child("preserveUnknownFields"), true, detail);
    }
    versions(&spec.versions, &path, errors);
    required_names(&spec.names, &path.child("names"), errors);
    well_formed_names(&spec.names, &path.child("names"), errors);
    if let Some(settings) = &spec.conversion {
        conversion(settings, &path.child("conversion"), errors);
    }
}

/// Checks `name`, which is the value of `field` in the metadata.
pub fn own_name(definition: &CustomResourceDefinition, field: &str, name: &str, errors: &mut FieldErrors) {
    if name != format!("{}.{}", definition.spec.names.plural, definition.spec.group) {
        let detail = r#"must be spec.names.plural+"."+spec.group"#;
        errors.invalid(&Path::new("metadata").child(field), name, detail);
    }
}

/// Refuses the group of Naru's own kinds. Objects are stored by plural and group, so another version would share theirs.
pub fn own_group(definition: &CustomResourceDefinition, errors: &mut FieldErrors) {
    let group = definition.spec.group.as_str();
    if group == "naru.dev" {
        errors.invalid(&Path::new("spec").child("group"), group, "is reserved for built-in kinds");
    }
}

/// Groups of the Kubernetes project need an annotation with a link to their approval.
fn approval(definition: &CustomResourceDefinition, errors: &mut FieldErrors) {
    let group = &definition.spec.group;
    let is_protected = ["k8s.io", "kubernetes.io"]
        .iter()
        .any(|domain| group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')));
    let annotations = definition.metadata.annotations.as_ref();
    let approval = annotations.and_then(|annotations| annotations.get(APPROVAL)).map_or("", String::as_str);
    if !is_protected || approval.starts_with("unapproved") || approval.starts_with("https://") {
        return;
    }
    let path = Path::new("metadata").child("annotations").key(APPROVAL);
    if approval.is_empty() {
        let detail = format!(
            "protected groups must have approval annotation {APPROVAL:?}, see https://github.com/kubernetes/enhancements/pull/1111"
        );
        errors.required(&path, &detail);
    } else {
        let detail = format!(
            "protected groups must have approval annotation {APPROVAL:?} with either a URL or a reason starting with \"unapproved\", see https://github.com/kubernetes/enhancements/pull/1111"
        );
        errors.invalid(&path, approval, &detail);
    }
}

fn versions(versions: &[CustomResourceDefinitionVersion], path: &Path, errors: &mut FieldErrors) {
    let place = path.child("versions");
    let mut seen = HashSet::new();
    for (index, version) in versions.iter().enumerate() {
        let place = place.index(index);
        if let problems @ [_, ..] = names::dns1035_label(&version.name).as_slice() {
            errors.invalid(&place.child("name"), version.name.as_str(), &problems.join(","));
        }
        if let Some(warning) = version.deprecation_warning.as_deref() {
            let place = place.child("deprecationWarning");
            if version.deprecated != Some(true) {
                errors.invalid(&place, warning, "can only be set for deprecated versions");
            } else if warning.is_empty() {
                errors.invalid(&place, warning, "must not be an empty string");
            } else if warning.len() > 256 {
                errors.too_long(&place, 256);
            }
        }
        seen.insert(version.name.as_str());
    }
    if seen.len() < versions.len() {
        errors.invalid(&place, json!(versions), "must contain unique version names");
    }
    if versions.iter().filter(|version| version.storage).count() != 1 {
        errors.invalid(&place, json!(versions), "must have exactly one version marked as storage version");
    }
    each(
        versions,
        path,
        ["validation", "schema"],
        |version| &version.schema,
        |schema, place| {
            let place = place.child("openAPIV3Schema");
            let has_status = versions.iter().any(|version| {
                version.subresources.as_ref().is_some_and(|subresources| subresources.status.is_some())
                    && version.schema == *schema
            });
            match schema.as_ref().and_then(|schema| schema.open_api_v3_schema.as_ref()) {
                Some(schema) => check_schema::root(schema, has_status, &place, errors),
                None => errors.required(&place, "schemas are required"),
            }
        },
    );
    each(
        versions,
        path,
        ["subresources"; 2],
        |version| &version.subresources,
        |declared, place| {
            if let Some(declared) = declared {
                subresources(declared, &place, errors);
            }
        },
    );
    each(
        versions,
        path,
        ["additionalPrinterColumns"; 2],
        |version| &version.additional_printer_columns,
        |declared, place| {
            columns(declared.as_deref().unwrap_or_default(), &place, errors);
        },
    );
    selectable_of_each(versions, path, errors);
}

/// Checks each version's selectable fields against its own schema, even if all versions list the same fields.
fn selectable_of_each(versions: &[CustomResourceDefinitionVersion], path: &Path, errors: &mut FieldErrors) {
    let Some((first, others)) = versions.split_first() else { return };
    let are_same = others.iter().all(|other| other.selectable_fields == first.selectable_fields);
    for (index, version) in versions.iter().enumerate() {
        let place = if are_same { path.clone() } else { path.child("versions").index(index) };
        let fields = version.selectable_fields.as_deref().unwrap_or_default();
        let schema = version.schema.as_ref().and_then(|schema| schema.open_api_v3_schema.as_ref());
        let before = errors.0.len();
        selectable(fields, schema, &place.child("selectableFields"), errors);
        if are_same && errors.0.len() > before {
            return; // Report an error at the top once.
        }
    }
}

/// Checks a per-version field in each version, or only once if it is the same in all versions.
fn each<'a, T: PartialEq + 'a>(
    versions: &'a [CustomResourceDefinitionVersion],
    path: &Path,
    [at_top, in_version]: [&str; 2],
    part: impl Fn(&'a CustomResourceDefinitionVersion) -> &'a T,
    mut check: impl FnMut(&'a T, Path),
) {
    let Some((first, others)) = versions.split_first() else { return };
    if others.iter().all(|other| part(other) == part(first)) {
        return check(part(first), path.child(at_top));
    }
    for (index, version) in versions.iter().enumerate() {
        check(part(version), path.child("versions").index(index).child(in_version));
    }
}

fn required_names(names: &CustomResourceDefinitionNames, path: &Path, errors: &mut FieldErrors) {
    for (field, name) in [
        ("plural", names.plural.as_str()),
        ("singular", names.singular.or_empty()),
        ("kind", names.kind.as_str()),
        ("listKind", names.list_kind.or_empty()),
    ] {
        if name.is_empty() {
            errors.required(&path.child(field), "");
        }
    }
}

fn well_formed_names(names: &CustomResourceDefinitionNames, path: &Path, errors: &mut FieldErrors) {
    let mut label = |place: Path, name: &str, is_mixed: bool| {
        let text = if is_mixed { name.to_lowercase() } else { name.to_owned() };
        if let problems @ [_, ..] = names::dns1035_label(&text).as_slice() {
            let prefix = if is_mixed { "may have mixed case, but should otherwise match: " } else { "" };
            errors.invalid(&place, name, &format!("{prefix}{}", problems.join(",")));
        }
    };
    for (field, name, is_mixed) in [
        ("plural", names.plural.as_str(), false),
        ("singular", names.singular.or_empty(), false),
        ("kind", names.kind.as_str(), true),
        ("listKind", names.list_kind.or_empty(), true),
    ] {
        if !name.is_empty() {
            label(path.child(field), name, is_mixed);
        }
    }
    for (field, list) in [("shortNames", &names.short_names), ("categories", &names.categories)] {
        for (index, name) in list.iter().flatten().enumerate() {
            label(path.child(field).index(index), name, false);
        }
    }
    if !names.kind.is_empty() && names.list_kind.as_ref() == Some(&names.kind) {
        errors.invalid(&path.child("listKind"), names.kind.as_str(), "kind and listKind may not be the same");
    }
}

fn conversion(settings: &CustomResourceConversion, path: &Path, errors: &mut FieldErrors) {
    match settings.strategy.as_str() {
        "" => errors.required(&path.child("strategy"), ""),
        "None" | "Webhook" => (),
        other => errors.not_supported(&path.child("strategy"), other, &["None", "Webhook"]),
    }
    let client_path = path.child("webhookClientConfig");
    let client = settings.webhook.as_ref().and_then(|webhook| webhook.client_config.as_ref());
    if settings.strategy != "Webhook" {
        if client.is_some() {
            errors.forbidden(&client_path, "should not be set when strategy is not set to Webhook");
        }
        return;
    }
    match client {
        None => errors.required(&client_path, "required when strategy is set to Webhook"),
        Some(client) => {
            let service = client.service.as_ref().map(|service| webhook_client::Service {
                name: &service.name,
                namespace: &service.namespace,
                path: service.path.as_deref(),
                port: service.port.unwrap_or(webhook_client::DEFAULT_PORT),
            });
            webhook_client::validate(client.url.as_deref(), service, &client_path, errors);
        }
    }
    let reviews = settings.webhook.as_ref().map(|webhook| webhook.conversion_review_versions.as_slice());
    let path = path.child("conversionReviewVersions");
    let mut seen = HashSet::new();
    for (index, version) in reviews.unwrap_or_default().iter().enumerate() {
        if seen.insert(version) {
            errors.problems(&path.index(index), version, names::dns1035_label(version));
        } else {
            errors.invalid(&path.index(index), version.as_str(), "duplicate version");
        }
    }
    match reviews.unwrap_or_default() {
        [] => errors.required(&path, ""),
        versions if !versions.iter().any(|version| version == "v1" || version == "v1beta1") => {
            errors.invalid(&path, json!(versions), "must include at least one of v1, v1beta1");
        }
        _ => (),
    }
}

fn subresources(declared: &CustomResourceSubresources, path: &Path, errors: &mut FieldErrors) {
    let Some(scale) = &declared.scale else { return };
    let mut under = |field: &str, text: &str, roots: &[&str], detail: &str| {
        let path = path.child(&format!("scale.{field}"));
        if text.is_empty() {
            errors.required(&path, "");
        } else if !text.starts_with('.') {
            errors.invalid(&path, text, "must be a simple json path starting with .");
        } else if !roots.iter().any(|root| text.starts_with(root)) {
            errors.invalid(&path, text, detail);
        }
    };
    under("specReplicasPath", &scale.spec_replicas_path, &[".spec."], "should be a json path under .spec");
    under(
        "statusReplicasPath",
        &scale.status_replicas_path,
        &[".status."],
        "should be a json path under .status",
    );
    if let Some(selector) = scale.label_selector_path.as_deref().filter(|text| !text.is_empty()) {
        let detail = "should be a json path under either .status or .spec";
        under("labelSelectorPath", selector, &[".spec.", ".status."], detail);
    }
}

fn columns(declared: &[CustomResourceColumnDefinition], path: &Path, errors: &mut FieldErrors) {
    for (index, column) in declared.iter().enumerate() {
        let path = path.index(index);
        if column.name.is_empty() {
            errors.required(&path.child("name"), "");
        }
        if column.type_.is_empty() {
            errors.required(&path.child("type"), &format!("must be one of {}", COLUMN_TYPES.join(",")));
        } else if !COLUMN_TYPES.contains(&column.type_.as_str()) {
            let detail = format!("must be one of {}", COLUMN_TYPES.join(","));
            errors.invalid(&path.child("type"), column.type_.as_str(), &detail);
        }
        if let Some(format) = column.format.as_deref().filter(|format| !COLUMN_FORMATS.contains(format)) {
            errors.invalid(
                &path.child("format"),
                format,
                &format!("must be one of {}", COLUMN_FORMATS.join(",")),
            );
        }
        let text = column.json_path.as_str();
        let path = path.child("JSONPath");
        if text.is_empty() {
            errors.required(&path, "");
        } else if !text.starts_with('.') {
            errors.invalid(&path, text, "must be a simple json path starting with .");
        }
    }
}

fn selectable(
    fields: &[SelectableField],
    schema: Option<&JSONSchemaProps>,
    path: &Path,
    errors: &mut FieldErrors,
) {
    let mut seen = HashSet::new();
    for (index, field) in fields.iter().enumerate() {
        let (path, text) = (path.index(index).child("jsonPath"), field.json_path.as_str());
        if text.is_empty() {
            errors.required(&path, "");
            continue;
        }
        let names = JsonPath::parse(text).ok().filter(|_| text.starts_with('.'));
        let Some(names) = names.as_ref().and_then(JsonPath::fields) else {
            errors.invalid(&path, text, "is an invalid path: must be a simple json path starting with .");
            continue;
        };
        if names.first() == Some(&"metadata") {
            errors.invalid(&path, text, "must not point to fields in metadata");
        } else if let Some(schema) = schema {
            let mut leaf = Some(schema);
            for name in names {
                leaf = leaf.and_then(|schema| schema.properties.as_ref()?.get(name));
            }
            match leaf.map(|schema| schema.type_.or_empty()) {
                None => errors.invalid(&path, text, "is an invalid path: does not refer to a valid field"),
                Some("string" | "boolean" | "integer") => (),
                Some(_) => {
                    let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
                    errors.invalid(&path, text, detail);
                }
            }
        }
        if !seen.insert(text) {
            errors.duplicate(&path, text);
        }
    }
    if fields.len() > MAX_SELECTABLE {
        errors.too_many(path, fields.len(), MAX_SELECTABLE);
    }
}

/// Whether the conversion webhook has a `caBundle` without any certificate.
fn has_unusable_bundle(definition: &CustomResourceDefinition) -> bool {
    let webhook = definition.spec.conversion.as_ref().and_then(|conversion| conversion.webhook.as_ref());
    let bundle = webhook.and_then(|webhook| webhook.client_config.as_ref()?.ca_bundle.as_ref());
    bundle.is_some_and(|bundle| !bundle.0.is_empty() && CertificateDer::from_pem_slice(&bundle.0).is_err())
}

/// Checks an update: the changed spec, immutable fields, and that no version with stored objects was removed.
pub fn update(new: &CustomResourceDefinition, old: &CustomResourceDefinition, errors: &mut FieldErrors) {
    // A definition that was stored under laxer rules must still be able to lose its finalizers.
    if new.spec == old.spec {
        approval(new, errors);
    } else {
        definition(new, errors);
    }
    let path = Path::new("spec");
    if is_true(old, "Established") {
        // New definitions often have a placeholder, which a controller replaces.
        if has_unusable_bundle(new) && !has_unusable_bundle(old) {
            let place = path.child("conversion").child("webhookClientConfig").child("caBundle");
            errors.invalid_whole(
                &place,
                "unable to load root certificates: unable to parse bytes as PEM block",
            );
        }
        immutable_field(&path.child("scope"), &new.spec.scope, &old.spec.scope, errors);
        immutable_field(
            &path.child("names").child("kind"),
            &new.spec.names.kind,
            &old.spec.names.kind,
            errors,
        );
    }
    immutable_field(&path.child("group"), &new.spec.group, &old.spec.group, errors);
    let plural = path.child("names").child("plural");
    immutable_field(&plural, &new.spec.names.plural, &old.spec.names.plural, errors);
    stored_versions(new, errors);
}

/// Checks `status.storedVersions`: it has the storage version, and all of its versions still exist.
pub fn stored_versions(definition: &CustomResourceDefinition, errors: &mut FieldErrors) {
    let path = Path::new("status").child("storedVersions");
    let stored = definition.status.as_ref().and_then(|status| status.stored_versions.as_deref());
    let stored = stored.unwrap_or_default();
    if stored.is_empty() {
        return errors.invalid(&path, json!(stored), "must have at least one stored version");
    }
    let versions = &definition.spec.versions;
    for version in versions.iter().filter(|version| version.storage && !stored.contains(&version.name)) {
        let detail = format!("must have the storage version {}", version.name);
        errors.invalid(&path, json!(stored), &detail);
    }
    for (index, stored) in stored.iter().enumerate() {
        if !versions.iter().any(|version| version.name == *stored) {
            let detail = format!(
                "missing from spec.versions; {stored} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {stored} and removes {stored} from status.storedVersions"
            );
            errors.invalid(&path.index(index), stored.as_str(), &detail);
        }
    }
}

/// Validates an update of the status.
pub fn status(definition: &CustomResourceDefinition, errors: &mut FieldErrors) {
    let path = Path::new("status");
    if let Some(names) = definition.status.as_ref().and_then(|status| status.accepted_names.as_ref()) {
        well_formed_names(names, &path.child("acceptedNames"), errors);
    }
    stored_versions(definition, errors);
}
