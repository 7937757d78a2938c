//! Applications that share a host, with logins and compression.

use std::io::Read as _;

use naru_tests::{eventually, javascript::JavaScriptProject};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};

/// Says what it has got. As the application `auth`, it admits the cookie of Ann, and sends others to a page.
const WORKER: &str = "export default { fetch(request, { NAME }) {
  const [{ pathname }, headers] = [new URL(request.url), Object.fromEntries(request.headers)];
  if (pathname.endsWith('/long')) return new Response('text '.repeat(1000), { headers: { 'content-type': 'text/plain' } });
  if (NAME !== 'auth') return Response.json({ name: NAME, path: pathname, headers });
  if (headers.cookie === 'session=ann') return new Response(null, { headers: { 'x-user': `ann at ${pathname}`, 'x-other': '1' } });
  return new Response('sign in', { status: 401 });
} }";
/// The password is `myPassword`.
const ANN: &str = "auth=ann:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/";

struct Shop {
    project: JavaScriptProject,
    port: u16,
    client: reqwest::Client,
}

impl Shop {
    fn start() -> Self {
        let project = JavaScriptProject::start("shop");
        project.write("src/index.js", WORKER);
        project.write("naru.toml", "name = 'web'\nenv.NAME = 'web'\nhosts = ['shop.localhost']");
        let url = project.deploy(&[]).url;
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(naru_tests::DEADLINE);
        let client = client.redirect(reqwest::redirect::Policy::none()).build().unwrap();
        Self { project, port: url.port().unwrap(), client }
    }

    fn deploy(&self, name: &str, settings: &str) -> naru_tests::CommandOutput {
        self.project.write("naru.toml", &format!("name = '{name}'\nenv.NAME = '{name}'\n{settings}"));
        self.project.naru(&["deploy"])
    }

    fn request(&self, address: &str) -> RequestBuilder {
        let (host, path) = address.split_once('/').unwrap();
        let request = self.client.request(Method::GET, format!("http://127.0.0.1:{}/{path}", self.port));
        request.header("host", format!("{host}:{}", self.port))
    }

    async fn status(&self, address: &str) -> u16 {
        send(self.request(address)).await.status().as_u16()
    }
}

async fn send(request: RequestBuilder) -> Response {
    request.send().await.unwrap()
}

/// The request as the application has received it.
async fn seen(request: RequestBuilder) -> Value {
    send(request).await.error_for_status().unwrap().json().await.unwrap()
}

#[tokio::test]
async fn applications_share_a_host_behind_logins_that_fail_closed() {
    let shop = Shop::start();
    paths_and_redirects_lead_to_their_applications(&shop).await;
    text_is_compressed_unless_the_file_says_no(&shop).await;
    passwords_follow_their_secret(&shop).await;
    a_version_never_serves_without_the_login_that_it_had(&shop).await;
    a_service_decides_and_names_the_user(&shop).await;
    the_annotations_of_ingress_nginx_do_the_same(&shop).await;
    shop.project.naru(&["stop", "auth"]).ok();
    let response = send(shop.request("shop.localhost/api/orders").header("cookie", "session=ann")).await;
    assert_eq!(response.status(), 503);
    assert!(response.text().await.unwrap().contains("login service"));
}

async fn paths_and_redirects_lead_to_their_applications(shop: &Shop) {
    let settings = "hosts = ['shop.localhost/api', 'api.localhost']\nredirect-hosts = ['old.localhost']";
    assert_eq!(shop.deploy("api", settings).ok().trim(), format!("http://shop.localhost:{}/api", shop.port));
    for (address, name) in
        [("shop.localhost/api/a", "api"), ("shop.localhost/apis", "web"), ("api.localhost/b", "api")]
    {
        let found = seen(shop.request(address)).await;
        assert_eq!(
            (&found["name"], &found["path"]),
            (&json!(name), &json!(address[address.find('/').unwrap()..]))
        );
    }
    let redirect = send(shop.request("old.localhost/api/a?b=c")).await;
    assert_eq!(redirect.status(), 308);
    assert_eq!(redirect.headers()["location"], format!("http://shop.localhost:{}/api/a?b=c", shop.port));
    let refusal = shop.deploy("rival", "hosts = ['shop.localhost/api']").refused();
    assert!(refusal.contains("the HTTPRoute api has the host shop.localhost/api already"), "{refusal}");
}

async fn text_is_compressed_unless_the_file_says_no(shop: &Shop) {
    let body = async || {
        send(shop.request("shop.localhost/long").header("accept-encoding", "gzip"))
            .await
            .bytes()
            .await
            .unwrap()
    };
    let mut text = String::new();
    flate2::read::GzDecoder::new(&body().await[..]).read_to_string(&mut text).unwrap();
    assert_eq!(text, "text ".repeat(1000));
    shop.deploy("web", "hosts = ['shop.localhost']\ncompress = false").ok();
    assert_eq!(body().await, text);
}

