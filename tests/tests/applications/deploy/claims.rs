//! An application that has SQLite databases and blobs in a claim keeps them there, until its owner moves them.

use std::path::PathBuf;

use naru_sqlite_vfs::rusqlite::{Connection, config::DbConfig};
use naru_tests::guest;

use super::{Fixture, call};

const OPEN: &str = "sqlite | open | default\nsqlite | query | ";

#[tokio::test]
async fn a_claim_has_the_data_until_a_move_succeeds_and_never_afterwards() {
    let shop = Fixture::start();
    let kubectl = shop.cluster.kubectl();
    shop.cluster.import(&guest("spin5"), "notes:v1");
    kubectl.apply(
        "
apiVersion: naru.dev/v1alpha1
kind: Application
metadata: {name: notes, namespace: shop}
spec: {image: 'notes:v1', program: Stateless, storage: {sqlite: true, blobs: true}}
",
    );
    let command = |name: &str| format!("deploy {} --name notes", guest(name).display());
    let url = shop.url(&command("wasmcloud"));
    call(&url, "blob | c | create\nblob | c | put | a/b | kept").await;
    shop.naru("delete notes").ok();
    let deployed = shop.naru(&command("spin5"));
    assert!(
        deployed.stderr.contains("`naru db import --from-claim --app notes -n shop` moves"),
        "{deployed:?}"
    );
    deployed.ok();
    call(&url, &format!("{OPEN}CREATE TABLE notes AS SELECT 'before' AS text")).await;
    assert!(shop.naru("status notes").ok().contains("notes: its data is in a local volume of the node naru"));

    let volume =
        kubectl.run(&["get", "pvc/notes-data", "-n", "shop", "-o", "jsonpath={.spec.volumeName}"]).ok();
    let damaged = PathBuf::from(kubectl.field(&format!("pv/{volume}"), ".spec.local.path")).join("other.db");
    std::fs::write(&damaged, [7; 8192]).unwrap();
    let error = shop.naru("db import --from-claim --app notes").refused();
    assert!(error.contains("keeps its data in the claim notes-data") && error.contains("other"), "{error}");
    call(&url, &format!("{OPEN}INSERT INTO notes VALUES ('between')")).await;

    std::fs::remove_file(&damaged).unwrap();
    // As another program would leave it in a crash: the table is only in the WAL.
    let other = Connection::open(&damaged).unwrap();
    other.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).unwrap();
    other.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE logged AS SELECT 'in the log'").unwrap();
    drop(other);
    let moved = shop.naru("db import --from-claim --app notes");
    assert!(moved.stderr.contains("copied 2 SQLite databases and 1 blob;"), "{moved:?}");
    moved.ok();
    let select = ["db", "sql", "SELECT * FROM logged", "--app", "notes", "-n", "shop", "--database", "other"];
    assert!(shop.cluster.naru(&select).ok().contains("in the log"));
    call(&url, &format!("{OPEN}INSERT INTO notes VALUES ('after')")).await;

    assert!(
        shop.naru("delete notes").ok().contains("kept its SQLite databases and blobs and claim notes-data")
    );
    shop.url(&format!("{} --replicas 2", command("spin5")));
    let rows = call(&url, &format!("{OPEN}SELECT group_concat(text) FROM notes")).await;
    assert_eq!(rows, "ok\nText(\"before,between,after\")");
    shop.url(&command("wasmcloud"));
    assert_eq!(call(&url, "blob | c | get | a/b").await, "kept");
}
