//! The guides to an application's daily tasks, word for word. Those of one language share a cluster and the project `shop`.

use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use naru_tests::{
    javascript::{build_interpreter, cache_home},
    linux::run,
    needs_tools,
    pebble::Pebble,
    prepared, tool,
    walkthrough::{Walkthrough, in_language},
};
use serde_json::Value;

use super::{page, reader_with_cargo};

pub fn guide(name: &str) -> String {
    page(&format!("docs/guides/{name}.md"))
}

async fn export(reader: &mut Walkthrough, name: &str, path: &Path) {
    reader.run(&format!("export {name}='{}'", path.display()), &[]).await;
}

pub fn node_dir(reader: &Walkthrough) -> PathBuf {
    fs::read_dir(reader.home().join(".naru/nodes")).unwrap().next().unwrap().unwrap().path()
}

/// Starts a cluster, and enters a new project. `language` is the value of `--language`.
async fn enter_project(reader: &mut Walkthrough, language: &str) {
    enter_project_with(reader, language, "").await;
}

/// As [`enter_project`], with flags for `naru up`.
pub async fn enter_project_with(reader: &mut Walkthrough, language: &str, flags: &str) {
    let (name, cache) = cache_home();
    export(reader, name, &cache).await;
    reader.run(&format!("naru up --detach {flags}; naru new shop --language {language}; cd shop"), &[]).await;
    // Commands for access and data do not guess a cluster while the reader's other one is unreachable.
    reader.run("export KUBECONFIG=~/.naru/kubeconfig", &[]).await;
    prepared::restore_modules(&node_dir(reader));
}

async fn follow_the_guides_with_code(reader: &mut Walkthrough, language: &str) {
    naru_test_needs::programs(&["openssl"]);
    for name in ["secrets", "database", "jobs"] {
        if (name, language) == ("jobs", "Rust") {
            // This program imports no SQLite, so the setting of the previous guide would be refused.
            reader.run("sed -i /^migrations/d naru.toml", &[]).await;
        }
        reader.follow(&in_language(&guide(name), language)).await;
    }
    prepared::save_modules(&node_dir(reader));
}

/// Commits the project, and runs the scripts of its workflow in a clone, with a home that has no kubeconfig.
async fn push(reader: &mut Walkthrough) {
    let commit =
        "git init -q; git add .; git -c user.name=Kim -c user.email=kim@example.com commit -qm first";
    // The tarball has the layout of a release. A link spares the time to compress the binary.
    let release = "mkdir ~/naru-0; ln -s $(command -v naru) ~/naru-0; tar -C ~ -czf ~/naru.tar.gz naru-0";
    for command in [commit, release, "mkdir -p ~/runner/temp; git clone -q . ~/runner/work"] {
        reader.run(command, &[]).await;
    }
    let workflow =
        fs::read_to_string(reader.home().join("release/shop/.github/workflows/deploy.yml")).unwrap();
    let workflow: Value = serde_yaml::from_str(&workflow).unwrap();
    for step in workflow["jobs"]["deploy"]["steps"].as_array().unwrap() {
        let Some(script) = step["run"].as_str() else { continue };
        let variables = step["env"].as_object().unwrap().iter().map(|(name, expression)| {
            let value = match expression.as_str().unwrap() {
                "${{ vars.NARU_URL }}" => "file://$HOME/naru.tar.gz",
                "${{ vars.NARU_SHA256 }}" => "$(sha256sum ~/naru.tar.gz | cut -c-64)",
                "${{ secrets.NARU_KUBECONFIG }}" => "$(cat ~/ci.kubeconfig)",
                other => panic!("the guide does not set {other}"),
            };
            format!("{name}=\"{value}\"")
        });
        let variables = variables.collect::<Vec<_>>().join(" ");
        let runner = "cd ~/runner/work; export RUNNER_TEMP=~/runner/temp HOME=~/runner";
        reader.run(&format!("(unset KUBECONFIG; export {variables}; {runner}\n{script})"), &[]).await;
    }
}

#[tokio::test]
async fn the_guides_work_for_javascript() {
    naru_test_needs::root();
    naru_test_needs::programs(&["node", "npm", "git"]);
    build_interpreter();
    let mut reader = Walkthrough::new(0);
    enter_project(&mut reader, "js").await;

    let ci = guide("ci");
    let (before_the_push, rest) = ci.split_once("After a push:").unwrap();
    reader.follow(before_the_push).await;
    push(&mut reader).await;
    reader.follow(rest).await;

    reader.follow(&guide("finding-a-failure")).await;
    follow_the_guides_with_code(&mut reader, "JavaScript").await;
}

