//! PersistentVolumeClaims: a user's request for storage.

use k8s_openapi::{
    api::core::v1::{
        PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimStatus,
        TypedLocalObjectReference, TypedObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    quantity::Quantity,
    validation::{FieldErrors, Path, meta},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fmt::Write as _};

use super::{
    Behavior, Column, Kind,
    kind::Context,
    podspec::{
        OrEmpty, canonical_quantities, check, claim_spec,
        defaults::set_if_blank,
        resource_amount,
        resources::{ResourceList, amount},
        warnings,
    },
    table,
};

pub struct PersistentVolumeClaims;

static RESOURCE: ResourceInfo = ResourceInfo {
    subresources: &["status"],
    ..ResourceInfo::core("PersistentVolumeClaim", "persistentvolumeclaims", "persistentvolumeclaim", &["pvc"])
};

/// The annotation for the storage class, from before there was a field.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const RESIZE_STATES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizePending",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
];

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column("Status", "string", 0, "phase represents the current phase of PersistentVolumeClaim."),
    table::column(
        "Volume",
        "string",
        0,
        "volumeName is the binding reference to the PersistentVolume backing this claim.",
    ),
    table::column(
        "Capacity",
        "string",
        0,
        "capacity represents the actual resources of the underlying volume.",
    ),
    table::column(
        "Access Modes",
        "string",
        0,
        "accessModes contains the actual access modes the volume backing the PVC has. More info: https://kubernetes.io/docs/concepts/storage/persistent-volumes#access-modes-1",
    ),
    table::column("StorageClass", "string", 0, "StorageClass of the pvc"),
    table::column("VolumeAttributesClass", "string", 0, "VolumeAttributesClass of the pvc"),
    table::AGE,
    table::column(
        "VolumeMode",
        "string",
        1,
        "volumeMode defines what type of volume is required by the claim. Value of Filesystem is implied when not included in claim spec.",
    ),
];

