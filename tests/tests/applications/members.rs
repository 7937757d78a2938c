//! A project with several members, and one build for several environments.

use std::process::Command;

use naru_tests::{
    Foreground, finish,
    javascript::{JavaScriptProject, Site, fetch_workerd},
    sample,
};
use serde_json::{Value, json};

const WEB: &str = "export default { async fetch(_, env) {
  await env.CART.put('from', 'web');
  return new Response(`web 1, ${await (await env.ORDERS.fetch('http://orders/')).text()}`);
} }";
const ORDERS: &str = "export default { async fetch(_, env) {
  console.log('an order');
  return new Response(`orders 1 for ${await env.CART.get('from')}`);
} }";

fn shop() -> JavaScriptProject {
    let project = JavaScriptProject::start("shop");
    project.write("naru.toml", "members = ['web', 'orders']");
    project.write(".gitignore", "node_modules");
    let services = json!([{ "binding": "ORDERS", "service": "orders" }]);
    for (name, script, services, settings) in
        [("web", WEB, services, ""), ("orders", ORDERS, json!([]), "expose = 'private'")]
    {
        let wrangler = json!({ "name": name, "main": "index.js", "kv_namespaces": [{ "binding": "CART" }], "services": services });
        project.write(&format!("{name}/wrangler.json"), &wrangler.to_string());
        project.write(&format!("{name}/naru.toml"), &format!("{settings}\nstores.CART = 'cart'"));
        project.write(&format!("{name}/index.js"), script);
    }
    project
}

fn commit(project: &JavaScriptProject) -> String {
    let script = "git init -q; git add .; git -c user.name=Kim -c user.email=kim@example.com commit -qm next; git rev-parse HEAD";
    finish(Command::new("sh").args(["-ec", script]).current_dir(&project.dir)).ok().trim().to_owned()
}

/// The reports of `orders` and `web`.
fn deploy(project: &JavaScriptProject) -> [Value; 2] {
    let report: Value =
        serde_json::from_str(&project.naru(&["deploy", "--timeout", "8m", "-o", "json"]).ok()).unwrap();
    serde_json::from_value(report["members"].clone()).unwrap()
}

#[tokio::test]
async fn members_are_deployed_and_go_back_as_one() {
    naru_test_needs::programs(&["git"]);
    let project = shop();
    commit(&project);
    let site = Site::at(deploy(&project)[1]["url"].as_str().unwrap());
    assert_eq!(site.get("/").await, "web 1, orders 1 for web");

    project.edit("orders/index.js", "orders 1", "orders 2");
    let second = commit(&project);
    let states = deploy(&project).map(|report| json!([report["name"], report["changed"], report["version"]]));
    assert_eq!(states, [json!(["orders", true, 2]), json!(["web", false, 1])]);

    // A member that does not build, has another's path, or does not start leaves all as they are.
    project.edit("orders/index.js", "orders 2", "orders 3");
    for (start, hosts, expected) in [
        ("syntax error", "", "nothing was deployed, because of web"),
        ("", "hosts = ['orders.localhost']", "both have orders.localhost"),
        ("throw new Error('broken');", "hosts = ['new.localhost']", "all members are as before"),
    ] {
        let exposure = if start.is_empty() { "" } else { "expose = 'private'" };
        project.write("orders/naru.toml", &format!("{exposure}\nstores.CART = 'cart'"));
        project.write("web/naru.toml", &format!("{hosts}\nstores.CART = 'cart'"));
        project.write("web/index.js", &format!("{start}\n{WEB}"));
        let refusal = project.naru(&["deploy"]).refused();
        assert!(refusal.contains(expected), "{refusal}");
        assert_eq!(site.get("/").await, "web 1, orders 2 for web");
    }

    project.write("web/naru.toml", "stores.CART = 'cart'");
    project.write("web/index.js", &WEB.replace("web 1", "web 2"));
    project.write("naru.toml", "members = ['web', 'orders', 'docs']");
    project.write("docs/index.html", "docs");
    commit(&project);
    project.naru(&["deploy", "--timeout", "8m"]).ok();
    assert_eq!(site.get("/").await, "web 2, orders 3 for web");
    // Today's list lacks a member of that commit, and has one that is not deployed.
    project.write("naru.toml", "members = ['web', 'docs', 'blog']");
    project.write("blog/index.html", "blog");
    let refusal = project.naru(&["rollback", "--commit", "0000000"]).refused();
    assert!(refusal.contains("not deployed together at the commit"), "{refusal}");
    for _ in 0..2 {
        let rollback = project.naru(&["rollback", "--commit", &second]);
        assert!(rollback.stderr.contains("docs was no member at that commit"), "{}", rollback.stderr);
        rollback.ok();
        assert_eq!(site.get("/").await, "web 1, orders 2 for web");
    }
    project.write("naru.toml", "members = ['web', 'orders']");
    project.naru(&["stop", "web"]).ok();
    let refusal = project.naru(&["deploy"]).refused();
    assert!(refusal.contains("nothing was deployed, because web is stopped"), "{refusal}");
    project.naru(&["delete", "orders"]).ok();
    let refusal = project.naru(&["rollback", "--commit", &second]).refused();
    assert!(refusal.contains("the member orders of that commit is deleted"), "{refusal}");
}

