//! Verifies the data directory of a stopped cluster or node: its stores, its images, and the small files that have a copy.

use std::path::Path;

use naru_store::{Remedy, Store, StoreFinding};

use super::finding::Finding;
use crate::identity_files;

const CHECK_DISK: &str = "check this disk";

/// Reads all of the stores' files. Blocks.
pub fn check(data_dir: &Path) -> Vec<Finding> {
    let mut findings = vec![small_files(data_dir)];
    match Store::verify(&data_dir.join("server/store")) {
        Ok(stores) => findings.extend(stores.iter().map(|finding| store(data_dir, finding))),
        Err(error) => findings.push(Finding::failed("stores", "they cannot be verified", error.to_string())),
    }
    findings.extend(images(&data_dir.join("server/images")));
    findings
}

fn images(dir: &Path) -> Option<Finding> {
    const CHECK: &str = "images";
    let finding = match naru_plane::damaged_blobs(dir).as_deref() {
        Ok([]) => Finding::ok(CHECK, "the cluster's images are intact"),
        Ok(paths) => Finding::warning(
            CHECK,
            summary(&paths.iter().map(|path| format!("{} is corrupted", path.display())).collect::<Vec<_>>()),
            format!(
                "delete such files and start the server, which gets them from the others, or else names the images in \
                 `naru status`; {CHECK_DISK}"
            ),
        ),
        Err(error) => Finding::warning(CHECK, format!("cannot read {}: {error}", dir.display()), CHECK_DISK),
    };
    dir.exists().then_some(finding)
}

/// The first of some problems, and the number of the others.
fn summary(problems: &[String]) -> String {
    match problems {
        [first, others @ ..] if !others.is_empty() => {
            format!("{first}, and there are {} more findings", others.len())
        }
        _ => problems.concat(),
    }
}

fn small_files(data_dir: &Path) -> Finding {
    const CHECK: &str = "identity files";
    let faults = identity_files::verify(data_dir);
    let details = faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    if faults.is_empty() {
        Finding::ok(CHECK, "keys, ids and settings are intact")
    } else if faults.iter().all(|fault| fault.is_repairable) {
        Finding::warning(CHECK, details, CHECK_DISK)
    } else {
        Finding::failed(
            CHECK,
            details,
            "copy the file from another server, or from a snapshot that you restore elsewhere",
        )
    }
}

fn store(data_dir: &Path, StoreFinding { store, problems, remedy }: &StoreFinding) -> Finding {
    let check = format!("store {}", store.label());
    let details = if problems.is_empty() { format!("{store} is intact") } else { summary(problems) };
    match remedy {
        Remedy::NotNeeded => Finding::ok(&check, details),
        Remedy::NextStart => Finding::warning(
            &check,
            details,
            format!("nothing is lost, and the next start repairs it; {CHECK_DISK}"),
        ),
        Remedy::OtherMembers => Finding::warning(
            &check,
            details,
            format!("the next start gets a fresh copy from the other servers; {CHECK_DISK}"),
        ),
        Remedy::Command => Finding::failed(
            &check,
            details,
            format!(
                "writes may be lost: `naru repair --data-dir {}` saves all that is readable and lists what is lost",
                data_dir.display()
            ),
        ),
    }
}
