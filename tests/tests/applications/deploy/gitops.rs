//! An Application and its Secret in a Helm chart.

use super::*;

const TEMPLATES: &str = "
{apiVersion: v1, kind: Secret, metadata: {name: web-secrets}, stringData: {GREETING: one}}
---
apiVersion: naru.dev/v1alpha1
kind: Application
metadata: {name: web}
spec: SPEC
";

#[tokio::test]
async fn helm_waits_for_an_application_whose_spec_stays_as_it_was_sent() {
    let shop = Fixture::start();
    shop.cluster.import_samples(&["hello"]);
    let (kubectl, chart) = (shop.cluster.kubectl(), shop.cluster.temp_dir().join("chart"));
    let run = |line: &str| kubectl.run(&line.split(' ').collect::<Vec<_>>());
    let stored = || serde_json::from_str::<Value>(&run("get napp web -o json").ok()).unwrap();
    let spec = json!({
        "image": "hello:v1", "program": "Stateless", "secrets": ["web-secrets"],
        "args": [], "schedules": [], "scaleToZero": false, "limits": { "cpu": 0.5 },
    });
    std::fs::create_dir_all(chart.join("templates")).unwrap();
    std::fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: web, version: 1.0.0}").unwrap();
    std::fs::write(chart.join("templates/web.yaml"), TEMPLATES.replace("SPEC", &spec.to_string())).unwrap();
    shop.cluster.helm(&["install", "web", chart.to_str().unwrap(), "--wait"]).ok();
    let installed = stored();
    assert_eq!((&installed["spec"], &installed["status"]["version"]), (&spec, &json!(1)));

    run(r#"patch secret web-secrets -p {"stringData":{"GREETING":"two"}}"#).ok();
    let url = installed["status"]["url"].as_str().unwrap();
    eventually("the new value is in use", async || {
        let greeting = post(url, "").await.text().await.unwrap();
        if greeting.trim() == "two" { Ok(()) } else { Err(greeting) }
    })
    .await;
    shop.naru("stop web").ok();
    let mut stopped = spec;
    stopped["stopped"] = json!(true);
    assert_eq!(stored()["spec"], stopped);

    run("create role lee --verb=* --resource=applications.naru.dev,deployments,services,httproutes").ok();
    run("create rolebinding lee --role=lee --user=lee").ok();
    let refusal = run(r#"patch napp web --as=lee --type=merge -p {"spec":{"secrets":["other"]}}"#).refused();
    assert!(refusal.contains("cannot get secrets"), "{refusal}");
}
