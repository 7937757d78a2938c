//! `naru repair`: repairs the stores of a stopped single server, and prints what is lost.

use naru_host::repair_stores;
use naru_store::{Loss, Repaired, StoreKind};

use crate::{args::RepairArgs, output};

/// The number of lines in each list of findings. The store's report has them all.
const SHOWN_LINES: usize = 40;
/// The number of lost objects from which a restore is safer than writing them again.
const MANY_OBJECTS: u64 = 10;

pub async fn run(args: RepairArgs) -> anyhow::Result<()> {
    let repaired = repair_stores(args.data_dir).await?;
    if repaired.is_empty() {
        return output::say("the stores are intact, and nothing was changed");
    }
    repaired.iter().try_for_each(|store| output::say(describe(store)))?;
    output::say(next_step(&repaired))
}

/// A server starts with whatever was saved, and an application that finds no database begins a new one. So the advice must
/// come before the start.
fn next_step(repaired: &[Repaired]) -> &'static str {
    let has_unnamed_loss =
        |store: &Repaired| store.losses.iter().any(|loss| matches!(loss, Loss::State | Loss::UnnamedRows(_)));
    let has_lost_many = |store: &Repaired| {
        store.losses.iter().any(|loss| matches!(loss, Loss::Rows { lost: MANY_OBJECTS.., .. }))
    };
    let mut of_objects = repaired.iter().filter(|store| store.store == StoreKind::Objects);
    if of_objects.any(|store| has_unnamed_loss(store) || has_lost_many(store)) {
        "whole applications may be missing: check the disk, and restore the cluster from a snapshot instead of starting it, \
         since controllers delete what belongs to a lost object. Keep the damaged files until then"
    } else if repaired.iter().any(has_unnamed_loss) {
        "applications may have lost all their data, and would start with none: check the disk, start the server again, and \
         restore each with `naru snapshot restore --app`. Keep the damaged files until then"
    } else if repaired.iter().any(|store| !store.losses.is_empty()) {
        "check the disk, and start the server again. Keep the damaged files until you have restored what is lost"
    } else {
        "check the disk, and start the server again"
    }
}

fn describe(Repaired { store, problems, losses, old_files }: &Repaired) -> String {
    let outcome = if losses.is_empty() { "and nothing is lost" } else { "without what was unreadable" };
    let mut lines = vec![format!("repaired {store}, {outcome}")];
    for (label, found) in
        [("damage", problems.clone()), ("loss", losses.iter().map(ToString::to_string).collect())]
    {
        lines.extend(found.iter().take(SHOWN_LINES).map(|line| format!("  {label}: {line}")));
        if found.len() > SHOWN_LINES {
            lines.push(format!("  {label}: and {} more", found.len() - SHOWN_LINES));
        }
    }
    lines.push(format!("  the damaged files and the whole list (report.txt) are in {}", old_files.display()));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_without_bounds_leads_to_a_restore() {
        for (store, losses, expected) in [
            (
                StoreKind::Objects,
                vec![Loss::State],
                "restore the cluster from a snapshot instead of starting it",
            ),
            (StoreKind::Objects, vec![Loss::Rows { lost: 90, total: 400 }], "restore the cluster"),
            (StoreKind::Objects, vec![Loss::Rows { lost: 1, total: 400 }], "start the server again"),
            (StoreKind::Data, vec![Loss::LogEnd, Loss::State], "may have lost all their data"),
            (StoreKind::Data, vec![Loss::UnnamedRows(3)], "may have lost all their data"),
            (StoreKind::KeyValue, vec![Loss::LogEnd], "until you have restored what is lost"),
        ] {
            let repaired = Repaired { store, problems: Vec::new(), losses, old_files: "damaged".into() };
            let step = next_step(&[repaired]);
            assert!(step.contains(expected), "{step}");
        }
    }
}