impl Kind for PersistentVolumeClaims {
    type Object = PersistentVolumeClaim;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { has_generation: false, returns_deleted_object: true, ..Behavior::default() }
    }

    fn default(&self, claim: &mut PersistentVolumeClaim) {
        default_claim(claim);
        if let Some(status) = &mut claim.status {
            canonical_quantities(status.capacity.as_mut());
            canonical_quantities(status.allocated_resources.as_mut());
        }
    }

    fn prepare_create(&self, claim: &mut PersistentVolumeClaim, _context: &Context<'_>) {
        claim.status = Some(pending());
        let spec = claim.spec.get_or_insert_default();
        drop_other_namespaces(spec, None);
        drop_unknown_source(spec, None);
        mirror_data_source(spec);
    }

    fn prepare_update(
        &self,
        new: &mut PersistentVolumeClaim,
        old: &PersistentVolumeClaim,
        _context: &Context<'_>,
    ) {
        new.status.clone_from(&old.status);
        let spec = new.spec.get_or_insert_default();
        drop_other_namespaces(spec, old.spec.as_ref());
        drop_unknown_source(spec, old.spec.as_ref());
        // Old clients do not know `dataSourceRef`, so its absence does not remove it.
        if let Some(old) = &old.spec
            && spec.data_source == old.data_source
            && spec.data_source_ref.is_none()
        {
            spec.data_source_ref.clone_from(&old.data_source_ref);
        }
        mirror_data_source(spec);
    }

    fn prepare_status_update(
        &self,
        new: &mut PersistentVolumeClaim,
        old: &PersistentVolumeClaim,
        _context: &Context<'_>,
    ) {
        new.spec.clone_from(&old.spec);
        let had_health = old.status.as_ref().is_some_and(|status| status.health_status.is_some());
        if let Some(status) = new.status.as_mut().filter(|_| !had_health) {
            // The feature CSIVolumeHealth is off.
            status.health_status = None;
        }
    }

    fn validate(&self, claim: &PersistentVolumeClaim, errors: &mut FieldErrors) {
        validate_claim_spec(claim.spec.as_ref(), &Path::new("spec"), errors);
    }

    fn validate_update(
        &self,
        new: &PersistentVolumeClaim,
        old: &PersistentVolumeClaim,
        errors: &mut FieldErrors,
    ) {
        let empty = PersistentVolumeClaimSpec::default();
        let (spec, before) = (new.spec.as_ref().unwrap_or(&empty), old.spec.as_ref().unwrap_or(&empty));
        let path = Path::new("spec");
        let mut allowed = before.clone();
        if before.volume_name.or_empty().is_empty() {
            allowed.volume_name.clone_from(&spec.volume_name);
        }
        class_update(new, old, spec, before, &mut allowed, errors);
        if new.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound")) {
            set_request(&mut allowed, spec);
            allowed.volume_attributes_class_name.clone_from(&spec.volume_attributes_class_name);
        }
        if allowed != *spec {
            let detail = format!(
                "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims\n{}",
                differences(&json!(before), &json!(spec))
            );
            errors.forbidden(&path, &detail);
        }
        smaller_size(new, spec, before, errors);
        meta::immutable_field(&Path::new("volumeMode"), &spec.volume_mode, &before.volume_mode, errors);
        // A class can be withdrawn only until one has been applied to the volume.
        let is_applied =
            old.status.as_ref().is_some_and(|it| it.current_volume_attributes_class_name.is_some());
        let class = &spec.volume_attributes_class_name;
        if is_applied && class.or_empty().is_empty() && *class != before.volume_attributes_class_name {
            let value = if class.is_none() { "nil" } else { "empty string" };
            let detail = format!(
                "update to {value} is forbidden when status.currentVolumeAttributesClassName is not nil"
            );
            errors.forbidden(&path.child("volumeAttributesClassName"), &detail);
        }
    }

    fn validate_status_update(
        &self,
        new: &PersistentVolumeClaim,
        _old: &PersistentVolumeClaim,
        errors: &mut FieldErrors,
    ) {
        let Some(status) = &new.status else { return };
        let path = Path::new("status");
        amounts(status.capacity.as_ref(), &path.child("capacity"), errors);
        let states_path = path.child("allocatedResourceStatus");
        for (name, state) in status.allocated_resource_statuses.iter().flatten() {
            resource_key(name, &states_path, errors);
            if !RESIZE_STATES.contains(&state.as_str()) {
                errors.not_supported(&states_path, name.as_str(), RESIZE_STATES);
            }
        }
        let allocated_path = path.child("allocatedResources");
        for name in status.allocated_resources.iter().flatten().map(|(name, _)| name) {
            resource_key(name, &allocated_path, errors);
        }
        amounts(status.allocated_resources.as_ref(), &allocated_path, errors);
    }

    fn warnings(&self, claim: &PersistentVolumeClaim, _old: Option<&PersistentVolumeClaim>) -> Vec<String> {
        let mut texts = Vec::new();
        if claim.metadata.annotations.as_ref().is_some_and(|map| map.contains_key(CLASS_ANNOTATION)) {
            texts.push(format!(
                "metadata.annotations[{CLASS_ANNOTATION}]: deprecated since v1.8; use \"storageClassName\" attribute instead"
            ));
        }
        if let Some(spec) = &claim.spec {
            warnings::claim(spec, &Path::new("spec"), &mut texts);
        }
        texts
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, claim: &PersistentVolumeClaim, now: Timestamp) -> Vec<Value> {
        let empty = (PersistentVolumeClaimSpec::default(), PersistentVolumeClaimStatus::default());
        let spec = claim.spec.as_ref().unwrap_or(&empty.0);
        let status = claim.status.as_ref().unwrap_or(&empty.1);
        let is_bound = !spec.volume_name.or_empty().is_empty();
        let capacity = status.capacity.as_ref().and_then(|list| list.get("storage"));
        vec![
            table::name(&claim.metadata),
            phase(&claim.metadata, status.phase.or_empty()).into(),
            spec.volume_name.or_empty().into(),
            if is_bound { table::quantity(capacity) } else { "" }.into(),
            if is_bound { modes(status.access_modes.or_empty()) } else { String::new() }.into(),
            class(&claim.metadata, spec.storage_class_name.as_deref()).into(),
            spec.volume_attributes_class_name.as_deref().unwrap_or("<unset>").into(),
            table::age(&claim.metadata, now),
            spec.volume_mode.as_deref().unwrap_or("<unset>").into(),
        ]
    }
}

