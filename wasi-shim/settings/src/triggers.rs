//! The requests and messages for which the components of an application are called.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{MessagingBackend, Secret};

/// An application's triggers. They name components by their ids.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Triggers {
    /// The response of `/.well-known/spin/info`, in JSON.
    pub info: String,
    /// Of two equal routes, the later one serves.
    pub http: Vec<HttpTrigger>,
    pub messages: Vec<MessageTrigger>,
    pub crons: Vec<CronTrigger>,
}

impl Triggers {
    /// Whether the application is called by HTTP requests. The ticks of cron triggers arrive as such.
    pub fn serves_http(&self) -> bool {
        !self.http.is_empty() || !self.crons.is_empty()
    }

    /// Whether messages come from outside of the pod. None of those could wake an idle container.
    pub fn subscribe_to_server(&self, messaging: &MessagingBackend) -> bool {
        self.messages.iter().any(|trigger| !trigger.is_within_pod(messaging))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HttpTrigger {
    /// A pattern such as `/a`, `/users/:id` or `/api/...`. `None` for a component that only its siblings call.
    pub route: Option<String>,
    pub target: HttpTarget,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum HttpTarget {
    Component(String),
    Static(StaticResponse),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StaticResponse {
    /// `None` is 200.
    pub status_code: Option<u16>,
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    pub body: Option<String>,
}

/// A component's subscription to messages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MessageTrigger {
    pub component: String,
    pub broker: Broker,
    /// A Redis channel, an MQTT topic filter, or any number of NATS subjects with commas between them.
    pub channel: String,
}

impl MessageTrigger {
    /// Whether only the guests of the same pod can send its messages.
    pub fn is_within_pod(&self, messaging: &MessagingBackend) -> bool {
        self.broker == Broker::Messaging && matches!(messaging, MessagingBackend::Pod { .. })
    }
}

/// The source of a trigger's messages. It also decides which export of the component handles them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Broker {
    Redis {
        url: Secret,
    },
    Mqtt(MqttSubscription),
    /// The container's [`MessagingBackend`].
    Messaging,
}

/// The settings of Spin's MQTT trigger.
///
/// Specification: <https://github.com/spinframework/spin-trigger-mqtt>
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MqttSubscription {
    pub url: Secret,
    /// Empty for an anonymous client.
    pub username: Secret,
    pub password: Secret,
    /// With 0, the broker never disconnects a silent client.
    pub keep_alive_seconds: u16,
    /// The highest quality of service: 0, 1 or 2.
    pub qos: u8,
}

/// Spin's cron trigger. Its times come from a Queue, whose deliveries go to `/.naru/schedules/NAME`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CronTrigger {
    pub name: String,
    pub component: String,
    /// In the notation of a Queue's schedules.
    pub cron: String,
}

impl CronTrigger {
    /// The path of its deliveries.
    pub fn path(&self) -> String {
        format!("/.naru/schedules/{}", self.name)
    }
}
