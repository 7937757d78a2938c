//! Batches, and the requests that calls send to the data store.

use futures::future::join_all;

use super::*;
use crate::sqlite::types::BatchStatement;

const TABLE: &str = "CREATE TABLE t (a UNIQUE)";
const COUNT: &str = "SELECT count(*) FROM t";

impl FakeStore {
    /// The names of the operations since the last call. Nobody waits for an `Unlock`, and a slow writer renews its lock.
    fn take_operations(&self) -> Vec<String> {
        let name =
            |operation| format!("{operation:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        let mut names: Vec<String> = self.operations.lock().drain(..).map(name).collect();
        names.retain(|name| name != "Unlock");
        names.dedup_by(|next, previous| next == previous && next == "Lock");
        names
    }
}

impl Container {
    /// The results or the error of a batch with the statements between the semicolons.
    async fn batch(&self, session: &mut SqliteSession, script: &str) -> String {
        let statements = script.split(';').map(|sql| BatchStatement { sql: sql.into(), parameters: vec![] });
        let memory = Reservation::new(&self.fixture.context.memory, 0).unwrap();
        format!("{:?}", session.batch(statements.collect(), memory).await)
    }

    async fn check_shared(&self, session: &mut SqliteSession, sql: &str, expected: &str) {
        let memory = Reservation::new(&self.fixture.context.memory, 0).unwrap();
        assert_contains(&format!("{:?}", session.execute(sql.into(), vec![], memory, true).await), expected);
    }
}

#[tokio::test]
async fn a_page_takes_one_request_and_a_write_two_also_after_another_replicas_write() {
    let store = FakeStore::new();
    let (own, other) =
        (Container::replica(&store, &[TABLE]).await.unwrap(), Container::replica(&store, &[]).await.unwrap());
    let mut session = own.open().await;
    let write_elsewhere = async || {
        other.check(&[("INSERT INTO t VALUES (NULL)", "Ok")]).await;
        store.take_operations();
    };

    write_elsewhere().await;
    own.check(&[(COUNT, "Integer(1)")]).await;
    for _ in 1..10 {
        own.check_shared(&mut session, COUNT, "Integer(1)").await;
    }
    assert_eq!(store.take_operations(), ["Begin"]);

    write_elsewhere().await;
    own.check_shared(&mut session, "INSERT INTO t VALUES (1)", "Ok").await;
    own.check_shared(&mut session, COUNT, "Integer(3)").await;
    assert_eq!(store.take_operations(), ["Lock", "Commit"]);

    write_elsewhere().await;
    assert_contains(
        &own.batch(&mut session, &format!("INSERT INTO t VALUES (2); {COUNT}")).await,
        "Integer(5)",
    );
    assert_eq!(store.take_operations(), ["Lock", "Commit"]);

    // Neither a transaction nor a write that looks like a read shares a confirmation.
    write_elsewhere().await;
    own.check_shared(&mut session, COUNT, "Integer(5)").await;
    for (sql, expected) in [("BEGIN", "Ok"), (COUNT, "Integer(6)"), ("COMMIT", "Ok")] {
        own.check_shared(&mut session, sql, expected).await;
    }
    write_elsewhere().await;
    own.check_shared(
        &mut session,
        &format!("WITH n AS ({COUNT}) INSERT INTO t SELECT * FROM n RETURNING a"),
        "Integer(7)",
    )
    .await;
}

#[tokio::test]
async fn a_batch_has_all_of_its_effects_or_none() {
    let (_dir, containers) = Container::both_with_table().await;
    for container in containers {
        let mut session = container.open().await;
        let first = "CREATE UNIQUE INDEX i ON t (a); CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED);
            INSERT INTO t VALUES (1), (2)";
        assert_contains(&container.batch(&mut session, first).await, "changes: 2, last_insert_rowid: 2");
        for (last, error) in [
            ("INSERT OR FAIL INTO t VALUES (4), (1)", "UNIQUE"),
            ("INSERT OR ROLLBACK INTO t VALUES (1)", "UNIQUE"),
            ("INSERT INTO child VALUES (9)", "FOREIGN KEY"),
            ("/**/ \u{feff}commit; nonsense", "nor begin or end one"),
            (&format!("{NUMBERS} SELECT zeroblob(1000000) FROM n"), "OutOfMemory"),
        ] {
            assert_contains(
                &container.batch(&mut session, &format!("INSERT INTO t VALUES (3); {last}")).await,
                error,
            );
            assert!(!session.status.is_in_transaction);
            container.check_on(&mut session, &[(COUNT, "Integer(2)")]).await;
        }
        container.check_on(&mut session, &[("BEGIN", "Ok"), ("DELETE FROM t", "Ok")]).await;
        assert_contains(&container.batch(&mut session, COUNT).await, "part of a transaction");
        container.check_on(&mut session, &[(COUNT, "Integer(0)"), ("ROLLBACK", "Ok")]).await;
    }
}

#[tokio::test]
async fn concurrent_batches_are_pipelined_and_return_no_results_without_their_commit() {
    let store = FakeStore::new();
    let container = Container::replica(&store, &[TABLE]).await.unwrap();
    let mut sessions = join_all((0..8).map(|_| container.open())).await;
    store.take_operations();
    let script = format!("INSERT INTO t {COUNT}; {COUNT}");
    let results = join_all(sessions.iter_mut().map(|session| container.batch(session, &script))).await;
    assert!(results.iter().all(|result| result.starts_with("Ok")), "{results:?}");
    container.check(&[("SELECT sum(a) FROM t", "Integer(28)")]).await;
    // Only writers that cannot build on unconfirmed commits request a confirmed lock.
    let is_confirmed = |operation: &_| matches!(operation, DatabaseOperation::Begin { lock: Some(_), .. });
    assert!(!store.operations.lock().iter().any(is_confirmed));

    *store.error.lock() = Some(Error::QuotaExceeded("full".into()));
    let results = join_all(sessions.iter_mut().map(|session| container.batch(session, &script))).await;
    assert!(results.iter().all(|result| result.starts_with("Err")), "{results:?}");
    container.check(&[(COUNT, "Integer(8)")]).await;
}
