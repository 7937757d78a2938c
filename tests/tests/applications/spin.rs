//! Spin applications, in both forms of image, and the pods that Spin's tools write for them.

use naru_tests::{
    Echo,
    applications::{Fixture, Guest, Image, Pod, Server, SpinApp, assert_matches, guest_bytes},
    eventually, linux, write_guest,
};
use serde_json::json;

const DENIED: &str = "error: *HttpRequestDenied*";

/// The manifest of the application that [`pushed_shop`] has in locked form.
const MANIFEST: &str = r#"
spin_manifest_version = 2

[application]
name = "shop"
version = "0.1.0"

[variables]
backend = { required = true }
colour = { default = "green" }
size = { default = "small" }

[[trigger.http]]
route = "/shop/..."
component = "front"

[[trigger.http]]
route = "/shop/users/:id/..."
component = "users"

[[trigger.http]]
route = "/shop/users/me"
component = "closed"

[[trigger.http]]
route = { private = true }
component = "private"

[[trigger.http]]
route = "/old"
static_response = { status_code = 302, headers = { location = "/shop" }, body = "moved" }

[component.front]
source = "target/spin5.wasm"
environment = { ID = "front" }
allowed_outbound_hosts = ["http://{{ backend }}", "http://self", "http://*.spin.internal"]
key_value_stores = ["default"]
files = ["assets/**/*"]
exclude_files = ["assets/*.bak"]
variables = { style = "{{ size }} and {{colour}}" }
build = { command = "cargo build --target wasm32-wasip1 --release", watch = ["src/**/*.rs"] }

[component.users]
source = "target/spin7.wasm"
environment = { ID = "users" }
allowed_outbound_hosts = ["http://{{ backend }}", "http://self", "http://private.spin.internal"]
files = [{ source = "site", destination = "/" }]

[component.closed]
source = "target/spin5.wasm"
environment = { ID = "closed" }

[component.private]
source = "target/spin7.wasm"
environment = { ID = "private" }
"#;

/// Too large to be inline.
const LARGE: [u8; 5000] = [b'x'; 5000];

fn built_shop(manifest: &str) -> Image {
    let files: [(&str, &[u8]); 8] = [
        ("/spin.toml", manifest.as_bytes()),
        ("/target/spin5.wasm", &guest_bytes("spin5")),
        ("/target/spin7.wasm", &guest_bytes("spin7")),
        ("/assets/small", b"small"),
        ("/assets/small.bak", b"excluded"),
        ("/assets/images/large", &LARGE),
        ("/site/index.html", b"index"),
        ("/site/css/main.css", b"style"),
    ];
    Image::scratch(&files, &[])
}

fn pushed_shop() -> SpinApp {
    let hosts = |siblings| json!(["http://{{ backend }}", "http://self", siblings]);
    let front = json!({
        "env": {"ID": "front"},
        "metadata": {"allowed_outbound_hosts": hosts("http://*.spin.internal"), "key_value_stores": ["default"]},
        "config": {"style": "{{ size }} and {{colour}}"},
    });
    let users = json!({"env": {"ID": "users"}, "metadata": {"allowed_outbound_hosts": hosts("http://private.spin.internal")}});
    let moved = json!({"status_code": 302, "headers": {"location": "/shop"}, "body": "moved"});
    let mut app = SpinApp::new("shop")
        .variable("backend", None)
        .variable("colour", Some("green"))
        .variable("size", Some("small"))
        .component("front", "spin5", front)
        .component("users", "spin7", users)
        .component("closed", "spin5", json!({"env": {"ID": "closed"}}))
        .component("private", "spin7", json!({"env": {"ID": "private"}}))
        .route("/shop/...", "front")
        .route("/shop/users/:id/...", "users")
        .route("/shop/users/me", "closed")
        .trigger("http", json!({"route": {"private": true}, "component": "private"}))
        .trigger("http", json!({"route": "/old", "static_response": moved}))
        .file("front", "assets/small", "small")
        .file("front", "assets/images/large", LARGE)
        .bundle("users", &[("index.html", "index"), ("css/main.css", "style")]);
    app.locked["spin_lock_version"] = 1.into();
    app.locked["must_understand"] = json!(["host_requirements"]);
    app.locked["host_requirements"] = json!({"local_service_chaining": "required"});
    app
}

