//! The tasks of an application that run now. Their clients may be gone.

use k8s_openapi::api::batch::v1::Job;
use naru_model::Object as _;

use crate::application::api::ApplicationApi;

/// A sentence for each. None if the user may not list Jobs. Commands are left out, because they may have passwords.
pub async fn lines(api: &ApplicationApi) -> Vec<String> {
    let line = |job: &Job| {
        let since = job.status.as_ref().filter(|status| status.active > Some(0))?.start_time.as_ref()?.0;
        let object = format!("job/{} -n {}", job.name(), job.namespace());
        Some(format!(
            "a task has been running since {since}: `kubectl logs {object}` shows it, and `kubectl delete {object}` stops it"
        ))
    };
    api.list_of_tasks::<Job>().await.unwrap_or_default().iter().filter_map(line).collect()
}
