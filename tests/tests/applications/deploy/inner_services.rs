//! Canaries of private services, and autoscalers.

use naru_tests::{eventually, guest};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use super::{Fixture, call, responses};

/// The start of the caller's response if it has reached the sample `hello`, which lacks the path that it calls.
const FROM_HELLO: &str = "404 nothing at";

/// Whether one call reaches the sample `hello`. It must reach that or `service02`.
async fn reaches_hello(url: &str) -> bool {
    let body = call(url, "").await;
    assert!(body.starts_with(FROM_HELLO) || body.starts_with("200 hello"), "{body}");
    body.starts_with(FROM_HELLO)
}

/// Runs a command, and makes calls until it has ended.
async fn run_with_calls(shop: &Fixture, line: &str, url: &str) {
    let mut command = shop.spawn(line);
    while command.try_wait().unwrap().is_none() {
        reaches_hello(url).await;
    }
    let output = command.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

async fn percent_of_hello(url: &str) -> u32 {
    let mut count = 0;
    for _ in 0..100 {
        count += u32::from(reaches_hello(url).await);
    }
    count
}

#[tokio::test]
async fn the_canary_of_a_private_service_gets_its_share_and_no_call_fails() {
    let shop = Fixture::start();
    let deploy = format!("deploy {}", guest("service02").display());
    shop.naru(&format!("{deploy} --name price --expose private")).ok();
    let front = shop.url(&format!("{deploy} --name front"));
    let url = format!("{front}/get/price");

    for (ending, expected) in [("rollback price", 0), ("promote price", 100)] {
        run_with_calls(&shop, "deploy @hello --name price --canary 30", &url).await;
        eventually("the node knows the canary", async || {
            reaches_hello(&url).await.then_some(()).ok_or("stable")
        })
        .await;
        let percent = percent_of_hello(&url).await;
        assert!((25..=35).contains(&percent), "{percent}");
        assert_eq!(shop.status("price")[1]["trafficPercent"], 30);
        run_with_calls(&shop, ending, &url).await;
        assert_eq!(percent_of_hello(&url).await, expected);
    }

    // Without a stable pod, a guest's socket connects only if it belongs to the share.
    shop.naru(&format!("{deploy} --name price --canary 50")).ok();
    let kubectl = shop.cluster.kubectl();
    kubectl.run(&["scale", "deployment/price", "--replicas=0"]).ok();
    let url = format!("{front}/connect/{}:80", kubectl.field("service/price", ".spec.clusterIP"));
    eventually("half of the sockets connect, twice in a row", async || {
        let rounds = [responses(&url).await, responses(&url).await];
        let is_half = rounds.iter().all(|counts| matches!(counts.get("Ok(())"), Some(8..=12)));
        if is_half { Ok(()) } else { Err(format!("{rounds:?}")) }
    })
    .await;
}

#[tokio::test]
async fn requests_in_flight_add_pods_which_idle_and_leave_with_the_key() {
    let shop = Fixture::start();
    let (kubectl, dir) = (shop.cluster.kubectl(), shop.cluster.temp_dir().join("web"));
    std::fs::create_dir(&dir).unwrap();
    std::fs::copy(guest("service02"), dir.join("web.wasm")).unwrap();
    let deploy = |keys: &str| {
        let file = format!("build.output = 'web.wasm'\nscaling.idle-timeout = '1s'\n{keys}");
        std::fs::write(dir.join("naru.toml"), file).unwrap();
        shop.url(&format!("deploy {}", dir.display()))
    };
    let url: reqwest::Url = deploy("").parse().unwrap();
    let replicas = kubectl.field("deployment/web", ".spec.replicas");

    let mut requests = Vec::new();
    for _ in 0..8 {
        let mut stream =
            TcpStream::connect(("127.0.0.1", url.port_or_known_default().unwrap())).await.unwrap();
        let head = format!("POST /echo HTTP/1.1\r\nhost: {}\r\ntransfer-encoding: chunked", url.authority());
        stream.write_all(format!("{head}\r\n\r\n1\r\na\r\n").as_bytes()).await.unwrap();
        stream.readable().await.unwrap();
        requests.push(stream);
    }
    deploy("max-replicas = 3\nscaling.target-requests = 2");
    kubectl.eventually_is("deployment/web", ".status.readyReplicas", "3").await;
    drop(requests);
    shop.eventually_state("web", "idle").await;

    deploy("");
    assert_eq!(kubectl.run(&["get", "hpa", "-o", "name"]).ok(), "");
    assert_eq!(kubectl.field("deployment/web", ".spec.replicas"), replicas);
    assert_eq!(kubectl.run(&["get", "replicasets", "-o", "name"]).ok().lines().count(), 1);
}
