//! Helm manages a chart from installation to removal.

use naru_tests::{Namespace, checkout};
use serde_json::Value;

/// The Helm flags for every change.
const CHANGE: [&str; 3] = ["--wait", "--timeout", "60s"];

fn helm(namespace: &Namespace, args: &[&str]) -> String {
    namespace.helm(args).ok()
}

/// `REVISION STATUS` of every release.
fn history(namespace: &Namespace) -> Vec<String> {
    let text = helm(namespace, &["history", "web", "-o", "json"]);
    let releases: Vec<Value> = serde_json::from_str(&text).expect("JSON");
    let line = |release: &Value| format!("{} {}", release["revision"], release["status"].as_str().unwrap());
    releases.iter().map(line).collect()
}

#[test]
fn helm_installs_upgrades_tests_rolls_back_and_uninstalls_a_chart() {
    let namespace = Namespace::create();
    namespace.import_samples(&["hello", "worker"]);
    let kubectl = namespace.kubectl();
    let chart = checkout("tests/charts/shop");
    let chart = chart.to_str().expect("UTF-8");
    let get = |kind: &str, path: &str| {
        kubectl.run(&["get", kind, "web", "-o", &format!("jsonpath={{{path}}}")]).ok()
    };

    let dry = helm(&namespace, &["install", "web", chart, "--dry-run=server"]);
    assert!(dry.contains("kind: Deployment"), "{dry}");
    let notes = helm(&namespace, &[&["install", "web", chart], &CHANGE[..]].concat());
    assert!(notes.contains("STATUS: deployed") && notes.contains("web says good day"), "{notes}");
    assert_eq!(get("deploy", ".status.availableReplicas"), "2");
    // Values that the templates read from the API server.
    let kube_system = kubectl.run(&["get", "ns", "kube-system", "-o", "jsonpath={.metadata.uid}"]).ok();
    assert_eq!(get("cm", ".data.systemNamespace"), kube_system);
    assert_eq!(get("cm", ".data.hasApps") + &get("cm", ".data.hasNothing"), "truefalse");
    assert_eq!(
        get("coupon", ".spec"),
        r#"{"currency":"EUR","percent":10}"#,
        "of a CRD that the chart brings"
    );
    assert_eq!(get("ingress", ".spec.rules[0].http.paths[0].backend.service.name"), "web");
    assert_eq!(get("hpa", ".spec.maxReplicas") + &get("pdb", ".spec.maxUnavailable"), "41");
    let managers = kubectl.run(&[
        "get",
        "deploy",
        "web",
        "--show-managed-fields",
        "-o",
        "jsonpath={.metadata.managedFields}",
    ]);
    let managers = managers.ok();
    assert!(managers.contains(r#""manager":"helm","operation":"Apply""#), "{managers}");
    let size =
        || kubectl.run(&["get", "cm", "web-cache", "-o", "jsonpath={.data.size}", "--ignore-not-found"]).ok();
    assert_eq!(size(), "7", "the dependency has its values from the chart above it");
    let password = get("secret", ".data.password");

    // The replicas stay. Helm deletes the autoscaler last, which could undo a change until then, and so take over the field.
    let settings = "greeting=hi,cache.enabled=false,coupon=20,autoscaling.enabled=false";
    let change = ["--rollback-on-failure", "--timeout", "60s", "--set", settings];
    helm(&namespace, &[&["upgrade", "--install", "web", chart], &change[..]].concat());
    assert_eq!(get("cm", ".data.greeting"), "hi");
    assert_eq!((get("coupon", ".spec.percent"), size()), ("20".into(), String::new()));
    assert_eq!(kubectl.run(&["get", "hpa", "-o", "name"]).ok(), "", "what is switched off goes");
    assert_eq!(get("secret", ".data.password"), password, "`lookup` finds what the first release made");

    let broken = ["--rollback-on-failure", "--timeout", "3s", "--set", "image=nowhere:v1"];
    let why = namespace.helm(&[&["upgrade", "web", chart], &broken[..]].concat()).refused();
    assert!(why.contains("has been rolled back"), "{why}");
    assert_eq!(history(&namespace), ["1 superseded", "2 superseded", "3 failed", "4 deployed"]);
    assert_eq!(get("deploy", ".spec.template.spec.containers[0].image"), "hello:v1");

    let tested = helm(&namespace, &["test", "web", "--logs", "--timeout", "60s"]);
    assert!(tested.contains("Phase:          Succeeded") && tested.contains("there are 4"), "{tested}");
    helm(&namespace, &[&["rollback", "web", "1"], &CHANGE[..]].concat());
    assert_eq!(get("cm", ".data.greeting"), "good day");
    assert_eq!((get("hpa", ".spec.maxReplicas"), size()), ("4".into(), "7".into()));
    assert_eq!(get("deploy", ".status.availableReplicas"), "2");

    let status = helm(&namespace, &["status", "web"]);
    assert!(status.contains("REVISION: 5") && status.contains("v1/Pod(related)"), "{status}");
    let all = helm(&namespace, &["get", "all", "web"]);
    assert!(all.contains("MANIFEST:") && all.contains("HOOKS:"), "{all}");
    let list: Value = serde_json::from_str(&helm(&namespace, &["list", "-o", "json"])).expect("JSON");
    assert_eq!((&list[0]["name"], &list[0]["status"]), (&"web".into(), &"deployed".into()));

    helm(&namespace, &[&["uninstall", "web"], &CHANGE[..]].concat());
    let left = kubectl.run(&[
        "get",
        "deploy,svc,cm,secret,sa,role,rolebinding,ingress,netpol,pdb,hpa,coupons",
        "-l",
        "helm.sh/chart",
        "-o",
        "name",
    ]);
    assert_eq!(left.ok(), "");
    assert_eq!(helm(&namespace, &["list", "-q"]), "");
}
