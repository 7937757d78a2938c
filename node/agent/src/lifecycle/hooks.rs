//! postStart and preStop.
//!
//! Specification: <https://kubernetes.io/docs/concepts/containers/container-lifecycle-hooks/>

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler};

use super::probes::http_target;
use crate::runtime::Runtime;

const USER_AGENT: &str = "kube-lifecycle/1.37";
/// The timeout of an HTTP hook. A hook's spec has none; the caller may cancel it earlier, as when the grace period
/// expires.
const HTTP_TIMEOUT: Duration = Duration::from_mins(1);

/// Runs a hook to completion.
///
/// # Errors
/// A text for the event.
pub async fn run(
    handler: &LifecycleHandler,
    container: &Container,
    container_id: &str,
    pod_ip: &str,
    runtime: &dyn Runtime,
) -> Result<(), String> {
    if let Some(sleep) = &handler.sleep {
        tokio::time::sleep(Duration::from_secs(sleep.seconds.max(0) as u64)).await;
        Ok(())
    } else if let Some(action) = &handler.http_get {
        // As with the kubelet, the hook succeeds with any response status.
        http_target(action, container, pod_ip)?.get(HTTP_TIMEOUT, USER_AGENT).await.map(drop)
    } else if let Some(action) = &handler.exec {
        let command = action.command.clone().unwrap_or_default();
        let response = runtime.exec(container_id, command.clone(), 0).await.map_err(|error| error.message)?;
        if response.exit_code == 0 {
            return Ok(());
        }
        let output = String::from_utf8_lossy(&response.stderr).into_owned();
        Err(format!("command '{}' exited with {}: {output}", command.join(" "), response.exit_code))
    } else {
        Err("this node supports the hook handlers httpGet, sleep and exec".into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::fakes::FakeRuntime;

    #[tokio::test]
    async fn an_http_hook_succeeds_with_any_response_status() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let handler: LifecycleHandler =
            serde_json::from_value(json!({ "httpGet": { "port": port } })).unwrap();
        let container = Container::default();
        let runtime = FakeRuntime::default();
        let hook = || run(&handler, &container, "c", "127.0.0.1", &runtime);
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
            stream.write_all(b"HTTP/1.1 500 Oh\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        };
        assert_eq!(tokio::join!(hook(), server).0, Ok(()));
        drop(listener);
        assert!(hook().await.unwrap_err().ends_with("connect: connection refused"));
    }
}
