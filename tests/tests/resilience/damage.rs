//! Servers whose disks return wrong data.

use naru_tests::{
    damage::{STORES, flip_bits, wait_until_healed},
    eventually,
    hosts::Host,
    members::three_members,
};

/// Repeats a command, which may meet an election, until it succeeds. Returns its output.
async fn naru(host: &Host, args: &[&str]) -> String {
    eventually(&format!("naru {} {} succeeds", args[0], args[1]), async || {
        let output = host.naru(args);
        if output.code == 0 { Ok(output.stdout) } else { Err(output.stderr) }
    })
    .await
}

async fn key_value_leader(hosts: &[Host]) -> usize {
    let leads = |host: &Host| {
        let metrics = host.kubectl().run(&["get", "--raw", "/metrics"]).stdout;
        metrics.contains(r#"naru_store_is_leader{store="keyvalue"} 1"#)
    };
    eventually("the key-value store has a leader", async || hosts.iter().position(leads).ok_or("none")).await
}

#[tokio::test]
async fn one_damaged_server_heals_by_itself_and_two_stop_that_store() {
    const QUERY: [&str; 5] = ["db", "sql", "--app", "shop", "SELECT item FROM orders"];
    let (_network, mut hosts) = three_members().await;
    let seed = hosts[0].dir().join("seed.db");
    let database = naru_sqlite_vfs::rusqlite::Connection::open(&seed).unwrap();
    database.execute_batch("CREATE TABLE orders AS SELECT 'teapot' AS item").unwrap();
    drop(database);
    naru(&hosts[0], &["db", "import", "--app", "shop", &seed.to_string_lossy()]).await;
    naru(&hosts[0], &["kv", "--store=default", "put", "greeting", "hello"]).await;
    for host in &hosts {
        naru(host, &QUERY).await;
        naru(host, &["kv", "--store=default", "get", "greeting"]).await;
    }

    // A leader reads its log from the disk for a member that has missed more than it keeps in memory.
    hosts[2].kill("server");
    for _ in 0..7 {
        naru(&hosts[0], &["kv", "--store=default", "put", "large", &"x".repeat(100_000)]).await;
    }
    let victim = key_value_leader(&hosts[..2]).await;
    // It finds the damage of the other stores when it restarts.
    for store in STORES {
        flip_bits(&hosts[victim], store);
    }
    hosts[2].start_again("server");
    wait_until_healed(&hosts[victim], &STORES).await;
    hosts[2].server_is_ready().await;

    // Each majority needs the healed server now.
    hosts[1 - victim].kill("server");
    assert!(naru(&hosts[victim], &QUERY).await.contains("teapot"));
    assert_eq!(naru(&hosts[victim], &["kv", "--store=default", "get", "greeting"]).await.trim(), "hello");

    hosts[victim].kill("server");
    for host in &mut hosts[..2] {
        flip_bits(host, "data");
        host.start_again("server");
        host.server_is_ready().await;
    }
    eventually("the status names both servers", async || {
        let status = hosts[2].naru(&["status"]).stderr;
        let is_named =
            |host: &Host| status.contains(&format!("{} has a damaged copy of the data store", host.name));
        if hosts[..2].iter().all(is_named) { Ok(()) } else { Err(status) }
    })
    .await;
    naru(&hosts[0], &["kv", "--store=default", "put", "greeting", "the other stores work"]).await;
}
