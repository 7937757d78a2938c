//! `naru snapshot restore --data-dir`: makes a cluster's data directory.

use std::path::Path;

use tokio_util::sync::CancellationToken;

use super::{contents, source};
use crate::{args::RestoreArgs, output};

pub async fn restore(args: &RestoreArgs, dir: &Path, shutdown: &CancellationToken) -> anyhow::Result<()> {
    let snapshot = source::open(args, shutdown).await?;
    // An encrypted snapshot is checked chunk by chunk, which saves a second download.
    if !snapshot.is_encrypted() {
        source::verify(&snapshot, shutdown).await?;
    }
    let (what, target) = (format!("restoring {}", dir.display()), dir.to_owned());
    let restoring = source::read(&what, &snapshot, shutdown, move |snapshot, on_progress| {
        snapshot.restore(&target, on_progress)
    });
    let restored = restoring.await?;
    if restored.summary.contents.as_ref().is_none_or(|contents| !contents.omitted_claims.is_empty()) {
        eprintln!(
            "naru: warning: a volume that was imported or moved after this snapshot is now missing or out of date, and must \
             be imported again: see `naru status -A` once all hosts run"
        );
    }
    let keys = restored.encryption.map(|keys| format!(" --encryption-provider-config {}", keys.display()));
    let flags = format!("--data-dir {}{}", dir.display(), keys.unwrap_or_default());
    output::say(format_args!(
        "restored the cluster of {} (revision {})\n{}\n\
         start it with:\n  naru up {flags}\n\
         or, if it had several hosts:\n  naru server {flags} --listen ADDRESS:6443\n\
         add the other flags that it had, such as those for snapshots, and --alert-webhook unless this is a rehearsal",
        restored.summary.about.created,
        restored.summary.about.revision,
        contents::describe(restored.summary.contents.as_ref())
    ))
}
