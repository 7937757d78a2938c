use std::{
    collections::BTreeMap, convert::Infallible, fs, ops::ControlFlow, os::unix::fs::FileExt as _, path::Path,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use redb::{Database, TableDefinition};

use super::{BRANCH, Commit, Item, PAGE_BYTES, Pages, page_number, page_range};

const NAMES: TableDefinition<&[u8], &[u8]> = TableDefinition::new("names");
const NUMBERS: TableDefinition<u64, &[u8]> = TableDefinition::new("numbers");
const BLOCK: usize = PAGE_BYTES as usize;

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// Writes a file with one table and many outdated pages, and returns its rows. Long names give the tree three levels.
fn write_file(path: &Path, has_names: bool) -> Rows {
    let (database, mut random) = (Database::create(path).unwrap(), StdRng::seed_from_u64(1));
    let key = |number: u64| {
        if has_names { format!("{number:04}").repeat(100).into_bytes() } else { number.to_le_bytes().into() }
    };
    let mut rows = BTreeMap::new();
    for round in 0..6 {
        let mut transaction = database.begin_write().unwrap();
        transaction.set_quick_repair(true);
        for _ in 0..if round == 0 { 150 } else { 20 } {
            let (number, len) =
                (random.random_range(0..200_u64) * 7, [10, 10, 300, 900][random.random_range(0..4)]);
            let value = vec![b'a' + round; if number % 31 == 0 { 9000 } else { len }];
            let is_deletion = round > 0 && random.random_bool(0.5);
            match (has_names, is_deletion) {
                (true, true) => drop(transaction.open_table(NAMES).unwrap().remove(&*key(number)).unwrap()),
                (true, false) => {
                    drop(transaction.open_table(NAMES).unwrap().insert(&*key(number), &*value).unwrap());
                }
                (false, true) => drop(transaction.open_table(NUMBERS).unwrap().remove(number).unwrap()),
                (false, false) => {
                    drop(transaction.open_table(NUMBERS).unwrap().insert(number, &*value).unwrap());
                }
            }
            if is_deletion {
                rows.remove(&number)
            } else {
                rows.insert(number, value)
            };
        }
        transaction.commit().unwrap();
    }
    // As after a crash, the pages that the last commit has replaced are still allocated.
    let bytes = fs::read(path).unwrap();
    drop(database);
    fs::write(path, bytes).unwrap();
    rows.into_iter().map(|(number, value)| (key(number), value)).collect()
}

/// The rows that a walk finds, and the number of leaves that it had to search for.
fn read(path: &Path, has_names: bool) -> Option<(Rows, usize)> {
    let pages = Pages::open(path).unwrap();
    // The search for flipped bits would find none, and is slow.
    pages.budget.set(0);
    let table = [Commit::Current, Commit::Found].into_iter().find_map(|commit| {
        if has_names { pages.only_table(commit, "names") } else { pages.table(commit, "numbers") }
    })?;
    let mut rows = Rows::new();
    let ControlFlow::Continue(()) = pages.walk::<Infallible>(&table, |item| {
        if let Item::Row(key, value) = item {
            rows.push((key.to_vec(), value.to_vec()));
        }
        ControlFlow::Continue(())
    });
    if has_names {
        assert!(rows.iter().all(|(key, value)| pages.get(&table, key).unwrap() == *value));
    }
    Some((rows, table.unverified_leaves()))
}

#[test]
fn a_lost_block_costs_only_the_rows_of_one_leaf_and_brings_back_no_outdated_one() {
    for has_names in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.redb");
        let (written, mut searches) = (write_file(&path, has_names), 0);
        let (bytes, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(&path).unwrap());
        for (index, block) in bytes.chunks(BLOCK).enumerate().filter(|(_, block)| block[0] != 0) {
            let has = |text: &[u8]| memchr::memmem::find(block, text).is_some();
            file.write_all_at(&[0xaa; BLOCK], (index * BLOCK) as u64).unwrap();
            let found = read(&path, has_names);
            file.write_all_at(block, (index * BLOCK) as u64).unwrap();
            let Some((rows, unverified_leaves)) = found else {
                assert!(has(b"numbers"), "only a table without its definition is lost");
                continue;
            };
            searches += usize::from(unverified_leaves > 0);
            let (kept, lost): (Rows, Rows) = written.iter().cloned().partition(|row| rows.contains(row));
            assert!(rows == kept, "block {index} has brought back outdated rows");
            if index == 0 || block[0] == BRANCH {
                assert_eq!(lost.len(), 0, "block {index}");
            }
            assert!(lost.len() <= 1 || lost.iter().all(|(key, _)| has(key)), "block {index}");
        }
        assert!(searches >= if has_names { 2 } else { 1 }, "{searches}");
    }
}

#[test]
fn a_page_is_found_by_its_number() {
    for (offset, len) in [(4096, 4096), (4096 + 65536, 16384), (4096 + (4 << 30) + 8192, 8192)] {
        assert_eq!(page_range(page_number(offset, len)), (offset, len));
    }
}
