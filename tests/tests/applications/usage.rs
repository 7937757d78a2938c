//! `naru tenant usage`.

use futures::{SinkExt as _, StreamExt as _};
use naru_tests::{
    Cluster,
    applications::{Guest, assert_matches},
    eventually, guest, sample,
};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_tungstenite::{client_async, tungstenite::Message};

const MESSAGE_BYTES: u64 = 50_000;

fn json_of(cluster: &Cluster, command: &str) -> Value {
    let args: Vec<_> = command.split(' ').chain(["-o", "json"]).collect();
    serde_json::from_str(&cluster.naru(&args).ok()).unwrap()
}

/// Waits until the tenant `shop` has at least these requests and bytes sent, and returns its report.
async fn usage_with(cluster: &Cluster, requests: u64, bytes: u64) -> Value {
    eventually(&format!("{requests} requests and {bytes} bytes are stored"), async || {
        let usage = json_of(cluster, "tenant usage shop --since 2h");
        let is_stored = total(&usage, "requests") >= requests && total(&usage, "bytesSent") >= bytes;
        if is_stored { Ok(usage) } else { Err(usage) }
    })
    .await
}

fn total(usage: &Value, field: &str) -> u64 {
    usage["total"][field].as_u64().unwrap()
}

#[tokio::test]
async fn usage_is_counted_once_through_a_suspension_and_a_restart() {
    let mut cluster = Cluster::start();
    cluster.naru(&["tenant", "create", "shop"]).ok();
    cluster.naru(&["tenant", "create", "idle"]).ok();
    let [web, echo] = [("web", guest("spin7")), ("echo", sample("websocket"))].map(|(name, file)| {
        let url = cluster.naru(&["deploy", file.to_str().unwrap(), "--name", name, "-n=shop"]).ok();
        url.trim_end().parse::<reqwest::Url>().unwrap()
    });
    let gateway = format!("127.0.0.1:{}", web.port().unwrap());
    let web = Guest::at(&gateway).header("host", web.host_str().unwrap());
    for _ in 0..5 {
        web.check(&[("kv | default | set | a | 1", "ok")]).await;
    }
    let stored = usage_with(&cluster, 5, 10).await;
    assert_eq!(total(&stored, "requests"), 5);
    eventually("the quota shows the value", async || {
        let used = json_of(&cluster, "tenant ls")[1]["used"]["naru.dev/key-value-bytes"].clone();
        if used == "0" { Err(used) } else { Ok(()) }
    })
    .await;

    // The control plane is unlikely to fetch these before it stops.
    let stream = TcpStream::connect(&gateway).await.unwrap();
    let (mut socket, _) = client_async(echo.as_str().replacen("http", "ws", 1), stream).await.unwrap();
    let message = Message::text("x".repeat(MESSAGE_BYTES as usize));
    socket.send(message.clone()).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), message);
    drop(socket);
    web.check(&[("kv | default | set | a | 2", "ok")]).await;
    cluster.naru(&["tenant", "suspend", "shop"]).ok();
    web.try_call("").await.unwrap_err();
    assert_eq!(cluster.stop(), 0);
    cluster.up();

    let usage = usage_with(&cluster, 7, MESSAGE_BYTES).await;
    assert_eq!(total(&usage, "requests"), 7);
    assert!(total(&usage, "bytesSent") < MESSAGE_BYTES + 5000, "{usage}");
    assert!(total(&usage, "cpuMicroseconds") > total(&stored, "cpuMicroseconds"), "{usage}");
    let latest = usage["hours"].as_array().unwrap().last().unwrap();
    assert!(latest["keyValueBytes"].as_u64().unwrap() > 0, "{usage}");
    assert_matches(
        &cluster.naru(&["tenant", "usage", "shop"]).ok(),
        "HOUR *REQUESTS*:00:00Z *total * 7 *kB*",
    );
    let idle = json_of(&cluster, "tenant usage idle");
    assert_eq!(["requests", "cpuMicroseconds", "bytesSent"].map(|field| total(&idle, field)), [0; 3]);

    assert!(cluster.naru(&["tenant", "usage", "default"]).refused().contains("there is no tenant default"));
    assert_eq!(cluster.naru(&["tenant", "usage", "shop", "--since", "yesterday"]).code, 2);
    let kubectl = cluster.kubectl();
    kubectl.run(&["create", "rolebinding", "ann", "-n=idle", "--clusterrole=admin", "--user=ann"]).ok();
    let path = "/apis/telemetry.naru.dev/v1alpha1/namespaces/idle/usage";
    assert!(kubectl.run(&["--as=ann", "get", "--raw", path]).refused().contains("orbidden"));
    kubectl.run(&["delete", "--raw", path]).refused();
}
