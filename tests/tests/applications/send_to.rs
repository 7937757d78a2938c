//! Applications that send to the queue of another: a wrangler file's producer, JavaScript and Python.

use naru_tests::{
    Foreground, eventually,
    javascript::{JavaScriptProject, Site},
};
use serde_json::{Value, json};

const MAILER: &str = "export default { queue(batch) { console.log(`got ${batch.messages[0].body}`); } }";
const JAVASCRIPT: &str = "export default { async fetch(request, env) {
  await env.BINDING.send(new URL(request.url).pathname);
  return new Response('202');
} }";
const PYTHON: &str = "from urllib.error import HTTPError
from urllib.request import Request, urlopen

def app(environ, start_response):
    url = 'http://queue.naru.internal/' + (environ['QUERY_STRING'] or 'mailer.mail')
    try:
        text = str(urlopen(Request(url, environ['PATH_INFO'].encode(), {'Content-Type': 'text/plain'})).status)
    except HTTPError as error:
        text = f'{error.code} {error.read().decode()}'
    start_response('200 OK', [])
    return [text.encode()]
";
const SENDERS: [&str; 3] = ["worker", "js", "py"];

/// The consumer comes last, and the first request of each sender sends a message.
fn shop() -> JavaScriptProject {
    naru_test_needs::programs(&["python3"]);
    let project = JavaScriptProject::start("shop");
    project.write("naru.toml", "members = ['worker', 'js', 'py', 'mailer']");
    let producer = json!({ "producers": [{ "binding": "BINDING", "queue": "mail" }] });
    let consumer = json!({ "consumers": [{ "queue": "mail" }, { "queue": "other" }] });
    for (name, script, queues) in [("worker", JAVASCRIPT, producer), ("mailer", MAILER, consumer)] {
        let wrangler = json!({ "name": name, "main": "index.js", "queues": queues });
        project.write(&format!("{name}/wrangler.json"), &wrangler.to_string());
        project.write(&format!("{name}/index.js"), script);
    }
    project.write("js/index.js", &JAVASCRIPT.replace("BINDING", "MAILER_MAIL"));
    project.write("js/naru.toml", "send-to = ['mailer.mail']");
    project.write("py/app.py", PYTHON);
    project.write("py/naru.toml", "entry = 'app:app'\nsend-to = ['mailer.mail']");
    project
}

async fn arrives(message: &str, log: impl Fn() -> String) {
    eventually(&format!("{message} arrives"), async || {
        let log = log();
        if log.contains(&format!("got {message}")) { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test]
async fn deployed_applications_send_to_the_queues_that_they_name() {
    let project = shop();
    let refusal = project.naru(&["deploy", "worker"]).refused();
    assert!(refusal.contains("the queue mail, which no application of its namespace handles"), "{refusal}");

    let report: Value =
        serde_json::from_str(&project.naru(&["deploy", "--timeout", "8m", "-o", "json"]).ok()).unwrap();
    let sites = [0, 1, 2].map(|index| Site::at(report["members"][index]["url"].as_str().unwrap()));
    let log = || project.naru(&["logs", "--app", "mailer"]).ok();
    for (site, name) in sites.iter().zip(SENDERS) {
        assert_eq!(site.get(&format!("/from-{name}")).await, "202");
        arrives(&format!("/from-{name}"), log).await;
    }
    let refusal = sites[2].get("/?mailer.other").await;
    assert!(refusal.starts_with("400") && refusal.contains("`send-to`"), "{refusal}");

    // A waiting message outlives its sender and all of the sender's data.
    project.naru(&["stop", "--app", "mailer"]).ok();
    assert_eq!(sites[0].get("/last").await, "202");
    project.naru(&["delete", "worker", "--data", "--yes"]).ok();
    project.naru(&["start", "--app", "mailer"]).ok();
    arrives("/last", log).await;

    // A rollback brings back a queue that has been renamed.
    let renamed =
        json!({ "name": "mailer", "main": "index.js", "queues": { "consumers": [{ "queue": "post" }] } });
    project.write("mailer/wrangler.json", &renamed.to_string());
    project.write("mailer/index.js", &MAILER.replace("got", "has"));
    project.naru(&["deploy", "mailer"]).ok();
    let is_refused = async || {
        let response = sites[2].get("/").await;
        if response.starts_with("404") { Ok(()) } else { Err(response) }
    };
    eventually("the old name is gone", is_refused).await;
    project.naru(&["rollback", "--app", "mailer"]).ok();
    assert_eq!(sites[2].get("/again").await, "202");
    arrives("/again", log).await;

    project.write("js/naru.toml", "");
    project.write("js/index.js", "export default { fetch: () => new Response() }");
    project.naru(&["deploy", "js"]).ok();
    project.naru(&["delete", "mailer"]).ok();
    eventually("messages without a consumer are refused", is_refused).await;
    let refusal = project.naru(&["rollback", "--app", "js"]).refused();
    assert!(refusal.contains("sends to the queue mailer.mail, which no longer exists"), "{refusal}");
}

#[tokio::test]
async fn members_send_to_each_other_under_naru_dev() {
    let project = shop();
    let dev = Foreground::start(&mut project.command(&["dev", "--port", "0"]));
    for name in SENDERS {
        let url = eventually(&format!("{name} responds"), async || {
            let output = dev.output();
            let url = output.lines().find_map(|line| line.strip_prefix(&format!("{name} responds on ")));
            url.map(String::from).ok_or_else(|| output.clone())
        })
        .await;
        assert_eq!(Site::at(&url).get(&format!("/from-{name}")).await, "202");
        arrives(&format!("/from-{name}"), || dev.output()).await;
    }
}
