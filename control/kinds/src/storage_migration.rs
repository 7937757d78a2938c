//! StorageVersionMigrations: rewrite the stored objects of a resource in the current version.
//!
//! Only custom resources can be stored in an old version. The migration's controller writes each object once,
//! and reports its progress in the status.

use k8s_openapi::{
    api::storagemigration::v1::{StorageVersionMigration, StorageVersionMigrationStatus},
    apimachinery::pkg::apis::meta::v1::Condition,
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path, conditions, names},
};
use serde_json::{Value, json};

use super::{Column, Kind, kind::Context, table};

pub struct StorageVersionMigrations;

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "storagemigration.k8s.io",
    namespaced: false,
    subresources: &["status"],
    ..ResourceInfo::core(
        "StorageVersionMigration",
        "storageversionmigrations",
        "storageversionmigration",
        &[],
    )
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column("Resource", "string", 0, "GroupResource to migrate"),
    table::column("Status", "string", 0, "Status of the migration"),
];

impl Kind for StorageVersionMigrations {
    type Object = StorageVersionMigration;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn default(&self, migration: &mut StorageVersionMigration) {
        migration.status.get_or_insert_default();
    }

    fn prepare_create(&self, migration: &mut StorageVersionMigration, _context: &Context<'_>) {
        migration.status = Some(StorageVersionMigrationStatus::default());
    }

    fn prepare_update(
        &self,
        new: &mut StorageVersionMigration,
        old: &StorageVersionMigration,
        _context: &Context<'_>,
    ) {
        new.status.clone_from(&old.status);
    }

    fn prepare_status_update(
        &self,
        new: &mut StorageVersionMigration,
        old: &StorageVersionMigration,
        _context: &Context<'_>,
    ) {
        new.spec.clone_from(&old.spec);
    }

    fn validate(&self, migration: &StorageVersionMigration, errors: &mut FieldErrors) {
        let path = Path::new("spec").child("resource");
        let named = migration.spec.as_ref().map(|spec| &spec.resource);
        let (group, resource) =
            named.map_or(("", ""), |named| (named.group.as_str(), named.resource.as_str()));
        if resource.is_empty() {
            errors.required(&path.child("resource"), "resource is required to be set");
        } else {
            errors.problems(&path.child("resource"), resource, names::dns1035_label(resource));
        }
        if !group.is_empty() {
            errors.problems(&path.child("group"), group, names::dns1123_subdomain(group));
        }
    }

    fn validate_update(
        &self,
        new: &StorageVersionMigration,
        old: &StorageVersionMigration,
        errors: &mut FieldErrors,
    ) {
        if new.spec != old.spec {
            errors.invalid(&Path::new("spec"), json!(new.spec), "field is immutable");
        }
    }

    fn validate_status_update(
        &self,
        new: &StorageVersionMigration,
        old: &StorageVersionMigration,
        errors: &mut FieldErrors,
    ) {
        let path = Path::new("status");
        let version = |migration: &StorageVersionMigration| {
            migration.status.as_ref().and_then(|status| status.resource_version.clone()).unwrap_or_default()
        };
        let (before, after) = (version(old), version(new));
        if !after.is_empty() && after.parse::<u64>().is_err() {
            let detail = "resource version is not well formed: it must be a non-negative integer";
            errors.invalid(&path.child("resourceVersion"), after.as_str(), detail);
        }
        if !before.is_empty() && before != after {
            errors.invalid(&path.child("resourceVersion"), after, "field is immutable");
        }
        let (before, after) = (states(old.status.as_ref()), states(new.status.as_ref()));
        let path = path.child("conditions");
        conditions::conditions(&path, after, errors);
        for why in contradictions(before, after) {
            errors.invalid(&path, json!(after), why);
        }
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, migration: &StorageVersionMigration, _now: Timestamp) -> Vec<Value> {
        let resource = migration.spec.as_ref().map(|spec| &spec.resource);
        let resource = resource.map(|target| match target.group.as_str() {
            "" => target.resource.clone(),
            group => format!("{}.{group}", target.resource),
        });
        let is_state = |condition: &&Condition| {
            condition.status == "True"
                && ["Running", "Failed", "Succeeded"].contains(&condition.type_.as_str())
        };
        // `Running` may still be true after the migration ended, so the last true condition counts.
        let state = states(migration.status.as_ref()).iter().rfind(is_state);
        vec![
            table::name(&migration.metadata),
            resource.unwrap_or_default().into(),
            state.map_or("Unknown", |condition| condition.type_.as_str()).into(),
        ]
    }
}

