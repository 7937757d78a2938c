//! Finds the deleted files that a container holds open, whichever capability has opened them.

use std::time::Instant;

use naru_files::deleted_files::{HeldDir, HeldFile};
use naru_worker_protocol::{DeletedFile, MAX_DELETED_FILES};
use parking_lot::Mutex;

/// A scan is reused for this multiple of its duration. It reads the descriptors of all containers, of which there can be thousands.
const REUSE_FACTOR: u32 = 20;

/// The files that were in one of `dirs`. Blocks.
pub fn below(dirs: &[HeldDir]) -> Vec<DeletedFile> {
    static LAST_SCAN: Mutex<Option<(Instant, Vec<HeldFile>)>> = Mutex::new(None);
    let mut last_scan = LAST_SCAN.lock();
    last_scan.take_if(|(expires_at, _)| *expires_at <= Instant::now());
    let (_, files) = last_scan.get_or_insert_with(|| {
        let start = Instant::now();
        let files = HeldFile::all();
        (Instant::now() + start.elapsed() * REUSE_FACTOR, files)
    });
    let describe =
        |file: &HeldFile| Some(DeletedFile { dir: file.dir_among(dirs)?.id, id: file.id, bytes: file.bytes });
    files.iter().filter_map(describe).take(MAX_DELETED_FILES).collect()
}
