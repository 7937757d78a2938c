//! Conflicts, limits and restores, as one session sees them.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use naru_sqlite_vfs::{Session, Table, run_script};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::store::Network;

/// Sessions of two containers, with the table `t`.
async fn two_containers() -> (Arc<Network>, [Session; 2]) {
    let network = Network::new(0);
    let mut sessions = [(); 2].map(|()| Session::new(network.client(1 << 20)));
    check(&mut sessions[0], &[("CREATE TABLE t (a)", "Ok")]).await;
    (network, sessions)
}

/// Runs statements, and looks for a text in each result or error.
pub async fn check(session: &mut Session, cases: &[(&str, &str)]) {
    for (sql, expected) in cases {
        let result = format!("{:?}", session.query(sql).await.map(|table| table.rows));
        assert!(result.contains(expected), "{sql}: expected {expected} in {result:.300}");
    }
}

#[tokio::test]
async fn a_reader_keeps_its_snapshot_and_cannot_write_on_it() {
    let (_network, [mut reader, mut writer]) = two_containers().await;
    let count = "SELECT count(*) FROM t";
    check(&mut reader, &[("BEGIN", "Ok"), (count, "Integer(0)")]).await;
    check(&mut writer, &[("INSERT INTO t VALUES (1)", "Ok"), ("ALTER TABLE t ADD b", "Ok")]).await;
    let cases = [
        ("INSERT INTO t VALUES (2)", "Outdated"),
        (count, "Integer(0)"),
        ("ROLLBACK", "Ok"),
        ("INSERT INTO t VALUES (2, 2)", "Ok"),
        (count, "Integer(2)"),
    ];
    check(&mut reader, &cases).await;
}

#[tokio::test]
async fn a_writer_that_hangs_is_passed_and_then_refused() {
    let (_network, [mut hanging, mut other]) = two_containers().await;
    check(&mut hanging, &[("BEGIN IMMEDIATE", "Ok"), ("INSERT INTO t VALUES (1)", "Ok")]).await;
    check(&mut other, &[("INSERT INTO t VALUES (2)", "Ok")]).await;
    check(&mut hanging, &[("COMMIT", "Refused"), ("SELECT * FROM t", "[[Integer(2)]]")]).await;
}

#[tokio::test]
async fn a_statement_begins_again_with_its_settings_and_counters_but_not_with_temporary_tables() {
    let (network, [mut first, mut second]) = two_containers().await;
    network.faults.lock().has_no_lock = true;
    let other = [("INSERT INTO t VALUES (0)", "Ok")];
    let before = [
        ("PRAGMA recursive_triggers = ON", "Ok"),
        ("PRAGMA case_sensitive_like = ON", "Ok"),
        ("INSERT INTO t (rowid) VALUES (6), (7)", "Ok"),
    ];
    check(&mut first, &before).await;
    let after = [
        (
            "INSERT INTO t VALUES (last_insert_rowid() || changes() || ('a' LIKE 'A')) RETURNING a, rowid",
            r#"[[Text("720"), Integer(9)]]"#,
        ),
        ("SELECT changes(), total_changes()", "[[Integer(1), Integer(3)]]"),
        ("PRAGMA recursive_triggers", "Integer(1)"),
        ("CREATE TEMP TABLE mine (a)", "Ok"),
    ];
    network.race(check(&mut first, &after), check(&mut second, &other)).await;
    let lost = [("INSERT INTO t VALUES (1)", "Refused"), ("SELECT * FROM mine", "Closed")];
    network.race(check(&mut first, &lost), check(&mut second, &other)).await;
}

