//! A team's second month, on three servers: a WebAssembly service, a Linux one and PostgreSQL, managed with `naru` alone.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use naru_tests::{
    applications::{SeaweedFs, assert_matches, is_match},
    eventually_within, guest,
    hosts::{Host, Network},
    members::NAMES,
    prepared,
    webhook::Webhook,
};
use serde_json::{Value, json};

use super::{
    host_removal::{stops_by_itself, survives_one_failure},
    team::{DATABASE, OPEN, User, stays_up, switch_on, visit},
};

/// The test's own address in the hosts' network.
pub const LAPTOP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);
/// The time for the cluster to notice a lost host, or to recover from a reboot.
const RECOVERY_DEADLINE: Duration = Duration::from_mins(3);
const PRODUCTION: &str = "http://shop.test";
const STAGING: &str = "http://staging.test";
const CALL_API: &str = "fetch | http://api/";

const WEB: &str = r#"
name = "web"
hosts = ["shop.test"]
[build]
command = "true"
output = "web.wasm"
[environments.staging]
hosts = ["staging.test"]
"#;

/// nginx, which responds with the variable `STAGE`, and fails at `/export`.
const API: &str = r#"
name = "api"
image = "nginx:v1"
hosts = ["api.test"]
port = 80
args = ["sh", "-c", """
sed -i "s|root /usr[^;]*;|location / { return 200 $STAGE; } location /export { return 500; }|" /etc/nginx/nginx.conf
exec nginx -g 'daemon off;'"""]
[env]
STAGE = "production"
[environments.staging]
hosts = ["api.staging.test"]
env = { STAGE = "staging" }
"#;

struct Month {
    /// The hosts that visitors use.
    hosts: Vec<Host>,
    network: Network,
    admin: User,
    /// The flags of every server.
    flags: Vec<String>,
    webhook: Webhook,
}

#[tokio::test]
async fn a_team_goes_through_its_second_month_with_naru_alone_in_soak() {
    naru_test_needs::file("/usr/lib/postgresql");
    let network = Network::start();
    let (s3, files) = (SeaweedFs::start_at(LAPTOP).await, tempfile::tempdir().unwrap());
    s3.create_bucket().await;
    let mut flags = vec!["--snapshot-interval=30s".to_owned(), "--snapshot-bucket=s3://data/naru".to_owned()];
    let key = BASE64.encode((200..232).collect::<Vec<u8>>());
    for (name, content) in [("key", key), ("s3-env", s3.env_file(SeaweedFs::SECRET_KEY))] {
        fs::write(files.path().join(name), content).unwrap();
        flags.push(format!("--snapshot-{name}-file={}", files.path().join(name).display()));
    }

    let mut month = Month::set_up(network, flags).await;
    month.deploy_production();
    month.try_a_change_in_staging();
    month.fail_at_night().await;
    month.replace_database_host().await;
    month.lose_database_host().await;
    month.succeeds("status -A --check", "*survives the failure of 1 host*").await;
}

impl Month {
    async fn set_up(mut network: Network, flags: Vec<String>) -> Self {
        let webhook = Webhook::listen(TcpListener::bind((LAPTOP, 0)).unwrap());
        let mut first = network.host(NAMES[0]);
        let alerts = ["--alert-webhook", webhook.url.as_str()];
        first.serve(&flags.iter().map(String::as_str).chain(alerts).collect::<Vec<_>>()).await;
        first.join_as_node(&first.url(), &first.token("node"));
        let mut month = Self { admin: User::admin(&first), hosts: vec![first], network, flags, webhook };
        for name in &NAMES[1..] {
            month.add_host(name).await;
        }
        survives_one_failure(&month.admin, 3).await;
        month
    }

