//! The payload of Alertmanager's webhook, version 4, for alerts that are grouped by name and namespace.
//!
//! Specification: <https://prometheus.io/docs/alerting/latest/configuration/#webhook_config>

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::problem::{AlertName, Problem, ProblemId};

/// Go's zero time, which stands for no end.
const NO_END: &str = "0001-01-01T00:00:00Z";

type Labels = BTreeMap<String, String>;

/// A problem that has lasted long enough to be reported.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Alert {
    pub problem: Problem,
    pub starts_at: Timestamp,
    /// `None` while it fires.
    pub ends_at: Option<Timestamp>,
}

/// The labels that the alerts of one notification share. Groups of the cluster sort before those of namespaces.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct AlertGroup {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub alertname: AlertName,
}

/// One request to the webhook.
#[derive(Debug)]
pub struct Notification {
    pub(crate) group: AlertGroup,
    pub(crate) alerts: Vec<Alert>,
    /// The number of further problems that exceed the limits.
    pub(crate) truncated: usize,
}

impl AlertGroup {
    pub fn of(id: &ProblemId) -> Self {
        Self { namespace: id.namespace.clone(), alertname: id.alertname }
    }
}

impl Alert {
    pub fn is_firing(&self) -> bool {
        self.ends_at.is_none()
    }

    fn labels(&self) -> Labels {
        let mut labels = labels_of(&self.problem.id);
        labels.insert("severity".into(), self.problem.id.alertname.severity().into());
        labels
    }

    fn annotations(&self) -> Labels {
        [("summary".into(), self.problem.to_string())].into()
    }

    fn payload(&self) -> Value {
        json!({
            "status": status(self.is_firing()),
            "labels": self.labels(),
            "annotations": self.annotations(),
            "startsAt": format!("{:.0}", self.starts_at),
            "endsAt": self.ends_at.map_or_else(|| NO_END.to_owned(), |end| format!("{end:.0}")),
            "generatorURL": "",
            "fingerprint": fingerprint(&self.labels()),
        })
    }
}

impl Notification {
    /// The request's body. `external_url` identifies the sender.
    pub fn payload(&self, external_url: &str) -> Value {
        let group = labels_of(&self.group);
        let key: Vec<_> = group.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
        json!({
            "version": "4",
            "receiver": "naru",
            "status": status(self.alerts.iter().any(Alert::is_firing)),
            "alerts": self.alerts.iter().map(Alert::payload).collect::<Vec<_>>(),
            "truncatedAlerts": self.truncated,
            "groupKey": format!("{{}}:{{{}}}", key.join(", ")),
            "groupLabels": group,
            "commonLabels": common(self.alerts.iter().map(Alert::labels)),
            "commonAnnotations": common(self.alerts.iter().map(Alert::annotations)),
            "externalURL": external_url,
        })
    }
}

fn status(is_firing: bool) -> &'static str {
    if is_firing { "firing" } else { "resolved" }
}

fn labels_of(value: &impl Serialize) -> Labels {
    serde_json::from_value(json!(value)).expect("all fields are strings")
}

fn common(sets: impl Iterator<Item = Labels>) -> Labels {
    let intersect = |one: Labels, other: Labels| {
        one.into_iter().filter(|(name, value)| other.get(name) == Some(value)).collect()
    };
    sets.reduce(intersect).unwrap_or_default()
}

/// FNV-1a over the sorted names and values, each followed by the byte 255.
fn fingerprint(labels: &Labels) -> String {
    let bytes =
        labels.iter().flat_map(|(name, value)| [name, value]).flat_map(|text| text.bytes().chain([255]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those that Alertmanager 0.25 sends for these labels.
    #[test]
    fn the_payload_is_that_of_alertmanager() {
        let problem = AlertName::ApplicationFailing.of_application("shop", "web").because("it exited");
        let (group, start) = (AlertGroup::of(&problem.id), "2026-01-01T00:00:00Z");
        let alerts = vec![Alert { problem, starts_at: start.parse().unwrap(), ends_at: None }];
        let labels = json!({ "alertname": "ApplicationFailing", "application": "web", "namespace": "shop", "severity": "critical" });
        let annotations = json!({ "summary": "shop/web: it exited" });
        let expected = json!({
            "receiver": "naru", "status": "firing", "version": "4", "truncatedAlerts": 0, "externalURL": "https://amber",
            "alerts": [{
                "status": "firing", "labels": labels, "annotations": annotations, "startsAt": start,
                "endsAt": "0001-01-01T00:00:00Z", "generatorURL": "", "fingerprint": "02b130f4d5f6acd5",
            }],
            "groupLabels": { "alertname": "ApplicationFailing", "namespace": "shop" },
            "groupKey": r#"{}:{alertname="ApplicationFailing", namespace="shop"}"#,
            "commonLabels": labels, "commonAnnotations": annotations,
        });
        assert_eq!(Notification { group, alerts, truncated: 0 }.payload("https://amber"), expected);
    }
}
