//! The labels of WebAssembly images: static files with and without a component, reuse, and shared directories.

use std::{io::Read as _, net::Ipv4Addr};

use flate2::read::GzDecoder;
use naru_tests::{
    applications::{Fixture, Guest, Image, Pod, guest_bytes},
    eventually,
};
use reqwest::Response;
use serde_json::json;
use sha2::{Digest as _, Sha256};

const ASSETS: &str = "dev.naru.assets";
const FALLBACK: &str = "dev.naru.assets.fallback";

async fn get(guest: &Guest, path: &str) -> Response {
    guest.path(path).send("").await.unwrap()
}

fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

#[tokio::test]
async fn a_site_without_a_module_is_served_through_a_gateway_and_idles() {
    let script = "console.log('hello');\n".repeat(1000);
    // More than the pod's memory, with a period that is no divisor of a chunk.
    let video = (0..251_u8).collect::<Vec<_>>().repeat(20_000);
    let files: [(&str, &[u8]); 8] = [
        ("site/index.html", b"home"),
        ("site/404.html", b"missing"),
        ("site/docs/index.html", b"docs"),
        ("site/app.js", script.as_bytes()),
        ("site/video.mp4", &video),
        ("site/for-browsers.wasm", b"\0asm\x01\0\0\0"),
        ("site/.env", b"secret"),
        ("private", b"secret"),
    ];
    let fixture = Fixture::shared(&[]);
    fixture
        .import("site:v1", &Image::scratch(&files, &[]).label(ASSETS, "/site").label(FALLBACK, "404-page"));
    fixture.import("wrong:v1", &Image::scratch(&files[..1], &[]).label(ASSETS, "/dist"));
    fixture.create(Pod::new("wrong", "wrong:v1")).await;
    let container = json!({
        "resources": {"limits": {"memory": "4Mi"}},
        "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 60},
    });
    let pod =
        fixture.run(Pod::new("site", "site:v1").annotation("idle-timeout", "1s").container(container)).await;
    fixture.route("site");
    let site = fixture.through_gateway("site", Ipv4Addr::LOCALHOST.into()).await;
    site.eventually("", "home").await;

    for path in ["/.env", "/..%2fprivate", "/index.json", "/docs/absent"] {
        assert_eq!(pod.path(path).try_call("").await, Err("404 missing".to_owned()), "{path}");
    }
    assert_eq!(site.send("a body").await.unwrap().status(), 405);
    let redirect = get(&site, "/docs?a").await;
    assert_eq!((redirect.status().as_u16(), header(&redirect, "location")), (307, "./docs/?a"));

    let tag = format!("\"{}\"", hex::encode(Sha256::digest(&script)));
    let plain = get(&site, "/app.js").await;
    assert_eq!(
        ["etag", "content-type", "cache-control", "vary"].map(|name| header(&plain, name)),
        [tag.as_str(), "text/javascript; charset=utf-8", "no-cache", "accept-encoding"]
    );
    assert_eq!(plain.text().await.unwrap(), script);
    assert_eq!(get(&site.header("if-none-match", &tag), "/app.js").await.status(), 304);
    // A request that waits too long for its turn gets the file as it is.
    let compressed = eventually("the script is compressed", async || {
        let response = get(&site.header("accept-encoding", "gzip"), "/app.js").await;
        if header(&response, "content-encoding") == "gzip" { Ok(response) } else { Err(response.status()) }
    })
    .await;
    assert_ne!(header(&compressed, "etag"), tag);
    let (compressed, mut unpacked) = (compressed.bytes().await.unwrap(), String::new());
    GzDecoder::new(&compressed[..]).read_to_string(&mut unpacked).unwrap();
    assert_eq!(unpacked, script);

    assert!(get(&site, "/video.mp4").await.bytes().await.unwrap()[..].eq(&video[..]));
    let part = get(&site.header("range", "bytes=1000-299999"), "/video.mp4").await;
    assert_eq!((part.status().as_u16(), header(&part, "content-range")), (206, "bytes 1000-299999/5020000"));
    assert!(part.bytes().await.unwrap()[..].eq(&video[1000..300_000]));
    let head = fixture.cluster.http().head(format!("http://{}/video.mp4", site.address));
    let head = head.header("host", fixture.cluster.local_host("site")).send().await.unwrap();
    assert_eq!(header(&head, "content-length"), "5020000");

    let api = fixture.api().await;
    eventually("the site is idle", async || {
        let list =
            api.get(&fixture.cluster.url("apis/telemetry.naru.dev/v1alpha1", "workloads")).await.json();
        let mut workloads = list["items"].as_array().into_iter().flatten();
        let is_idle = workloads.any(|item| item["metadata"]["name"] == "pod.site" && item["idlePods"] == 1);
        if is_idle { Ok(()) } else { Err(list.to_string()) }
    })
    .await;
    assert_eq!(site.path("/docs/").call("").await, "docs");

    eventually("the wrong label is reported", async || {
        let status = api.get(&fixture.url("pods/wrong")).await.json()["status"].to_string();
        if status.contains("dev.naru.assets names /dist, which is not a directory") {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;
}

#[tokio::test]
async fn a_component_gets_the_requests_that_name_no_file_and_cannot_change_the_files() {
    let fixture = Fixture::shared(&["spin5"]);
    let wasm = guest_bytes("spin5");
    let files: [(&str, &[u8]); 4] = [
        ("app.wasm", &wasm),
        ("app/public/index.html", b"home"),
        ("app/public/about.html", b"about"),
        ("lib/library.py", b"library"),
    ];
    let image = || {
        let image = Image::scratch(&files, &["/app.wasm"]).label(ASSETS, "/app/public");
        image.label(FALLBACK, "single-page-application").label("dev.naru.reuse-instances", "true")
    };
    fixture.import("behind:v1", &image());
    fixture.import("first:v1", &image().label("dev.naru.assets.handler-first", "true"));

    let behind = fixture.run(Pod::new("behind", "behind:v1").container(json!({"workingDir": "/app"}))).await;
    let steps = [
        ("write | /app/public/about.html | changed", "ok"),
        ("write | /lib/library.py | changed", "error: *"),
        ("read | /lib/library.py", "library"),
        ("list | /", "*app,*lib,*"),
        ("fetch | http://assets.naru.internal/about", "200 about"),
        ("fetch | http://assets.naru.internal/users/7", "200 home"),
        ("fetch | http://assets.naru.internal/absent.js", "404 Not Found"),
    ];
    behind.check(&steps).await;
    let browser = behind.header("x-script", "path").header("accept", "text/html");
    assert_eq!(browser.path("/about").call("").await, "about");
    assert_eq!(browser.path("/users/7").call("").await, "/users/7");
    for (name, value) in [("sec-fetch-mode", "navigate"), ("upgrade-insecure-requests", "1")] {
        assert_eq!(browser.header(name, value).path("/users/7").call("").await, "home");
    }
    eventually("an instance is reused", async || {
        Some(behind.call("requests").await).filter(|count| count != "1").ok_or("new")
    })
    .await;

    let first = Pod::new("first", "first:v1").annotation("max-requests-per-instance", "1");
    let first = fixture.run(first).await;
    assert_eq!(first.header("x-script", "path").path("/about").call("").await, "/about");
    first.check(&[("fetch | http://assets.naru.internal/about", "200 about"), ("requests", "1")]).await;
}