async fn check_shop(fixture: &Fixture, image: &str) {
    let pod = Pod::spin("shop", image).env("SPIN_VARIABLE_BACKEND", "backend").env("SIZE", "large");
    let shop = fixture.run(pod).await;
    check_routes(&shop).await;
    check_headers(&shop).await;
    check_grants(&shop).await;
    check_calls(fixture, &shop).await;
}

async fn check_routes(shop: &Guest) {
    for (path, component) in [
        ("/shop", "front"),
        ("/shop/", "front"),
        ("/shop/users", "front"),
        ("/shop/users/7", "users"),
        ("/shop/users/me?a=b", "closed"),
        ("/shop/users/me/orders", "users"),
    ] {
        shop.path(path).check(&[("env | ID", component), ("path", path)]).await;
    }
    for path in ["/", "/shopping", "/private", "/old/er", "/.well-known/spin/other"] {
        assert_matches(&shop.path(path).try_call("").await.unwrap_err(), "404 *");
    }
    let posing = shop.path("/shop").header("host", "private.spin.internal");
    assert_matches(&posing.try_call("env | ID").await.unwrap_err(), "400 *");

    let moved = shop.path("/old").send("").await.unwrap();
    assert_eq!((moved.status().as_u16(), moved.headers()["location"].to_str().unwrap()), (302, "/shop"));
    assert_eq!(moved.text().await.unwrap(), "moved");
    assert_eq!(shop.path("/.well-known/spin/health").call("").await, "OK");
    assert_matches(&shop.path("/.well-known/spin/info").call("").await, r#"{*"name":*"shop"*}"#);
}

async fn check_headers(shop: &Guest) {
    let forged = ["spin-path-info", "spin-client-addr", "spin-path-match-id"];
    let client =
        forged.iter().fold(shop.header("host", "shop.example"), |shop, name| shop.header(name, "forged"));
    let client = forge_gateway(&client);
    let users = [
        ("header | spin-full-url", "http://shop.example/shop/users/7/orders/1?a=b"),
        ("header | spin-path-info", "/orders/1"),
        ("header | spin-matched-route", "/shop/users/:id/..."),
        ("header | spin-raw-component-route", "/shop/users/:id/..."),
        ("header | spin-component-route", "/shop/users/:id"),
        ("header | spin-base-path", "/"),
        ("header | spin-client-addr", "127.*:*"),
        ("header | spin-path-match-id", "7"),
    ];
    client.path("/shop/users/7/orders/1?a=b").check(&users).await;
    for (path, tail) in [("/shop", ""), ("/shop/", "/"), ("/shop/a/", "/a/"), ("/shop/users/me", "")] {
        client
            .path(path)
            .check(&[("header | spin-path-info", tail), ("header | spin-path-match-id", "none")])
            .await;
    }
}

/// Adds the headers of a gateway, with a token that is wrong.
fn forge_gateway(guest: &Guest) -> Guest {
    guest
        .header("spin-gateway-client", &format!("{} 192.0.2.1:1", "0".repeat(32)))
        .header("x-real-ip", "192.0.2.1")
        .header("x-forwarded-proto", "https")
}

/// The pod `name` tells two clients of the default Gateway apart, whatever they claim.
pub async fn check_clients_of_gateway(fixture: &Fixture, name: &str, path: &str) {
    fixture.route(name);
    for source in ["127.0.0.2", "127.0.0.3"] {
        let client = forge_gateway(&fixture.through_gateway(name, source.parse().unwrap()).await.path(path));
        client.eventually("path", path).await;
        let (address, url) = (format!("{source}:*"), format!("http://{name}.localhost{path}"));
        let headers = [
            ("header | spin-client-addr", address.as_str()),
            ("header | spin-full-url", url.as_str()),
            ("header | spin-gateway-client", "none"),
        ];
        client.check(&headers).await;
    }
}

/// A component has only its own variables, files and stores.
async fn check_grants(shop: &Guest) {
    let front = [
        ("variable | style", "large and green"),
        ("config", "style=large and green"),
        ("variable | backend", "error: Error::Undefined(*"),
        ("env | SIZE", "none"),
        ("list | /", "assets"),
        ("list | /assets", "images,small"),
        ("read | assets/small", "small"),
        ("read | /assets/images/large", "@5000"),
        ("write | /assets/small | changed", "error: *"),
        ("write | /new | new", "error: *"),
        // As in a container, the root directory is its own parent. Spin refuses this path.
        ("list | /assets/../..", "assets"),
        ("read | /assets/../../var/run/secrets/kubernetes.io/serviceaccount/token", "error: *"),
        ("read | /var/run/secrets/kubernetes.io/serviceaccount/token", "error: *"),
        ("kv | default | get | absent", "none"),
    ];
    shop.path("/shop").check(&front).await;
    let users = [
        ("variable | style", "error: Error::Undefined(*"),
        ("list | /", "css,index.html"),
        ("read | /css/main.css", "style"),
        ("kv | default | get | absent", "error: Error::AccessDenied"),
        ("sqlite | open | default", "error: Error::AccessDenied"),
    ];
    shop.path("/shop/users/7").check(&users).await;
    shop.path("/shop/users/me")
        .check(&[("read | /spin.toml", "error: *"), ("read | /assets/small", "error: *")])
        .await;
}

async fn check_calls(fixture: &Fixture, shop: &Guest) {
    let (backend, other) = (Echo::start("backend").await, Echo::start("other").await);
    fixture.apply(&[other.service("other"), backend.service("backend")].concat());
    // The client's `Host` must not decide where a request to the application itself goes.
    let [front, users, closed] =
        ["/shop", "/shop/users/7", "/shop/users/me"].map(|path| shop.header("host", "other").path(path));
    for caller in [&front, &users] {
        caller.eventually("fetch | http://backend/", "200 *backend*").await;
        let calls = [
            ("fetch | http://other/", DENIED),
            ("fetch | http://private.spin.internal/ | env | ID", "200 private"),
            ("fetch | http://private.spin.internal/a?b | path", "200 /a?b"),
            ("fetch | http://private.spin.internal/a?b | header | spin-path-info", "200 /a"),
            ("fetch | http://private.spin.internal/ | fetch | http://backend/", "200 error: *Denied*"),
            ("fetch | /shop/users/8 | header | spin-path-match-id", "200 8"),
            ("fetch | http://self.alt/shop | env | ID", "200 front"),
            (&("fetch | /shop/users/8 | ".repeat(20) + "env | ID"), "200 200 * users"),
            ("fetch | /nowhere", "404 *"),
        ];
        caller.check(&calls).await;
    }
    front.check(&[("fetch | http://closed.spin.internal/ | env | ID", "200 closed")]).await;
    users.check(&[("fetch | http://closed.spin.internal/", DENIED)]).await;
    let without_a_list = [
        ("fetch | http://backend/", DENIED),
        ("fetch | /shop", DENIED),
        ("fetch | http://private.spin.internal/", DENIED),
        (&format!("connect | {}", shop.address), "error: *access-denied*"),
    ];
    closed.check(&without_a_list).await;
    assert_eq!(other.requests(), 0);
    assert_matches(&fixture.event("shop", "EgressDenied").await, "*http://other:80*allowed_outbound_hosts*");
}

#[tokio::test]
async fn a_pushed_application_is_pulled_and_behaves_as_under_spin() {
    let registry = Server::registry().await;
    // The import gives the node the modules that other tests have compiled.
    let fixture = Fixture::start(&["spin5"]).await;
    let image = format!("{}/shop:v1", registry.address);
    pushed_shop().image().push(&image).await;
    check_shop(&fixture, &image).await;
}

#[tokio::test]
async fn an_image_with_a_manifest_behaves_as_under_spin() {
    let fixture = Fixture::start(&[]).await;
    fixture.import("shop:v1", &built_shop(MANIFEST));
    check_shop(&fixture, "shop:v1").await;
    check_clients_of_gateway(&fixture, "shop", "/shop").await;
}

#[tokio::test]
async fn a_faulty_application_does_not_start_and_its_pod_says_why() {
    let registry = Server::registry().await;
    let fixture = Fixture::shared(&["spin5"]);
    let app = || SpinApp::new("app").component("app", "spin5", json!({})).route("/...", "app");
    let changed = |field: &str, value| {
        let mut app = app();
        app.locked[field] = value;
        app.image()
    };
    let with = |fields| app().component("second", "spin5", fields).route("/second", "second").image();
    let edited =
        |from, to: &str| built_shop(&MANIFEST.replace("required = true", "default = 'a'").replace(from, to));
    let outside = |path: &std::path::Path| format!("{}{}", [".."; 20].join("/"), path.display());
    let planted = fixture.cluster.temp_dir().join("planted");
    let cases = [
        ("variable", app().variable("api_key", None).image(), "API_KEY"),
        ("template", with(json!({"config": {"a": "{{ undeclared }}"}})), "undeclared"),
        ("host", with(json!({"metadata": {"allowed_outbound_hosts": ["no-scheme"]}})), "no-scheme"),
        ("route", app().route("/a", "nobody").image(), "nobody"),
        ("wildcard", app().route("/a/*/b", "app").image(), "wildcard must come last"),
        ("requirement", changed("host_requirements", json!({"teleport": "required"})), "teleport"),
        ("json", changed("components", json!("not a list")), "not a list"),
        ("file", app().file("app", &outside(&planted), "x").image(), "planted"),
        ("toml", edited("[application]", "[application"), "spin.toml"),
        ("source", edited("target/spin7.wasm", &outside(&naru_tests::guest("spin7"))), "guest-spin7.wasm"),
        ("mount", edited("\"site\"", &format!("{:?}", outside("/etc".as_ref()))), "../etc"),
    ];
    for (name, image, _) in &cases {
        let reference = format!("{}/faulty:{name}", registry.address);
        image.push(&reference).await;
        fixture.create(Pod::spin(name, &reference)).await;
    }
    for (name, _, cause) in cases {
        assert_matches(&fixture.event(name, "Failed").await, &format!("*{cause}*"));
    }
    assert!(!planted.exists());

    // Spin accepts an entry that expands to nothing, and of two equal routes uses the later one.
    let later = json!({"env": {"ID": "later"}, "metadata": {"allowed_outbound_hosts": ["{{ host }}"]}});
    let lenient = app().variable("host", Some("")).component("later", "spin5", later).route("/...", "later");
    fixture.import("lenient:v1", &lenient.image());
    assert_eq!(fixture.run(Pod::spin("lenient", "lenient:v1")).await.call("env | ID").await, "later");
}

/// An image whose file patterns take minutes to match.
fn costly_patterns(wasm: &[u8]) -> Image {
    let patterns = json!(vec![format!("*a{}[cd]*", "?".repeat(100)); 200]);
    let manifest = format!(
        "spin_manifest_version = 2\napplication.name = 'costly'\n\
         trigger.http = [{{ route = '/...', component = {{ source = 'm.wasm', files = {patterns} }} }}]"
    );
    // Names without a period keep the matcher from reusing its states.
    let mut state = 1_u64;
    let mut letter = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        if state >> 63 == 0 { 'a' } else { 'b' }
    };
    let names: Vec<String> = (0..200).map(|_| (0..1000).map(|_| letter()).collect()).collect();
    let mut files = vec![("/spin.toml", manifest.as_bytes()), ("/m.wasm", wasm)];
    files.extend(names.iter().map(|name| (name.as_str(), "".as_bytes())));
    Image::scratch(&files, &[])
}

