//! The options of connections to pods, services and nodes, such as `PodExecOptions`. Admission sees them and
//! may change them.

use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::query::Query;
use naru_model::ApiError;

use crate::{
    admission::matching::Operation,
    registry::{ApiCall, Registry},
};

/// The options of all connect subresources in one struct; fields that do not apply are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Options {
    pub api_version: String,
    pub kind: String,
    #[serde(skip_serializing_if = "Not::not")]
    pub stdin: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub stdout: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub stderr: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub tty: bool,
    /// The container's name; "" if the pod has only one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub container: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// The URL path after `proxy`, with its leading slash.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub path: String,
}

/// Runs admission for a connection to `subresource`, and returns its options, which admission may have changed. `path`
/// is the URL path after `proxy`.
pub async fn admit(
    registry: &Registry,
    call: &ApiCall<'_>,
    subresource: &str,
    query: &Query<'_>,
    path: &str,
) -> Result<Options, ApiError> {
    let options = Options::new(call.served.info.kind, subresource, query, path);
    registry.admit_message(call, (Operation::Connect, subresource), options, |_| Ok(())).await
}

impl Options {
    fn new(kind: &str, subresource: &str, query: &Query<'_>, path: &str) -> Self {
        let operation = match subresource {
            "exec" => "Exec",
            "attach" => "Attach",
            "portforward" => "PortForward",
            _ => "Proxy",
        };
        let options =
            Self { api_version: "v1".into(), kind: format!("{kind}{operation}Options"), ..Self::default() };
        match operation {
            "Proxy" => Self { path: path.into(), ..options },
            "PortForward" => {
                let ports = query.all("ports").flat_map(|ports| ports.split(','));
                Self { ports: ports.filter_map(|port| port.parse().ok()).collect(), ..options }
            }
            _ => Self {
                stdin: query.flag("stdin"),
                stdout: query.flag("stdout"),
                stderr: query.flag("stderr"),
                tty: query.flag("tty"),
                container: query.text("container").into(),
                command: if operation == "Exec" {
                    query.all("command").map(Into::into).collect()
                } else {
                    Vec::new()
                },
                ..options
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn connection_options_are_read_from_the_query() {
        let query = Query::parse(Some(
            "command=sh&command=-c&stdin=true&tty=false&container=web&ports=80&ports=81,82",
        ));
        let options = |subresource: &str| json!(Options::new("Pod", subresource, &query, "/x"));
        assert_eq!(
            options("exec"),
            json!({ "apiVersion": "v1", "kind": "PodExecOptions", "stdin": true, "container": "web", "command": ["sh", "-c"] })
        );
        assert_eq!(
            options("attach"),
            json!({ "apiVersion": "v1", "kind": "PodAttachOptions", "stdin": true, "container": "web" })
        );
        assert_eq!(
            options("portforward"),
            json!({ "apiVersion": "v1", "kind": "PodPortForwardOptions", "ports": [80, 81, 82] })
        );
        assert_eq!(options("proxy"), json!({ "apiVersion": "v1", "kind": "PodProxyOptions", "path": "/x" }));
    }
}
