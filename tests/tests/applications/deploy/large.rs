//! Migrations and statements that are large, or take long.

use std::io::{BufRead as _, BufReader};

use naru_tests::applications::assert_matches;

use super::*;

const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";
const COLUMNS: &str = "SELECT group_concat(name) FROM pragma_table_info('events')";

/// Adds a migration, and returns the command that deploys it with little memory.
fn add_migration(shop: &Fixture, name: &str, sql: &str) -> String {
    let dir = shop.cluster.temp_dir().join("migrations");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join(name), sql).unwrap();
    let (file, dir) = (guest("spin5"), dir.display());
    format!("deploy {} --name shop --replicas 2 --memory 64Mi --migrations {dir}", file.display())
}

/// Returns the URL.
fn deploy_events(shop: &Fixture, megabytes: usize) -> String {
    let url =
        shop.url(&add_migration(shop, "1.sql", "CREATE TABLE events (id INTEGER PRIMARY KEY, kind, body)"));
    let rows = megabytes * 1000;
    sql(
        shop,
        &format!("{NUMBERS} INSERT INTO events SELECT i, 'click', randomblob(990) FROM n LIMIT {rows}"),
    );
    url
}

/// Returns the output of a command that succeeds, however long it takes.
fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn sql(shop: &Fixture, statements: &str) -> String {
    succeed(shop.command("db sql --app shop").arg(statements))
}

async fn query(url: &str, sql: &str) -> String {
    call(url, &format!("sqlite | open | default\nsqlite | query | {sql}")).await
}

#[tokio::test]
async fn a_long_migration_shows_its_progress_refuses_only_writers_and_can_be_withdrawn() {
    let shop = Fixture::start();
    let url = deploy_events(&shop, 2);
    let endless = format!("ALTER TABLE events DROP COLUMN kind; {NUMBERS} SELECT count(*) FROM n");
    let mut deploying = shop.spawn(&format!("{} --cpu 200m", add_migration(&shop, "2.sql", &endless)));
    let mut lines = BufReader::new(deploying.stderr.take().unwrap()).lines().map(Result::unwrap);
    let progress = lines.find(|line| line.contains("MB changed")).unwrap();
    assert_matches(&progress, "naru: changing the database for * s: *(the migration 2.sql)");

    let (insert, unchanged) = ("INSERT INTO events (kind) VALUES ('late')", "ok\nText(\"id,kind,body\")");
    assert_matches(&query(&url, insert).await, "*database is locked: *a migration*shop/default*");
    assert_eq!(query(&url, COLUMNS).await, unchanged);

    shop.naru("rollback shop").ok();
    assert!(!deploying.wait().unwrap().success());
    eventually("writes work again", async || {
        let response = query(&url, insert).await;
        if response == "ok" { Ok(()) } else { Err(response) }
    })
    .await;
    assert_eq!(query(&url, COLUMNS).await, unchanged);
}

#[tokio::test]
async fn a_table_of_400_mb_is_rebuilt_in_soak() {
    let shop = Fixture::start();
    let url = deploy_events(&shop, 400);
    let summary = "SELECT count(*), sum(id * unicode(hex(substr(body, -1)))) FROM events";
    let before = sql(&shop, summary);
    let rebuild = "CREATE TABLE new (id INTEGER PRIMARY KEY, kind, body NOT NULL, seen);
        INSERT INTO new (id, kind, body) SELECT * FROM events; DROP TABLE events; ALTER TABLE new RENAME TO events;
        ALTER TABLE events DROP COLUMN kind; CREATE INDEX by_start ON events (substr(body, 1, 200))";
    succeed(&mut shop.command(&add_migration(&shop, "2.sql", rebuild)));
    assert_eq!(query(&url, COLUMNS).await, "ok\nText(\"id,body,seen\")");

    let after = sql(
        &shop,
        &format!("VACUUM; BEGIN IMMEDIATE; PRAGMA freelist_count; PRAGMA integrity_check; {summary}; END"),
    );
    assert_eq!(after, format!("0\nok\n{before}"));
}
