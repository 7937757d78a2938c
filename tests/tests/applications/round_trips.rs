//! Counts how often the data store confirms a database's head for real guests: once for consecutive reads, and again after each
//! input.

use std::{fs, io, time::Instant};

use futures::channel::mpsc;
use naru_tests::{
    Cluster, Options,
    applications::{Fixture, Pod},
    eventually, finish,
    javascript::{Site, cache_home},
    naru_command, needs_tools, tool,
};
use reqwest::{Body, Method};

const READS: usize = 20;
const OPEN: &str = "sqlite | open | default";
const READ: &str = "sqlite | query | SELECT count(*) FROM t";

const JAVASCRIPT: &str = r#"
export default {
  async fetch(request, env) {
    const read = () => env.DB.prepare("SELECT count(*) FROM sqlite_schema").first();
    if (request.method === "POST") for await (const _ of request.body) await read();
    if (request.url.includes("/reads")) {
      for (let index = 0; index < 20; index++) {
        if (request.url.endsWith("timer")) await new Promise((resolve) => setTimeout(resolve, 5));
        await read(Date.now(), crypto.randomUUID());
      }
    }
    return new Response("ok");
  },
};
"#;
const PYTHON: &str = r#"
import os, sqlite3, time

def app(environ, start_response):
    if environ["PATH_INFO"].startswith("/reads"):
        connection = sqlite3.connect("app.db")
        for _ in range(20):
            if environ["PATH_INFO"].endswith("timer"):
                time.sleep(0.005)
            connection.execute("SELECT ?, ? FROM sqlite_schema", (time.time(), os.urandom(4))).fetchall()
        connection.close()
    start_response("200 OK", [])
    return [b"ok"]
"#;

fn with_log_of_confirmations() -> Options {
    let filter = "warn,naru=info,naru_=warn,openraft=off,naru_data::databases=trace";
    Options { env: vec![("RUST_LOG", filter)], ..Options::default() }
}

fn confirmations(cluster: &Cluster) -> usize {
    cluster.log().matches("a majority confirms the head").count()
}

/// Checks that `request` takes `expected` confirmations, apart from those for the time that has passed.
async fn check(cluster: &Cluster, case: &str, expected: usize, request: impl Future<Output = String>) {
    let (before, started) = (confirmations(cluster), Instant::now());
    let response = request.await;
    let (expired, count) = (started.elapsed().as_millis() as usize / 100, confirmations(cluster) - before);
    assert!(!response.contains("error"), "{case}: {response}");
    assert!(
        (expected..=expected + expired).contains(&count),
        "{case}: {count}, with up to {expired} that have expired"
    );
}

#[tokio::test]
async fn reads_share_a_confirmation_until_the_guest_has_an_input() {
    let fixture = Fixture::start_with(with_log_of_confirmations(), &["spin5", "spin7"]).await;
    for name in ["spin5", "spin7"] {
        let pod = Pod::new(name, &format!("{name}:v1")).annotation("sqlite", name);
        let guest = fixture.run(pod).await;
        guest
            .check(&[
                (OPEN, "ok"),
                ("sqlite | query | CREATE TABLE t (a)", ""),
                ("kv | default | set | a | 1", "ok"),
            ])
            .await;
        for (between, expected) in [
            (OPEN, 1),
            ("sqlite | query | INSERT INTO t VALUES (1)", 0),
            ("kv | default | get | a", READS),
            ("sleep | 1", READS),
        ] {
            let script = OPEN.to_owned() + &format!("\n{between}\n{READ}").repeat(READS);
            check(&fixture.cluster, &format!("{name}: {between}"), expected, guest.call(&script)).await;
        }
        for _ in 0..READS {
            check(&fixture.cluster, "a new request", 1, guest.call(&format!("{OPEN}\n{READ}"))).await;
        }
    }
}

/// Deploys a project with these files, and checks its consecutive reads, and those with a timer between them.
async fn check_project(files: [(&str, &str); 2]) -> (Cluster, Site) {
    naru_test_needs::programs(&["node", "npm", "python3"]);
    needs_tools(&["wheels"]);
    let cluster = Cluster::start_with(with_log_of_confirmations());
    cluster.restore_modules();
    let dir = cluster.temp_dir().join("reads");
    fs::create_dir_all(dir.join("src")).unwrap();
    for (path, text) in files {
        fs::write(dir.join(path), text).unwrap();
    }
    let mut command = naru_command();
    command.args(["deploy", "--timeout", "8m", "--replicas", "1"]).current_dir(&dir).envs([cache_home()]);
    command
        .env("KUBECONFIG", cluster.kubeconfig())
        .env("PIP_NO_INDEX", "1")
        .env("PIP_FIND_LINKS", tool("wheels"));
    let site = Site::at(&finish(&mut command).ok());
    // A new instance loads code, and checks its database.
    eventually("consecutive reads share one confirmation", async || {
        let before = confirmations(&cluster);
        site.get("/reads").await;
        Some(confirmations(&cluster) - before).filter(|count| !(1..=3).contains(count)).map_or(Ok(()), Err)
    })
    .await;
    let before = confirmations(&cluster);
    site.get("/reads/timer").await;
    assert!(confirmations(&cluster) >= before + READS);
    (cluster, site)
}

#[tokio::test]
async fn javascript_shares_confirmations_until_a_timer_or_a_part_of_a_body_in_soak() {
    let (cluster, site) =
        check_project([("src/index.js", JAVASCRIPT), ("package.json", r#"{"type": "module"}"#)]).await;
    let (parts, body) = mpsc::unbounded::<io::Result<&str>>();
    let response = tokio::spawn(site.request(Method::POST, "/").body(Body::wrap_stream(body)).send());
    for _ in 0..READS {
        let before = confirmations(&cluster);
        parts.unbounded_send(Ok("a")).unwrap();
        eventually("the next read is confirmed", async || {
            (confirmations(&cluster) > before).then_some(()).ok_or(before)
        })
        .await;
    }
    drop(parts);
    assert_eq!(response.await.unwrap().unwrap().status(), 200);
}

#[tokio::test]
async fn python_shares_confirmations_until_a_timer_in_soak() {
    check_project([("app.py", PYTHON), ("requirements.txt", "")]).await;
}