#[tokio::test]
async fn no_cache_outlives_a_restore() {
    let (network, [mut first, mut second]) = two_containers().await;
    let empty = network.backend.head().await.version;
    check(&mut first, &[("INSERT INTO t VALUES ('old')", "Ok")]).await;
    network.backend.restore(empty).await;
    // The file's change counter is then the same as the one that `first` has seen.
    check(&mut second, &[("INSERT INTO t VALUES ('new')", "Ok")]).await;
    check(&mut first, &[("SELECT * FROM t", r#"[[Text("new")]]"#)]).await;
}

#[tokio::test]
async fn a_script_streams_the_rows_of_a_query_and_never_repeats_them() {
    let (network, [mut writer, _]) = two_containers().await;
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n LIMIT 2000) INSERT INTO t SELECT zeroblob(3000) FROM n";
    check(&mut writer, &[(fill, "Ok")]).await;
    let blocks = Arc::new(Mutex::new(Vec::new()));
    let (counts, shared, runtime) = (blocks.clone(), network.clone(), Handle::current());
    let count = move |table: &Table| counts.lock().push(table.rows.len());
    run_script(&network.client(1 << 20), "SELECT * FROM t", count.clone()).await.unwrap();
    let whole = std::mem::take(&mut *blocks.lock());
    assert_eq!((whole.len(), whole.iter().sum::<usize>()), (6, 2000));

    let overwrite = move |table: &Table| {
        count(table);
        runtime.block_on(async {
            check(&mut Session::new(shared.client(1 << 20)), &[("UPDATE t SET a = randomblob(3000)", "Ok")])
                .await;
            shared.backend.collect().await;
        });
    };
    let error = run_script(&network.client(1 << 20), "SELECT * FROM t", overwrite).await.unwrap_err();
    assert!(error.to_string().contains("the rows are incomplete"), "{error}");
    assert!(blocks.lock().iter().sum::<usize>() < 2000);
}

#[tokio::test]
async fn the_inserts_of_a_script_keep_their_lines_their_rows_and_their_transaction() {
    let (network, [mut reader, _]) = two_containers().await;
    let inserts = "INSERT INTO t VALUES (1);\n".repeat(2500);
    for (script, expected, count) in [
        (format!("{inserts}INSERT INTO t VALUES (1, 2);\n{inserts}"), "line 2501: *changed nothing", 0),
        (format!("BEGIN;\n{inserts}"), "line 2501: *no COMMIT", 0),
        (format!("{inserts}INSERT INTO t VALUES (7) RETURNING a;\n{inserts}"), "Ok*[[Integer(7)]]", 5001),
        (
            format!("BEGIN;{inserts}COMMIT;\nBEGIN;{inserts}INSERT INTO u VALUES (1)"),
            "line 5002: *line 2501 stay",
            7501,
        ),
    ] {
        let rows = Arc::new(Mutex::new(String::new()));
        let shared = rows.clone();
        let on_rows = move |table: &Table| *shared.lock() = format!("{:?}", table.rows);
        let result = run_script(&network.client(1 << 20), &script, on_rows).await;
        let text = result.map_or_else(|error| error.to_string(), |()| format!("Ok {}", rows.lock()));
        assert!(expected.split('*').all(|part| text.contains(part)), "{text}");
        check(&mut reader, &[("SELECT count(*) FROM t", &format!("Integer({count})"))]).await;
    }
}

#[tokio::test]
async fn a_transaction_is_limited_and_a_scan_reads_ahead() {
    let (network, [mut writer, mut reader]) = two_containers().await;
    let cases = [
        ("BEGIN", "Ok"),
        ("INSERT INTO t VALUES (1)", "Ok"),
        ("INSERT INTO t VALUES (zeroblob(68000000))", "TooLarge"),
        ("COMMIT", "no transaction"),
        (
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n LIMIT 400) INSERT INTO t SELECT zeroblob(3000) FROM n",
            "Ok",
        ),
    ];
    check(&mut writer, &cases).await;
    let before = network.reads.load(Relaxed);
    check(&mut reader, &[("SELECT sum(length(a)) FROM t", "Integer(1200000)")]).await;
    assert!(network.reads.load(Relaxed) - before < 20);
}
