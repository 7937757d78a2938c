//! Services, as hosts and pods reach them through the runtime.

use std::{net::IpAddr, sync::Arc};

use http::Request;
use http_body_util::{BodyExt, Empty, Full};
use naru_network::Network;
use naru_protocol::dataplane::{
    Endpoint, EndpointPort, EndpointSlice, Reset, Service, ServiceKey, ServicePort, SliceKey, Synced,
    TrafficRequest, UpdateRequest, update_request::Update,
};
use naru_wasi_shim::{HttpBody, NetworkError};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    guests,
    node::{Node, get, range, service_address},
};
use crate::{
    RuntimeSettings,
    pods::Pods,
    wasm::{Wasm, outgoing::Outgoing, resolver::resolve, worker::Workers},
};

/// The first message of the agent of a node in network mode `loopback`.
pub fn reset() -> Reset {
    Reset { node_name: "amber".to_owned(), node_addresses: vec!["127.0.0.1".to_owned()], ..Reset::default() }
}

/// A service `shop/back` on this address, port 80, with these endpoints on port 8080.
fn updates(address: &str, endpoints: &[String]) -> Vec<UpdateRequest> {
    let key = Some(ServiceKey { namespace: "shop".to_owned(), name: "back".to_owned() });
    let updates = [
        Update::Reset(reset()),
        Update::UpsertService(Service {
            key: key.clone(),
            r#type: "ClusterIP".to_owned(),
            cluster_ips: vec![address.to_owned()],
            ports: vec![ServicePort { port: 80, ..ServicePort::default() }],
            ..Service::default()
        }),
        Update::UpsertSlice(EndpointSlice {
            key: Some(SliceKey { namespace: "shop".to_owned(), name: "back-1".to_owned() }),
            service: key,
            ports: vec![EndpointPort { port: 8080, ..EndpointPort::default() }],
            endpoints: endpoints
                .iter()
                .map(|address| Endpoint {
                    addresses: vec![address.clone()],
                    ready: true,
                    ..Endpoint::default()
                })
                .collect(),
            ..EndpointSlice::default()
        }),
        Update::Synced(Synced { id: 1 }),
    ];
    updates.into_iter().map(|update| UpdateRequest { update: Some(update) }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_counts_all_of_its_requests_if_it_has_http_services_alone() {
    let node = Node::start().await;
    node.import("http", &guests::responding_with(200)).await;
    node.import("sleeps", &guests::sleeps()).await;
    node.run("alone", "http").await;
    let (mixed, _) = node.run("mixed", "http").await;
    let beside = node.create(&mixed, "beside", "sleeps").await.unwrap();
    node.start_container(&beside).await.unwrap();
    let traffic = node.data_plane.clone().traffic(TrafficRequest {}).await.unwrap().into_inner();
    let known: Vec<_> = traffic.pods.iter().map(|pod| (pod.name.as_str(), pod.is_complete)).collect();
    assert_eq!(known, [("alone", true)]);
    node.stop().await;
}

/// The pods of a runtime without a socket, with the images `one` and `two`, which respond with 201 and 202.
pub struct Runtime {
    pub pods: Arc<Pods>,
    pub wasm: Arc<Wasm>,
}

pub async fn runtime(dir: &tempfile::TempDir, cidr: &str) -> Runtime {
    let settings = RuntimeSettings { max_instances: Some(16), ..RuntimeSettings::new("", dir.path()) };
    let workers = Workers::new(&settings);
    let engine = naru_wasi_shim::engine(workers.engine_settings(&settings)).unwrap();
    let images = naru_oci_fallback::ImageStore::open(&dir.path().join("images")).unwrap();
    for (name, status) in [("one", 201), ("two", 202)] {
        let mut incoming = images.receive().unwrap();
        incoming.write(&guests::responding_with(status)).unwrap();
        incoming.finish(name, None).unwrap();
    }
    let network = Network::new();
    network.set_pod_cidr(cidr).unwrap();
    let containers = dir.path().join("containers");
    let wasm = Arc::new(Wasm::new(
        engine,
        workers,
        images.clone(),
        network.clone(),
        crate::key_value::KeyValueBroker::default(),
        containers,
    ));
    Runtime {
        pods: Arc::new(Pods::new(
            images,
            network,
            wasm.clone(),
            wasm.warnings.clone(),
            wasm.key_value.clone(),
            Err("these are tests".to_owned()),
            None,
        )),
        wasm,
    }
}

/// Runs a pod with one container, and returns its HTTP client.
pub async fn run(Runtime { pods, wasm }: &Runtime, name: &str, image: &str) -> Outgoing {
    use k8s_cri::v1 as cri;
    let config = cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: name.to_owned(),
            namespace: "shop".to_owned(),
            ..cri::PodSandboxMetadata::default()
        }),
        ..cri::PodSandboxConfig::default()
    };
    let sandbox = pods.run_sandbox(config, String::new()).await.unwrap();
    let container = cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: "main".to_owned(), attempt: 0 }),
        image: Some(cri::ImageSpec { image: image.to_owned(), ..cri::ImageSpec::default() }),
        ..cri::ContainerConfig::default()
    };
    let container = pods.create_container(&sandbox, container, None).await.unwrap();
    pods.start_container(&container).await.unwrap();
    wasm.client(&pods.sandbox(&sandbox).unwrap())
}

