//! Queues. Their types and the rules of their spec are in `naru_application::queue`.

use k8s_openapi::jiff::Timestamp;
use naru_application::queue::{self, MAX_SCHEDULES, Queue, QueueStatus};
use naru_model::{
    ResourceInfo,
    apply::ObjectType,
    validation::{self, FieldErrors, Path},
};
use schemars::generate::SchemaSettings;
use serde_json::Value;

use super::{Behavior, Column, Kind, kind::Context, table, workload};

pub struct Queues;

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "naru.dev",
    version: "v1alpha1",
    subresources: &["status"],
    ..ResourceInfo::core("Queue", "queues", "queue", &[])
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column("Delivering", "string", 0, "True, or the reason for which messages are not delivered."),
    table::column("Backlog", "integer", 0, "The messages that are neither confirmed nor failed."),
    table::column("Failed", "integer", 0, "The messages that have used up their attempts."),
    table::column("Service", "string", 0, "The Service that handles the messages."),
    table::column("Schedules", "string", 0, "The times at which the cluster sends a message."),
    table::AGE,
];

impl Kind for Queues {
    type Object = Queue;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        let reset_by_status =
            &["spec", "metadata.labels", "metadata.annotations", "metadata.ownerReferences"];
        Behavior { revalidates: false, reset_by_status, ..Behavior::default() }
    }

    fn prepare_create(&self, queue: &mut Queue, _context: &Context<'_>) {
        queue.status = Some(QueueStatus::default());
    }

    fn prepare_update(&self, new: &mut Queue, old: &Queue, _context: &Context<'_>) {
        new.status.clone_from(&old.status);
    }

    fn prepare_status_update(&self, new: &mut Queue, old: &Queue, _context: &Context<'_>) {
        new.spec.clone_from(&old.spec);
        new.notation.clone_from(&old.notation);
        new.metadata.labels.clone_from(&old.metadata.labels);
        new.metadata.annotations.clone_from(&old.metadata.annotations);
        new.metadata.owner_references.clone_from(&old.metadata.owner_references);
        new.status.get_or_insert_default();
    }

    fn validate(&self, queue: &Queue, errors: &mut FieldErrors) {
        queue::validate(queue, errors);
    }

    fn validate_update(&self, new: &Queue, old: &Queue, errors: &mut FieldErrors) {
        if new.spec != old.spec {
            self.validate(new, errors);
        }
    }

    fn validate_status_update(&self, new: &Queue, _old: &Queue, errors: &mut FieldErrors) {
        let Some(status) = &new.status else { return };
        let path = Path::new("status");
        let counts = [
            ("observedGeneration", status.observed_generation),
            ("backlog", Some(status.backlog)),
            ("failed", Some(status.failed)),
        ];
        workload::counts(&counts, &path, errors);
        validation::conditions::conditions(&path.child("conditions"), &status.conditions, errors);
        if status.schedules.len() > MAX_SCHEDULES {
            errors.too_many(&path.child("schedules"), status.schedules.len(), MAX_SCHEDULES);
        }
    }

    fn is_spec_changed(&self, new: &Queue, old: &Queue) -> bool {
        new.spec != old.spec
    }

    fn add_schema(&self, generator: &mut schemars::SchemaGenerator) {
        generator.subschema_for::<Queue>();
    }

    fn object_type(&self) -> Option<ObjectType> {
        let settings = SchemaSettings::openapi3().with(|settings| settings.inline_subschemas = true);
        let schema = settings.into_generator().into_root_schema_for::<Queue>();
        Some(ObjectType::of_custom_resource(schema.as_value()))
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, queue: &Queue, now: Timestamp) -> Vec<Value> {
        let empty = QueueStatus::default();
        let status = queue.status.as_ref().unwrap_or(&empty);
        let delivering = match status.not_delivering() {
            Some(condition) => condition.reason.as_str(),
            None if status.conditions.is_empty() => "Unknown",
            None => "True",
        };
        let schedules = table::first_three(queue.spec.schedules.iter().map(|schedule| schedule.cron.clone()));
        vec![
            table::name(&queue.metadata),
            delivering.into(),
            status.backlog.into(),
            status.failed.into(),
            queue.spec.target.service.as_str().into(),
            table::or_none(&schedules).into(),
            table::age(&queue.metadata, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use naru_model::json::{from_value, from_value_reporting};
    use serde_json::json;

    use super::*;
    use crate::testing::{cells, check, check_update, create};

    #[test]
    fn a_queue_is_validated_when_its_spec_is_written() {
        let valid = "{spec: {target: {service: web}}, status: {backlog: 3}}";
        let (queue, errors) = create(&Queues, valid);
        assert_eq!((queue.status, errors), (Some(QueueStatus::default()), vec![]));
        check(&Queues, "{spec: {}}", &["spec.target.service: Required value…"]);
        let wrong = "{spec: {target: {service: web}, timeout: soon}}";
        check_update(&Queues, valid, wrong, &["spec.timeout: Invalid value…"]);
    }

    #[test]
    fn the_names_of_the_queues_of_applications_and_sessions_are_valid() {
        for name in ["shop.schedule.nightly", "naru-owned.0b1e6c1c-52a5-4b5e-9d53-6f0c7d1f3a11.mail"] {
            let mut errors = FieldErrors::default();
            Queues.validate_name(name, &mut errors);
            assert!(errors.is_empty(), "{errors:?}");
        }
    }

    #[test]
    fn unknown_fields_of_a_queue_are_reported_and_other_kinds_refused() {
        let mut unknown = Vec::new();
        let object = json!({ "spec": { "target": { "servic": "web" } } });
        let _: Queue = from_value_reporting(&object, &mut |path| unknown.push(path)).unwrap();
        assert_eq!(unknown, ["spec.target.servic"]);
        assert!(from_value::<Queue>(&json!({ "kind": "Application" })).is_err());
    }

    #[test]
    fn a_row_has_the_reason_for_which_nothing_is_delivered() {
        let condition = "{type: Delivering, status: 'False', reason: NoReadyPod, message: m, lastTransitionTime: '2026-01-01T00:00:00Z'}";
        let queue = format!(
            "{{spec: {{target: {{service: web}}}}, status: {{backlog: 3, failed: 1, conditions: [{condition}]}}}}"
        );
        assert_eq!(json!(cells(&Queues, &queue)[..5]), json!(["NoReadyPod", 3, 1, "web", "<none>"]));
        assert_eq!(cells(&Queues, "{spec: {}}")[0], "Unknown");
    }
}
