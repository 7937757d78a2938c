//! JavaScript on workerd, as a process of `naru dev`: the probes, and the project in `tests/projects/objects`.

use std::{
    fs,
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::Command,
};

use naru_tests::{
    Foreground, checkout, eventually, finish,
    javascript::{JavaScriptProject, Site, cache_home, copy_into, fetch_workerd},
    linux::run,
    walkthrough::Walkthrough,
};

use crate::javascript_interpreter::{check_bodies, compare_with_workerd};

const NOBODY: u32 = 65_534;

#[tokio::test]
async fn each_probe_has_the_result_of_miniflare_or_a_listed_difference() {
    let project = JavaScriptProject::start_with_libraries("probes");
    fetch_workerd();
    project.write("naru.toml", "engine = 'workerd'");
    let mut dev = Foreground::start(&mut project.command(&["dev", "--port", "0"]));
    let site = Site::at(&format!("http://{}", dev.address().await));
    compare_with_workerd(&project, &site, &["--engine", "workerd"]);
    check_bodies(&site).await;
}

/// Gives the user of `home` the interpreters and workerd's package, since there is no network. Returns a copy of the project.
fn prepare(home: &Path) -> PathBuf {
    let (shared, own, project) =
        (cache_home().1.join("naru"), home.join(".cache/naru"), home.join("objects"));
    let interpreters = fs::read_dir(shared.join("interpreters")).unwrap().map(|entry| entry.unwrap());
    let interpreters: Vec<_> = interpreters
        .filter(|entry| entry.path().is_dir())
        .map(|entry| (entry.path(), own.join("interpreters").join(entry.file_name())))
        .collect();
    for dir in interpreters.iter().map(|(_, target)| target).chain([&project]) {
        fs::create_dir_all(dir).unwrap();
    }
    let copy = r#"cp --parents workerd/*/diff-id workerd/*/package.tgz "$0""#;
    finish(Command::new("sh").args(["-c", copy]).arg(&own).current_dir(shared)).ok();
    copy_into(&checkout("tests/projects/objects"), &project);
    let owner = format!("{NOBODY}:{NOBODY}");
    finish(Command::new("chown").args(["-R", &owner]).arg(home.join(".cache")).arg(&project)).ok();
    for (source, target) in &interpreters {
        run("mount", &["--bind", "-o", "ro", source.to_str().unwrap(), target.to_str().unwrap()]);
    }
    project
}

/// The command lines of the processes that run in this thread's network namespace as [`NOBODY`].
fn processes() -> Vec<String> {
    let network = fs::read_link("/proc/thread-self/ns/net").unwrap();
    let dirs = fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().path());
    dirs.filter(|dir| dir.metadata().is_ok_and(|metadata| metadata.uid() == NOBODY))
        .filter(|dir| fs::read_link(dir.join("ns/net")).is_ok_and(|own| own == network))
        .filter_map(|dir| fs::read_to_string(dir.join("cmdline")).ok())
        .collect()
}

async fn eventually_counts(site: &Site, name: &str) {
    eventually(&format!("the counter {name} has a value"), async || {
        let count = site.get(&format!("/count?name={name}")).await;
        if count == "0" { Err(count) } else { Ok(()) }
    })
    .await;
}

#[tokio::test]
async fn naru_dev_needs_no_root_and_hands_durable_objects_to_each_version_that_loads() {
    naru_test_needs::root();
    naru_test_needs::programs(&["node", "npm"]);
    fetch_workerd();
    let _ = naru_trust::crypto_provider().install_default();
    let user = Walkthrough::new(NOBODY);
    let (home, project) = (user.home(), prepare(user.home()));
    let edit = |old: &str, new: &str| {
        let script = project.join("src/index.js");
        let text = fs::read_to_string(&script).unwrap();
        assert!(text.contains(old), "the script lacks {old}");
        // The watcher must not see half a file.
        fs::write(home.join("new"), text.replace(old, new)).unwrap();
        fs::rename(home.join("new"), script).unwrap();
    };
    let naru = |line: &str| {
        let mut command = Command::new(home.join(".local/bin/naru"));
        command.args(line.split(' ')).current_dir(&project).uid(NOBODY).gid(NOBODY).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", home).env("TMPDIR", home);
        command
    };
    let mut dev = Foreground::start(&mut naru("dev --port 0"));
    let data_flags = dev.prints("reach its data with ").await;
    let url = format!("http://{}", dev.address().await);
    // A connection stays with its version, so each step has a new client.
    let site = || Site::at(&url);
    assert_eq!(site().get("/add").await, "1");
    site().get("/send?name=mail").await;
    eventually_counts(&site(), "mail").await;
    let queues = finish(&mut naru(&format!("queue ls {data_flags}"))).ok();
    let schedule = queues.split_whitespace().find(|word| word.starts_with("cron-")).unwrap();
    finish(&mut naru(&format!("queue send {schedule} {data_flags}"))).ok();
    eventually_counts(&site(), "0 3 * * *").await;

    edit("counter.add(1)", "counter.add(10)");
    dev.address().await;
    assert_eq!(site().get("/add").await, "11");

    edit("export default", "throw new Error('broken');\nexport default");
    dev.prints("Uncaught Error: broken").await;
    dev.prints("workerd did not start").await;
    dev.prints("the last version keeps running").await;
    assert_eq!(site().get("/add").await, "21");
    for noise in ["no such", "forwarding", "has exited"] {
        assert!(!dev.output().contains(noise), "{}", dev.output());
    }

    assert_eq!(processes().iter().filter(|line| line.contains("workerd\0serve")).count(), 1);
    assert_eq!(dev.stop(), Some(0), "{}", dev.output());
    eventually("no process is left", async || {
        let left = processes();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
}
