//! The guide that moves an application's data to PostgreSQL, Redis and S3. The data is in `tests/projects/moving`.

use std::fs;

use futures::{StreamExt as _, stream};
use naru_data_client::{
    Id, Request,
    blobs::{BlobOperation, ObjectName},
    wire,
};
use naru_tests::{
    api::Api,
    applications::{Postgres, Redis, SeaweedFs},
    checkout,
    javascript::{Site, build_interpreter, copy_into},
    prepared,
    walkthrough::Walkthrough,
};
use serde_json::{Value, json};

use super::guides::{enter_project_with, guide, node_dir};

/// With the application's own keys, these fill more than one page of a listing.
const NUMBERED_KEYS: u32 = 1000;
const SECOND_TABLE: &str = r#"CREATE TABLE "Order Lines" (id bigserial PRIMARY KEY, "order" bigint REFERENCES orders,
    "größe" bigint, "isPaid" boolean, sent timestamptz, notes jsonb);"#;

/// The only changes to the page are the servers' addresses and passwords, and a second table.
#[tokio::test]
async fn the_guide_moves_all_data_to_postgresql_redis_and_s3() {
    naru_test_needs::root();
    naru_test_needs::programs(&["node", "npm", "python3", "pgloader", "psql", "aws"]);
    build_interpreter();
    let mut reader = Walkthrough::new(0);
    let user = ["--user", "shop", "on", ">PASSWORD", "~*", "+@all"];
    // The guide must not rely on the server's time zone.
    let zone = ["-F", "-c", "timezone=KST-9"];
    let (s3, redis, postgres) =
        tokio::join!(SeaweedFs::start(), Redis::start(&user), Postgres::start_with(&zone));
    deploy(&mut reader, &[redis.service("redis"), s3.server.service("s3", 8333)].concat()).await;
    let site = Site::at("http://shop.localhost:8800");
    site.get("/fill").await;
    let before = site.get("/dump").await;
    assert_eq!(before.lines().count(), 1020 + 16);
    assert!(before.contains(r#"{"name":"plain","expiration":4102444800,"metadata":{"name":"plain"}}"#));
    assert!(before.contains(r#""customMetadata":{"name":"plain"}"#));

    let (access_key, secret_key) = (SeaweedFs::ACCESS_KEY, SeaweedFs::SECRET_KEY);
    let variables = format!(
        "AWS_ACCESS_KEY_ID={access_key} AWS_SECRET_ACCESS_KEY={secret_key} AWS_DEFAULT_REGION=us-east-1"
    );
    reader.run(&format!("export {variables}; curl -fsS -X POST {}/", s3.bucket_url()), &[]).await;
    let page = guide("moving-data");
    let (moves, start) = page.split_once("## Start the application again").unwrap();
    let moves = moves
        .replace("receipt bytea\n);", &format!("receipt bytea\n);\n{SECOND_TABLE}"))
        .replace("postgres://shop:PASSWORD@db.example.com/shop", &postgres.url())
        .replace("redis.example.com", &redis.server.address.to_string())
        .replace("aws s3", &format!("aws --endpoint-url http://{} s3", s3.server.address))
        .replace("s3://shop", "s3://data");
    reader.follow(&moves).await;
    check_rows(&mut reader, &postgres).await;
    let numbers: Vec<_> = (0..NUMBERED_KEYS).map(|number| number.to_string()).collect();
    let command = format!("-n 1 MGET n{}", numbers.join(" n"));
    assert_eq!(redis.cli(&command.split(' ').collect::<Vec<_>>()), numbers.join("\n"));
    check_bad_input(&mut reader).await;

    // From here on, only the new servers have the data.
    reader.run("naru delete shop --data --yes", &[]).await;
    let start = start
        .replace("redis.example.com", "redis")
        .replace(r#"bucket = "shop""#, "bucket = 'data'\nendpoint = 'http://s3:8333'")
        .replace("ACCESS_KEY", access_key)
        .replace("SECRET_KEY", secret_key);
    reader.follow(&start).await;
    assert_eq!(site.get("/dump").await, before);
}

/// Starts a cluster with these Services and the application, and stores the numbered keys.
async fn deploy(reader: &mut Walkthrough, services: &str) {
    // In this mode, Services can route to the servers on loopback.
    enter_project_with(reader, "js", "--network loopback").await;
    copy_into(&checkout("tests/projects/moving"), &reader.home().join("release/shop"));
    reader.run(&format!("kubectl create --validate=false -f - <<<'{services}'; naru deploy"), &[]).await;
    prepared::save_modules(&node_dir(reader));
    let api = &Api::with(&reader.home().join(".naru/kubeconfig")).await;
    let set = |number: u32| async move {
        let path = format!("/apis/keyvalue.naru.dev/v1/namespaces/default/stores/shop/values?key=n{number}");
        api.put(&path, &json!(number)).await.expect(200);
    };
    stream::iter(0..NUMBERED_KEYS).for_each_concurrent(16, set).await;
}

/// Compares the rows and the sequences without the guide's script, and checks that the script finds differences.
async fn check_rows(reader: &mut Walkthrough, postgres: &Postgres) {
    let rows = |columns: &str, table: &str| -> Value {
        let query = format!("SELECT json_agg(json_build_array({columns}) ORDER BY id) FROM {table}");
        serde_json::from_str(&postgres.sql(&query)).unwrap()
    };
    let large_id = (1_i64 << 53) + 1;
    let orders = json!([
        [1, "\t\n\r\\N \"'나루🚢 ", "0.30000000000000004", "\\x00ff5c0a"],
        [2, "", "1e+300", "\\x"],
        [large_id, "NULL", null, null],
    ]);
    assert_eq!(rows("id, item, price::text, receipt", "orders"), orders);
    let lines = json!([
        [1, 1, i64::MAX, true, "2026-03-01T18:30:00.123456+09:00", {"a": [], "b": 1}],
        [7, large_id, i64::MIN, false, "2026-03-01T18:30:00+09:00", null],
    ]);
    assert_eq!(rows(r#"id, "order", "größe", "isPaid", sent, notes"#, r#""Order Lines""#), lines);
    let next_ids = postgres.sql(r#"SELECT nextval('orders_id_seq'), nextval('"Order Lines_id_seq"')"#);
    assert_eq!(next_ids, "9007199254741000|8");
    // pgloader drops foreign keys while it loads.
    assert_eq!(postgres.sql("SELECT count(*) FROM pg_constraint WHERE contype = 'f'"), "1");

    postgres.sql(r#"DELETE FROM "Order Lines" WHERE id = 7"#);
    fails(reader, "python3 finish.py shop.db", "Order Lines differs").await;
    postgres.sql("UPDATE orders SET price = 0.3 WHERE id = 1");
    fails(reader, "python3 finish.py shop.db", "orders differs").await;
}

async fn check_bad_input(reader: &mut Walkthrough) {
    fails(reader, "naru kv export shop.resp --store shop", "shop.resp exists").await;
    fails(reader, "naru blob export blobs --app shop", "blobs exists").await;
    reader.run("mkdir ~/bad; cd ~/bad", &[]).await;
    fails(reader, "naru kv export keys", "the store default has no keys").await;
    fails(reader, "naru blob export blobs --app other", "data store has none").await;

    let container = |name: &str| BlobOperation::CreateContainer { container: name.into(), created: None };
    let object = |name: &str| BlobOperation::Finish {
        content: Id::random(),
        index: 0,
        chunk: name.as_bytes().to_vec().into(),
        name: ObjectName { container: "c".into(), object: name.into() },
        created: None,
    };
    for operation in [container("c"), container("empty"), object("a"), object("a/b"), object("a/b/c")] {
        send(reader, operation).await;
    }
    reader.run("naru blob export blobs --app other", &["naru: 2 of the keys cannot be paths…".into()]).await;
    let dir = reader.home().join("bad");
    let files = ["objects/.containers/empty", "objects/c/a", "extra/1", "extra/2", "extra.tsv"];
    let contents = files.map(|file| fs::read_to_string(dir.join("blobs").join(file)).unwrap());
    assert_eq!(contents, ["", "a", "a/b", "a/b/c", "1\tc/a/b\n2\tc/a/b/c\n"]);

    send(reader, object("../../../outside")).await;
    fails(reader, "naru blob export hostile --app other", "invalid object name").await;
    send(reader, container("../../../outside")).await;
    fails(reader, "naru blob export hostile --app other", "invalid container name").await;
    assert_eq!(fs::read_dir(dir).unwrap().count(), 1, "a failed export has left a file");
}

/// Changes the blob store `other` through the API, which accepts names that guests cannot use.
async fn send(reader: &mut Walkthrough, operation: BlobOperation) {
    fs::write(reader.home().join("request"), wire::encode_request(&Request::Blob("other".into(), operation)))
        .unwrap();
    let path = "/apis/data.naru.dev/v1/namespaces/default/blobs/other/requests";
    reader.run(&format!("kubectl create --raw {path} -f ~/request"), &[]).await;
}

async fn fails(reader: &mut Walkthrough, command: &str, message: &str) {
    reader.run(&format!("if {command}; then exit 1; fi"), &[format!("…{message}…")]).await;
}