#[tokio::test]
async fn costly_manifests_hold_up_no_plain_pod_end_with_their_pods_and_count_as_memory() {
    let fixture = Fixture::start(&[]).await;
    let (cluster, command) =
        (&fixture.cluster, wat::parse_str(r#"(module (func (export "_start")))"#).unwrap());
    cluster.import(&write_guest(cluster.temp_dir(), "plain.wasm", &command), "plain:v1");
    fixture.import("costly:v1", &costly_patterns(&command));
    let variables = json!({"config": {"a": "x".repeat(3 << 20)}});
    let large = SpinApp::new("large").component_of("app", &command, variables).route("/...", "app");
    fixture.import("large:v1", &large.image());

    // Even at their limit of CPU time, these manifests together take longer than the test waits for anything.
    let names: Vec<_> = (0..8).map(|number| format!("costly-{number}")).collect();
    for name in &names {
        fixture.create(Pod::spin(name, "costly:v1")).await;
    }
    for name in &names {
        fixture.event(name, "Compiling").await;
    }
    fixture.create(Pod::new("plain", "plain:v1").spec(json!({"restartPolicy": "Never"}))).await;
    cluster.kubectl().eventually_field("plain", ".status.phase", "Succeeded").await;

    for name in &names {
        fixture.delete(name).await;
    }
    let limit = json!({"resources": {"limits": {"memory": "4Mi"}}});
    fixture.create(Pod::spin("large", "large:v1").container(limit)).await;
    assert_matches(&fixture.event("large", "Failed").await, "*memory limit is 4194304*");
}

/// Runs the pods of `spin_pods.yaml`, which listen on port 80, and calls them through Services and a gateway.
async fn run_pods_on_port_80() -> Fixture {
    let fixture = Fixture::start(&["spin7"]).await;
    let mut app = pushed_shop();
    app.locked["components"][2]["metadata"] = json!({"key_value_stores": ["cache"]});
    fixture.import("pushed:v1", &app.image());
    fixture.import("built:v1", &built_shop(MANIFEST));
    let ca = rcgen::generate_simple_self_signed(["ca.example".to_owned()]).unwrap().cert.pem();
    fixture.apply(&include_str!("spin_pods.yaml").replace("CERTIFICATE", &format!("{ca:?}")));
    let kubectl = fixture.cluster.kubectl();

    let client = fixture.run(Pod::new("client", "spin7:v1")).await;
    let gateway = eventually("the gateway has an address", async || {
        let address = kubectl.try_field("gateway/shop", ".status.addresses[0].value")?;
        if address.is_empty() { Err(address) } else { Ok(Guest::at(&format!("{address}:8080"))) }
    })
    .await;
    for name in ["operator", "shim"] {
        fixture.ready(name).await;
        client.eventually(&format!("fetch | http://{name}/shop/users/me | env | ID"), "200 closed").await;
        let service =
            Guest::at(&format!("{}:8080", kubectl.field(&format!("service/{name}"), ".spec.clusterIP")));
        for entry in [service, gateway.header("host", &format!("{name}.example"))] {
            entry.path("/shop/users/me").eventually("env | ID", "closed").await;
        }
    }
    let calls = [
        ("fetch | http://shim/shop | fetch | /shop/users/7 | env | ID", "200 200 users"),
        ("fetch | http://operator/shop/users/me | kv | cache | get | absent", "200 none"),
        ("fetch | http://operator/shop/users/me | read | /runtime-config.toml", "200 error: *"),
        // That component is not among those to retain.
        ("fetch | http://operator/shop", "404 *"),
    ];
    client.check(&calls).await;
    fixture
}

#[tokio::test]
async fn the_pods_of_spins_operator_and_shim_listen_on_port_80() {
    naru_test_needs::privileged_ports();
    let fixture = run_pods_on_port_80().await;
    assert_eq!(fixture.ready("operator").await.path("/shop/users/me").call("env | ID").await, "closed");
}

#[tokio::test]
async fn services_gateways_and_probes_reach_port_80_where_naru_may_not_bind_it() {
    if rustix::process::geteuid().is_root() {
        // A new network namespace reserves the ports below 1024, whatever the host does.
        linux::leave_network();
        drop_bind_capability();
    } else if std::net::TcpListener::bind("127.0.0.1:80").is_ok() {
        naru_test_needs::skip("root, or a host that reserves port 80");
    }
    let fixture = run_pods_on_port_80().await;
    let direct = fixture.ready("operator").await.path("/shop/users/me").try_call("env | ID").await;
    assert_ne!(direct.as_deref(), Ok("closed"), "the cluster could bind port 80");
}

/// Takes `CAP_NET_BIND_SERVICE` from the programs that this thread starts.
#[allow(unsafe_code, reason = "nix has no wrapper for this call")]
fn drop_bind_capability() {
    const CAP_NET_BIND_SERVICE: libc::c_ulong = 10;
    // SAFETY: the call takes no pointers.
    assert_eq!(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, CAP_NET_BIND_SERVICE) }, 0);
}
