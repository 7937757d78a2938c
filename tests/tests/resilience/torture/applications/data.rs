//! The requests that write SQLite rows, blobs and messages, and the checks that none of the acknowledged ones is lost.
//!
//! Each request has a number of its own. The application `bank` has the database and the queue, and `album` the blobs.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use naru_sqlite_vfs::rusqlite::Connection;
use naru_tests::{applications::Guest, eventually_within, guest};

use super::deployment::Deployment;

const ACCOUNTS: u64 = 10;
const FIRST_BALANCE: u64 = 1000;
/// Each account has a page of its own, so a transfer that is applied in part changes the sum.
const SCHEMA: &str = "
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL, padding BLOB);
    CREATE TABLE transfers (id INTEGER PRIMARY KEY, source INTEGER, target INTEGER, amount INTEGER);
    CREATE INDEX by_source ON transfers (source, amount);
    CREATE TRIGGER transfer AFTER INSERT ON transfers BEGIN
        UPDATE accounts SET balance = balance - new.amount WHERE id = new.source;
        UPDATE accounts SET balance = balance + new.amount WHERE id = new.target;
    END;";
const PROJECT: &str =
    "migrations = 'migrations'\n[build]\ncommand = 'true'\noutput = 'bank.wasm'\n[[queues]]\nname = 'work'\n";
/// A message that a lost host had claimed is due again after the queue's timeout, and may need several attempts.
const DELIVERY_DEADLINE: Duration = Duration::from_mins(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    Transfer,
    Blob,
    Message,
}

/// The numbers of the acknowledged writes of all faults so far.
#[derive(Default)]
pub struct DataHistory {
    transfers: BTreeSet<u64>,
    blobs: BTreeSet<u64>,
    messages: BTreeSet<u64>,
}

/// Writes the project of `bank` into `dir`.
pub fn write_project(dir: &Path) {
    fs::create_dir_all(dir.join("migrations")).unwrap();
    fs::write(dir.join("naru.toml"), PROJECT).unwrap();
    fs::copy(guest("spin5"), dir.join("bank.wasm")).unwrap();
    let accounts: Vec<_> =
        (0..ACCOUNTS).map(|id| format!("({id}, {FIRST_BALANCE}, randomblob(3000))")).collect();
    let sql = format!("{SCHEMA} INSERT INTO accounts VALUES {};", accounts.join(", "));
    fs::write(dir.join("migrations/001_bank.sql"), sql).unwrap();
}

impl Write {
    pub fn application(self) -> &'static str {
        if self == Self::Blob { "album" } else { "bank" }
    }

    pub fn script(self, number: u64) -> String {
        match self {
            Self::Transfer => {
                let (source, target, amount) = (number % ACCOUNTS, number / ACCOUNTS % ACCOUNTS, number % 97);
                let insert = format!("INSERT INTO transfers VALUES ({number}, {source}, {target}, {amount})");
                let statements = if number.is_multiple_of(2) {
                    vec![&*insert]
                } else {
                    vec!["BEGIN IMMEDIATE", &insert, "COMMIT"]
                };
                format!(
                    "sqlite | open | default\nsqlite | query | {}",
                    statements.join("\nsqlite | query | ")
                )
            }
            Self::Blob => {
                format!("blob | photos | create\nblob | photos | put | {number} | @{}", blob_bytes(number))
            }
            // The message is a script, too, which the handler runs.
            Self::Message => {
                format!("fetch | http://queue.naru.internal/work | must | kv | default | set | {number} | 1")
            }
        }
    }

    /// Whether the response to [`Self::script`] acknowledges the write.
    pub fn is_acknowledged(self, response: &str) -> bool {
        if self == Self::Message { response.starts_with("202 ") } else { !response.contains("error: ") }
    }
}

/// Some blobs have several chunks.
fn blob_bytes(number: u64) -> u64 {
    number + if number.is_multiple_of(17) { 300_000 } else { 5000 }
}

impl DataHistory {
    /// Adds the acknowledged writes of one fault, and checks database and blobs. Returns the broken promises.
    pub async fn check(
        &mut self,
        deployment: &Deployment,
        written: impl Iterator<Item = (Write, u64)>,
    ) -> Vec<String> {
        for (write, number) in written {
            match write {
                Write::Transfer => self.transfers.insert(number),
                Write::Blob => self.blobs.insert(number),
                Write::Message => self.messages.insert(number),
            };
        }
        self.check_transfers(deployment)
            .err()
            .into_iter()
            .chain(self.check_blobs(deployment).await.err())
            .collect()
    }

