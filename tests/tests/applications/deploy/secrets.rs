//! Secrets belong to an application, and not to its versions.

use std::{
    io::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use naru_tests::{eventually, finish, guest};

use super::{Fixture, call, only, responses};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_rotated_beside_a_canary_and_no_rollback_restores_it() {
    let shop = Fixture::start();
    let url = shop.url("deploy @hello --env VERSION=1 --secret GREETING=leaked");
    let is_over = Arc::new(AtomicBool::new(false));
    let load = tokio::spawn({
        let (url, is_over) = (url.clone(), is_over.clone());
        async move {
            while !is_over.load(Ordering::Relaxed) {
                call(&url, "").await;
            }
        }
    });
    shop.url("deploy @hello --env VERSION=2 --canary 50");
    assert_eq!(responses(&url).await, only("leaked"));

    let rotation = shop.naru("secret set GREETING=fresh --app hello");
    assert!(!rotation.stderr.contains("fresh"), "{rotation:?}");
    assert_eq!(rotation.ok(), "");
    assert_eq!(responses(&url).await, only("fresh"));
    assert_eq!(shop.history("hello"), ["1 serving", "2 canary"]);

    for command in ["promote hello --to 70", "promote hello", "rollback hello"] {
        shop.url(command);
        assert_eq!(responses(&url).await, only("fresh"), "after {command}");
    }
    shop.naru("secret rm GREETING --app hello").ok();
    assert_eq!(responses(&url).await, only("Hello from WebAssembly"));
    is_over.store(true, Ordering::Relaxed);
    load.await.expect("no request has failed");
}

#[tokio::test]
async fn secrets_are_set_at_once_and_before_the_first_deployment() {
    let shop = Fixture::start();
    let mut commands =
        ["A=1", "B=2", "C=3", "GREETING"].map(|text| shop.spawn(&format!("secret set {text} --app hello")));
    commands[3].stdin.take().unwrap().write_all(b"piped\n").unwrap();
    for command in commands {
        let output = command.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.contains("hello is not deployed"), "{said}");
    }
    assert_eq!(shop.naru("secret ls --app hello").ok(), "A\nB\nC\nGREETING\n");
    let url = shop.url("deploy @hello");
    assert_eq!(call(&url, "").await, "piped");

    finish(shop.command("secret set GREETING --app hello").env("GREETING", "exported")).ok();
    assert_eq!(call(&url, "").await, "exported");
    assert!(!shop.naru("secret set GREETING hunter2 --app hello").refused().contains("hunter2"));
}

#[tokio::test]
async fn an_application_of_an_earlier_release_is_adopted_with_its_secrets_and_data() {
    let shop = Fixture::start();
    shop.cluster.import(&guest("spin5"), "notes:v1");
    shop.naru("kv put key kept --store notes").ok();
    let create = async || {
        shop.cluster.kubectl().apply(include_str!("earlier_release.yaml"));
        shop.eventually_state("notes", "running").await;
    };
    create().await;
    assert!(shop.naru("delete notes").ok().contains("kept its key-value store"));
    assert_eq!(shop.objects(), ["configmap/notes-data"]);

    create().await;
    let url = eventually("the application has a URL", async || {
        shop.status("notes")[0]["url"].as_str().map(str::to_owned).ok_or("none yet")
    })
    .await;
    assert!(url.starts_with("http://notes.example.com"), "{url}");
    let read = "env | PLAIN\nenv | TOKEN\nenv | OTHER\nkv | default | get | key";

    shop.naru("secret set TOKEN=fresh --app notes").ok();
    assert_eq!(shop.naru("secret ls --app notes").ok(), "OTHER\nTOKEN\n");
    let deploy = format!("deploy {} --name notes", guest("spin5").display());
    assert_eq!(shop.url(&deploy), url);
    assert_eq!(call(&url, read).await, "$(A)\nfresh\nother\nkept");
    shop.url("rollback notes");
    assert_eq!(call(&url, read).await, "$(A)\nfresh\nother\nkept");

    assert_eq!(shop.naru("delete notes --data").ok(), "deleted notes and its key-value store and secrets\n");
    assert_eq!(shop.objects(), [""; 0]);
}
