//! Damages the files of a server's stores, and waits until it has replaced them.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use crate::{DEADLINE, eventually_within, hosts::Host};

/// The stores, by their names in metrics.
pub const STORES: [&str; 3] = ["objects", "keyvalue", "data"];

/// Flips a bit in each used block of a store's state file and log. The server may be running.
pub fn flip_bits(host: &Host, store: &str) {
    let dir = store_dir(host, store);
    let log = fs::read_dir(dir.join("log")).expect("the store is in use").flatten().map(|entry| entry.path());
    for path in log.chain([dir.join("state.redb")]).filter(|path| path.exists()) {
        flip_in_each_block(&path).expect("the file is writable");
    }
}

/// Waits until `naru status` and the metrics say that the server has replaced its copies of `stores`, and deletes the old ones.
pub async fn wait_until_healed(host: &Host, stores: &[&str]) {
    // Damage that no request touches is found by a scrub, which rests for a minute or more.
    eventually_within(DEADLINE * 5, &format!("{} has healed", host.name), async || {
        let status = host.naru(&["status"]).stderr;
        let metrics = host.kubectl().run(&["get", "--raw", "/metrics", "--request-timeout=10s"]).stdout;
        let is_healed = |store: &&str| {
            status.contains(&format!("delete {}", store_dir(host, store).join("damaged").display()))
                && metrics.contains(&format!(r#"naru_store_damaged{{store="{store}",state="healed"}} 1"#))
        };
        if stores.iter().all(is_healed) { Ok(()) } else { Err(status + &host.log("server")) }
    })
    .await;
    for store in stores {
        fs::remove_dir_all(store_dir(host, store).join("damaged")).expect("the old copy was kept");
    }
}

fn store_dir(host: &Host, store: &str) -> PathBuf {
    let dir = host.dir().join("server/server/store");
    if store == "objects" { dir } else { dir.join(store) }
}

fn flip_in_each_block(path: &Path) -> std::io::Result<()> {
    const BLOCK: usize = 4096;
    let file = File::options().write(true).open(path)?;
    for (number, block) in fs::read(path)?.chunks(BLOCK).enumerate() {
        if let Some(at) = block.iter().position(|byte| *byte != 0) {
            file.write_all_at(&[block[at] ^ 1], (number * BLOCK + at) as u64)?;
        }
    }
    file.sync_all()
}
