//! The sample `expenses`, from its directory to its page in a real browser.

use std::{fs, process::Command};

use naru_tests::{Namespace, checkout, finish, naru_binary, naru_command, needs_tools, sample, tool};

#[test]
fn the_sample_imports_uploads_in_chromium() {
    naru_test_needs::programs(&["node", "chromium"]);
    needs_tools(&["playwright/.version"]);
    let namespace = Namespace::create();
    // `make samples` has built the program. `--no-build` looks for it where cargo would have put it.
    let target = namespace.temp_dir().join("target");
    let release = target.join("wasm32-wasip2/release");
    fs::create_dir_all(&release).unwrap();
    fs::copy(sample("expenses"), release.join("expenses.wasm")).unwrap();
    let mut deploy = naru_command();
    deploy.args(["deploy", "--no-build"]).current_dir(checkout("samples/expenses"));
    let url = finish(deploy.env("CARGO_TARGET_DIR", target).env("KUBECONFIG", namespace.kubeconfig())).ok();

    let status = Command::new("node")
        .arg(checkout("tests/clients/expenses.mjs"))
        .arg(url.trim())
        .env("KUBECONFIG", namespace.kubeconfig())
        .env("HOME", namespace.temp_dir())
        .env("NARU", naru_binary())
        .env("NODE_MODULES", tool("playwright"))
        .status()
        .unwrap();
    assert!(status.success(), "the browser's steps failed");
}
