//! SQLite, PostgreSQL, MySQL and Redis through Spin's SDKs, and the Redis trigger.

mod mysql;

use std::{fs, process::Stdio};

use naru_tests::{
    Namespace, Options,
    applications::{Fixture, Guest, MariaDb, Pod, Postgres, Redis, SpinApp, assert_matches},
    eventually, naru_binary, signal,
};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};

const POSTGRES: &str = "postgres://app:PASSWORD@postgres/postgres";
const OPEN_POSTGRES: (&str, &str) = ("pg | open | postgres://app:PASSWORD@postgres/postgres", "ok");
const OPEN_REDIS: (&str, &str) = ("redis | open | redis://app:PASSWORD@redis/1", "ok");
const OPEN_SQLITE: (&str, &str) = ("sqlite | open | default", "ok");
const REDIS_USER: [&str; 7] = ["--user", "app", "on", ">PASSWORD", "~*", "&*", "+@all"];
const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

const CLAIM_AND_MIGRATIONS: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: migrations}
data: {10.up.sql: INSERT INTO notes VALUES ('seed'), 10.down.sql: DROP TABLE notes, 9.sql: CREATE TABLE notes (text UNIQUE)}
";
const NO_EGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: isolated}
spec: {podSelector: {matchLabels: {app: isolated}}, policyTypes: [Egress]}
";

fn pod(guest: &str) -> Pod {
    Pod::new(guest, &format!("{guest}:v1")).container(json!({"resources": {"limits": {"memory": "32Mi"}}}))
}

