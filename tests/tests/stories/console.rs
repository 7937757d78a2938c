//! `naru console`: who gets through its server.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    process::{Child, Command, Stdio},
};

use naru_tests::{Namespace, eventually, naru_binary};
use reqwest::{Client, Method, RequestBuilder};
use serde_json::Value;

const PODS: &str = "/cluster/api/v1/pods";

/// A running `naru console`.
struct Console {
    process: Child,
    url: String,
    client: Client,
}

impl Console {
    /// Its browser is a script that writes its argument to the file `opened`.
    fn start(namespace: &Namespace, args: &[&str]) -> Self {
        let browser = namespace.temp_dir().join("browser");
        fs::write(&browser, "#!/bin/sh\nprintf %s \"$1\" >\"$HOME/opened\"\n").unwrap();
        fs::set_permissions(&browser, fs::Permissions::from_mode(0o755)).unwrap();
        let mut process = Command::new(naru_binary())
            .arg("console")
            .args(args)
            .env("KUBECONFIG", namespace.kubeconfig())
            .env("HOME", namespace.temp_dir())
            .env("BROWSER", browser)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let url = BufReader::new(process.stdout.take().unwrap()).lines().next().expect("a URL").unwrap();
        let client = Client::builder().no_proxy().tls_danger_accept_invalid_certs(true).build().unwrap();
        Self { process, url, client }
    }

    fn request(&self, method: Method, path: &str, token: &str) -> RequestBuilder {
        let origin = self.url.rsplit_once('/').unwrap().0;
        let request = self.client.request(method, format!("{origin}{path}"));
        if token.is_empty() { request } else { request.bearer_auth(token) }
    }

    async fn status(&self, method: Method, path: &str, token: &str) -> u16 {
        self.request(method, path, token).send().await.unwrap().status().as_u16()
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn the_console_lends_its_credentials_only_to_the_first_holder_of_the_link_and_only_for_reads() {
    let namespace = Namespace::create();
    let console = Console::start(&namespace, &[]);
    let link = console.url.split_once("/#link=").expect("a link").1;

    // Other users can read the browser's arguments, but not the file that they name.
    let file = eventually("the browser opens", async || {
        let opened = fs::read_to_string(namespace.temp_dir().join("opened")).ok();
        opened.filter(|file| !file.is_empty()).ok_or("not yet")
    })
    .await;
    assert!(!file.contains(link) && fs::read_to_string(&file).unwrap().contains(&console.url));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    for token in ["", "guess", link] {
        assert_eq!(console.status(Method::GET, PODS, token).await, 401, "with {token:?}");
    }
    let opened = console.request(Method::POST, "/session", link).send().await.unwrap();
    assert!(!opened.headers().contains_key("set-cookie"), "other ports would get it");
    let session: Value = opened.json().await.unwrap();
    let token = session["token"].as_str().unwrap();
    assert_eq!(console.status(Method::POST, "/session", link).await, 401);
    assert_eq!(console.status(Method::GET, PODS, token).await, 200);

    assert_eq!(console.status(Method::GET, "/cluster/api/v1/secrets", token).await, 403);
    for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE, Method::OPTIONS] {
        assert_eq!(
            console.status(method, &format!("/cluster/api/v1/namespaces/{namespace}/pods"), token).await,
            405
        );
    }
    let rebound = console.request(Method::GET, PODS, token).header("host", "rebound.example.com");
    assert_eq!(rebound.send().await.unwrap().status(), 421);
    // If this header reached the cluster, it would refuse the request.
    let impersonating = console.request(Method::GET, PODS, token).header("impersonate-user", "nobody");
    assert_eq!(impersonating.send().await.unwrap().status(), 200);
}

#[tokio::test]
async fn a_console_for_other_hosts_needs_tls_and_has_only_the_rights_of_each_token() {
    let namespace = Namespace::create();
    let refusal = namespace.naru(&["console", "--listen", "0.0.0.0:0"]).refused();
    assert!(refusal.contains("--tls-cert-file"), "{refusal}");

    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let file = namespace.temp_dir().join("console.pem");
    fs::write(&file, identity.cert.pem() + &identity.signing_key.serialize_pem()).unwrap();
    let file = file.to_str().unwrap();
    let args = ["--no-browser", "--require-token", "--tls-cert-file", file, "--tls-private-key-file", file];
    let console = Console::start(&namespace, &args);
    assert!(console.url.starts_with("https://") && !console.url.contains('#'), "{}", console.url);

    // The kubeconfig is an administrator's, whose certificate would take precedence over any token.
    let token = namespace.kubectl().run(&["create", "token", "default"]).ok();
    for (token, expected) in [("", 401), ("guess", 401), (token.trim(), 403)] {
        assert_eq!(console.status(Method::GET, PODS, token).await, expected, "with {token:?}");
    }
    assert_eq!(console.status(Method::GET, "/cluster/version", token.trim()).await, 200);
    assert!(!namespace.temp_dir().join("opened").exists());
}
