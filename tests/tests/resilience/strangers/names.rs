//! A tenant called `com` tries to take others' names and cookies, and to list their Services.

use std::{net::Ipv4Addr, process::Command};

use naru_tests::{eventually, finish, prepared};

use super::fixture::{Fixture, Tenant};

/// With the usual search domains, the first Service is `example.com`.
const OBJECTS: &str = "
{apiVersion: v1, kind: Service, metadata: {name: example},
  spec: {type: ExternalName, externalName: web.neighbour.svc.cluster.local}}
---
{apiVersion: v1, kind: Service, metadata: {name: own}, spec: {ports: [{port: 80}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: shell}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: shell
    image: busybox:v1
    command: [sleep, '1000']
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
";

pub async fn names_keep_their_meaning(fixture: &mut Fixture) {
    let refusal = fixture.admin.naru("tenant create kube-flannel").refused();
    assert!(refusal.contains("the cluster's own"), "{refusal}");
    let tenant = fixture.tenant("com", "--allow-linux");
    fixture.hosts[0].import(&prepared::linux_image("busybox"), "busybox:v1");
    tenant.kubectl.apply(OBJECTS);
    check_cookies(fixture, &tenant).await;
    check_dns(fixture, &tenant).await;
    tenant.kubectl.run(&["delete", "pod", "shell", "--wait=false"]).ok();
}

async fn check_dns(fixture: &Fixture, tenant: &Tenant) {
    tenant.kubectl.eventually_field("shell", ".status.phase", "Running").await;
    let look_up = |query: &str| tenant.kubectl.run(&["exec", "shell", "--", "sh", "-c", query]).stdout;
    let [own, neighbours, api] =
        [(&tenant.kubectl, "own"), (&fixture.neighbour.kubectl, "web"), (&fixture.kubectl, "kubernetes")]
            .map(|(kubectl, name)| kubectl.field(&format!("service/{name}"), ".spec.clusterIP"));
    eventually("the tenant finds its own Service", async || {
        let found = look_up("nslookup own.com.svc.cluster.local");
        if found.contains(&own) { Ok(()) } else { Err(found) }
    })
    .await;
    // The Service in front of the node's server must not hide who queries it.
    for server in ["", "kube-dns.kube-system.svc.cluster.local"] {
        let found =
            look_up(&format!("for a in {own} {neighbours} {api}; do nslookup $a {server} & done; wait"));
        let names: Vec<_> = found.lines().filter_map(|line| Some(line.split_once("name = ")?.1)).collect();
        assert_eq!(names, ["own.com.svc.cluster.local"], "{found}");
    }
    let found = look_up("nslookup web.neighbour.svc.cluster.local");
    assert!(found.contains("NXDOMAIN"), "{found}");

    let fetch = |host: &str| {
        let script = format!("fetch | http://{host}/ | env | TENANT");
        fixture.neighbour.run(fixture.hosts[0].address, &script).unwrap_or_else(|error| error)
    };
    assert_eq!(fetch("web"), "200 neighbour");
    let response = fetch("example.com");
    assert!(response.contains("DnsError"), "{response}");
}

async fn check_cookies(fixture: &Fixture, tenant: &Tenant) {
    let rule = |domain: &str| {
        format!(
            "{{matches: [{{path: {{value: /{domain}}}}}], filters: [{{type: RequestRedirect, requestRedirect: {{hostname: a.test}}}},
              {{type: ResponseHeaderModifier, responseHeaderModifier: {{add: [{{name: Set-Cookie, value: 'a=b; Domain={domain}'}}]}}}}]}}"
        )
    };
    let (own, shared) = ("web.com.apps.test", "apps.test");
    tenant.kubectl.apply(&format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: cookies}},
          spec: {{parentRefs: [{{namespace: kube-system, name: default}}], hostnames: [{own}], rules: [{}, {}]}}}}",
        rule(own),
        rule(shared)
    ));
    for host in &fixture.hosts {
        eventually("the gateway passes the tenant's own cookie", async || {
            let head = response_head(host.address, own, own);
            if head.contains("a=b") { Ok(()) } else { Err(head) }
        })
        .await;
        let head = response_head(host.address, own, shared);
        assert!(head.contains(" 302 ") && !head.contains("a=b"), "{head}");
    }
}

fn response_head(gateway: Ipv4Addr, host: &str, path: &str) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sI", "--noproxy", "*", "--max-time", "60", "-H", &format!("Host: {host}")]);
    finish(curl.arg(format!("http://{gateway}:8800/{path}"))).stdout
}
