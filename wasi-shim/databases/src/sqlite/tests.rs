use std::{fs, path::Path, sync::Arc, time::Duration};

use naru_wasm_engine::MemoryAccount;
use naru_wasm_settings::{ContainerSettings, DataDir, Grant, Migration, SqliteSettings};
use tempfile::TempDir;

use super::{databases::Databases, job, session::SqliteSession};
use crate::{
    Reservation,
    pool::Pooled,
    testing::{Fixture, assert_contains, eventually},
};

const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

struct Container {
    fixture: Fixture,
    databases: Databases,
}

impl Container {
    async fn start(dir: &Path, migrations: &[&str]) -> Result<Self, String> {
        let migration = |(number, sql): (u8, &&str)| Migration {
            database: "default".into(),
            name: format!("{number}.sql"),
            sql: (*sql).into(),
        };
        let sqlite = SqliteSettings {
            dir: DataDir { path: dir.into(), is_temporary: false },
            labels: vec!["default".into(), "../other".into()],
            migrations: (1..).zip(migrations).map(migration).collect(),
        };
        let fixture = Fixture::with(ContainerSettings { sqlite, ..ContainerSettings::default() });
        Ok(Self { databases: Databases::new(&fixture.context).await.map_err(|error| error.0)?, fixture })
    }

    async fn with_table() -> (TempDir, Self) {
        let dir = TempDir::new().unwrap();
        let container = Self::start(dir.path(), &["CREATE TABLE t (a)"]).await.unwrap();
        (dir, container)
    }

    async fn open(&self) -> Pooled<SqliteSession> {
        self.databases.open("default", &Grant::All).await.unwrap()
    }

    /// Runs statements on one connection, and looks for a text in each result or error.
    async fn check(&self, cases: &[(&str, &str)]) {
        self.check_on(&mut *self.open().await, cases).await;
    }

    async fn check_on(&self, session: &mut SqliteSession, cases: &[(&str, &str)]) {
        for &(sql, expected) in cases {
            let memory = Reservation::new(&self.fixture.context.memory, 0).unwrap();
            let result =
                format!("{:?}", session.execute(sql.into(), vec![], memory).await.map(|result| result.rows));
            assert!(result.contains(expected), "{sql:.200}: expected {expected} in {result:.200}");
        }
    }
}

#[tokio::test]
async fn statements_reach_no_other_files_or_settings() {
    let (dir, container) = Container::with_table().await;
    let other = dir.path().join("other.db").display().to_string();
    let cases = [
        (&*format!("ATTACH '{other}' AS other"), "not authorized"),
        (&format!("ATTACH '' || '{other}' AS other"), "not authorized"),
        (&format!("VACUUM INTO '{other}'"), "authoriz"),
        ("SELECT load_extension('libc.so.6')", "not authorized"),
        ("SELECT fts3_tokenizer('simple')", "not authorized"),
        ("PRAGMA Hard_Heap_Limit = 1", "not authorized"),
        ("PRAGMA temp_store_directory = '/'", "not authorized"),
        ("PRAGMA writable_schema = ON", "not authorized"),
        ("PRAGMA journal_mode = WAL", "Ok"),
        ("PRAGMA journal_mode", "truncate"),
        (&"SELECT 1;".repeat(100_000), "only one statement"),
        ("DELETE FROM t\0 WHERE 0", "NUL"),
        ("VACUUM; -- A comment.", "Ok"),
        ("CREATE VIRTUAL TABLE words USING fts5(a)", "Ok"),
        ("INSERT INTO words VALUES ('one two')", "Ok"),
        ("SELECT * FROM words('two')", "one two"),
        ("ALTER TABLE t ADD b CHECK (instr(b, 'x'))", "Ok"),
        ("SELECT replace(trim('-ab-', '-'), 'a', instr('ab', 'b'))", "\"2b\""),
        ("SELECT json_array(json_patch('{}', '[1]'))", "\"[[1]]\""),
        ("SELECT json_patch('{', '')", "malformed JSON"),
    ];
    container.check(&cases).await;
    container.databases.open("../other", &Grant::All).await.unwrap();
    assert!(dir.path().join("%2E%2E%2Fother.db").exists() && !Path::new(&other).exists());
}

#[tokio::test]
async fn memory_stack_and_costly_functions_are_bounded() {
    let (_dir, container) = Container::with_table().await;
    let cases = [
        (&*format!("{NUMBERS} SELECT zeroblob(1000000) FROM n"), "OutOfMemory"),
        (&format!("{NUMBERS} SELECT i, printf('%9000d', i) FROM n ORDER BY -i"), "OutOfMemory"),
        (&format!("CREATE TEMP TABLE big AS {NUMBERS} SELECT zeroblob(9000) FROM n"), "OutOfMemory"),
        ("SELECT zeroblob(100000000)", "too big"),
        ("SELECT instr(zeroblob(2000000), zeroblob(1000000))", "too big"),
        ("SELECT 1", "Integer(1)"),
    ];
    container.check(&cases).await;
    assert_eq!(container.fixture.events(), ["DatabaseLimitExceeded"; 3]);

    let context = &container.fixture.context;
    let on_deep_stack = job::run(context, || {
        #[allow(clippy::large_stack_arrays, reason = "it stands for a deep recursion")]
        let frames = [0_u8; 3 << 20];
        std::hint::black_box(&frames);
        Ok(rusqlite::Connection::open_in_memory()?)
    });
    assert_contains(&format!("{:?}", on_deep_stack.await), "OutOfMemory");

    context.killed.cancel();
    eventually("all memory is returned", || context.memory.used() == 0).await;
}