    fn check_transfers(&self, deployment: &Deployment) -> Result<(), String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("bank.db");
        deployment.naru(&["db", "export", "--app", "bank", &file.display().to_string()]).ok();
        let database = Connection::open(file).unwrap();
        let text = |sql: &str| {
            let row = database.query_row(sql, [], |row| row.get::<_, String>(0));
            row.map_err(|error| format!("the export is damaged: {error}"))
        };
        let wrong_balances = format!(
            "SELECT '' || count(*) FROM accounts a WHERE balance != {FIRST_BALANCE}
             + (SELECT total(amount) FROM transfers WHERE target = a.id) - (SELECT total(amount) FROM transfers WHERE source = a.id)"
        );
        let sum = (ACCOUNTS * FIRST_BALANCE).to_string();
        for (sql, expected) in [
            ("PRAGMA integrity_check", "ok"),
            ("SELECT '' || sum(balance) FROM accounts", &sum),
            (&wrong_balances, "0"),
        ] {
            let found = text(sql)?;
            if found != expected {
                return Err(format!("the export has {found}, not {expected}, for {sql}"));
            }
        }
        none_lost(
            "transfers",
            &self.transfers,
            &text("SELECT coalesce(group_concat(id), '') FROM transfers")?,
        )
    }

    async fn check_blobs(&self, deployment: &Deployment) -> Result<(), String> {
        let album = client(deployment, "album");
        let names = album.try_call("blob | photos | list").await?;
        none_lost("blobs", &self.blobs, &names)?;
        // An object whose write was not acknowledged must be whole, too. The latest ones are those of this fault.
        let stored: Vec<_> = numbers(&names).into_iter().collect();
        let sample =
            stored.iter().rev().enumerate().filter(|(age, number)| *age < 100 || number.is_multiple_of(17));
        for batch in sample.map(|(_, number)| *number).collect::<Vec<_>>().chunks(50) {
            let script: Vec<_> =
                batch.iter().map(|number| format!("blob | photos | get | {number}")).collect();
            let expected: Vec<_> = batch.iter().map(|number| format!("@{}", blob_bytes(*number))).collect();
            let found = album.try_call(&script.join("\n")).await?;
            if found != expected.join("\n") {
                return Err(format!("the blobs {batch:?} are damaged: {found:.1000}"));
            }
        }
        Ok(())
    }

    /// Waits until the handler has recorded every accepted message.
    pub async fn wait_for_messages(&self, deployment: &Deployment) {
        let bank = client(deployment, "bank");
        eventually_within(DELIVERY_DEADLINE, "every accepted message arrives", async || {
            none_lost("messages", &self.messages, &bank.try_call("kv | default | keys").await?)
        })
        .await;
        let [transfers, blobs, messages] = [&self.transfers, &self.blobs, &self.messages].map(BTreeSet::len);
        println!("none lost of {transfers} transfers, {blobs} blobs and {messages} messages");
    }

    /// Sends a message that is still waiting in a snapshot which is saved now.
    pub fn send_delayed_message(&mut self, deployment: &Deployment) {
        deployment
            .naru(&[
                "queue",
                "send",
                "work",
                "must | kv | default | set | 0 | 1",
                "--app",
                "bank",
                "--delay",
                "20s",
            ])
            .ok();
        self.messages.insert(0);
    }
}

fn client(deployment: &Deployment, application: &str) -> Guest {
    Guest::at(&deployment.gateways()[0].to_string()).header("host", &format!("{application}.test"))
}

fn numbers(list: &str) -> BTreeSet<u64> {
    list.split(',').filter_map(|number| number.parse().ok()).collect()
}

/// `stored` is a list of numbers with commas.
fn none_lost(kind: &str, acknowledged: &BTreeSet<u64>, stored: &str) -> Result<(), String> {
    let found = numbers(stored);
    let lost: Vec<_> = acknowledged.difference(&found).collect();
    if lost.is_empty() {
        Ok(())
    } else {
        Err(format!("acknowledged {kind} are missing: {lost:?}; found {stored:.200}"))
    }
}
