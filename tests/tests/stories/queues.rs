//! Queues and schedules of `naru.toml`, with `naru queue`. Each message is a script, which the guest runs.

use std::fs;

use naru_tests::{CommandOutput, Namespace, eventually, guest};

use crate::project_file::call;

/// A namespace with the application `shop`.
struct Fixture {
    namespace: Namespace,
    url: String,
}

impl Fixture {
    fn deploy(settings: &str) -> Self {
        let namespace = Namespace::create();
        let dir = namespace.temp_dir().join("shop");
        fs::create_dir_all(&dir).unwrap();
        fs::copy(guest("spin5"), dir.join("shop.wasm")).unwrap();
        let file = format!("name = 'shop'\n[build]\ncommand = 'true'\noutput = 'shop.wasm'\n{settings}");
        fs::write(dir.join("naru.toml"), file).unwrap();
        let url = namespace.naru(&["deploy", dir.to_str().unwrap()]).ok();
        Self { namespace, url }
    }

    fn queue(&self, args: &[&str]) -> CommandOutput {
        self.namespace.naru(&[&["queue"], args, &["--app", "shop"]].concat())
    }

    /// Waits until `naru queue ls` has this text, with single spaces between the columns.
    async fn eventually_lists(&self, text: &str) {
        eventually(&format!("the list has {text}"), async || {
            let list = self.queue(&["ls"]).ok().split_whitespace().collect::<Vec<_>>().join(" ");
            if list.contains(text) { Ok(()) } else { Err(list) }
        })
        .await;
    }

    async fn eventually_has_value(&self, key: &str, expected: &str) {
        eventually(&format!("{key} is {expected}"), async || {
            let value = call(&self.url, &format!("kv | default | get | {key}")).await;
            if value == expected { Ok(()) } else { Err(value) }
        })
        .await;
    }
}

#[tokio::test]
async fn messages_reach_the_handler_when_they_are_due() {
    let shop = Fixture::deploy("[[queues]]\nname = 'mail'");
    shop.eventually_lists("mail 0 0").await;
    let delayed =
        ["send", "mail", "kv | default | set | late | 1", "--delay", "1h", "--idempotency-key", "once"];
    assert_eq!(shop.queue(&delayed).ok(), shop.queue(&delayed).ok());
    shop.queue(&["send", "mail", "kv | default | set | soon | 1", "--delay", "1s"]).ok();
    let response =
        call(&shop.url, "fetch | http://queue.naru.internal/mail | kv | default | set | sent | 1").await;
    assert!(response.starts_with("202 "), "{response}");

    shop.eventually_has_value("sent", "1").await;
    shop.eventually_has_value("soon", "1").await;
    shop.eventually_lists("mail 1 0").await;
    shop.eventually_has_value("late", "none").await;
    assert!(shop.queue(&["purge", "mail"]).refused().contains("add --yes"));
    assert!(shop.queue(&["purge", "mail", "--yes"]).ok().contains("deleted 1 message"));
    assert!(shop.queue(&["send", "male", "x"]).refused().contains("has no queue or schedule \"male\""));
}

#[tokio::test]
async fn a_message_that_traps_its_handler_is_kept_and_can_be_retried() {
    let shop = Fixture::deploy("[[queues]]\nname = 'mail'\nmax-attempts = 1");
    shop.eventually_lists("mail 0 0").await;
    let script = "must | sqlite | open | default\nmust | sqlite | query | SELECT * FROM t\nkv | default | set | done | 1";
    let id = shop.queue(&["send", "mail", script]).ok();
    shop.eventually_lists("mail 0 1").await;
    let failed = shop.queue(&["failed", "mail"]).ok();
    assert!(failed.contains(id.trim()) && failed.contains("default\\nmust"), "{failed}");
    eventually("an event reports the failure", async || {
        let events =
            shop.namespace.kubectl().run(&["get", "events", "--field-selector=reason=MessagesFailed"]).ok();
        if events.contains("queue/shop.mail") { Ok(()) } else { Err(events) }
    })
    .await;

    let created = call(&shop.url, "sqlite | open | default\nsqlite | query | CREATE TABLE t (a)").await;
    assert!(!created.contains("error"), "{created}");
    assert!(shop.queue(&["retry", "mail"]).ok().starts_with("1 message"));
    shop.eventually_has_value("done", "1").await;
    shop.eventually_lists("mail 0 0").await;
}

#[tokio::test]
async fn a_job_that_a_restart_interrupts_keeps_its_only_attempt() {
    let queue = "[[queues]]\nname = 'mail'\nmax-attempts = 1\ntimeout = '10m'";
    let shop =
        Fixture::deploy(&format!("{queue}\n[pod-template-patch.spec]\nterminationGracePeriodSeconds = 1"));
    shop.eventually_lists("mail 0 0").await;
    shop.queue(&["send", "mail", "kv | default | set | begun | 1\nsleep | 500000"]).ok();
    shop.eventually_has_value("begun", "1").await;
    call(&shop.url, "kv | default | set | begun | 0").await;
    shop.namespace.naru(&["restart", "shop"]).ok();
    shop.eventually_has_value("begun", "1").await;
}

#[tokio::test]
async fn a_schedule_runs_by_the_clock_or_by_a_command_and_shows_its_runs() {
    let schedule = |name: &str, cron: &str| {
        format!("[[schedules]]\nname = '{name}'\ncron = '{cron}'\nbody = 'kv | default | set | {name} | 1'\n")
    };
    let shop = Fixture::deploy(&(schedule("often", "* * * * * *") + &schedule("rare", "0 0 29 2 *")));
    shop.eventually_has_value("often", "1").await;
    eventually("the status has the runs", async || {
        let status = shop.namespace.naru(&["status", "shop"]).ok();
        let has_runs = status.contains("schedule often: \"* * * * * *\", last run ")
            && status.contains("schedule rare: \"0 0 29 2 *\", next run in ");
        if has_runs { Ok(()) } else { Err(status) }
    })
    .await;
    shop.queue(&["send", "rare"]).ok();
    shop.eventually_has_value("rare", "1").await;
}