async fn becomes(what: &str, expected: &str, read: impl Fn() -> String) {
    eventually(what, async || Some(read()).filter(|text| text != expected).map_or(Ok(()), Err)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqlite_is_migrated_once_and_outlives_its_pod_on_a_claim() {
    let fixture = Fixture::shared(&["spin5", "spin7"]);
    fixture.apply(CLAIM_AND_MIGRATIONS);
    for (name, rowid, notes) in [("spin5", "2", "seed,spin5"), ("spin7", "3", "seed,spin5,spin7")] {
        let pod = pod(name)
            .mount("/.naru/sqlite", json!({"persistentVolumeClaim": {"claimName": "data"}}))
            .mount("/.naru/migrations", json!({"configMap": {"name": "migrations"}}));
        let guest = fixture.run(pod).await;
        let abandoned =
            "sqlite | open | default\nsqlite | query | BEGIN\nsqlite | query | DELETE FROM notes\ntrap";
        assert_matches(&guest.try_call(abandoned).await.unwrap_err(), "500*");
        let insert = format!("sqlite | query | INSERT INTO notes VALUES (?) | text:{name}");
        let steps = [
            ("sqlite | open | other", "error: Error::NoSuchDatabase"),
            ("read | /.naru/sqlite/default.db", "error: *"),
            ("repeat | 300 | sqlite | open | default", "ok"),
            (&insert, ""),
            ("sqlite | changes", "1"),
            ("sqlite | last-rowid", rowid),
            (&insert, "error: Error::Io(*UNIQUE*"),
            ("sqlite | query | SELECT group_concat(text) FROM notes", &format!("Text({notes:?})")),
            ("sqlite | columns | SELECT text, 1 AS one FROM notes", "text,one"),
            (
                "sqlite | query | SELECT ?, ?, ?, ? | null | int:1 | real:1.5 | blob:a",
                "Null,Integer(1),Real(1.5),Blob([97])",
            ),
            (&format!("sqlite | query | {NUMBERS} SELECT i FROM n LIMIT 500"), "Integer(1);*;Integer(500)"),
            (&format!("sqlite | query | {NUMBERS} SELECT zeroblob(100000) FROM n"), "error: *memory limit*"),
        ];
        guest.check(&steps).await;
        assert_matches(&fixture.event(name, "DatabaseDenied").await, "*\"other\" does not exist*");
        fixture.event(name, "DatabaseLimitExceeded").await;
        assert!(!fixture.events(name).await.contains("TemporaryDatabase"));
        fixture.delete(name).await;
    }
    fixture.run(Pod::new("temporary", "spin5:v1")).await.call("sqlite | open | default").await;
    assert_matches(
        &fixture.event("temporary", "TemporaryDatabase").await,
        "*mount a claim at /.naru/sqlite*",
    );
    fixture.delete("temporary").await;
    check_naru_run(&fixture).await;
}

async fn check_naru_run(fixture: &Fixture<Namespace>) {
    let (cluster, kubectl) = (&fixture.cluster, fixture.cluster.kubectl());
    fs::write(cluster.temp_dir().join("schema.sql"), "CREATE TABLE t (a)").unwrap();
    let run = |second: &str| {
        let mut command = tokio::process::Command::new(naru_binary());
        command.args(["run", "spin5:v1", "--port", "0", "--sqlite", "@schema.sql", "--sqlite", second]);
        command.env("KUBECONFIG", cluster.kubeconfig()).current_dir(cluster.temp_dir()).kill_on_drop(true);
        command
    };
    let mut running = run("INSERT INTO t VALUES (7)").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(running.stdout.take().unwrap()).lines();
    let guest = loop {
        if let Some((_, address)) =
            lines.next_line().await.unwrap().unwrap().split_once("responds on http://")
        {
            break Guest::at(address);
        }
    };
    guest
        .check(&[("sqlite2 | open | default", "ok"), ("sqlite2 | query | SELECT a FROM t", "Integer(7)")])
        .await;
    let pod = kubectl.run(&["get", "pods", "-o", "jsonpath={.items[0].metadata.name}"]).ok();
    // The session's database is in the data store, and goes with the session.
    let owner = kubectl
        .run(&["get", "pod", &pod, "-o", r"jsonpath={.metadata.annotations.wasm\.naru\.dev/sqlite}"])
        .ok();
    assert_matches(&owner, "naru-owned.*");
    signal(running.id().unwrap(), Signal::INT);
    assert!(running.wait().await.unwrap().success());

    for (second, expected) in
        [("@absent.sql", "*cannot read absent.sql*"), ("nonsense", "*0002.sql*syntax error*")]
    {
        assert_matches(&String::from_utf8_lossy(&run(second).output().await.unwrap().stderr), expected);
    }
    let owners = || kubectl.run(&["get", "configmaps", "-o", "jsonpath={..ownerReferences}"]).ok();
    becomes("the ConfigMaps of naru run are removed", "", owners).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_use_postgres_and_redis_and_survive_their_failures() {
    let (mut postgres, mut redis) = (Postgres::start().await, Redis::start(&REDIS_USER).await);
    let (certificate, _) = write_certificate(redis.server.dir.path(), &["redis", "mysql"]);
    let mariadb = MariaDb::start(&[
        "--ssl-cert",
        &certificate,
        "--ssl-key",
        &certificate.replace("server.crt", "server.key"),
    ])
    .await;
    let env = vec![("SSL_CERT_FILE", &*certificate.leak())];
    let fixture = Fixture::start_with(Options { env, ..Options::default() }, &["spin5", "spin7"]).await;
    fixture.apply(&(postgres.service("postgres") + &redis.service("redis") + &mariadb.service("mysql")));
    let (spin5, spin7) = (fixture.run(pod("spin5")).await, fixture.run(pod("spin7")).await);
    postgres.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE ROLE reader");
    for guest in [&spin5, &spin7] {
        guest.eventually(&[OPEN_POSTGRES.0, OPEN_REDIS.0].join("\n"), "ok\nok").await;
        check_postgres_values(guest).await;
        check_postgres_statements(guest, &postgres).await;
        check_redis(guest, &redis).await;
    }
    check_older_postgres_interfaces(&spin5).await;
    mysql::check_tls(&spin7).await;
    check_egress(&fixture, &spin7).await;
    check_postgres_tls(&spin7, &postgres).await;
    check_hung_databases(&fixture, &spin7, &postgres, &mariadb).await;

    // One pod calls while the servers are down. The other still has dead connections in its pools afterwards.
    spin7.check(&[OPEN_POSTGRES, OPEN_REDIS]).await;
    postgres.server.kill();
    redis.server.kill();
    let both = [OPEN_POSTGRES.0, OPEN_REDIS.0].join("\n");
    spin5.eventually(&both, "error: Error::ConnectionFailed(*refused*\nerror: Error::Other(*refused*").await;
    tokio::join!(postgres.server.start(), redis.server.start());
    spin7
        .check(&[OPEN_POSTGRES, ("pg | query | SELECT 1", "Int32(1)"), OPEN_REDIS, ("redis | incr | n", "1")])
        .await;
    check_redis_tls(&spin5, &redis).await;

    assert_matches(&fixture.event("spin5", "DatabaseUnavailable").await, "*PostgreSQL at postgres:5432*");
    for text in [fixture.events("spin5").await, fixture.logged("spin5", "").await, fixture.cluster.log()] {
        assert!(!text.contains("PASSWORD"), "{text}");
    }
}

/// Each parameter is compared with a literal, so that errors in encoding and decoding cannot cancel each other.
async fn check_postgres_values(guest: &Guest) {
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let cases = [
        ("null", "NULL::int", "DbNull"),
        ("bool:true", "true", "Boolean(true)"),
        ("int8:-1", "-1::int2", "Int16(-1)"),
        ("int64:9007199254740993", "9007199254740993", "Int64(9007199254740993)"),
        ("float32:0.1", "0.1::float4", "Floating32(0.1)"),
        ("float64:-inf", "'-Infinity'::float8", "Floating64(-inf)"),
        ("text:é'", "'é'''::varchar", "Str(\"é'\")"),
        (r"blob:\x", r"'\x5c78'::bytea", "Binary([92, 120])"),
        ("date:-43,3,15", "date '0044-03-15 BC'", "Date((-43, 3, 15))"),
        ("time:1,2,3,4000", "time '01:02:03.000004'", "Time((1, 2, 3, 4000))"),
        (
            "datetime:1999,2,28,1,2,3,0",
            "timestamp '1999-02-28 01:02:03'",
            "Datetime((1999, 2, 28, 1, 2, 3, 0))",
        ),
        ("timestamp:61", "to_timestamp(61)", "Datetime((1970, 1, 1, 0, 1, 1, 0))"),
        (&format!("uuid:{uuid}"), &format!("uuid '{uuid}'"), &format!("Uuid({uuid:?})")),
        ("jsonb:{}", "jsonb '{}'", "Jsonb([123, 125])"),
        ("decimal:-12345.67890", "-12345.67890", "Decimal(\"-12345.67890\")"),
        ("interval:-1,2,3", "interval '-1 mon 2 days 3 us'", "Interval(*micros: 3, days: 2, months: -1*"),
        ("range-int32:1,5", "int4range(1, 5)", "RangeInt32((Some((1, *Inclusive)), Some((5, *Exclusive))))"),
        ("range-int64:1,", "int8range(1, NULL)", "RangeInt64((Some((1, *)), None))"),
        ("range-decimal:1,1", "numrange 'empty'", "RangeDecimal(*\"0\"*\"0\"*"),
        ("array-int32:1,,3", "ARRAY[1, NULL, 3]", "ArrayInt32([Some(1), None, Some(3)])"),
        ("array-int64:1", "ARRAY[1::int8]", "ArrayInt64([Some(1)])"),
        (
            "array-decimal:0,1e8,1e-9",
            "ARRAY[0, 1e8, 1e-9]",
            r#"ArrayDecimal(*"0"*"100000000"*"0.000000001"*"#,
        ),
        (r#"array-text:NULL,"\"#, r#"ARRAY['NULL', '"\']"#, r#"ArrayStr([Some("NULL"), Some("\"\\")])"#),
        ("text:7", "7::oid", "Unsupported([0, 0, 0, 7])"),
    ];
    let commands = cases.map(|(parameter, literal, expected)| {
        (
            format!("pg | query | SELECT {literal} WHERE {literal} IS NOT DISTINCT FROM $1 | {parameter}"),
            expected,
        )
    });
    let mut steps = vec![OPEN_POSTGRES];
    steps.extend(commands.iter().map(|(command, expected)| (command.as_str(), *expected)));
    guest.check(&steps).await;
}

async fn check_postgres_statements(guest: &Guest, postgres: &Postgres) {
    let steps = [
        ("pg | open | postgres://app:WRONG_PASSWORD@postgres/postgres", "error: *authentication failed*"),
        (
            "pg | open | host=postgres user=app password=PASSWORD dbname=postgres target_session_attrs=read-only",
            "error: *not match*",
        ),
        (
            "pg | open | postgres://app:PASSWORD@absent,postgres/postgres?target_session_attrs=read-write",
            "ok",
        ),
        ("pg | execute | INSERT INTO t SELECT generate_series(1, 500)", "500"),
        (
            "pg | execute | INSERT INTO t VALUES ($1) | int32:1",
            "error: *DbError*\"23505\"*(\"constraint\", \"t_pkey\")*",
        ),
        ("pg | query | SELECT date 'infinity'", "error: Error::ValueConversionFailed(*"),
        ("pg | query | SELECT id FROM t ORDER BY id", "Int32(1);*;Int32(500)"),
        ("pg | columns | SELECT id, point(1, 1) FROM t WHERE false", "id:Int32,point:Other(\"point\")"),
        ("pg | execute | DELETE FROM t", "500"),
        ("pg | query | SELECT repeat('x', 1000000) FROM generate_series(1, 100)", "error: *memory limit*"),
        ("pg | query | SELECT 1", "error: *open a new connection*"),
    ];
    guest.check(&steps).await;

    // A guest leaves a role, a lock and a transaction behind. Whoever gets the same connection sees none of them.
    let abandon = [
        OPEN_POSTGRES.0,
        "pg | execute | SET ROLE reader",
        "pg | execute | SELECT pg_advisory_lock(1)",
        "pg | execute | BEGIN",
        "pg | execute | SET LOCAL ROLE app",
        "pg | execute | INSERT INTO t VALUES (1)",
        "pg | query | SELECT pg_backend_pid()",
    ];
    let probe = "pg | query | SELECT pg_backend_pid(), current_user, count(*) FROM t";
    eventually("a connection is reused", async || {
        let first = guest.call(&abandon.join("\n")).await;
        let backend = first.strip_prefix("ok\n0\n1\n0\n0\n1\n").expect(&first);
        postgres.sql("SELECT pg_advisory_lock(1)");
        let second = guest.call(&[OPEN_POSTGRES.0, probe].join("\n")).await;
        assert_matches(&second, "ok\n*,Str(\"app\"),Int64(0)");
        if second.contains(backend) { Ok(()) } else { Err(second) }
    })
    .await;
}

async fn check_older_postgres_interfaces(guest: &Guest) {
    let query = "SELECT $1::int AS a, date '2024-02-29' AS b, 1.5 AS c | int32:1";
    for (api, values, columns) in [
        ("pg2", "Int32(1),Unsupported,Unsupported", "a:Int32,b:Other,c:Other"),
        ("pg3", "Int32(1),Date((2024, 2, 29)),Unsupported", "a:Int32,b:Date,c:Other"),
    ] {
        let steps = [
            (&*format!("{api} | open | {POSTGRES}"), "ok"),
            (&format!("{api} | query | {query}"), values),
            (&format!("{api} | columns | {query}"), columns),
            (&format!("{api} | execute | nonsense"), "error: Error::QueryFailed(*syntax error*"),
        ];
        guest.check(&steps).await;
    }
}

async fn check_redis(guest: &Guest, redis: &Redis) {
    redis.cli(&["-n", "1", "setrange", "huge", "40000000", "x"]);
    let steps = [
        ("redis | open | unix:///run/redis.sock", "error: Error::InvalidAddress"),
        ("redis | open | redis://app:WRONG_PASSWORD@redis", "error: *rejected the user or password*"),
        OPEN_REDIS,
        ("redis | get | huge", "error: *memory limit*"),
        ("redis | get | a", "none"),
        ("redis | set | a | @100000", "ok"),
        ("redis | get | a", "@100000"),
        ("redis | incr | a", "error: *not an integer*"),
        ("redis | incr | n", "1"),
        ("redis | sadd | s | x | y | z", "3"),
        ("redis | srem | s | y | w", "1"),
        ("redis | smembers | s", "x,z"),
        ("redis | execute | multi", "Status(OK)"),
        ("redis | execute | INCRBY | n | int:2", "Status(QUEUED)"),
        ("redis | execute | MGET | n | absent", "Status(QUEUED)"),
        ("redis | execute | EXEC", "Int64(3),Binary(3),Nil"),
        ("redis | publish | news | hello", "ok"),
        OPEN_REDIS,
        ("redis | execute | SELECT | 2", "Status(OK)"),
        ("redis | get | n", "none"),
    ];
    guest.check(&steps).await;
    guest.check(&[OPEN_REDIS, ("redis | del | a | n | s", "3")]).await;

    // The next request reuses the connection, so the only new one is redis-cli's.
    redis.cli(&["config", "resetstat"]);
    guest.check(&[OPEN_REDIS, ("redis | get | n", "none")]).await;
    assert_matches(&redis.cli(&["info", "stats"]), "*total_connections_received:1\r*");
}

async fn check_egress(fixture: &Fixture, peer: &Guest) {
    let isolated = fixture.run(Pod::new("isolated", "spin5:v1")).await;
    // Policies never block the pod's own node, where the servers run. So another pod stands in for them.
    let [postgres, redis] =
        ["pg | open | postgres://", "redis | open | redis://"].map(|open| open.to_owned() + &peer.address);
    isolated.check(&[(&redis, "ok")]).await;
    fixture.apply(NO_EGRESS);
    let denied = "error: *the pod may not connect*";
    isolated.eventually(&postgres, denied).await;
    isolated.check(&[(&format!("{redis}/1"), denied)]).await;

    let hosts = json!({"metadata": {"allowed_outbound_hosts": ["postgres://postgres", "redis://redis", "mysql://mysql"]}});
    let app = SpinApp::new("shop").component("a", "spin5", hosts).component("b", "spin5", json!({}));
    fixture.import("shop:v1", &app.route("/", "a").route("/b", "b").image());
    let (shop, denied) = (fixture.run(Pod::spin("shop", "shop:v1")).await, "error: *allowed outbound hosts*");
    let steps = [
        OPEN_POSTGRES,
        OPEN_REDIS,
        mysql::OPEN,
        (&format!("pg | open | {POSTGRES}?hostaddr=127.0.0.1"), denied),
        (&format!("pg | open | {POSTGRES}?host=other"), denied),
        ("redis | open | redis://redis:6380", "error: Error::InvalidAddress"),
    ];
    shop.check(&steps).await;
    // The other component does not get the connections that are now in the pools.
    shop.path("/b")
        .check(&[
            (OPEN_POSTGRES.0, denied),
            (mysql::OPEN.0, denied),
            (OPEN_REDIS.0, "error: Error::InvalidAddress"),
        ])
        .await;
    fixture.event("shop", "EgressDenied").await;
}

/// Writes `server.crt` and `server.key` for the owner of `dir`. Returns the certificate's path and text.
pub fn write_certificate(dir: &std::path::Path, names: &[&str]) -> (String, String) {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
    let issued =
        rcgen::generate_simple_self_signed(names.iter().map(ToString::to_string).collect::<Vec<_>>())
            .unwrap();
    for (file, pem) in [("server.crt", issued.cert.pem()), ("server.key", issued.signing_key.serialize_pem())]
    {
        fs::write(dir.join(file), pem).unwrap();
        fs::set_permissions(dir.join(file), fs::Permissions::from_mode(0o600)).unwrap();
        chown(dir.join(file), Some(dir.metadata().unwrap().uid()), None).unwrap();
    }
    (dir.join("server.crt").display().to_string(), issued.cert.pem())
}

async fn check_postgres_tls(guest: &Guest, postgres: &Postgres) {
    let ca =
        write_certificate(&postgres.server.dir.path().join("data"), &["postgres"]).1.replace('\n', "\\n");
    postgres.sql("ALTER SYSTEM SET ssl = on");
    postgres.sql("SELECT pg_reload_conf()");
    becomes("PostgreSQL offers TLS", "on", || postgres.sql("SHOW ssl")).await;
    let has_tls = "pg | query | SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let open = format!("pg | open | {POSTGRES}");
    let steps = [
        (&*format!("{open}?sslmode=require | {ca}"), "ok"),
        (&format!("{open}?sslmode=verify-full&channel_binding=require | {ca}"), "ok"),
        (has_tls, "Boolean(true)"),
        (&format!("{open}?sslmode=require"), "error: *invalid peer certificate*"),
        (&format!("{open} | nonsense"), "error: *CA certificate is invalid*"),
        (&format!("{open}?application_name=new"), "ok"),
        (has_tls, "Boolean(true)"),
        (&format!("{open}?sslmode=disable"), "ok"),
        (has_tls, "Boolean(false)"),
    ];
    guest.check(&steps).await;
}

/// Switches the server's port to TLS, with a certificate that the node trusts.
async fn check_redis_tls(guest: &Guest, redis: &Redis) {
    let set = "redis | execute | CONFIG | SET";
    let steps = [
        OPEN_REDIS,
        (
            &format!(
                "{set} | tls-cert-file | server.crt | tls-key-file | server.key | tls-auth-clients | no"
            ),
            "Status(OK)",
        ),
        (&format!("{set} | port | 0"), "Status(OK)"),
        (&format!("{set} | tls-port | {}", redis.server.address.port()), "Status(OK)"),
        ("redis | open | rediss://redis.default", "error: *invalid peer certificate*"),
        ("redis | open | rediss://app:PASSWORD@redis/1", "ok"),
        ("redis | incr | n", "2"),
    ];
    guest.check(&steps).await;
}

/// Takes the 30 seconds of the timeout, almost without CPU time.
async fn check_hung_databases(fixture: &Fixture, guest: &Guest, postgres: &Postgres, mariadb: &MariaDb) {
    let limits = json!({"resources": {"limits": {"cpu": "50m"}}});
    let throttled = fixture.run(Pod::new("throttled", "spin5:v1").container(limits)).await;
    let hang = async |guest: &Guest, open, command: &str| {
        guest.check(&[open, (command, "error: *timed out*")]).await;
    };
    let sleepers = || postgres.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    let endless = format!("sqlite | query | {NUMBERS} SELECT max(i) FROM n");
    tokio::join!(
        hang(guest, OPEN_POSTGRES, "pg | query | SELECT pg_sleep(1000)"),
        hang(guest, mysql::OPEN, "mysql | query | SELECT SLEEP(1000)"),
        hang(guest, OPEN_REDIS, "redis | execute | BLPOP | empty | 0"),
        hang(&throttled, OPEN_SQLITE, &endless),
        async {
            becomes("the statement runs", "1", sleepers).await;
            guest.check(&[OPEN_POSTGRES, ("pg | query | SELECT 1", "Int32(1)")]).await;
            assert_eq!(sleepers(), "1", "other requests do not wait for it");
        },
    );
    becomes("the statement is cancelled", "0", sleepers).await;
    becomes("the connection is killed", "Com_kill\t1", || mariadb.sql("SHOW GLOBAL STATUS LIKE 'Com_kill'"))
        .await;
    assert_matches(&fixture.event("throttled", "DatabaseUnavailable").await, "*timed out*");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_redis_trigger_survives_failing_guests_and_a_restart_of_the_server() {
    let mut redis = Redis::start(&REDIS_USER).await;
    let fixture = Fixture::shared(&[]);
    fixture.apply(&redis.service("redis"));
    let channels = ["spin5-redis", "spin7-redis"];
    let mut app = channels.iter().fold(SpinApp::new("inbox"), |app, name| {
        app.component(name, name, json!({})).trigger("redis", json!({"channel": name, "component": name}))
    });
    app.locked["metadata"]["triggers"]["redis"] = json!({"address": "redis://app:PASSWORD@redis"});
    fixture.import("inbox:v1", &app.image());
    fixture.run(Pod::spin("inbox", "inbox:v1")).await;

    let deliver = async |redis: &Redis, round: &str| {
        for channel in channels {
            let (first, last) = (format!("{round} {channel} first"), format!("{round} {channel} last"));
            becomes("the pod subscribes", "1", || redis.cli(&["publish", channel, &first])).await;
            for message in ["trap", "fail", &last] {
                redis.cli(&["publish", channel, message]);
            }
            let log = fixture.logged("inbox", &last).await;
            assert_matches(&log, &format!("*{first}*message: trap*message: fail*the guest failed*{last}*"));
        }
    };
    deliver(&redis, "before").await;
    if naru_tests::is_soak() {
        redis.server.signal(Signal::STOP);
        assert_matches(&fixture.event("inbox", "SubscriptionFailed").await, "*timed out*");
    }
    redis.server.kill();
    let event = fixture.event("inbox", "SubscriptionFailed").await;
    assert!(event.contains("Redis at redis:6379") && !event.contains("PASSWORD"), "{event}");
    redis.server.start().await;
    deliver(&redis, "after").await;
}