async fn passwords_follow_their_secret(shop: &Shop) {
    let settings = "hosts = ['shop.localhost']\nlogins = [{ path = '/admin', passwords = 'staff' }]";
    let refusal = shop.deploy("web", settings).refused();
    assert!(refusal.contains("the Secret staff does not exist"), "{refusal}");
    let kubectl = shop.project.cluster.kubectl();
    kubectl.run(&["create", "secret", "generic", "staff", "--from-literal", ANN]).ok();
    shop.deploy("web", settings).ok();
    for path in ["admin", "admin/users", "Admin/users", "admin;a/users"] {
        assert_eq!(shop.status(&format!("shop.localhost/{path}")).await, 401, "{path}");
    }
    assert_eq!(shop.status("shop.localhost//host/admin").await, 400);
    let forged = |address| shop.request(address).header("remote-user", "root").header("remote_user", "root");
    let admin = |password| {
        forged("shop.localhost/admin").header("connection", "remote-user").basic_auth("ann", Some(password))
    };
    assert_eq!(send(admin("wrong")).await.status(), 401);
    let headers = &seen(admin("myPassword")).await["headers"];
    assert_eq!(
        [&headers["remote-user"], &headers["remote_user"], &headers["authorization"]],
        [&json!("ann"), &Value::Null, &Value::Null]
    );
    assert!(!seen(forged("shop.localhost/")).await.to_string().contains("root"));

    kubectl.run(&["delete", "secret", "staff"]).ok();
    eventually("the login is closed", async || {
        let status = send(admin("myPassword")).await.status();
        if status == 503 { Ok(()) } else { Err(status) }
    })
    .await;
    assert_eq!([shop.status("shop.localhost/ADMIN").await, shop.status("shop.localhost/").await], [503, 200]);
    kubectl.run(&["create", "secret", "generic", "staff", "--from-literal", ANN]).ok();
}

async fn a_service_decides_and_names_the_user(shop: &Shop) {
    let settings = "hosts = ['shop.localhost/api']\nlogins = [{ service = 'auth', prefix = '/check', response-headers = ['X-User'] }]";
    let refusal = shop.deploy("api", settings).refused();
    assert!(refusal.contains("there is no application or Service auth"), "{refusal}");
    shop.deploy("auth", "expose = 'private'").ok();
    shop.deploy("api", settings).ok();
    let request =
        || shop.request("shop.localhost/api/orders").header("x-user", "root").header("remote-user", "root");
    let denial = send(request()).await;
    assert_eq!((denial.status().as_u16(), &*denial.text().await.unwrap()), (401, "sign in"));
    let headers = &seen(request().header("cookie", "session=ann")).await["headers"];
    assert_eq!([&headers["x-user"], &headers["x-other"]], [&json!("ann at /check/api/orders"), &Value::Null]);
    assert!(!headers.to_string().contains("root"), "{headers}");
}

async fn a_version_never_serves_without_the_login_that_it_had(shop: &Shop) {
    let open = "hosts = ['shop.localhost']\nenv.NEXT = 'true'";
    let statuses = async || [shop.status("shop.localhost/admin").await, shop.status("shop.localhost/").await];
    shop.project.write("src/index.js", "export default { fetch() { throw new Error('mistake') } }");
    shop.deploy("web", open).refused();
    assert_eq!(statuses().await, [401, 200]);
    shop.project.write("src/index.js", WORKER);
    shop.deploy("web", open).ok();
    assert_eq!(statuses().await, [200, 200]);
    let rollback = shop.project.naru(&["rollback"]);
    assert!(rollback.stderr.contains("gets the login for /admin back"), "{rollback:?}");
    assert_eq!(statuses().await, [401, 200]);
    shop.deploy("web", "hosts = ['shop.localhost']").ok();
    assert_eq!(statuses().await, [200, 200]);
}

async fn the_annotations_of_ingress_nginx_do_the_same(shop: &Shop) {
    let kubectl = shop.project.cluster.kubectl();
    let ingress = |name: &str, rule: &str, annotations: &[&str]| {
        let flags = annotations.iter().map(|text| format!("--annotation=nginx.ingress.kubernetes.io/{text}"));
        let args: Vec<_> =
            ["create", "ingress", name, "--rule", rule].map(String::from).into_iter().chain(flags).collect();
        kubectl.run(&args.iter().map(String::as_str).collect::<Vec<_>>()).ok();
    };
    ingress("login", "routed.test/oauth2*=auth:80", &[]);
    ingress(
        "routed",
        "routed.test/*=web:80",
        &["auth-url=https://$host/oauth2/auth", "auth-signin=https://$host/oauth2/start"],
    );
    ingress(
        "named",
        "named.test/*=web:80",
        &["auth-url=http://auth.default.svc/verify", "auth-response-headers=X-User"],
    );
    ingress("basic", "basic.test/*=web:80", &["auth-type=basic", "auth-secret=staff", "auth-realm=Staff"]);
    let denial = eventually("the last Ingress is served", async || {
        let port = kubectl
            .run(&[
                "get",
                "-n",
                "kube-system",
                "service/ingress-naru",
                "-o",
                "jsonpath={.spec.ports[0].nodePort}",
            ])
            .stdout;
        let response =
            shop.client.get(format!("http://127.0.0.1:{port}/")).header("host", "basic.test").send().await;
        response
            .map_err(|error| error.to_string())
            .and_then(|found| if found.status() == 401 { Ok(found) } else { Err(found.status().to_string()) })
    })
    .await;
    assert!(denial.headers()["www-authenticate"].to_str().unwrap().starts_with("Basic realm=\"Staff\""));
    let request = |host| shop.client.get(denial.url().join("/a?b=c").unwrap()).header("host", host);
    assert_eq!(seen(request("basic.test").basic_auth("ann", Some("myPassword"))).await["name"], "web");
    assert_eq!(send(request("named.test")).await.status(), 401);
    assert_eq!(
        seen(request("named.test").header("cookie", "session=ann")).await["headers"]["x-user"],
        "ann at /verify"
    );
    let location = "https://routed.test/oauth2/start?rd=http://routed.test%2Fa%3Fb%3Dc";
    assert_eq!(send(request("routed.test")).await.headers()["location"], location);
    assert_eq!(seen(request("routed.test").header("cookie", "session=ann")).await["name"], "web");
}