    fn deploy_production(&self) {
        let admin = &self.admin;
        // There is no registry here.
        for image in ["postgres", "nginx"] {
            admin.naru(&format!("image import '{}'", prepared::linux_image(image).display())).ok();
        }
        admin.write("../db/naru.toml", format!("{DATABASE}[backup]\ndump = 'pg_dump -U postgres'\n"));
        admin.write("../api/naru.toml", API);
        admin.write("naru.toml", WEB);
        admin.write("web.wasm", fs::read(guest("spin7")).unwrap());
        admin.naru("deploy ../db").ok();
        let api = admin.naru("deploy ../api");
        assert!(api.code == 0 && api.stderr.contains("--replicas 1"), "{api:?}");
        admin.naru("deploy --secret TOKEN=live").ok();
        admin.naru("exec --app db -- psql -U postgres -c 'CREATE TABLE orders AS SELECT 7001 AS id'").ok();
        admin.naru("kv put cart full").ok();
        assert_eq!(self.read_orders().unwrap(), "ok\nInt32(7001)\nfull");
    }

    fn try_a_change_in_staging(&self) {
        let admin = &self.admin;
        admin.naru("deploy ../api --environment staging").ok();
        admin.naru("deploy --environment staging --secret TOKEN=test").ok();
        admin.naru("kv put cart empty --environment staging").ok();
        let script = format!("{CALL_API}\nenv | TOKEN\nkv | default | get | cart");
        assert_eq!(self.visit(STAGING, &script).unwrap(), "200 staging\ntest\nempty");
        admin.naru("env set STAGE=preview --app api --environment staging").ok();
        assert_eq!(self.visit(STAGING, CALL_API).unwrap(), "200 preview");
        admin.naru("stop --environment staging").ok();
        assert_matches(&self.visit(STAGING, "path").unwrap_err(), "*503*");
        assert_eq!(self.visit(PRODUCTION, &script).unwrap(), "200 production\nlive\nfull");
        admin.naru("start --environment staging").ok();
        assert_eq!(self.visit(STAGING, &script).unwrap(), "200 preview\ntest\nempty");
    }

    /// The pods that have failed are replaced, and all hosts reboot, before anybody reads the log.
    async fn fail_at_night(&mut self) {
        self.visit(PRODUCTION, "print | the export has no file\ntrap").unwrap_err();
        for _ in 0..30 {
            assert_matches(&self.visit("http://api.test/export", "").unwrap_err(), "*500*");
        }
        let alert = self.webhook.wait_for("RequestsFailing", "firing").await;
        assert_eq!([&alert["labels"]["namespace"], &alert["labels"]["application"]], ["default", "api"]);
        assert_eq!(self.admin.naru("status -A --check").code, 1);
        self.without_failed_requests("restart api");
        self.without_failed_requests("restart");
        self.webhook.wait_for("RequestsFailing", "resolved").await;

        self.hosts.iter_mut().for_each(Host::crash);
        self.hosts.iter_mut().for_each(switch_on);
        self.succeeds("logs api --since 24h", "*POST /export HTTP/1.1\" 500*").await;
        self.succeeds("logs --since 24h", "*the export has no file*").await;
        assert!(!self.admin.naru("logs api --since 24h --environment staging").ok().contains("/export"));
        self.serves_order(7001).await;
        self.succeeds("status -A --check", "*").await;
    }

    async fn replace_database_host(&mut self) {
        self.add_host("dogwood").await;
        survives_one_failure(&self.admin, 4).await;
        let old = self.take_database_host();
        let remove = format!("host rm {}", old.name);
        let advice = "volume move --app db -n default --to HOST";
        assert_matches(&self.admin.naru(&remove).refused(), &format!("*only copy*`naru {advice}`*"));
        self.without_failed_requests(&advice.replace("HOST", "dogwood"));
        assert_matches(&self.without_failed_requests(&remove), "removed *survives the failure of 1 host*");
        stops_by_itself(&old).await;
        assert_eq!(self.read_orders().unwrap(), "ok\nInt32(7001)\nfull");
    }

