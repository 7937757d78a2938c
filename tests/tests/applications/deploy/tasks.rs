//! `naru task` and `release` where they cannot run.

use super::*;

const WITHOUT_JOBS: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lee}
rules: [{apiGroups: ['', apps, naru.dev, gateway.networking.k8s.io], resources: ['*'], verbs: ['*']}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lee}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lee}
subjects: [{kind: User, name: lee}]
";

#[test]
fn a_task_needs_a_program_with_commands_and_a_release_needs_the_right_to_create_jobs() {
    let fixture = Fixture::start();
    let kubectl = fixture.cluster.kubectl();
    kubectl.apply(WITHOUT_JOBS);
    fixture.url("deploy @hello --name web");
    let refusal = finish(fixture.command("task --app web").args(["--", "migrate"])).refused();
    assert!(refusal.contains("could not start") && refusal.contains("has no commands"), "{refusal}");
    assert_eq!(kubectl.run(&["get", "jobs", "-o", "name"]).ok(), "");

    let patch = r#"{"spec": {"release": ["migrate"]}}"#;
    let refusal =
        kubectl.run(&["patch", "application/web", "--as=lee", "--type=merge", "-p", patch]).refused();
    assert!(refusal.contains("cannot create jobs.batch"), "{refusal}");
}
