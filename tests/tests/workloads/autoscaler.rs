//! HorizontalPodAutoscalers: scale a service under load, and a custom resource with a scale.

use naru_tests::{Namespace, eventually};

const HELLO: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: hello}
spec:
  selector: {matchLabels: {app: hello}}
  template:
    metadata: {labels: {app: hello}}
    spec:
      containers:
      - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}], resources: {requests: {cpu: 2m}}}
---
apiVersion: v1
kind: Service
metadata: {name: hello}
spec:
  selector: {app: hello}
  ports: [{port: 8080}]
";

const FLEETS: &str = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: fleets.sea.example.com}
spec:
  group: sea.example.com
  names: {kind: Fleet, plural: fleets}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      scale: {specReplicasPath: .spec.ships, statusReplicasPath: .status.ships}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, properties: {ships: {type: integer}}}
          status: {type: object, properties: {ships: {type: integer}}}
";

const FLEET: &str = "\
apiVersion: sea.example.com/v1
kind: Fleet
metadata: {name: north}
spec: {ships: 1}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: north}
spec:
  scaleTargetRef: {apiVersion: sea.example.com/v1, kind: Fleet, name: north}
  minReplicas: 3
  maxReplicas: 5
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_under_load_gets_more_pods() {
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(HELLO);
    kubectl.run(&["wait", "--for=condition=Available", "deployment/hello", "--timeout=60s"]).ok();
    let address = kubectl.field("service/hello", ".spec.clusterIP");
    let (client, url) = (namespace.http(), format!("http://{address}:8080/"));
    let load = tokio::spawn(async move {
        loop {
            // A request without a response is load, too.
            let _ = client.get(&url).send().await;
        }
    });
    kubectl.run(&["autoscale", "deployment/hello", "--min=1", "--max=3", "--cpu=50%"]).ok();
    let cells = eventually("the load shows, and pods are added", async || {
        let table = kubectl.run(&["get", "hpa", "hello", "--no-headers"]).ok();
        let cells: Vec<String> = table.split_whitespace().map(str::to_owned).collect();
        let replicas = kubectl.field("deployment/hello", ".spec.replicas");
        if replicas == "3" && cells[3] != "<unknown>/50%" { Ok(cells) } else { Err(table) }
    })
    .await;
    load.abort();
    let percent = cells[3].strip_suffix("%/50%").and_then(|percent| percent.parse::<u32>().ok());
    assert!(cells[1] == "Deployment/hello" && percent.is_some_and(|percent| percent > 55), "{cells:?}");
    let about = kubectl.run(&["describe", "hpa", "hello"]).ok();
    let reason = "New size: 3; reason: cpu resource utilization (percentage of request) above target";
    assert!(about.contains(reason) && about.contains("TooManyReplicas"), "{about}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_custom_resource_is_scaled_through_its_scale() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    kubectl.apply(FLEETS);
    kubectl.established("fleets.sea.example.com");
    kubectl.apply(FLEET);
    eventually("the fleet has its least size", async || {
        let ships = kubectl.run(&["get", "fleet", "north", "-o", "jsonpath={.spec.ships}"]).ok();
        if ships == "3" { Ok(()) } else { Err(ships) }
    })
    .await;
    eventually("the autoscaler says why", async || {
        let about = kubectl.run(&["describe", "hpa", "north"]).ok();
        let reason = "New size: 3; reason: Current number of replicas below Spec.MinReplicas";
        if about.contains(reason) { Ok(()) } else { Err(about) }
    })
    .await;
}
