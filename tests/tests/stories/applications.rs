//! Applications with stock kubectl, as GitOps uses them.

use naru_tests::Namespace;

const WEB: &str = "\
apiVersion: naru.dev/v1alpha1
kind: Application
metadata: {name: web}
spec:
  image: hello:v1
  program: Stateless
  expose: Private
  limits: {cpu: 500m}
  podTemplatePatch: {metadata: {labels: {tier: front}}}
";

/// Options with a wrong value, and in the wrong place.
const ANNOTATED: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: plain, annotations: {wasm.naru.dev/allowed-outbound-hosts: 'https://a.test'}}
spec:
  selector: {matchLabels: {app: plain}}
  template:
    metadata: {labels: {app: plain}, annotations: {wasm.naru.dev/request-timeout: soon}}
    spec: {containers: [{name: web, image: 'hello:v1'}]}
";

#[tokio::test]
async fn kubectl_applies_awaits_explains_and_scales_an_application() {
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    let kubectl = namespace.kubectl();
    let run = |line: &str| kubectl.run(&line.split(' ').collect::<Vec<_>>());
    let apply = |flag: &str, yaml: &str| kubectl.run_with(&["apply", flag, "-f", "-"], yaml);

    let typo = apply("--validate=strict", &WEB.replace("program", "programme")).refused();
    assert!(typo.contains("unknown field \"spec.programme\""), "{typo}");
    apply("--validate=strict", WEB).ok();
    let changed = apply("--validate=strict", &WEB.replace("front", "back"));
    assert_eq!((&*changed.stdout, &*changed.stderr), ("application.naru.dev/web configured\n", ""));
    apply("--server-side", &WEB.replace("front", "back")).ok();
    run("wait --for=condition=Ready app/web --timeout=120s").ok();
    let table = run("get app").ok();
    let cells: Vec<_> = table.split_whitespace().take(8).collect();
    assert_eq!(cells, ["NAME", "READY", "VERSION", "PODS", "URL", "AGE", "web", "True"]);
    assert!(run("explain application.spec.image").ok().contains("The image of the program"));

    run("scale app/web --replicas=2").ok();
    kubectl.eventually_is("deployment/web", ".spec.replicas", "2").await;

    // Rights to Applications alone give nothing.
    run("create role applications --verb=* --resource=applications.naru.dev").ok();
    run("create rolebinding eve --role=applications --user=eve").ok();
    let patch = r#"patch app/web -p {"spec":{"env":{"A":"b"}}}"#;
    assert!(run(&format!("--as=eve {patch}")).refused().contains("cannot create deployments.apps"));
    assert!(run("--as=eve delete app/web").refused().contains("cannot delete deployments.apps"));
    run("create rolebinding ann --clusterrole=edit --user=ann").ok();
    run(&format!("--as=ann {patch}")).ok();
    assert_eq!(run(r"get app/web -o jsonpath={.metadata.annotations.deploy\.naru\.dev/author}").ok(), "ann");
}

#[test]
fn a_dry_run_reports_wrong_and_misplaced_annotations() {
    let namespace = Namespace::create();
    let text = namespace.kubectl().run_with(&["apply", "--dry-run=server", "-f", "-"], ANNOTATED).refused();
    assert!(text.contains("request-timeout]: Invalid value: \"soon\" is not a duration"), "{text}");
    let valid = ANNOTATED.replace("soon", "30s");
    let output = namespace.kubectl().run_with(&["apply", "--dry-run=server", "-f", "-"], &valid);
    assert!(output.stderr.contains("allowed-outbound-hosts]: has no effect here"), "{output:?}");
    output.ok();
}
