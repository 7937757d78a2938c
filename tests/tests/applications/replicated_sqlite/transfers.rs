//! Clients make transfers at once. None that was acknowledged is lost, none that failed is there, and reads are as fresh as
//! `docs/reference/wasm-databases.md` promises.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use naru_data_client::{Error, databases::DatabaseOperation};
use naru_sqlite_vfs::{Freshness, Intent, Session, Table, VfsError, rusqlite::types::Value};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::store::{Defect, Faults, Network};

/// Each account has a page of its own. `earlier` is the number of transfers that a transaction has seen.
const SCHEMA: &str = "
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, padding);
    INSERT INTO accounts VALUES (0, 0, zeroblob(3000)), (1, 0, zeroblob(3000)), (2, 0, zeroblob(3000)), (3, 0, zeroblob(3000));
    CREATE TABLE transfers (id INTEGER PRIMARY KEY, earlier, padding DEFAULT (zeroblob(200)));
    CREATE INDEX by_earlier ON transfers (earlier);
    CREATE TRIGGER transfer AFTER INSERT ON transfers BEGIN
        UPDATE accounts SET balance = balance - new.id WHERE id = new.id % 4;
        UPDATE accounts SET balance = balance + new.id WHERE id = new.id / 4 % 4;
    END";
const COUNT: &str = "SELECT count(*) FROM transfers";
/// Queries that return 0, with the promise that is broken otherwise.
const INVARIANTS: [(&str, &str); 3] = [
    ("SELECT sum(balance) FROM accounts", "the sum has changed"),
    ("SELECT count(*) - count(DISTINCT earlier) FROM transfers", "two transfers have seen the same state"),
    (
        "SELECT count(*) FROM accounts a WHERE balance != (SELECT total(t.id * ((t.id / 4 % 4 = a.id) - (t.id % 4 = a.id))) FROM transfers t)",
        "a balance does not match the transfers",
    ),
];

/// The clients' knowledge. Its methods fail with the promise that is broken.
struct Bank {
    network: Arc<Network>,
    ledger: Mutex<Ledger>,
}

#[derive(Default)]
struct Ledger {
    last_id: i64,
    /// In the order of their acknowledgements.
    acknowledged: Vec<i64>,
    unknown: BTreeSet<i64>,
}

fn integers(table: &Table) -> Vec<i64> {
    let integer = |value: &Value| if let Value::Integer(number) = value { *number } else { i64::MIN };
    table.rows.iter().flatten().map(integer).collect()
}

/// `None` after an error that faults or other clients explain.
fn tolerate<T>(result: Result<T, VfsError>) -> Result<Option<T>, String> {
    use VfsError::{Busy, Outdated, Refused, Replaced, Store};
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Busy | Refused | Outdated | Replaced) => Ok(None),
        Err(Store(Error::Unavailable(_) | Error::Expired(_) | Error::OutcomeUnknown)) => Ok(None),
        Err(error) => Err(format!("a statement has failed: {error}")),
    }
}

async fn insert(session: &mut Session, id: i64, begin: Option<&str>) -> Result<Table, VfsError> {
    let Some(begin) = begin else {
        return session.query(&format!("INSERT INTO transfers (id, earlier) VALUES ({id}, ({COUNT}))")).await;
    };
    session.query(begin).await?;
    let earlier = integers(&session.query(COUNT).await?)[0];
    session.query(&format!("INSERT INTO transfers (id, earlier) VALUES ({id}, {earlier})")).await?;
    session.query("COMMIT").await
}

/// Replaces `known` with the transfers that a read has. Returns whether the next read may share its confirmation.
async fn check_read(session: &mut Session, known: &mut Vec<i64>, may_share: bool) -> Result<bool, String> {
    let intent = if may_share { Intent::SharedRead } else { Intent::Read };
    let read =
        session.execute(intent, |connection| Table::query(connection, "SELECT id FROM transfers")).await;
    let Some(table) = tolerate(read.and_then(|table| Ok(table?)))? else { return Ok(false) };
    let present = integers(&table);
    if let Some(id) = known.iter().find(|id| !present.contains(id)) {
        return Err(format!("a request has heard of the transfer {id}, and does not see it"));
    }
    *known = present;
    Ok(session.freshness() != Freshness::Unknown)
}

