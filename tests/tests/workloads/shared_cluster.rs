//! The harness keeps the tests of a shared cluster apart.

use naru_tests::{Namespace, eventually, sample, web};
use tokio::net::TcpStream;

#[tokio::test]
async fn a_finished_test_leaves_no_pod_and_its_neighbour_keeps_running() {
    let [(finished, _), (neighbour, address)] = [(); 2].map(|()| {
        let namespace = Namespace::create();
        namespace.import_samples(&["hello"]);
        let kubectl = namespace.kubectl();
        kubectl.apply(&web(1));
        kubectl.run(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();
        (namespace, kubectl.field("pods", ".items[0].status.podIP"))
    });
    let (api, name) = (neighbour.api().await, finished.name.clone());
    drop(finished);
    eventually("the namespace is gone, and the node has none of its pods", async || {
        let status = api.get(&format!("/api/v1/namespaces/{name}")).await.status;
        let pods = api.get("/api/v1/nodes/naru/proxy/pods").await.expect(200).to_string();
        assert!(pods.contains(&neighbour.name), "{pods}");
        if status == 404 && !pods.contains(&name) { Ok(()) } else { Err(status) }
    })
    .await;
    TcpStream::connect((address, 8080)).await.expect("the neighbour's pod listens");
}

#[test]
#[should_panic(expected = "has another image called contested:v1")]
fn no_test_replaces_the_image_of_another() {
    for name in ["hello", "worker"] {
        Namespace::create().import(&sample(name), "contested:v1");
    }
}
