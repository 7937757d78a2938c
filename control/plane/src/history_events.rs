//! Writes an Event about an application when a database of it loses restore points early.

use k8s_openapi::{Resource as _, api::core::v1::ObjectReference};
use naru_apimachinery::{ApiClient, quota::DATA_BYTES};
use naru_application::Application;
use naru_controllers::{Event, Recorder};
use naru_data::Data;
use naru_health::HISTORY_SHORTENED;
use naru_store::Key;
use naru_tasks::Supervisor;

pub(super) fn start(data: &Data, client: &ApiClient, supervisor: &Supervisor) {
    let (store, recorder) = (client.store().clone(), Recorder::new(client.clone(), "data-store", supervisor));
    data.report_shortened_histories(supervisor, move |namespace, database| {
        // A database can exist without its application.
        let application = store.snapshot().get(&Key::new("applications.naru.dev", namespace, &database.owner));
        let about = ObjectReference {
            api_version: Some(Application::API_VERSION.into()),
            kind: Some(Application::KIND.into()),
            namespace: Some(namespace.into()),
            name: Some(database.owner.clone()),
            uid: application.map(|entry| entry.meta.uid.clone()),
            ..ObjectReference::default()
        };
        let message = format!(
            "old restore points of the database {database} were deleted early, to stay within the quota {DATA_BYTES} or the \
             cluster's limit: `naru db history` lists the rest"
        );
        let event = Event::warning(HISTORY_SHORTENED, message);
        recorder.record(&about, &event, &event.message);
    });
}