fn states(status: Option<&StorageVersionMigrationStatus>) -> &[Condition] {
    status.and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// The errors in an update of a migration's conditions: success and failure are final and mutually exclusive. `Running`
/// may stay true until the controller has cleaned up.
fn contradictions(before: &[Condition], after: &[Condition]) -> Vec<&'static str> {
    let is_true =
        |list: &[Condition], kind: &str| list.iter().any(|it| it.type_ == kind && it.status == "True");
    let is = |kind| is_true(after, kind);
    let was = |kind| is_true(before, kind);
    let (succeeded, failed) = (is("Succeeded"), is("Failed"));
    [
        (succeeded && failed, "Both success and failed conditions cannot be true at the same time"),
        (was("Succeeded") && !succeeded, "Success condition cannot be set to false once it is true"),
        (was("Failed") && !failed, "Failed condition cannot be set to false once it is true"),
    ]
    .into_iter()
    .filter_map(|(is_so, why)| is_so.then_some(why))
    .collect()
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{assert_errors, cells, check, check_update, create, decode, now, update_status},
        *,
    };

    const OURS: &str = "{metadata: {name: a}, spec: {resource: {group: example.com, resource: cups}}}";

    #[test]
    fn the_resource_of_a_migration_is_required_and_immutable() {
        let kind = StorageVersionMigrations;
        check(&kind, OURS, &[]);
        check(&kind, "{metadata: {name: a}}", &["spec.resource.resource: Required value: …"]);
        check(
            &kind,
            "{metadata: {name: a}, spec: {resource: {group: A, resource: a.b}}}",
            &[
                "spec.resource.resource: Invalid value: \"a.b\"…",
                "spec.resource.group: Invalid value: \"A\"…",
            ],
        );
        check_update(
            &kind,
            OURS,
            &OURS.replace("cups", "bowls"),
            &[
                "spec: Invalid value: {\"resource\":{\"group\":\"example.com\",\"resource\":\"bowls\"}}: field is immutable",
            ],
        );
    }

    #[test]
    fn a_succeeded_migration_cannot_run_or_fail_again() {
        let kind = StorageVersionMigrations;
        let with = |status: &str| {
            decode::<StorageVersionMigrations>(&OURS.replace("spec:", &format!("status: {status}, spec:")))
        };
        let condition = |kind: &str| {
            format!(
                "{{type: {kind}, status: 'True', reason: R, message: '', lastTransitionTime: '2026-01-01T00:00:00Z'}}"
            )
        };
        let old = create(&kind, OURS).0;
        let done = [condition("Running"), condition("Succeeded")].join(", ");
        let done = format!("{{resourceVersion: '7', conditions: [{done}]}}");
        let (done, errors) = update_status(&kind, &old, with(&done));
        assert_errors(&errors, &[], "done");
        assert_eq!(cells(&kind, OURS), ["cups.example.com", "Unknown"]);
        assert_eq!(kind.row(&done, now())[2], "Succeeded");
        let both = format!("{{resourceVersion: x, conditions: [{}]}}", condition("Running"));
        let expected = [
            "status.resourceVersion: Invalid value: \"x\": resource version is not well formed…",
            "status.resourceVersion: Invalid value: \"x\": field is immutable",
            "status.conditions: Invalid value: …",
        ];
        assert_errors(&update_status(&kind, &done, with(&both)).1, &expected, &both);
    }
}