/// Sets the defaults of a claim or a claim template.
pub(super) fn default_claim(claim: &mut PersistentVolumeClaim) {
    set_if_blank(&mut claim.status.get_or_insert_default().phase, "Pending");
    let spec = claim.spec.get_or_insert_default();
    spec.volume_mode.get_or_insert_with(|| "Filesystem".into());
    if let Some(resources) = &mut spec.resources {
        canonical_quantities(resources.limits.as_mut());
        canonical_quantities(resources.requests.as_mut());
    }
}

pub(super) fn validate_claim_spec(
    spec: Option<&PersistentVolumeClaimSpec>,
    path: &Path,
    errors: &mut FieldErrors,
) {
    let empty = PersistentVolumeClaimSpec::default();
    claim_spec(spec.unwrap_or(&empty), path, errors);
}

fn pending() -> PersistentVolumeClaimStatus {
    PersistentVolumeClaimStatus { phase: Some("Pending".into()), ..PersistentVolumeClaimStatus::default() }
}

fn is_claim_or_snapshot(source: &TypedLocalObjectReference) -> bool {
    matches!(
        (source.api_group.or_empty(), source.kind.as_str()),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    )
}

/// Drops a `dataSource` that is neither a claim nor a snapshot. Other kinds need `dataSourceRef`.
fn drop_unknown_source(spec: &mut PersistentVolumeClaimSpec, old: Option<&PersistentVolumeClaimSpec>) {
    let had_source = old.is_some_and(|old| old.data_source.is_some() || old.data_source_ref.is_some());
    if !had_source && spec.data_source_ref.is_none() {
        spec.data_source.take_if(|source| !is_claim_or_snapshot(source));
    }
}

/// Drops cross-namespace data sources: the feature gate `CrossNamespaceVolumeDataSource` is off.
fn drop_other_namespaces(spec: &mut PersistentVolumeClaimSpec, old: Option<&PersistentVolumeClaimSpec>) {
    if old.is_none_or(|old| old.data_source_ref.is_none()) {
        spec.data_source_ref.take_if(|source| !source.namespace.or_empty().is_empty());
    }
}

/// Copies `dataSource` to `dataSourceRef` or the other way, so that both are set.
fn mirror_data_source(spec: &mut PersistentVolumeClaimSpec) {
    match (&spec.data_source, &spec.data_source_ref) {
        (Some(source), None) => {
            spec.data_source_ref = Some(TypedObjectReference {
                api_group: source.api_group.clone(),
                kind: source.kind.clone(),
                name: source.name.clone(),
                namespace: None,
            });
        }
        (None, Some(source)) if source.namespace.or_empty().is_empty() => {
            spec.data_source = Some(TypedLocalObjectReference {
                api_group: source.api_group.clone(),
                kind: source.kind.clone(),
                name: source.name.clone(),
            });
        }
        _ => (),
    }
}

fn annotated_class(meta: &ObjectMeta) -> Option<&str> {
    meta.annotations.as_ref()?.get(CLASS_ANNOTATION).map(String::as_str)
}