impl Bank {
    async fn open(seed: u64) -> Self {
        let network = Network::new(seed);
        naru_sqlite_vfs::run_script(&network.client(0), SCHEMA, |_| ()).await.unwrap();
        Self { network, ledger: Mutex::default() }
    }

    /// One statement, or a transaction that starts with `begin`. Returns its id, if it is acknowledged.
    async fn transfer(&self, session: &mut Session, begin: Option<&str>) -> Result<Option<i64>, String> {
        let id = {
            let mut ledger = self.ledger.lock();
            ledger.last_id += 1;
            ledger.last_id
        };
        let result = insert(session, id, begin).await;
        match &result {
            Ok(_) => self.ledger.lock().acknowledged.push(id),
            Err(VfsError::Store(Error::OutcomeUnknown)) => _ = self.ledger.lock().unknown.insert(id),
            Err(_) => {}
        }
        if session.is_in_transaction() {
            session.query("ROLLBACK").await.unwrap();
        }
        Ok(tolerate(result)?.map(|_| id))
    }

    /// Looks for the latest acknowledged transfer, by a read or by a write that changes no page.
    async fn check_freshness(&self, session: &mut Session, as_write: bool) -> Result<(), String> {
        let Some(id) = self.ledger.lock().acknowledged.last().copied() else { return Ok(()) };
        let sql = if as_write {
            format!("UPDATE transfers SET padding = padding WHERE id = {id} RETURNING ({})", INVARIANTS[0].0)
        } else {
            format!("SELECT ({}) FROM transfers WHERE id = {id}", INVARIANTS[0].0)
        };
        match tolerate(session.query(&sql).await)? {
            Some(table) if integers(&table) != [0] => Err(format!("a stale or torn read of {id}: {table:?}")),
            _ => Ok(()),
        }
    }

    /// A request that reads, writes and reads on. Each read must have all that was acknowledged before the request's last input,
    /// its own writes, and all that an earlier read had. `shares_after_input` breaks the rule for sharing.
    async fn check_request(
        &self,
        session: &mut Session,
        input: impl Future<Output = ()>,
        shares_after_input: bool,
    ) -> Result<(), String> {
        let acknowledged = || self.ledger.lock().acknowledged.clone();
        let mut known = acknowledged();
        let mut may_share = check_read(session, &mut known, false).await?;
        may_share = check_read(session, &mut known, may_share).await?;
        input.await;
        known.extend(acknowledged());
        check_read(session, &mut known, may_share && shares_after_input).await?;

        // Here the commit is the confirmation.
        known.extend(acknowledged());
        let own = self.transfer(session, None).await?;
        known.extend(own);
        let may_share = own.is_some() && session.freshness() == Freshness::Confirmed;
        check_read(session, &mut known, may_share).await.map(drop)
    }

    async fn work(&self, session: &mut Session, seed: u64, steps: usize) -> Result<(), String> {
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..steps {
            match random.random_range(0..10) {
                0 => _ = self.transfer(session, Some("BEGIN")).await?,
                1 => _ = self.transfer(session, Some("BEGIN IMMEDIATE")).await?,
                2..6 => self.check_freshness(session, random.random()).await?,
                6 => self.check_request(session, tokio::task::yield_now(), false).await?,
                _ => _ = self.transfer(session, None).await?,
            }
        }
        Ok(())
    }

    /// Checks the head while no client works. Returns its transfers.
    async fn audit(&self) -> Result<Vec<i64>, String> {
        self.network.deliver_delayed().await;
        let head = self.network.backend.head().await;
        let export = self.network.backend.export(head.version, head.page_count).await?;
        let query = |sql: &str| integers(&Table::query(&export.connection, sql).unwrap());
        let (present, ledger) = (query("SELECT id FROM transfers ORDER BY id"), self.ledger.lock());
        if let Some(id) = ledger.acknowledged.iter().find(|&id| !present.contains(id)) {
            return Err(format!("the acknowledged transfer {id} is lost"));
        }
        if let Some(id) =
            present.iter().find(|&id| !ledger.acknowledged.contains(id) && !ledger.unknown.contains(id))
        {
            return Err(format!("the failed transfer {id} is there"));
        }
        match INVARIANTS.into_iter().find(|(sql, _)| query(sql) != [0]) {
            Some((_, promise)) => Err(promise.into()),
            None => Ok(present),
        }
    }
}

