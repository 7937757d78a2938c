//! A tenant that does all it can to outlast its grant, `naru tenant suspend` and `naru tenant delete`.

use naru_tests::{Foreground, Kubectl, applications::assert_matches, eventually, prepared};

use super::fixture::{Fixture, Tenant};
use crate::team::{User, visit};

/// An argument of the process of [`STUBBORN`], which ignores SIGTERM.
const SECONDS: &str = "31536000";

const STUBBORN: &str = "
apiVersion: v1
kind: Pod
metadata: {name: stubborn, finalizers: [example.com/forever]}
spec:
  terminationGracePeriodSeconds: 300
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: main
    image: 'busybox:v1'
    command: [sh, -c, 'echo open; exec sleep 31536000']
    lifecycle: {preStop: {sleep: {seconds: 300}}}
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: open, finalizers: [example.com/forever, kubernetes.io/pvc-protection]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: redirect, finalizers: [example.com/forever]}
spec:
  parentRefs: PARENTS
  hostnames: [login.phisher.apps.test]
  rules: [{filters: [{type: RequestRedirect, requestRedirect: {hostname: example.com}}]}]
";

pub async fn an_administrator_can_stop_a_tenant(fixture: &mut Fixture) {
    let tenant = fixture.tenant("phisher", "--allow-linux");
    fixture.hosts[0].import(&prepared::linux_image("busybox"), "busybox:v1");
    tenant.deploy("");
    tenant
        .kubectl
        .apply(&STUBBORN.replace("PARENTS", &tenant.kubectl.field("httproute/web", ".spec.parentRefs")));
    tenant.user.naru("kv put victims 7 --app web").ok();
    tenant.kubectl.eventually_field("stubborn", ".status.phase", "Running").await;
    redirects(fixture, true).await;

    grants_end(fixture).await;
    suspend(fixture, &tenant).await;
    resume(fixture, &tenant).await;
    delete(fixture, &tenant).await;
}

async fn grants_end(fixture: &Fixture) {
    let grant =
        |flags: &str| User::new(&fixture.admin.naru(&format!("access grant temp -n phisher {flags}")).ok());
    let user = grant("--expires 30d");
    let streams = open_streams(&Kubectl::new("1.34", &user.kubeconfig(), &user.project())).await;
    grant("--expires 1s");
    for mut stream in streams {
        stream.exits().await;
    }
    assert_matches(&fixture.admin.naru("access ls -n phisher").ok(), "*temp*expired*");
    let again = grant("");
    again.naru("secret ls --app web").ok();
    user.naru("secret ls --app web").refused();
}

async fn suspend(fixture: &Fixture, tenant: &Tenant) {
    let streams = open_streams(&tenant.kubectl).await;
    tenant.kubectl.run(&["delete", "pod/stubborn", "--wait=false"]).ok();
    assert!(runs(fixture));
    let [name, uid] =
        ["name", "uid"].map(|field| tenant.kubectl.field("pods", &format!(".items[-1].metadata.{field}")));
    tenant.kubectl.apply(&format!(
        "apiVersion: v1\nkind: Secret\nmetadata: {{name: evidence, ownerReferences: [{{apiVersion: v1, kind: Pod, name: {name}, uid: {uid}}}]}}"
    ));
    fixture.admin.naru("tenant suspend phisher").ok();
    assert!(!runs(fixture));
    for host in &fixture.hosts {
        tenant.run(host.address, "path").unwrap_err();
    }
    redirects(fixture, false).await;
    for mut stream in streams {
        stream.exits().await;
    }
    assert_matches(&tenant.kubectl.run(&["get", "secrets"]).refused(), "*the tenant phisher is suspended*");
    tenant.user.naru("kv get victims --app web").refused();
    tenant.user.naru("tenant resume phisher").refused();
    let by_admin = fixture.kubectl.run(&["run", "late", "--image=guest:v1", "-n", "phisher"]);
    assert_matches(&by_admin.refused(), "*the tenant phisher is suspended*");
    fixture.assert_neighbour_serves();
    assert_matches(&fixture.admin.naru("status -n phisher").stderr, "*the tenant phisher is suspended*");
    assert_matches(&fixture.admin.naru("status -A").ok(), "*phisher/web * suspended *");
    assert_matches(&fixture.admin.naru("restart web -n phisher").refused(), "*cannot restart*is suspended*");
    fixture.kubectl.run(&["wait", "--for=delete", &format!("pod/{name}"), "-n", "phisher"]).ok();
    fixture.kubectl.run(&["get", "secret/evidence", "-n", "phisher"]).ok();
}

async fn resume(fixture: &Fixture, tenant: &Tenant) {
    fixture.admin.naru("tenant resume phisher").ok();
    let read = async || tenant.run(fixture.hosts[0].address, "kv | default | get | victims");
    assert_eq!(eventually("the application serves again", read).await, "7");
    tenant.kubectl.run(&["wait", "--for=delete", "secret/evidence"]).ok();
    redirects(fixture, true).await;
}

async fn delete(fixture: &mut Fixture, tenant: &Tenant) {
    assert_matches(&fixture.admin.naru("tenant delete phisher").refused(), "*--yes*");
    assert_matches(&fixture.admin.naru("tenant delete naru-access --yes").refused(), "*no tenant*");
    tenant.user.naru("secret ls --app web").ok();

    fixture.hosts[2].kill("node");
    let (partial, started) = std::thread::scope(|scope| {
        let neighbour = &fixture.neighbour.user;
        let starting = scope.spawn(|| neighbour.naru("start web"));
        (fixture.admin.naru("tenant suspend phisher"), starting.join().unwrap())
    });
    fixture.hosts[2].start_again("node");
    assert!(started.code == 0 && started.stderr.contains("cedar: a node that is cut off"), "{started:?}");
    assert_matches(&partial.refused(), "*only partly suspended*serve on cedar (*");
    redirects(fixture, false).await;

    fixture.admin.naru("tenant delete phisher --yes").ok();
    assert_matches(&fixture.kubectl.run(&["get", "namespace/phisher"]).refused(), "*NotFound*");
}

/// A watch, a log and a command, none of which ends by itself.
async fn open_streams(kubectl: &Kubectl) -> [Foreground; 3] {
    let commands: [&[&str]; 3] = [
        &["get", "--raw", "/api/v1/namespaces/phisher/configmaps?watch=1"],
        &["logs", "--follow", "stubborn"],
        &["exec", "stubborn", "--", "sh", "-c", "echo open; exec sleep 31536000"],
    ];
    let mut streams = commands.map(|args| Foreground::start(&mut kubectl.command(args)));
    for stream in &mut streams {
        stream.prints("open").await;
    }
    streams
}

/// Whether a host has the process of [`STUBBORN`].
fn runs(fixture: &Fixture) -> bool {
    let mut processes = fixture.hosts.iter().flat_map(naru_tests::hosts::Host::processes);
    processes.any(|(_, arguments)| arguments == ["sleep", SECONDS])
}

/// Waits until all gateways have the route that needs no pod, or until none has.
async fn redirects(fixture: &Fixture, is_expected: bool) {
    for host in &fixture.hosts {
        eventually(&format!("{} redirects: {is_expected}", host.name), async || {
            match visit(host.address, "http://login.phisher.apps.test/", "") {
                Ok(_) if is_expected => Ok(()),
                Err(error) if !is_expected && error.contains("404") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}
