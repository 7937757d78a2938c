//! The cluster that the cases share.

use std::{fs, net::Ipv4Addr};

use naru_tests::{
    Kubectl, guest,
    hosts::{Host, Network},
    members::NAMES,
};

use crate::{
    several_hosts::nodes_are_ready,
    team::{User, visit},
};

/// Three nodes, of which the first is also the server. The domain is `apps.test`, and the image `guest:v1` is the test guest.
pub struct Fixture {
    pub hosts: [Host; 3],
    pub admin: User,
    /// The administrator's kubectl.
    pub kubectl: Kubectl,
    /// A tenant with the application `web`, which no case may change or harm.
    pub neighbour: Tenant,
}

/// A tenant, and its user `owner`, who has the role `edit`.
pub struct Tenant {
    pub name: String,
    pub user: User,
    pub kubectl: Kubectl,
}

impl Fixture {
    pub async fn start() -> Self {
        let mut network = Network::start();
        let mut hosts = NAMES.map(|name| network.host(name));
        hosts[0].serve(&["--domain", "apps.test"]).await;
        let (url, token, kubectl) = (hosts[0].url(), hosts[0].token("node"), hosts[0].kubectl());
        for host in &mut hosts {
            host.join_as_node(&url, &token);
        }
        hosts[0].import(&guest("spin7"), "guest:v1");
        nodes_are_ready(&kubectl, hosts.len()).await;
        let admin = User::admin(&hosts[0]);
        let neighbour = Tenant::create(&admin, "neighbour", "");
        neighbour.deploy("");
        Self { hosts, admin, kubectl, neighbour }
    }

    /// Runs `naru tenant create NAME FLAGS`.
    pub fn tenant(&self, name: &str, flags: &str) -> Tenant {
        Tenant::create(&self.admin, name, flags)
    }

    /// Checks that the neighbour's application responds at every gateway.
    pub fn assert_neighbour_serves(&self) {
        for host in &self.hosts {
            assert_eq!(self.neighbour.run(host.address, "env | TENANT").unwrap(), self.neighbour.name);
        }
    }
}

impl Tenant {
    fn create(admin: &User, name: &str, flags: &str) -> Self {
        admin.naru(&format!("tenant create {name} {flags}")).ok();
        let user = User::new(&admin.naru(&format!("access grant owner -n {name}")).ok());
        let kubectl = Kubectl::new("1.34", &user.kubeconfig(), &user.project());
        Self { name: name.into(), user, kubectl }
    }

    /// Deploys the test guest as the application `web`, with further flags of `naru deploy`.
    pub fn deploy(&self, flags: &str) {
        self.user.write("web.wasm", fs::read(guest("spin7")).unwrap());
        self.user.naru(&format!("deploy web.wasm --name web --env TENANT={} {flags}", self.name)).ok();
    }

    /// Has the application `web` run a script, through a host's gateway.
    pub fn run(&self, gateway: Ipv4Addr, script: &str) -> Result<String, String> {
        visit(gateway, &format!("http://web.{}.apps.test/", self.name), script)
    }
}