#[tokio::test]
async fn the_guides_work_for_rust_in_soak() {
    let mut reader = reader_with_cargo().await;
    enter_project(&mut reader, "rust").await;
    follow_the_guides_with_code(&mut reader, "Rust").await;
}

#[tokio::test]
async fn the_guides_work_for_python_in_soak() {
    naru_test_needs::programs(&["python3"]);
    needs_tools(&["wheels"]);
    let mut reader = Walkthrough::new(0);
    reader.run("export PIP_NO_INDEX=1", &[]).await;
    export(&mut reader, "PIP_FIND_LINKS", &tool("wheels")).await;
    enter_project(&mut reader, "python").await;
    follow_the_guides_with_code(&mut reader, "Python").await;
}

#[tokio::test]
async fn the_guide_to_several_services_works_in_soak() {
    naru_test_needs::programs(&["node", "npm", "git", "python3"]);
    build_interpreter();
    let mut reader = reader_with_cargo().await;
    enter_project(&mut reader, "js").await;
    reader
        .run("cd ..; git config --global user.name Kim; git config --global user.email kim@example.com", &[])
        .await;
    reader.follow(&guide("several-services")).await;
}

async fn platform_reader() -> Walkthrough {
    naru_test_needs::root();
    naru_test_needs::programs(&["node", "npm"]);
    build_interpreter();
    let mut reader = Walkthrough::new(0);
    enter_project(&mut reader, "js").await;
    reader.run("cd ..", &[]).await;
    reader
}

#[tokio::test]
async fn the_guide_to_a_platform_works() {
    platform_reader().await.follow(&guide("platform")).await;
}

#[tokio::test]
async fn the_guide_to_a_platform_serves_200_customers_in_soak() {
    let (mut reader, guide) = (platform_reader().await, guide("platform"));
    reader.follow(guide.split_once("[A stranger's project]").unwrap().0).await;
    let write = "for n in {1..200}; do mkdir uploads/$n; sed s/Ann/$n/ uploads/ann/index.js >uploads/$n/index.js; done";
    let publish = "seq 200 | xargs -P4 -IN node publish.mjs N uploads/N";
    reader.run(&format!("{write}; {publish}"), &[]).await;
    let greetings: Vec<_> = (1..=200).map(|number| format!("Hello from {number}")).collect();
    reader.run("for n in {1..200}; do curl -s http://site.c-$n.localhost:8800; done", &greetings).await;
}

/// The only change to the page is that the CA is Pebble.
#[tokio::test]
async fn the_guide_to_https_works() {
    const OWN_HOST: &str = "intranet.example.com";
    let mut reader = Walkthrough::new(0);
    let pebble = Pebble::start(Ipv4Addr::LOCALHOST, Duration::from_hours(24)).await;
    let hosts = ["hello.apps.example.com", "www.example.com", OWN_HOST];
    for host in hosts {
        pebble.point(host, Ipv4Addr::LOCALHOST);
    }
    let own = rcgen::generate_simple_self_signed(vec![OWN_HOST.to_owned()]).unwrap();
    let files = [
        ("hosts", format!("127.0.0.1 localhost {}\n", hosts.join(" "))),
        ("chain.pem", own.cert.pem()),
        ("key.pem", own.signing_key.serialize_pem()),
        ("roots.pem", [fs::read_to_string(pebble.root()).unwrap(), own.cert.pem()].join("\n")),
    ];
    let dir = reader.home().join("release");
    for (name, text) in files {
        fs::write(dir.join(name), text).unwrap();
    }
    run("mount", &["--bind", dir.join("hosts").to_str().unwrap(), "/etc/hosts"]);
    export(&mut reader, "CURL_CA_BUNDLE", &dir.join("roots.pem")).await;
    for (name, value) in pebble.server_env() {
        reader.run(&format!("export {name}='{value}'"), &[]).await;
    }

    let email = "--acme-email you@example.com";
    let flags = format!("{email} --acme-directory {}", pebble.directory());
    reader.follow(&guide("https").replace(email, &flags)).await;
    assert_eq!(pebble.issued(), 2);
}
