//! A small team's first week, on three servers. The test's own host is their laptop, and has `naru` and curl alone.

use std::{collections::BTreeSet, fs, net::Ipv4Addr, process::Command, time::Duration};

use naru_tests::{
    applications::assert_matches,
    eventually, finish, guest,
    hosts::{Host, Network},
    members::{NAMES, leader},
    pebble::Pebble,
    prepared,
};

use super::team::{DATABASE, OPEN, User, stays_up, switch_on};

const HOST: &str = "web.shop.apps.test";

const WEB: &str = r#"
name = "web"
[build]
command = "cp source.wasm web.wasm"
output = "web.wasm"
[env]
CURRENCY = "EUR"
"#;

/// A command that exits with the code 3.
const BROKEN: &str = r#"(module
    (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
    (memory (export "memory") 1)
    (func (export "_start") (call $exit (i32.const 3))))"#;

/// The application, as its visitors reach it.
struct Site<'a> {
    ca: &'a Pebble,
    gateways: [Ipv4Addr; 3],
}

impl Site<'_> {
    fn run(&self, gateway: Ipv4Addr, script: &str) -> Result<String, String> {
        self.ca.get(HOST, gateway, &["--data-binary", script])
    }

    /// The distinct responses of all gateways to 60 requests. A version with half of the requests is among them.
    fn responses(&self, script: &str) -> Vec<String> {
        let gateways = self.gateways.iter().cycle().take(60);
        let responses = gateways.map(|gateway| self.run(*gateway, script).unwrap().replace('\n', " "));
        responses.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Sends requests to all gateways during `change`, and checks that none fails.
    fn stays_up(&self, change: impl FnOnce() + Send) {
        stays_up(&self.gateways, |gateway| self.run(gateway, "path"), change);
    }
}

#[tokio::test]
async fn a_team_goes_through_its_first_week_with_naru_alone() {
    naru_test_needs::file("/usr/lib/postgresql");
    let mut network = Network::start();
    let mut hosts = NAMES.map(|name| network.host(name));
    let ca = Pebble::start(Ipv4Addr::new(10, 0, 0, 254), Duration::from_hours(24)).await;
    let site = Site { ca: &ca, gateways: hosts.each_ref().map(|host| host.address) };
    // Any gateway must respond to the CA.
    ca.point(HOST, hosts[2].address);

    let admin = set_up(&mut hosts, &ca).await;
    admin.naru("tenant create shop --allow-linux").ok();
    let alice = User::new(&admin.naru("access grant alice -n shop").ok());

    deploy_with_https(&alice, &site);
    add_database(&admin, &alice, &site);
    rotate_secret_beside_canary(&alice, &site);
    survive_bad_version(&alice, &site);
    find_failed_request(&alice, &site).await;
    reboot(&mut hosts, &alice, &site).await;

    admin.naru("access revoke alice -n shop").ok();
    alice.naru("status").refused();
}

/// Returns the administrator.
async fn set_up(hosts: &mut [Host; 3], ca: &Pebble) -> User {
    for host in &mut *hosts {
        host.env = ca.server_env();
    }
    let [first, others @ ..] = &mut *hosts;
    let directory = ca.directory();
    first
        .serve(&["--domain", "apps.test", "--acme-email", "ops@apps.test", "--acme-directory", &directory])
        .await;
    let (member_token, node_token) = (first.token("member"), first.token("node"));
    for host in others {
        host.join_as_member(&first.url(), &member_token).await;
    }
    leader(&hosts[0], 3).await;
    for host in &mut *hosts {
        host.join_as_node(&host.url(), &node_token);
    }
    super::several_hosts::nodes_are_ready(&hosts[0].kubectl(), 3).await;
    User::admin(&hosts[0])
}

