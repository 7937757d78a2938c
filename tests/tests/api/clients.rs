//! The Kubernetes clients for Python and JavaScript.

use naru_tests::{Cluster, Namespace};

#[test]
fn the_python_and_the_javascript_client_work() {
    naru_tests::needs_tools(&["javascript/.version"]);
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    for program in ["python_client.py", "javascript_client.mjs"] {
        let said = namespace.client_program(program).ok();
        assert!(said.ends_with("ok\n"), "{program}: {said}");
    }
}

#[test]
fn every_operation_of_the_python_client_works_and_matches_openapi() {
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    for program in ["python_sweep.py", "python_openapi.py"] {
        let said = cluster.client_program(program).ok();
        assert!(said.ends_with("ok\n"), "{program}: {said}");
    }
}

#[test]
fn an_operator_of_a_python_framework_works() {
    let cluster = Cluster::start();
    let said = cluster.client_program("python_operator.py").ok();
    assert!(said.ends_with("ok\n"), "{said}");
}
