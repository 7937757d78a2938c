use serde_json::json;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::*;
use crate::fakes::TempDir;

const LOG: &str = "2026-11-21T10:00:00.000000001Z stdout F one\n\
                   2026-11-21T10:00:01.000000001Z stderr P tw\n\
                   2026-11-21T10:00:01.000000002Z stderr F o\n\
                   2026-11-21T10:00:02.000000001Z stdout F \n\
                   2026-11-21T10:00:03.000000001Z stdout F three words here\n";

async fn collect(log: &str, options: LogOptions) -> String {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("0.log");
    std::fs::write(&path, log).unwrap();
    let (sender, mut receiver) = mpsc::channel(100);
    read(path, options, || false, sender).await.unwrap();
    let mut output = Vec::new();
    while let Some(bytes) = receiver.recv().await {
        output.extend_from_slice(&bytes);
    }
    String::from_utf8(output).unwrap()
}

#[tokio::test]
async fn partial_log_lines_are_joined() {
    assert_eq!(collect(LOG, LogOptions::default()).await, "one\ntwo\n\nthree words here\n");
}

#[tokio::test]
async fn log_options_limit_lines_bytes_and_time() {
    let tail = LogOptions { tail_lines: Some(2), ..Default::default() };
    assert_eq!(collect(LOG, tail).await, "\nthree words here\n");
    let none = LogOptions { tail_lines: Some(0), ..Default::default() };
    assert_eq!(collect(LOG, none).await, "");
    let all = LogOptions { tail_lines: Some(100), ..Default::default() };
    assert_eq!(collect(LOG, all).await, "one\ntwo\n\nthree words here\n");
    let limited = LogOptions { limit_bytes: Some(6), ..Default::default() };
    assert_eq!(collect(LOG, limited).await, "one\ntw");
    let since = LogOptions { since: Some("2026-11-21T10:00:02Z".parse().unwrap()), ..Default::default() };
    assert_eq!(collect(LOG, since).await, "\nthree words here\n");
    let stamped = LogOptions { timestamps: true, tail_lines: Some(4), ..Default::default() };
    let expected = "2026-11-21T10:00:01.000000001Z two\n2026-11-21T10:00:02.000000001Z \n\
                    2026-11-21T10:00:03.000000001Z three words here\n";
    assert_eq!(collect(LOG, stamped).await, expected);
}

#[tokio::test]
async fn a_log_tail_longer_than_one_block_is_found() {
    let line = format!("2026-11-21T10:00:00.000000001Z stdout F {}\n", "x".repeat(1000));
    let log = line.repeat(300);
    let options = LogOptions { tail_lines: Some(150), ..Default::default() };
    assert_eq!(collect(&log, options).await.lines().count(), 150);
}

#[tokio::test]
async fn malformed_log_lines_are_skipped() {
    assert_eq!(collect("garbage\n2026-11-21T10:00:00Z stdout F ok\n", LogOptions::default()).await, "ok\n");
}

#[tokio::test]
async fn following_a_log_reads_new_and_rotated_files_until_the_container_exits() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("0.log");
    let running = Arc::new(AtomicBool::new(true));
    let (sender, mut receiver) = mpsc::channel(100);
    let options = LogOptions { follow: true, ..Default::default() };
    let is_running = {
        let running = running.clone();
        move || running.load(Ordering::Relaxed)
    };
    let reading = tokio::spawn(read(path.clone(), options, is_running, sender));
    std::fs::write(&path, "2026-11-21T10:00:00Z stdout F one\n").unwrap();
    assert_eq!(receiver.recv().await.unwrap(), "one\n");
    std::fs::rename(&path, directory.path().join("0.log.old")).unwrap();
    std::fs::write(&path, "2026-11-21T10:00:01Z stdout F two\n").unwrap();
    assert_eq!(receiver.recv().await.unwrap(), "two\n");
    running.store(false, Ordering::Relaxed);
    reading.await.unwrap().unwrap();
    assert!(receiver.recv().await.is_none());
}

#[tokio::test]
async fn a_commands_log_begins_with_its_rotated_file() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("0.log");
    std::fs::write(directory.path().join("0.log.1"), "2026-11-21T10:00:00Z stdout F one\n").unwrap();
    std::fs::write(&path, "2026-11-21T10:00:01Z stdout F two\n").unwrap();
    let (sender, mut receiver) = mpsc::channel(100);
    read(path, LogOptions { includes_rotated: true, ..Default::default() }, || false, sender).await.unwrap();
    assert_eq!(receiver.recv().await.unwrap(), "one\n");
    assert_eq!(receiver.recv().await.unwrap(), "two\n");
}

#[test]
fn log_query_parameters_are_parsed_as_by_the_kubelet() {
    let now: Timestamp = "2026-11-21T10:00:00Z".parse().unwrap();
    let parse = |pairs: &[(&str, &str)]| LogOptions::parse(pairs.iter().copied(), now);
    let options = parse(&[("follow", "true"), ("tailLines", "5"), ("sinceSeconds", "60")]).unwrap();
    assert!(options.follow && options.tail_lines == Some(5));
    assert_eq!(options.since, Some("2026-11-21T09:59:00Z".parse().unwrap()));
    assert!(parse(&[("sinceSeconds", "9223372036854775807")]).unwrap().since < options.since);
    assert!(parse(&[("tailLines", "-1")]).is_err());
    assert!(!parse(&[("follow", "false")]).unwrap().follow);
}

fn status(state: serde_json::Value, last: serde_json::Value) -> PodStatus {
    let container = json!({
        "name": "web", "image": "x", "imageID": "", "ready": false, "restartCount": 0, "containerID": "naru://now",
        "state": state, "lastState": last
    });
    serde_json::from_value(json!({ "containerStatuses": [container] })).unwrap()
}

#[test]
fn the_current_or_previous_log_is_chosen_or_refused_as_by_the_kubelet() {
    let terminated =
        |id: &str| json!({ "terminated": { "exitCode": 1, "containerID": format!("naru://{id}") } });
    let running = json!({ "running": {} });
    let waiting = |reason: &str| json!({ "waiting": { "reason": reason } });
    for (state, last, previous, expected) in [
        (running.clone(), json!({}), false, Ok("now")),
        (running.clone(), terminated("old"), true, Ok("old")),
        (running, json!({}), true, Err("previous terminated container \"web\" in pod \"p\" not found")),
        (terminated("end"), json!({}), false, Ok("end")),
        (waiting("CrashLoopBackOff"), terminated("old"), false, Ok("old")),
        (
            waiting("ContainerCreating"),
            json!({}),
            false,
            Err("container \"web\" in pod \"p\" is waiting to start: ContainerCreating"),
        ),
        (
            waiting("ImagePullBackOff"),
            json!({}),
            false,
            Err("container \"web\" in pod \"p\" is waiting to start: trying and failing to pull image"),
        ),
    ] {
        let chosen = choose_run(&status(state, last), "p", "web", previous);
        assert_eq!(chosen.as_deref().map_err(String::as_str), expected);
    }
}