#[test]
fn a_commit_comes_back_with_its_queues_and_schedules() {
    naru_test_needs::programs(&["git"]);
    let project = JavaScriptProject::start("shop");
    project.write(".gitignore", "node_modules\n*.wasm");
    project.write("naru.toml", "members = ['web', 'mail']");
    let build =
        format!("[build]\ncommand = 'cp {} guest.wasm'\noutput = 'guest.wasm'", sample("hello").display());
    // The program of `mail` never changes.
    let deploy_with = |name: &str| {
        let handlers = format!(
            "queues = [{{ name = '{name}' }}]\nschedules = [{{ name = '{name}', cron = '0 3 * * *' }}]"
        );
        project.write("mail/naru.toml", &format!("name = 'mail'\nexpose = 'private'\n{handlers}\n{build}"));
        project.write("web/naru.toml", &format!("name = 'web'\nsend-to = ['mail.{name}']\n{build}"));
        let commit = commit(&project);
        project.naru(&["deploy"]).ok();
        commit
    };
    let handlers = || {
        let names = |list: &str| {
            project.cluster.kubectl().field("applications.naru.dev/mail", &format!(".spec.{list}[*].name"))
        };
        [names("queues"), names("schedules")]
    };
    let first = deploy_with("old");
    deploy_with("new");
    for _ in 0..2 {
        project.naru(&["rollback", "--commit", &first]).ok();
        assert_eq!(handlers(), ["old", "old"]);
    }
    deploy_with("third");
    assert_eq!(handlers(), ["third", "third"]);
}