#[tokio::test]
async fn a_cancelled_statement_stops_and_is_rolled_back() {
    let (_dir, container) = Container::with_table().await;
    let mut session = container.open().await;
    container.check_on(&mut session, &[("BEGIN", "Ok"), ("INSERT INTO t VALUES (1)", "Ok")]).await;
    let cpu = &container.fixture.context.cpu;
    let (endless, enough) =
        (format!("{NUMBERS} SELECT max(i) FROM n"), cpu.used() + Duration::from_millis(50));
    let cases = [(&*endless, "never returns")];
    tokio::select! {
        () = container.check_on(&mut session, &cases) => {}
        () = eventually("CPU time is charged", || cpu.used() > enough) => {}
    }
    container.check_on(&mut session, &[("COMMIT", "did not finish")]).await;
    container.check(&[("INSERT INTO t VALUES (2)", "Ok"), ("SELECT sum(a) FROM t", "Integer(2)")]).await;
}

#[tokio::test]
async fn the_next_user_of_the_pool_sees_no_state() {
    let (_dir, container) = Container::with_table().await;
    for (statement, probe, expected) in [
        ("BEGIN", "COMMIT", "no transaction"),
        ("CREATE TEMP TABLE mine (a)", "SELECT * FROM mine", "no such table"),
        ("CREATE VIEW temp.mine AS SELECT 1", "SELECT * FROM mine", "no such table"),
        ("ATTACH '' AS mine", "DETACH mine", "no such database"),
        ("PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys", "Integer(1)"),
        ("INSERT INTO t VALUES (1)", "SELECT last_insert_rowid() + changes()", "Integer(0)"),
    ] {
        container.check(&[(statement, "Ok")]).await;
        container.check(&[(probe, expected)]).await;
    }
}

#[tokio::test]
async fn a_transaction_is_not_queued_behind_those_that_wait_for_it() {
    let (_dir, container) = Container::with_table().await;
    let cases = [("BEGIN IMMEDIATE", "Ok"), ("INSERT INTO t SELECT count(*) FROM t", "Ok"), ("COMMIT", "Ok")];
    futures::future::join_all((0..8).map(|_| container.check(&cases))).await;
    container.check(&[("SELECT count(DISTINCT a) FROM t", "Integer(8)")]).await;
}

#[tokio::test]
async fn links_fifos_and_wal_files_are_not_opened() {
    let (victim, _container) = Container::with_table().await;
    let target = victim.path().join("default.db");
    let content = fs::read(&target).unwrap();
    let link = |path: &Path| std::os::unix::fs::symlink(&target, path).unwrap();
    let fifo = |path: &Path| rustix::fs::mkfifoat(rustix::fs::CWD, path, 0o600.into()).unwrap();
    let in_wal_mode =
        |path: &Path| fs::write(path, [&content[..18], &[2, 2], &content[20..]].concat()).unwrap();
    for (name, plant) in [
        ("default.db", &link as &dyn Fn(&Path)),
        ("default.db", &fifo),
        ("default.db", &in_wal_mode),
        ("default.db-journal", &link),
        ("default.db-journal", &fifo),
    ] {
        let dir = TempDir::new().unwrap();
        if name != "default.db" {
            fs::write(dir.path().join("default.db"), &content).unwrap();
        }
        plant(&dir.path().join(name));
        let error = Container::start(dir.path(), &["", "DROP TABLE t"]).await.err().expect(name);
        assert_contains(&error, "regular files");
    }
    assert_eq!(fs::read(&target).unwrap(), content);
}

#[tokio::test]
async fn each_migration_is_applied_once_and_completely() {
    let dir = TempDir::new().unwrap();
    let first = "CREATE TABLE t (a); INSERT INTO t VALUES (1)";
    let second = "BEGIN; INSERT INTO t VALUES (10); COMMIT;";
    for (ending, expected) in
        [("nonsense", "syntax error"), ("ROLLBACK", "authorized"), ("ATTACH 'a' AS a", "authorized")]
    {
        let error =
            Container::start(dir.path(), &[first, &format!("{second} {ending}")]).await.err().unwrap();
        assert_contains(&error, "cannot apply the migration 2.sql");
        assert_contains(&error, expected);
    }
    let both = [first, second];
    for replica in futures::future::join_all((0..2).map(|_| Container::start(dir.path(), &both))).await {
        replica.unwrap().check(&[("SELECT sum(a) FROM t", "Integer(11)")]).await;
    }
}

#[tokio::test]
async fn a_write_whose_result_exceeds_the_memory_is_rolled_back() {
    let (_dir, container) = Container::with_table().await;
    let mut session = container.open().await;
    // The result is charged to an account of its own, so that SQLite itself does not run out of memory first.
    let memory = Reservation::new(&Arc::new(MemoryAccount::new(1 << 20)), 0).unwrap();
    let insert = "INSERT INTO t VALUES (1), (2), (3) RETURNING zeroblob(600000)";
    assert!(session.execute(insert.into(), vec![], memory).await.is_err());
    container.check_on(&mut session, &[("SELECT count(*) FROM t", "Integer(0)")]).await;
}