/// An update may move the class from the annotation to the field, or set it if there was none.
fn class_update(
    new: &PersistentVolumeClaim,
    old: &PersistentVolumeClaim,
    spec: &PersistentVolumeClaimSpec,
    before: &PersistentVolumeClaimSpec,
    allowed: &mut PersistentVolumeClaimSpec,
    errors: &mut FieldErrors,
) {
    let (was, is) = (annotated_class(&old.metadata), annotated_class(&new.metadata));
    let class = spec.storage_class_name.as_deref();
    let moves = was.is_some()
        && before.storage_class_name.is_none()
        && class == was
        && is.is_none_or(|is| Some(is) == was);
    if !moves && is.unwrap_or_default() != was.unwrap_or_default() {
        let path = Path::new("metadata").child("annotations").key(CLASS_ANNOTATION);
        errors.invalid(&path, is.unwrap_or_default(), meta::IMMUTABLE);
    }
    let fills = before.storage_class_name.is_none() && class.is_some() && (was.is_none() || was == class);
    if moves || fills {
        allowed.storage_class_name.clone_from(&spec.storage_class_name);
    }
}

fn set_request(allowed: &mut PersistentVolumeClaimSpec, spec: &PersistentVolumeClaimSpec) {
    let requested = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()?.get("storage"));
    if let Some(requested) = requested {
        let resources = allowed.resources.get_or_insert_default();
        resources.requests.get_or_insert_default().insert("storage".into(), requested.clone());
    }
}

/// Checks a reduced storage request. It may only shrink to the volume's current capacity, to cancel an expansion.
fn smaller_size(
    new: &PersistentVolumeClaim,
    spec: &PersistentVolumeClaimSpec,
    before: &PersistentVolumeClaimSpec,
    errors: &mut FieldErrors,
) {
    let request = |spec: &PersistentVolumeClaimSpec| {
        amount(spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()), "storage")
    };
    let capacity = amount(new.status.as_ref().and_then(|status| status.capacity.as_ref()), "storage");
    if request(spec) < request(before) && request(spec) <= capacity {
        let path = Path::new("spec").child("resources").child("requests").child("storage");
        errors.forbidden(&path, "field can not be less than status.capacity");
    }
}

fn amounts(list: Option<&ResourceList>, path: &Path, errors: &mut FieldErrors) {
    for (name, quantity) in list.into_iter().flatten() {
        let path = path.key(name);
        match Quantity::try_from(quantity) {
            Ok(parsed) if parsed.is_negative() => {
                errors.invalid(&path, parsed.value(), "must be a valid resource quantity");
            }
            Ok(_) => resource_amount(name, quantity, &path, errors),
            Err(error) => errors.invalid(&path, quantity.0.as_str(), &error.to_string()),
        }
    }
}

fn resource_key(name: &str, path: &Path, errors: &mut FieldErrors) {
    check::qualified_name(name, path, errors);
    if (!name.contains('/') || name.contains("kubernetes.io/")) && name != "storage" {
        errors.not_supported(path, name, &["storage"]);
    }
}

/// The fields that differ, each with its old and new value on a line.
pub(super) fn differences(old: &Value, new: &Value) -> String {
    let names = |value: &Value| -> BTreeSet<String> {
        value.as_object().map(|map| map.keys().cloned().collect()).unwrap_or_default()
    };
    let mut lines = String::new();
    for name in names(old).union(&names(new)).filter(|name| old.get(name.as_str()) != new.get(name.as_str()))
    {
        let _ = writeln!(lines, "- {name}: {}\n+ {name}: {}", old[name.as_str()], new[name.as_str()]);
    }
    lines
}

/// The phase of a volume or claim for tables; `Terminating` if it is being deleted.
pub(super) fn phase<'a>(meta: &ObjectMeta, phase: &'a str) -> &'a str {
    if meta.deletion_timestamp.is_some() { "Terminating" } else { phase }
}

/// The storage class, from the annotation or the field.
pub(super) fn class<'a>(meta: &'a ObjectMeta, field: Option<&'a str>) -> &'a str {
    annotated_class(meta).or(field).unwrap_or_default()
}