#[tokio::test]
async fn one_build_is_deployed_to_each_environment_without_its_directory_or_any_tool() {
    naru_test_needs::programs(&["git"]);
    let project = JavaScriptProject::start("shop");
    let script = "export default { fetch: async (_, env) => Response.json([env.STAGE, await env.DB.prepare('SELECT a FROM t').first('a')]) }";
    project.write("index.js", script);
    project.write("migrations/0001.sql", "CREATE TABLE t (a); INSERT INTO t VALUES (7);");
    project.write(".dev.vars", "KEY=hunter2");
    let section = |stage: &str, binding: &str| json!({ "vars": { "STAGE": stage }, "d1_databases": [{ "binding": binding }] });
    let mut wrangler = section("live", "DB");
    (wrangler["name"], wrangler["main"]) = (json!("shop"), json!("index.js"));
    wrangler["env"] = json!({ "staging": section("test", "DB"), "other": section("test", "OTHER") });
    project.write("wrangler.json", &wrangler.to_string());
    let built_at = commit(&project);
    let file = project.cluster.temp_dir().join("shop.naru");
    let built = project.naru(&["build", "-o", file.to_str().unwrap()]);
    assert!(built.stderr.contains("the file is not for the environment other"), "{}", built.stderr);
    built.ok();
    assert!(!std::fs::read(&file).unwrap().windows(7).any(|window| window == b"hunter2"));

    std::fs::remove_dir_all(&project.dir).unwrap();
    let deploy = |flags: &[&str]| {
        let mut command =
            project.command(&[&["deploy", "shop.naru", "--timeout", "8m", "-o", "json"], flags].concat());
        finish(
            command
                .current_dir(project.cluster.temp_dir())
                .env("PATH", "")
                .env("XDG_CACHE_HOME", "/nonexistent"),
        )
    };
    let mut digests = Vec::new();
    for (flags, expected) in [(&["--environment", "staging"][..], r#"["test",7]"#), (&[], r#"["live",7]"#)] {
        let report: Value = serde_json::from_str(&deploy(flags).ok()).unwrap();
        assert_eq!(Site::at(report["url"].as_str().unwrap()).get("/").await, expected);
        assert!(built_at.starts_with(report["commit"].as_str().unwrap()), "{report}");
        digests.push(report["image"].as_str().unwrap().split_once('@').unwrap().1.to_owned());
    }
    assert_eq!(digests[0], digests[1]);
    let refusal = deploy(&["--environment", "other"]).refused();
    assert!(refusal.contains("needs a build of its own"), "{refusal}");
}

#[tokio::test]
async fn members_find_each_other_under_naru_dev_and_are_rebuilt_alone() {
    let project = shop();
    let mut dev = Foreground::start(&mut project.command(&["dev", "--port", "0"]));
    let url = dev.prints("web responds on ").await;
    naru_tests::eventually("orders responds", async || {
        dev.output().contains("orders responds on").then_some(()).ok_or("no")
    })
    .await;
    assert_eq!(Site::at(&url).get("/").await, "web 1, orders 1 for web");
    dev.prints("orders: an order").await;

    project.edit("orders/index.js", "orders 1", "orders 2");
    naru_tests::eventually("the new version responds", async || {
        let body = Site::at(&url).get("/").await;
        if body == "web 1, orders 2 for web" { Ok(()) } else { Err(body) }
    })
    .await;
    assert_eq!(dev.output().matches("building web").count(), 1, "{}", dev.output());
    assert_eq!(dev.stop(), Some(0), "{}", dev.output());
}

/// It calls `orders` by a binding and by its name, and sends to its queue.
const ROOM: &str = "export default { async fetch(request, env) {
  if (request.headers.has('upgrade')) {
    const [client, server] = Object.values(new WebSocketPair());
    server.accept();
    server.addEventListener('message', ({ data }) => server.send(`echo ${data}`));
    return new Response(null, { status: 101, webSocket: client });
  }
  await env.MAIL.send('from room');
  const init = { method: 'POST', body: await request.text(), headers: { authorization: request.headers.get('authorization') } };
  const responses = [await env.ORDERS.fetch('https://shop.test/a', init), await fetch('http://orders.default.svc/b', init)];
  return new Response([request.url, ...(await Promise.all(responses.map((response) => response.text())))].join('; '));
} }";
const ROOM_CALLER: &str = "export default { async fetch(_, env) {
  const { webSocket } = await env.ROOM.fetch('http://room/', { headers: { upgrade: 'websocket' } });
  webSocket.accept();
  const echo = new Promise((resolve) => webSocket.addEventListener('message', ({ data }) => resolve(data)));
  webSocket.send('hello');
  const response = await env.ROOM.fetch('http://chat.test/drain?a', { method: 'PUT', body: 'text', headers: { authorization: 'kim' } });
  const text = `${await echo}; ${await response.text()}`;
  webSocket.close();
  return new Response(text);
} }";
const ROOM_CALLEE: &str = "export default {
  fetch: async (request) => new Response(`${request.url} ${request.headers.get('authorization')} ${await request.text()}`),
  queue: (batch) => console.log(`mail ${batch.messages[0].body}`),
}";

#[tokio::test]
async fn a_member_on_workerd_calls_the_others_and_is_called_under_naru_dev() {
    let project = JavaScriptProject::start("shop");
    fetch_workerd();
    project.write("naru.toml", "members = ['web', 'room', 'orders']");
    project.write("room/naru.toml", "engine = 'workerd'");
    let service = |name: &str| json!([{ "binding": name.to_uppercase(), "service": name }]);
    for (name, script, services, queues) in [
        ("web", ROOM_CALLER, service("room"), json!({})),
        ("room", ROOM, service("orders"), json!({ "producers": [{ "binding": "MAIL", "queue": "mail" }] })),
        ("orders", ROOM_CALLEE, json!([]), json!({ "consumers": [{ "queue": "mail" }] })),
    ] {
        let wrangler = json!({ "name": name, "main": "index.js", "services": services, "queues": queues });
        project.write(&format!("{name}/wrangler.json"), &wrangler.to_string());
        project.write(&format!("{name}/index.js"), script);
    }
    let mut dev = Foreground::start(&mut project.command(&["dev", "--port", "0"]));
    let url = dev.prints("web responds on ").await;
    naru_tests::eventually("all members respond", async || {
        (dev.output().matches(" responds on ").count() == 3).then_some(()).ok_or_else(|| dev.output())
    })
    .await;
    assert_eq!(
        Site::at(&url).get("/").await,
        "echo hello; http://chat.test/drain?a; https://shop.test/a kim text; http://orders.default.svc/b kim text",
        "{}",
        dev.output()
    );
    dev.prints("orders: mail from room").await;
    assert_eq!(dev.stop(), Some(0), "{}", dev.output());
}
