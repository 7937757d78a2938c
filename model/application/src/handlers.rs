//! The queues and schedules of an application, and the Queues that stand for them. The docstrings of fields are the texts of
//! `kubectl explain`.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use naru_model::validation::{FieldErrors, Path, names};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ApplicationSpec, Exposure,
    address::PORT_NAME,
    queue::{self, QueueSpec, Schedule, Target},
    schema,
};

/// The most queues of an application, and also the most schedules.
const MAX_HANDLERS: usize = 32;

/// The queues and schedules of a version.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "dev.naru.v1alpha1.Handlers", transform = schema::object)]
pub struct Handlers {
    /// As in the spec.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<ApplicationQueue>,
    /// As in the spec.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<ApplicationSchedule>,
}

impl Handlers {
    pub fn of(spec: &ApplicationSpec) -> Self {
        Self { queues: spec.queues.clone(), schedules: spec.schedules.clone() }
    }
}

/// Durable messages that the program handles. Each is delivered at least once, as a POST request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.ApplicationQueue", transform = schema::object)]
pub struct ApplicationQueue {
    /// A DNS label. Guests send to `http://queue.naru.internal/NAME`. Required.
    pub name: String,
    /// The handler's path. The default is `/.naru/queues/NAME`, which clients cannot reach through a gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The most deliveries in flight. The default is 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_concurrency: Option<i32>,
    /// The number of deliveries after which a message counts as failed. The default is 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<i32>,
    /// The time in which the handler must respond, such as `5m`. The default is `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
}

/// A POST request that the program gets by the clock, one at a time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.ApplicationSchedule", transform = schema::object)]
pub struct ApplicationSchedule {
    /// A DNS label. Required.
    pub name: String,
    /// The times, as for a CronJob, such as `0 3 * * *`. With six fields, the first is the second. Required.
    pub cron: String,
    /// A name of the time zone database, such as `Europe/Berlin`. The default is UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The handler's path. The default is `/.naru/schedules/NAME`, which clients cannot reach through a gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The body of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// The time in which the handler must respond, such as `5m`. The default is `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
}

/// The name and the spec of each Queue that `spec` needs. `owner` is that of the data, and `service` leads to the program.
pub fn queue_specs(owner: &str, service: &str, spec: &ApplicationSpec) -> Vec<(String, QueueSpec)> {
    let queues =
        spec.queues.iter().map(|one| (queue::queue_object_name(owner, &one.name), one.spec(service)));
    let schedules =
        spec.schedules.iter().map(|one| (queue::schedule_object_name(owner, &one.name), one.spec(service)));
    queues.chain(schedules).collect()
}

impl ApplicationQueue {
    fn spec(&self, service: &str) -> QueueSpec {
        QueueSpec {
            target: target(service, self.path.clone().unwrap_or_else(|| queue::queue_path(&self.name))),
            max_concurrency: self.max_concurrency,
            max_attempts: self.max_attempts,
            timeout: self.timeout.clone(),
            ..QueueSpec::default()
        }
    }
}

impl ApplicationSchedule {
    fn spec(&self, service: &str) -> QueueSpec {
        let Self { name, cron, time_zone, path, body, timeout } = self.clone();
        QueueSpec {
            target: target(service, path.unwrap_or_else(|| queue::schedule_path(&name))),
            max_concurrency: Some(1),
            timeout,
            schedules: vec![Schedule { name, cron, time_zone, body }],
            ..QueueSpec::default()
        }
    }
}

fn target(service: &str, path: String) -> Target {
    Target { service: service.into(), port: Some(IntOrString::String(PORT_NAME.into())), path: Some(path) }
}

/// Adds all that is wrong with the queues and schedules of the spec at `path` to `errors`.
pub(crate) fn validate(spec: &ApplicationSpec, path: &Path, errors: &mut FieldErrors) {
    let queues = spec.queues.iter().map(|one| (one.name.as_str(), one.spec("any")));
    let schedules = spec.schedules.iter().map(|one| (one.name.as_str(), one.spec("any")));
    let lists: [(&str, Vec<_>); 2] = [("queues", queues.collect()), ("schedules", schedules.collect())];
    for (field, list) in lists {
        let path = path.child(field);
        if list.len() > MAX_HANDLERS {
            errors.too_many(&path, list.len(), MAX_HANDLERS);
        } else if !list.is_empty() && matches!(spec.expose, Some(Exposure::Tcp | Exposure::None)) {
            errors.forbidden(
                &path,
                "deliveries are HTTP requests: remove this, or make the application public or private",
            );
        } else {
            for (index, (name, wanted)) in list.iter().enumerate() {
                let path = path.index(index);
                if !names::is_dns1123_label(name) {
                    errors.problems(&path.child("name"), name, names::dns1123_label(name));
                } else if list[..index].iter().any(|(earlier, _)| earlier == name) {
                    errors.duplicate(&path.child("name"), *name);
                } else {
                    validate_queue(wanted, &path, errors);
                }
            }
        }
    }
}

/// Reports the errors of a Queue's spec at the fields from which it was made.
fn validate_queue(spec: &QueueSpec, path: &Path, errors: &mut FieldErrors) {
    let mut found = FieldErrors::default();
    queue::validate_spec(spec, path, &mut found);
    for mut error in found.0 {
        error.field = error.field.replace(".target.", ".").replace("].schedules[0].", "].");
        errors.0.push(error);
    }
}