/// Abbreviated access modes: `RWO,ROX`
pub(super) fn modes(modes: &[String]) -> String {
    let short = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let has = |name: &str| modes.iter().any(|mode| mode == name);
    let shown: Vec<_> = short.iter().filter(|(name, _)| has(name)).map(|(_, short)| *short).collect();
    shown.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_errors, at, check, check_update, create, now, update_object, update_status};

    const DATA: &str = "
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], storageClassName: fast, resources: {requests: {storage: 1024Mi}}}
";

    #[test]
    fn claims_warn_of_fractional_bytes_and_deprecated_annotations() {
        let (claim, errors) = create(
            &PersistentVolumeClaims,
            "{metadata: {name: data, namespace: shop, annotations: {volume.beta.kubernetes.io/storage-class: fast}}, \
             spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1500m}}}}",
        );
        assert_eq!(errors, [] as [&str; 0]);
        assert_eq!(
            PersistentVolumeClaims.warnings(&claim, None),
            [
                "metadata.annotations[volume.beta.kubernetes.io/storage-class]: deprecated since v1.8; use \
                 \"storageClassName\" attribute instead",
                "spec.resources.requests[storage]: fractional byte value \"1500m\" is invalid, must be an integer",
            ]
        );
    }

    #[test]
    fn a_new_volume_claim_is_pending() {
        let (claim, errors) = create(&PersistentVolumeClaims, DATA);
        assert_eq!(errors, [] as [&str; 0]);
        assert_eq!(at(&claim, "/status"), json!({ "phase": "Pending" }));
        assert_eq!(at(&claim, "/spec/volumeMode"), "Filesystem");
        assert_eq!(at(&claim, "/spec/resources/requests/storage"), "1Gi");
        let row = PersistentVolumeClaims.row(&claim, now());
        let expected = json!(["data", "Pending", "", "", "", "fast", "<unset>", "<unknown>", "Filesystem"]);
        assert_eq!(json!(row), expected);
    }

    #[test]
    fn data_source_and_data_source_ref_get_the_same_value() {
        let yaml = DATA.replace("spec: {", "spec: {dataSource: {kind: PersistentVolumeClaim, name: old}, ");
        let (claim, errors) = create(&PersistentVolumeClaims, &yaml);
        assert_eq!(errors, [] as [&str; 0]);
        assert_eq!(at(&claim, "/spec/dataSourceRef/name"), "old");
        let yaml = DATA.replace("spec: {", "spec: {dataSourceRef: {apiGroup: a.b, kind: X, name: old}, ");
        assert_eq!(at(&create(&PersistentVolumeClaims, &yaml).0, "/spec/dataSource/kind"), "X");
        let yaml = yaml.replace("name: old", "name: old, namespace: other");
        let (claim, errors) = create(&PersistentVolumeClaims, &yaml);
        assert_eq!(errors, [] as [&str; 0]);
        assert_eq!(at(&claim, "/spec/dataSourceRef"), json!(null), "other namespaces are off");
    }

    #[test]
    fn invalid_volume_claims_are_refused() {
        check(
            &PersistentVolumeClaims,
            "{metadata: {name: data}, spec: {accessModes: [Some, ReadWriteOncePod, ReadOnlyMany], volumeMode: Tape}}",
            &[
                "spec.accessModes: Unsupported value: \"Some\": supported values: \"ReadOnlyMany\", \"ReadWriteMany\", \"ReadWriteOnce\", \"ReadWriteOncePod\"",
                "spec.accessModes: Forbidden: may not use ReadWriteOncePod with other access modes",
                "spec.resources[storage]: Required value",
                "spec.volumeMode: Unsupported value: \"Tape\": supported values: \"Block\", \"Filesystem\"",
            ],
        );
        check_update(
            &PersistentVolumeClaims,
            DATA,
            &DATA.replace("[ReadWriteOnce]", "[ReadWriteMany]"),
            &[
                "spec: Forbidden: spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims\n- accessModes: [\"ReadWriteOnce\"]\n+ accessModes: [\"ReadWriteMany\"]\n",
            ],
        );
        check_update(
            &PersistentVolumeClaims,
            DATA,
            &DATA.replace("1024Mi", "2Gi"),
            &["spec: Forbidden: spec is immutable after creation except…"],
        );
    }

    #[test]
    fn only_the_storage_request_of_a_bound_claim_may_grow() {
        let (mut old, _) = create(&PersistentVolumeClaims, DATA);
        let bound =
            json!({ "phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Gi" } });
        old.status = serde_json::from_value(bound).expect("a status");
        old.spec.as_mut().expect("a spec").volume_name = Some("pv-1".into());
        let resize = |size: &str| {
            let mut new = old.clone();
            let resources = new.spec.as_mut().and_then(|spec| spec.resources.as_mut()).expect("resources");
            let size = k8s_openapi::apimachinery::pkg::api::resource::Quantity(size.into());
            resources.requests.as_mut().expect("requests").insert("storage".into(), size);
            update_object(&PersistentVolumeClaims, &old, new).1
        };
        assert_eq!(resize("2Gi"), [] as [&str; 0]);
        let smaller =
            ["spec.resources.requests.storage: Forbidden: field can not be less than status.capacity"];
        assert_eq!(resize("512Mi"), smaller);
        let row = PersistentVolumeClaims.row(&old, now());
        assert_eq!(json!(row[1..5]), json!(["Bound", "pv-1", "1Gi", "RWO"]));
        // A volume is named, but not bound yet.
        old.status = None;
        assert_eq!(json!(PersistentVolumeClaims.row(&old, now())[1..5]), json!(["", "pv-1", "0", ""]));
    }

    #[test]
    fn resize_states_of_a_claim_status_are_validated() {
        let (old, _) = create(&PersistentVolumeClaims, DATA);
        let mut new = old.clone();
        let status =
            json!({ "allocatedResourceStatuses": { "storage": "Growing" }, "capacity": { "storage": "-1" } });
        new.status = serde_json::from_value(status).expect("a status");
        let (_, errors) = update_status(&PersistentVolumeClaims, &old, new);
        let expected = [
            "status.capacity[storage]: Invalid value: -1: must be a valid resource quantity",
            "status.allocatedResourceStatus: Unsupported value: \"storage\": supported values: …",
        ];
        assert_errors(&errors, &expected, "");
    }

    #[test]
    fn a_data_source_of_another_kind_is_dropped_unless_there_is_a_reference() {
        let odd = DATA.replace("spec: {", "spec: {dataSource: {apiGroup: a.b, kind: X, name: x}, ");
        check_update(&PersistentVolumeClaims, DATA, &odd, &[]);
        let both = odd.replace("spec: {", "spec: {dataSourceRef: {apiGroup: a.b, kind: X, name: other}, ");
        check(
            &PersistentVolumeClaims,
            &both,
            &["spec: Invalid value: \"spec.dataSource\": must match dataSourceRef"],
        );
    }

    #[test]
    fn the_attributes_class_of_a_bound_claim_may_change_but_not_be_removed_once_applied() {
        let applied = json!({ "phase": "Bound", "currentVolumeAttributesClassName": "gold" });
        for (status, class, expected) in [
            (json!({ "phase": "Pending" }), Some("silver"), &["spec: Forbidden: spec is immutable…"][..]),
            (json!({ "phase": "Bound" }), None, &[]),
            (applied.clone(), Some("silver"), &[]),
            (applied, None, &["spec.volumeAttributesClassName: Forbidden: update to nil is forbidden…"]),
        ] {
            let yaml = DATA.replace("spec: {", "spec: {volumeAttributesClassName: gold, ");
            let (mut old, _) = create(&PersistentVolumeClaims, &yaml);
            old.status = serde_json::from_value(status.clone()).expect("a status");
            let mut new = old.clone();
            new.spec.get_or_insert_default().volume_attributes_class_name = class.map(Into::into);
            assert_errors(
                &update_object(&PersistentVolumeClaims, &old, new).1,
                expected,
                &status.to_string(),
            );
        }
    }
}
