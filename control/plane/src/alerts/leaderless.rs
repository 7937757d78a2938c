//! The alert of a member that has no leader. It cannot tell a lost majority from its own isolation, so each sends its own.

use std::{path::PathBuf, time::Duration};

use jiff::Timestamp;
use naru_files::durable::{self, Flush};
use naru_health::{AlertLedger, AlertName};
use naru_store::Store;
use tokio::task::JoinHandle;

use super::webhook::{CHECK_EVERY, Webhook};

const LEDGER_FILE: &str = "alerts.json";
/// A stalled disk is one of the reasons for which a member has no leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

struct LedgerFile {
    path: PathBuf,
    /// The last write, if it has timed out.
    stalled: Option<JoinHandle<std::io::Result<()>>>,
}

/// Never returns. `own_url` is that of the member's API.
pub(crate) async fn report_missing_leader(store: Store, name: String, data_dir: PathBuf, own_url: String) {
    let mut file = LedgerFile { path: data_dir.join(LEDGER_FILE), stalled: None };
    let mut ledger = AlertLedger::parse(&std::fs::read_to_string(&file.path).unwrap_or_default());
    let problem = AlertName::NoLeader.of_host(&name).because(format!(
        "the server {name} has no leader: a majority of the servers is down, it is cut off from them, or its disk has stalled"
    ));
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let Some(webhook) = Webhook::stored(&store) else { continue };
        ledger.update((!store.has_leader()).then(|| problem.clone()).into_iter().collect(), Timestamp::now());
        file.save(&mut ledger).await;
        webhook.notify(&mut ledger, &own_url).await;
        file.save(&mut ledger).await;
    }
}

impl LedgerFile {
    async fn save(&mut self, ledger: &mut AlertLedger) {
        if !ledger.is_unsaved || self.stalled.as_ref().is_some_and(|write| !write.is_finished()) {
            return;
        }
        let (path, json) = (self.path.clone(), ledger.to_json());
        let mut write =
            tokio::task::spawn_blocking(move || durable::replace(&path, json, 0o600, Flush::ToDisk));
        match tokio::time::timeout(WRITE_TIMEOUT, &mut write).await {
            Ok(outcome) => ledger.is_unsaved = !matches!(outcome, Ok(Ok(()))),
            Err(_) => self.stalled = Some(write),
        }
    }
}