fn deploy_with_https(alice: &User, site: &Site<'_>) {
    alice.write("naru.toml", WEB);
    alice.write("source.wasm", fs::read(guest("spin7")).unwrap());
    assert_eq!(alice.naru("deploy --env VERSION=1 --secret TOKEN=leaked").ok(), format!("https://{HOST}\n"));
    assert_eq!(site.responses("env | CURRENCY\nenv | TOKEN"), ["EUR leaked"]);
    let (host, url) = (format!("Host: {HOST}"), format!("http://{}/cart", site.gateways[1]));
    let curl =
        ["-sS", "--noproxy", "*", "-H", &host, "-o", "/dev/null", "-w", "%{http_code} %{redirect_url}", &url];
    assert_eq!(finish(Command::new("curl").args(curl)).ok(), format!("308 https://{HOST}/cart"));
}

fn add_database(admin: &User, alice: &User, site: &Site<'_>) {
    // There is no registry here.
    admin.naru(&format!("image import {}", prepared::linux_image("postgres").display())).ok();
    alice.write("../db/naru.toml", DATABASE);
    assert_eq!(alice.naru("deploy ../db").ok(), "", "a private application has no URL");
    let script = format!(
        "{OPEN}\npg | execute | CREATE TABLE orders AS SELECT 7 AS id\nkv | default | set | cart | full"
    );
    assert_eq!(site.run(site.gateways[0], &script).unwrap(), "ok\n1\nok");
}

fn rotate_secret_beside_canary(alice: &User, site: &Site<'_>) {
    let versions = || site.responses("env | VERSION\nenv | TOKEN");
    site.stays_up(|| {
        alice.naru("deploy --env VERSION=2 --canary 50").ok();
        let rotation = alice.naru("secret set TOKEN=fresh");
        assert!(!rotation.stderr.contains("fresh"), "{}", rotation.stderr);
        rotation.ok();
        assert_eq!(versions(), ["1 fresh", "2 fresh"]);
        alice.naru("promote").ok();
        assert_eq!(versions(), ["2 fresh"]);
        alice.naru("rollback").ok();
        assert_eq!(versions(), ["1 fresh"]);
    });
}

fn survive_bad_version(alice: &User, site: &Site<'_>) {
    alice.write("source.wasm", wat::parse_str(BROKEN).unwrap());
    site.stays_up(|| assert_matches(&alice.naru("deploy --port 8080").refused(), "*exited with code 3*"));
    assert_eq!(site.responses("env | VERSION"), ["1"]);
    assert_matches(&alice.naru("history").ok().to_lowercase(), "*alice*failed*");
    site.stays_up(|| drop(alice.naru("rollback --to 2").ok()));
    assert_eq!(site.responses("env | VERSION"), ["2"]);
}

async fn find_failed_request(alice: &User, site: &Site<'_>) {
    let failure = site.run(site.gateways[1], "print | the cart is empty\ntrap").unwrap_err();
    assert!(failure.contains("500"), "{failure}");
    eventually("the log has the reason", async || {
        let log = alice.naru("logs").stdout;
        if log.contains("the cart is empty") && log.contains("unreachable") { Ok(()) } else { Err(log) }
    })
    .await;
}

/// All hosts lose power. They start again without the flags of their set-up, and at first without the server of the kubeconfig.
async fn reboot(hosts: &mut [Host; 3], alice: &User, site: &Site<'_>) {
    hosts.iter_mut().for_each(Host::crash);
    hosts[1..].iter_mut().for_each(switch_on);
    eventually("the command finds another server", async || {
        let secrets = alice.naru("secret ls");
        if secrets.stdout == "TOKEN\n" { Ok(()) } else { Err(secrets.stderr) }
    })
    .await;
    switch_on(&mut hosts[0]);
    let script =
        format!("{OPEN}\npg | query | SELECT id FROM orders\nkv | default | get | cart\nenv | TOKEN");
    for gateway in site.gateways {
        eventually("the site serves its data", async || {
            let response = site.run(gateway, &script)?;
            if response == "ok\nInt32(7)\nfull\nfresh" { Ok(()) } else { Err(response) }
        })
        .await;
    }
    assert_eq!(site.ca.issued(), 1, "the certificate is kept");
}
