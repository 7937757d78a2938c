//! `naru task` and `release`.

use super::*;

/// Records that it has run, and exits with its argument.
const SCRIPT: &str = r#"
import os, sys
from spin_sdk.wit.imports import fermyon_spin_sqlite_2_0_0 as sqlite
database = sqlite.Connection.open("default")
database.execute("CREATE TABLE IF NOT EXISTS runs (a)", [])
database.execute("INSERT INTO runs VALUES (1)", [])
print("run", len(database.execute("SELECT * FROM runs", []).rows), "with", os.environ["SECRET_KEY"])
sys.exit(int(sys.argv[1]))
"#;

/// Changes more than a request may.
const LARGE: &str = r#"
import sqlite3
database = sqlite3.connect("app.db")
database.execute("BEGIN")
for table in "abcde":
    database.execute(f"CREATE TABLE {table} AS SELECT randomblob(1e6), zeroblob(14e6)")
database.rollback()
"#;

#[tokio::test]
async fn tasks_and_releases_run_once_with_the_applications_secrets_and_data() {
    let project = PythonProject::start("flask");
    let naru = |args: &[&str]| project.cluster.naru(args);
    let task = |command: &[&str]| naru(&[&["task", "--app", "flask", "--"], command].concat());
    project.write("record.py", SCRIPT);
    project.write("naru.toml", "release = 'python record.py 0'");
    let site = Site::at(&project.deploy(&["--secret", "SECRET_KEY=hunter2"]).ok());

    let failed = task(&["record.py", "42"]);
    assert_eq!((failed.code, failed.stdout.as_str()), (42, "run 2 with hunter2\n"), "{}", failed.stderr);
    assert!(task(&["flask", "routes"]).ok().contains("/settings"));
    assert_eq!(task(&["sh"]).code, 127);
    task(&["python", "-c", LARGE]).ok();
    // At once, and more than the logs of other pods keep.
    assert_eq!(task(&["python", "-c", "print(('x' * 9999 + '\\n') * 3500, end='')"]).ok().len(), 35_000_000);

    project.write("naru.toml", "release = 'python -m record 3'");
    let refusal = project.deploy(&["--no-build"]).refused();
    let expected = "its release command exited with code 3: run 3 with ***; version 1 serves instead";
    assert!(refusal.contains(expected), "{refusal}");
    assert!(naru(&["status", "flask"]).ok().contains(expected));
    assert!(naru(&["db", "history", "--app", "flask"]).ok().contains("before the release of version 2"));
    assert_eq!(site.get("/sql").await, "3");

    naru(&["rollback", "flask"]).ok();
    assert_eq!(task(&["python", "-c", "import record", "0"]).ok(), "run 4 with hunter2\n");

    naru(&["delete", "flask"]).ok();
    assert_eq!(project.cluster.kubectl().run(&["get", "jobs,pods", "-o", "name"]).ok(), "");
}