    async fn lose_database_host(&mut self) {
        self.admin.naru("exec --app db -- psql -U postgres -c 'UPDATE orders SET id = 7002'").ok();
        eventually_within(RECOVERY_DEADLINE, "the bucket has the new order", async || {
            let exported = self.admin.naru("volume export check.sql --app db --backup latest");
            let file = self.admin.project().join("check.sql");
            let dump = fs::read_to_string(&file).map_err(|_| exported.stderr)?;
            fs::remove_file(file).unwrap();
            if dump.contains("\n7002\n") { Ok(()) } else { Err(dump) }
        })
        .await;
        let mut dead = self.take_database_host();
        dead.crash();
        self.succeeds("host ls", "*dogwood * lost * lost *survives no failure*").await;
        assert_eq!(self.webhook.wait_for("HostDown", "firing").await["labels"]["host"], "dogwood");
        assert_matches(
            &self.admin.naru("host rm dogwood").refused(),
            "*only copy*naru volume import --app db*",
        );

        self.admin.naru("volume export db.sql --app db --backup latest").ok();
        self.admin.naru(&format!("volume import --app db --empty --to {} --yes", self.hosts[0].name)).ok();
        self.admin.naru("exec --app db -- psql -U postgres -v ON_ERROR_STOP=1 <db.sql").ok();
        assert_eq!(self.read_orders().unwrap(), "ok\nInt32(7002)\nfull");
        assert_matches(&self.without_failed_requests("host rm dogwood"), "removed *survives no failure*");

        // The old host cannot return, but another one can take its name.
        switch_on(&mut dead);
        stops_by_itself(&dead).await;
        self.add_host("dogwood").await;
        self.serves_order(7002).await;
    }

    async fn add_host(&mut self, name: &str) {
        let (mut host, server) = (self.network.host(name), &self.hosts[0]);
        let join = host.server_arguments(&["--join", &server.url(), "--token", &server.token("member")]);
        host.start(&[join, self.flags.clone()].concat());
        host.server_is_ready().await;
        host.join_as_node(&host.url(), &server.token("node"));
        self.hosts.push(host);
    }

    /// Takes the host with the database's volume out of those that visitors use.
    fn take_database_host(&mut self) -> Host {
        let listed: Value = serde_json::from_str(&self.admin.naru("host ls -o json").ok()).unwrap();
        let mut rows = listed["hosts"].as_array().unwrap().iter();
        let name = &rows.find(|row| row["volumes"] == json!(["default/db-data"])).unwrap()["name"];
        self.hosts.remove(self.hosts.iter().position(|host| *name == host.name).unwrap())
    }

    fn visit(&self, url: &str, script: &str) -> Result<String, String> {
        visit(self.hosts[0].address, url, script)
    }

    fn read_orders(&self) -> Result<String, String> {
        self.visit(
            PRODUCTION,
            &format!("{OPEN}\npg | query | SELECT id FROM orders\nkv | default | get | cart"),
        )
    }

    async fn serves_order(&self, id: u32) {
        eventually_within(RECOVERY_DEADLINE, "every host serves the shop", async || {
            self.hosts.iter().try_for_each(|host| call_both_services(host.address).map(drop))?;
            let orders = self.read_orders()?;
            if orders == format!("ok\nInt32({id})\nfull") { Ok(()) } else { Err(orders) }
        })
        .await;
    }

    /// Runs a command while visitors use both services, and returns its output.
    fn without_failed_requests(&self, command: &str) -> String {
        let (gateways, admin): (Vec<_>, _) =
            (self.hosts.iter().map(|host| host.address).collect(), &self.admin);
        stays_up(&gateways, call_both_services, || admin.naru(command).ok())
    }

    /// Waits until a command that only reads succeeds, with output that matches `pattern`.
    async fn succeeds(&self, command: &str, pattern: &str) {
        eventually_within(RECOVERY_DEADLINE, &format!("`naru {command}` prints {pattern}"), async || {
            let output = self.admin.naru(command);
            if output.code == 0 && is_match(&output.stdout, pattern) {
                Ok(())
            } else {
                Err(output.stdout + &output.stderr)
            }
        })
        .await;
    }
}

fn call_both_services(gateway: Ipv4Addr) -> Result<String, String> {
    visit(gateway, "http://api.test", "")?;
    let response = visit(gateway, PRODUCTION, CALL_API)?;
    if response == "200 production" { Ok(response) } else { Err(response) }
}
