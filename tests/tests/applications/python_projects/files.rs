//! Files and SQLite databases, inside and outside a volume.

use naru_tests::{Cluster, CommandOutput, eventually};

/// Exits in a transaction that is larger than the cache, and so has changed the file.
const INTERRUPTED: &str = r#"
database = sqlite3.connect("/data/a.db")
database.execute("PRAGMA cache_size = 1")
database.execute("CREATE TABLE t (a, b)")
database.executemany("INSERT INTO t VALUES (1, zeroblob(3000))", [()] * 100)
database.commit()
database.execute("UPDATE t SET a = 2")
try:
    sqlite3.connect("/data/a.db", timeout=0).execute("SELECT * FROM t")
except sqlite3.OperationalError as error:
    print(error)
os._exit(0)
"#;

fn exec(cluster: &Cluster, name: &str, code: &str) -> CommandOutput {
    cluster.naru(&["exec", "--app", name, "--", "python", "-c", &format!("import os, sqlite3\n{code}")])
}

/// The application has a volume at `/data`.
pub fn check_lock_ends_with_its_instance(cluster: &Cluster, name: &str) {
    assert_eq!(exec(cluster, name, INTERRUPTED).ok(), "database is locked\n");
    let sum = "print(os.path.isdir('/data/a.db.lock'), *sqlite3.connect('/data/a.db').execute('SELECT sum(a) FROM t'))";
    assert_eq!(exec(cluster, name, sum).ok(), "True (100,)\n");
}

pub async fn check_loss_needs_confirmation(
    cluster: &Cluster,
    name: &str,
    deploy: impl Fn() -> CommandOutput,
) {
    const WARNING: &str = "the SQLite database /tmp/orders outside a volume";
    let naru = |args: &[&str]| cluster.naru(&[args, &["--app", name]].concat());
    exec(cluster, name, "open('/app/server.log', 'a')").ok();
    for mode in ["w", "r+"] {
        let refusal = exec(cluster, name, &format!("open('/app/notes.json', '{mode}')")).refused();
        assert!(refusal.contains("cannot write /app/notes.json"), "{refusal}");
    }
    // No periodic search has seen this file yet.
    exec(cluster, name, "with open('/notes.json', 'w') as file: file.write('text')").ok();
    let refusal = naru(&["restart"]).refused();
    assert!(refusal.contains("/notes.json outside a volume") && refusal.contains("add --yes"), "{refusal}");
    exec(cluster, name, "sqlite3.connect('/tmp/orders').execute('CREATE TABLE t (a)')").ok();
    eventually("the status names the database", async || {
        let status = naru(&["status"]).ok();
        if status.contains(WARNING) { Ok(()) } else { Err(status) }
    })
    .await;
    let commands: [&[&str]; 6] = [
        &["restart"],
        &["stop"],
        &["delete"],
        &["volume", "move"],
        &["secret", "set", "A=1"],
        &["env", "set", "A=1"],
    ];
    for output in commands.into_iter().map(naru).chain([deploy()]) {
        let refusal = output.refused();
        assert!(refusal.contains(WARNING) && refusal.contains("add --yes"), "{refusal}");
    }
    assert_eq!(exec(cluster, name, "print(open('/tmp/orders', 'rb').read(6))").ok(), "b'SQLite'\n");
    naru(&["stop", "--yes"]).ok();
    // The event outlives its pod.
    naru(&["secret", "set", "A=1"]).ok();
}