/// Three containers with three sessions each, which stay open across a restore.
async fn simulate(seed: u64, steps: usize) -> Result<(), String> {
    let bank = Bank::open(seed).await;
    let (network, backend) = (&bank.network, &bank.network.backend);
    *network.faults.lock() = Faults { are_random: true, has_no_lock: seed % 2 == 1, defect: None };
    let clients = [1 << 20, 1 << 20, 1000].map(|cache_bytes| network.client(cache_bytes));
    let mut sessions: Vec<_> = (0..9).map(|index| Session::new(clients[index % 3].clone())).collect();
    let mut restore_point = None;
    for round in 0..3 {
        let seeds = seed * 100 + round * 10..;
        let working = sessions.iter_mut().zip(seeds).map(|(session, seed)| bank.work(session, seed, steps));
        join_all(working).await.into_iter().collect::<Result<(), _>>()?;
        let present = bank.audit().await?;
        if let Some((version, transfers)) = restore_point.take() {
            backend.restore(version).await;
            let mut ledger = bank.ledger.lock();
            (ledger.acknowledged, ledger.unknown) = (transfers, BTreeSet::new());
        } else if round == 0 {
            assert!(present.len() > steps, "seed {seed}: only {} transfers have succeeded", present.len());
            backend.execute(DatabaseOperation::Mark("round".into())).await.unwrap();
            restore_point = Some((backend.head().await.version, present));
        }
    }
    Ok(())
}

/// One client's commit is overtaken by another's.
async fn overtake(
    defect: impl FnOnce(Defect) -> Option<Defect>,
    keeps_connections: bool,
) -> Result<(), String> {
    let bank = Bank::open(0).await;
    let defect = defect(Defect::StaleHead(bank.network.backend.head().await));
    *bank.network.faults.lock() = Faults { are_random: false, has_no_lock: true, defect };
    let [mut first, mut second] = [(); 2].map(|()| Session::new(bank.network.client(1 << 20)));
    if keeps_connections {
        first.keep_connection_after_refusals();
    }
    let results = bank.network.race(bank.transfer(&mut first, None), bank.transfer(&mut second, None)).await;
    results.0.and(results.1)?;
    assert_eq!(bank.audit().await?, [1, 2]);
    bank.check_freshness(&mut second, false).await
}

/// A request hears of another client's transfer.
async fn hear(shares_after_input: bool) -> Result<(), String> {
    let bank = Bank::open(0).await;
    let [mut reader, mut writer] = [(); 2].map(|()| Session::new(bank.network.client(1 << 20)));
    let input = async { assert_eq!(bank.transfer(&mut writer, None).await, Ok(Some(1))) };
    bank.check_request(&mut reader, input, shares_after_input).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_survive_faults_with_and_without_the_lock() {
    for seed in 0..2 {
        assert_eq!(simulate(seed, 12).await, Ok(()), "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_survive_faults_in_soak() {
    for seed in 2..22 {
        assert_eq!(simulate(seed, 30).await, Ok(()), "seed {seed}");
    }
}

#[tokio::test]
async fn the_checks_of_transfers_catch_each_broken_variant() {
    assert_eq!(overtake(|_| None, false).await, Ok(()));
    assert_eq!(hear(false).await, Ok(()));
    for (result, expected) in [
        (hear(true).await, "has heard of the transfer 1"),
        (overtake(|_| Some(Defect::NoParentCheck), false).await, "transfer 2 is lost"),
        (overtake(|_| Some(Defect::DroppedCommits), false).await, "is lost"),
        (overtake(Some, false).await, "stale or torn read"),
        (overtake(|_| None, true).await, "UNIQUE constraint failed"),
    ] {
        assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{expected}: {result:?}");
    }
}
