//! Services that idle in place.

use std::time::Duration;

use k8s_cri::v1::{self as cri, ContainerState};
use naru_protocol::{
    IDLE, WASM_OPTIONS, WasmOptions,
    dataplane::{AllowIdlingRequest, UnloadUnusedRequest},
};
use tokio::{net::TcpStream, time::Instant};

use super::{
    guests,
    node::{Node, get},
};

/// Starts a container whose idle timeout does not pass in a test. Returns its id.
async fn start(node: &Node, sandbox: &str, image: &str) -> Result<String, tonic::Status> {
    let options = WasmOptions { idle_timeout: Some(Duration::from_hours(1)), ..WasmOptions::default() };
    let annotate = |config: &mut cri::ContainerConfig| {
        config.annotations.insert(WASM_OPTIONS.into(), serde_json::to_string(&options).unwrap());
    };
    let container = node.create_with(sandbox, image, image, annotate).await?;
    node.start_container(&container).await.map(|()| container)
}

/// Returns the runtime's refusal.
async fn allow_idling(node: &Node, container: &str) -> String {
    let request = AllowIdlingRequest { container_id: container.into(), is_allowed: true };
    node.data_plane.clone().allow_idling(request).await.unwrap().into_inner().refusal
}

async fn unload_unused(node: &Node) -> u64 {
    node.data_plane.clone().unload_unused(UnloadUnusedRequest {}).await.unwrap().into_inner().containers
}

/// Reports a shortage of memory until the container is idle.
async fn unload(node: &Node, container: &str) {
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        unload_unused(node).await;
        let status = node.status(container).await;
        assert!(
            status.state() == ContainerState::ContainerRunning && Instant::now() < deadline,
            "{status:?}"
        );
        if status.reason == IDLE {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn cpu_nanoseconds(node: &Node, container: &str) -> u64 {
    let request = cri::ContainerStatsRequest { container_id: container.into() };
    let stats = node.pods.clone().container_stats(request).await.unwrap().into_inner().stats.unwrap();
    stats.cpu.unwrap().usage_core_nano_seconds.unwrap().value
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_may_idle_is_unloaded_for_memory_and_keeps_its_port_and_its_counters() {
    let node = Node::start().await;
    node.import("web", &guests::responding_with(201)).await;
    node.import("twin", &guests::responding_with(202)).await;
    node.import("command", &guests::sleeps()).await;
    let sandbox = node.run_sandbox("one").await;
    let address = format!("{}:8080", node.address(&sandbox).await);
    let web = start(&node, &sandbox, "web").await.unwrap();
    let command = start(&node, &sandbox, "command").await.unwrap();
    assert!(allow_idling(&node, &command).await.starts_with("it is a command"));
    assert_eq!(unload_unused(&node).await, 0, "the pod is not ready yet");

    assert_eq!(allow_idling(&node, &web).await, "");
    for _ in 0..2 {
        assert_eq!(get(&address).await.unwrap(), 201);
        let before = cpu_nanoseconds(&node, &web).await;
        unload(&node, &web).await;
        assert!(cpu_nanoseconds(&node, &web).await >= before);
    }
    let taken = start(&node, &sandbox, "twin").await.unwrap_err();
    let expected = format!("cannot listen on {address}: the port is already in use");
    assert!(taken.message().contains(&expected), "{taken}");

    node.stop_container(&web, 1).await;
    let status = node.wait_exited(&web).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (0, "Completed"));
    assert!(TcpStream::connect(&address).await.is_err());
    node.stop_container(&command, 0).await;
    node.stop().await;
}
