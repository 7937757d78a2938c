//! The requests and messages for which the components of an application are called.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Secret;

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

/// A subscription to a Redis channel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MessageTrigger {
    pub component: String,
    pub url: Secret,
    pub channel: String,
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