async fn send(client: &Outgoing, uri: &str) -> Result<u16, NetworkError> {
    let body: HttpBody = Empty::new().map_err(|never| match never {}).boxed_unsync();
    let response = client.send(Request::get(uri).body(body).unwrap()).await?;
    Ok(response.status().as_u16())
}

mod system {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_service_spreads_requests_over_wasm_containers_also_after_the_agent_is_gone() {
        naru_test_needs::privileged_ports();
        let node = Node::start().await;
        node.import("one", &guests::responding_with(201)).await;
        node.import("two", &guests::responding_with(202)).await;
        let (one, first) = node.run("one", "one").await;
        let (two, _) = node.run("two", "two").await;
        let endpoints = [node.address(&one).await, node.address(&two).await];
        let service = service_address(&node.cidr);
        let (sender, receiver) = tokio::sync::mpsc::channel(8);
        let mut responses =
            node.data_plane.clone().update(ReceiverStream::new(receiver)).await.unwrap().into_inner();
        for update in updates(&service, &endpoints) {
            sender.send(update).await.unwrap();
        }
        let response = responses.message().await.unwrap().unwrap();
        assert_eq!((response.synced, response.errors), (1, Vec::new()));
        drop((sender, responses));

        let address = format!("{service}:80");
        let mut seen = Vec::new();
        for _ in 0..4 {
            seen.push(get(&address).await.unwrap());
        }
        seen.sort_unstable();
        assert_eq!(seen, [201, 201, 202, 202]);
        // A container that exited is skipped before its endpoint is removed.
        node.stop_container(&first, 5).await;
        for _ in 0..4 {
            assert_eq!(get(&address).await.unwrap(), 202);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_guest_s_request_finds_services_by_name_here_and_elsewhere() {
        naru_test_needs::privileged_ports();
        let (cidr, dir) = (range(), tempfile::tempdir().unwrap());
        let runtime = runtime(&dir, &cidr).await;
        let pods = &runtime.pods;
        let (one, two) = (run(&runtime, "one", "one").await, run(&runtime, "two", "two").await);
        let service = service_address(&cidr);
        let (sender, mut responses) = tokio::sync::mpsc::channel(8);
        let endpoints = [one.pod.address.to_string()];
        let stream = futures::stream::iter(updates(&service, &endpoints).into_iter().map(Ok));
        pods.network.follow(stream, sender).await;
        assert!(responses.recv().await.unwrap().unwrap().errors.is_empty());

        // One endpoint, on this node: without TCP, under each of its names.
        for uri in ["http://back/", "http://back.shop:80/x", "http://back.shop.svc.cluster.local/"] {
            assert_eq!(send(&two, uri).await.unwrap(), 201, "{uri}");
        }
        assert_eq!(send(&two, &format!("http://{service}/")).await.unwrap(), 201);
        assert_eq!(send(&two, "http://localhost:8080/").await.unwrap(), 202);
        assert_eq!(resolve(&two.pod, "back").await.unwrap(), [service.parse::<IpAddr>().unwrap()]);
        // As if it ran on another node: over TCP.
        runtime.wasm.local_containers.remove(format!("{}:8080", one.pod.address).parse().unwrap());
        assert_eq!(send(&two, "http://back/").await.unwrap(), 201);
        // All of these count for the Service, except the one to localhost.
        let counts = pods.network.traffic_of_services()[0].counts;
        assert_eq!((counts.requests, counts.errors), (5, 0));

        // An endpoint that refuses connections is skipped, even before it is removed.
        let gone = service_address(&range());
        let stream =
            futures::stream::iter(updates(&service, &[endpoints[0].clone(), gone]).into_iter().map(Ok));
        let (sender, _responses) = tokio::sync::mpsc::channel(8);
        pods.network.follow(stream, sender).await;
        for _ in 0..4 {
            let body = Full::new("order".into()).map_err(|never| match never {}).boxed_unsync();
            let response = two.send(Request::post("http://back/").body(body).unwrap()).await.unwrap();
            assert_eq!(response.status(), 201);
        }

        let error = send(&two, "http://nothing.shop.svc.cluster.local/").await.unwrap_err();
        assert!(matches!(error, NetworkError::NoSuchName(_)), "{error}");
        // The host's own services are not for pods.
        let host = tokio::net::TcpListener::bind("127.0.0.2:0").await.unwrap().local_addr().unwrap();
        let error = send(&two, &format!("http://{host}/")).await.unwrap_err();
        assert!(matches!(error, NetworkError::Denied(_)), "{error}");
        pods.shut_down(std::time::Duration::ZERO, false).await;
    }
}
