//! A single server whose files get damaged.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use naru_tests::{Cluster, DEADLINE, eventually, eventually_within, sample};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

const QUERY: [&str; 5] = ["db", "sql", "--app", "shop", "SELECT item FROM orders"];
const GET: [&str; 4] = ["kv", "--store=default", "get", "greeting"];

/// A stopped cluster with data in all three stores.
fn stopped_cluster() -> Cluster {
    let mut cluster = Cluster::start();
    let seed = tempfile::NamedTempFile::new().unwrap();
    let database = naru_sqlite_vfs::rusqlite::Connection::open(seed.path()).unwrap();
    database.execute_batch("CREATE TABLE orders AS SELECT 'teapot' AS item").unwrap();
    drop(database);
    cluster.naru(&["db", "import", "--app", "shop", &seed.path().to_string_lossy()]).ok();
    cluster.naru(&["kv", "--store=default", "put", "greeting", "hello"]).ok();
    cluster.kubectl().run(&["create", "configmap", "menu", "--from-literal=drink=tea"]).ok();
    assert_eq!(cluster.stop(), 0);
    cluster
}

/// Runs a command that takes the data directory, and returns its output.
fn on_files(cluster: &Cluster, command: &str) -> String {
    let output = cluster.naru(&[command, "--data-dir", &cluster.data_dir().to_string_lossy()]);
    output.stdout + &output.stderr
}

/// The files in `dir` and below its subdirectory `server`, without the empty space of the reserves.
fn server_files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && path.iter().any(|name| name == "server") {
            found.extend(server_files(&path));
        } else if path.is_file() && !path.ends_with("reserve") {
            found.push(path);
        }
    }
    found.sort();
    found
}

#[test]
fn one_flipped_bit_in_each_file_heals_or_names_the_command_in_soak() {
    let (mut cluster, mut random) = (stopped_cluster(), StdRng::seed_from_u64(98));
    let (mut flipped, mut healed) = (0, 0);
    for path in server_files(&cluster.data_dir()) {
        // An earlier repair may have replaced the file.
        let mut bytes = fs::read(&path).unwrap_or_default();
        let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let Some(&at) = places.choose(&mut random) else { continue };
        println!("byte {at} of {}", path.display());
        bytes[at] ^= 1_u8 << random.random_range(0..8_u32);
        fs::write(&path, bytes).unwrap();
        flipped += 1;
        if on_files(&cluster, "doctor").contains("naru repair") {
            println!("{}", on_files(&cluster, "repair"));
        } else {
            healed += 1;
        }
        cluster.up();
        assert!(cluster.naru(&QUERY).ok().contains("teapot"));
        assert_eq!(cluster.naru(&GET).ok().trim(), "hello");
        assert_eq!(cluster.kubectl().field("configmap/menu", ".data.drink"), "tea");
        assert_eq!(cluster.stop(), 0);
    }
    assert!(flipped >= 30 && healed * 10 >= flipped * 9, "{healed} of {flipped} files healed");
}

#[test]
fn the_other_stores_work_until_one_with_lost_writes_is_repaired() {
    let mut cluster = stopped_cluster();
    fs::write(cluster.data_dir().join("server/store/data/log/0000000001.log"), "").unwrap();
    let command = format!("`naru repair --data-dir {}`", cluster.data_dir().display());
    let findings = on_files(&cluster, "doctor");
    assert!(findings.contains(&command), "{findings}");

    cluster.up();
    assert_eq!(cluster.naru(&GET).ok().trim(), "hello");
    cluster.naru(&QUERY).refused();
    let status = cluster.naru(&["status"]).stderr;
    assert!(status.contains("does not serve the data store") && status.contains(&command), "{status}");
    assert_eq!(cluster.stop(), 0);

    let report = on_files(&cluster, "repair");
    assert!(report.contains("the latest writes may be lost"), "{report}");
    cluster.up();
    assert!(cluster.naru(&QUERY).ok().contains("teapot"));
    let status = cluster.naru(&["status"]).stderr;
    assert!(status.contains("has replaced a damaged copy of the data store"), "{status}");
}

#[tokio::test]
async fn a_damaged_image_is_named_until_it_is_deployed_again() {
    let (mut cluster, hello) = (Cluster::start(), sample("hello"));
    let deploy = ["deploy", &hello.to_string_lossy(), "--name", "shop"];
    cluster.naru(&deploy).ok();
    assert_eq!(cluster.stop(), 0);
    let blobs = server_files(&cluster.data_dir().join("server/images"));
    for blob in &blobs {
        fs::File::options().write(true).open(blob).unwrap().write_all_at(b"damage", 100).unwrap();
    }
    let findings = on_files(&cluster, "doctor");
    assert!(findings.contains(&format!("{} is corrupted", blobs[0].display())), "{findings}");

    for blob in &blobs {
        fs::remove_file(blob).unwrap();
    }
    cluster.up();
    for is_lost in [true, false] {
        eventually("the status says whether an image is lost", async || {
            let status = cluster.naru(&["status"]).stderr;
            if status.contains("has lost the content of the image") == is_lost { Ok(()) } else { Err(status) }
        })
        .await;
        cluster.naru(&deploy).ok();
    }
}

#[tokio::test]
async fn a_running_server_repairs_a_flipped_bit_without_exiting_in_soak() {
    let mut cluster = stopped_cluster();
    cluster.up();
    let path = cluster.data_dir().join("server/store/data/state.redb");
    let (bytes, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(&path).unwrap());
    for (at, _) in bytes.windows(6).enumerate().filter(|(_, window)| window == b"teapot") {
        file.write_all_at(b"u", at as u64).unwrap();
    }
    // At the latest, a scrub finds it.
    eventually_within(DEADLINE * 5, "the server has repaired the store", async || {
        let (query, status) = (cluster.naru(&QUERY), cluster.naru(&["status"]).stderr);
        assert!(!query.stdout.contains("ueapot"), "a wrong result");
        let is_repaired = status.contains("has replaced a damaged copy of the data store");
        if is_repaired && query.stdout.contains("teapot") { Ok(()) } else { Err(status) }
    })
    .await;
    assert_eq!(cluster.stop(), 0);
}
