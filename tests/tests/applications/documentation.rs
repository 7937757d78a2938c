//! The README and the tutorials, word for word.

mod guides;
mod moving_data;

use naru_tests::{checkout, rust_template, walkthrough::Walkthrough};

const NOBODY: u32 = 65_534;

fn page(path: &str) -> String {
    std::fs::read_to_string(checkout(path)).unwrap()
}

async fn follow_the_readme(user: u32) {
    Walkthrough::new(user).follow(&page("README.md")).await;
}

#[tokio::test]
async fn the_readme_works_for_an_ordinary_user() {
    follow_the_readme(NOBODY).await;
}

#[tokio::test]
async fn the_readme_works_for_root() {
    follow_the_readme(0).await;
}

#[tokio::test]
async fn getting_started_works() {
    Walkthrough::new(NOBODY).follow(&page("docs/tutorial/getting-started.md")).await;
}

#[tokio::test]
async fn the_tutorial_of_kubectl_works() {
    Walkthrough::new(NOBODY).follow(&page("docs/tutorial/kubectl.md")).await;
}

/// A reader who can build Rust. It is root, since the toolchain may be in a directory that only root can enter.
async fn reader_with_cargo() -> Walkthrough {
    let variables = rust_template::variables();
    let mut reader = Walkthrough::new(0);
    for (name, value) in variables {
        let first = if name == "PATH" { "~/.local/bin:" } else { "" };
        reader.run(&format!("export {name}={first}'{value}'"), &[]).await;
    }
    // The reader's network has no registry. Cargo then takes the newest versions that it has downloaded.
    reader.run("export CARGO_NET_OFFLINE=true", &[]).await;
    reader
}

#[tokio::test]
async fn the_tutorial_works() {
    let mut reader = reader_with_cargo().await;
    let tutorial = page("docs/tutorial/two-services.md");
    let (until_the_trace, rest) = tutorial.split_once("## 5.").unwrap();
    reader.follow(until_the_trace).await;

    // The request that the page has the reader look up in the console.
    let path =
        "/apis/telemetry.naru.dev/v1alpha1/namespaces/default/workloads/deployment.visits/requests?limit=1";
    let command = format!("kubectl --kubeconfig ~/.naru/kubeconfig get --raw '{path}'");
    for text in ["…0123456789abcdef0123456789abcdef…", "…increment…"] {
        reader.run(&command, &[text.into()]).await;
    }
    reader.follow(rest).await;
}
