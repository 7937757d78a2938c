//! CustomResourceDefinitions with several versions, each with its own schema and fields.

use naru_tests::{
    Namespace,
    api::{Api, JSON},
};
use serde_json::json;

/// A CRD whose old version is deprecated and lacks the new version's selectable fields.
const LAMPS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: lamps.light.example.com}
spec:
  group: light.example.com
  scope: Namespaced
  names: {plural: lamps, kind: Lamp}
  versions:
  - name: v1beta1
    served: true
    storage: false
    deprecated: true
    deprecationWarning: light.example.com/v1beta1 Lamp goes in spring; use v1
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
  - name: v1
    served: true
    storage: true
    selectableFields: [{jsonPath: .spec.color}]
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, properties: {color: {type: string}}}
";

#[test]
fn field_selectors_work_in_crd_versions_that_declare_them() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    kubectl.apply(LAMPS);
    kubectl.established("lamps.light.example.com");
    for (name, color) in [("one", "red"), ("two", "blue")] {
        kubectl.apply(&format!(
            "{{apiVersion: light.example.com/v1, kind: Lamp, metadata: {{name: {name}}}, spec: {{color: {color}}}}}"
        ));
    }
    let get =
        |resource: &str| kubectl.run(&["get", resource, "--field-selector", "spec.color=red", "-o", "name"]);
    assert_eq!(get("lamps.light.example.com").ok(), "lamp.light.example.com/one\n");
    let why = get("lamps.v1beta1.light.example.com").refused();
    assert!(why.contains("field label not supported: spec.color"), "{why}");

    let swapped = LAMPS.replace("jsonPath: .spec.color", "jsonPath: .spec.colour");
    let why = kubectl.run_with(&["apply", "-f", "-"], &swapped).refused();
    let place = r#"spec.versions[1].selectableFields[0].jsonPath: Invalid value: ".spec.colour""#;
    assert!(why.contains(place) && why.contains("does not refer to a valid field"), "{why}");
}

#[test]
fn every_use_of_a_deprecated_crd_version_is_warned_of() {
    const WARNING: &str = "Warning: glow.example.com/v1beta1 Lamp goes in spring; use v1";
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    kubectl.apply(&LAMPS.replace("light.example", "glow.example"));
    kubectl.established("lamps.glow.example.com");
    let lamp = "{apiVersion: glow.example.com/v1beta1, kind: Lamp, metadata: {name: one}}";
    let made = kubectl.run_with(&["create", "-f", "-"], lamp);
    assert_eq!(made.stderr.matches(WARNING).count(), 1, "{made:?}");
    let (old, new) = ("lamps.v1beta1.glow.example.com", "lamps.v1.glow.example.com");
    for verb in [&["get"][..], &["get", "one"], &["label", "one", "a=b"], &["delete", "one"]] {
        let with = |resource| kubectl.run(&[&verb[..1], &[resource], &verb[1..]].concat());
        if verb[0] != "delete" {
            let response = with(new);
            assert!(response.code == 0 && !response.stderr.contains("Warning"), "{verb:?}: {response:?}");
        }
        let response = with(old);
        assert!(response.code == 0 && response.stderr.contains(WARNING), "{verb:?}: {response:?}");
    }
}

/// A CRD for boxes, in which each version has its own defaulted field. `stored` is the storage version.
fn boxes(group: &str, stored: &str, are_served: bool) -> String {
    let version = |name: &str, own: &str, default: &str| {
        let fields = json!({ "shared": { "type": "string" }, own: { "type": "string", "default": default } });
        let spec = json!({ "type": "object", "properties": fields });
        json!({
            "name": name, "served": are_served, "storage": name == stored,
            "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": spec } } },
        })
    };
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("boxes.{group}") },
        "spec": {
            "group": group, "scope": "Namespaced",
            "names": { "plural": "boxes", "singular": "box", "kind": "Box" },
            "versions": [version("v1", "old", "one"), version("v2", "new", "two")],
        },
    });
    definition.to_string()
}

#[tokio::test]
async fn each_crd_version_has_its_own_fields_and_defaults() {
    let namespace = Namespace::create();
    let in_v2 = namespace.url("apis/ship.example.com/v2", "boxes");
    let kubectl = namespace.kubectl();
    kubectl.apply(&boxes("ship.example.com", "v1", true));
    kubectl.established("boxes.ship.example.com");
    let api = Api::of(&namespace).await;
    let object = |version: &str, name: &str| {
        let version = format!("ship.example.com/{version}");
        json!({ "apiVersion": version, "kind": "Box", "metadata": { "name": name }, "spec": { "shared": "x" } })
    };
    let made = api.post(&in_v2.replace("v2", "v1"), &object("v1", "a")).await.expect(201);
    assert_eq!(made["spec"], json!({ "shared": "x", "old": "one" }));
    // Defaults come with the version that is written and the one that is stored, not with the one that is read.
    let seen = api.get(&format!("{in_v2}/a")).await.expect(200);
    assert_eq!(seen["spec"], json!({ "shared": "x" }));

    // Apply works in the version that is not stored, again and again.
    let apply = async || {
        let path = format!("{in_v2}/b?fieldManager=me");
        api.patch(&path, "application/apply-patch+yaml", &object("v2", "b")).await
    };
    let first = apply().await.expect(201);
    assert_eq!(first["spec"], json!({ "shared": "x" }), "the stored version has no other field");
    let again = apply().await.expect(200);
    assert_eq!(again["spec"], first["spec"]);

    // Objects stay as they were stored when the storage version changes; watchers see all of them in the version that
    // they watch.
    let version = again["metadata"]["resourceVersion"].as_str().expect("a version");
    let mut watch = api.watch(&format!("{in_v2}?watch=true&resourceVersion={version}"), JSON).await;
    kubectl.apply(&boxes("ship.example.com", "v2", true));
    kubectl.run(&["delete", "boxes.v1.ship.example.com", "a"]).ok();
    let (kind, gone) = watch.event().await;
    assert_eq!((&*kind, &gone["apiVersion"]), ("DELETED", &json!("ship.example.com/v2")), "{gone}");
    assert_eq!(gone["spec"], json!({ "shared": "x" }));
    let made = api.post(&in_v2, &object("v2", "c")).await.expect(201);
    assert_eq!(made["spec"], json!({ "shared": "x", "new": "two" }));

    // No version is served any more, though the definition exists.
    kubectl.apply(&boxes("ship.example.com", "v2", false));
    naru_tests::eventually("its paths are gone", async || {
        let reply = api.get(&in_v2).await;
        if reply.status == 404 { Ok(()) } else { Err(reply.status.to_string()) }
    })
    .await;
}

#[tokio::test]
async fn a_storage_migration_rewrites_all_objects_in_the_new_version() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    kubectl.apply(&boxes("moving.example.com", "v1", true));
    kubectl.established("boxes.moving.example.com");
    kubectl.apply("{apiVersion: moving.example.com/v1, kind: Box, metadata: {name: a}, spec: {shared: x}}");
    kubectl.apply(&boxes("moving.example.com", "v2", true));
    let stored = || {
        let path = "jsonpath={.status.storedVersions}";
        kubectl.run(&["get", "crd", "boxes.moving.example.com", "-o", path]).ok()
    };
    assert_eq!(stored(), r#"["v1","v2"]"#);

    kubectl.apply(
        "{apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, metadata: {name: boxes}, spec: \
         {resource: {group: moving.example.com, resource: boxes}}}",
    );
    naru_tests::eventually("only the new version is stored", async || {
        let stored = stored();
        if stored == r#"["v2"]"# { Ok(()) } else { Err(stored) }
    })
    .await;
    kubectl
        .run(&["wait", "--for=condition=Succeeded", "storageversionmigration/boxes", "--timeout=30s"])
        .ok();
    // Then the old version can be removed from the definition, and no object is lost.
    let without = r#"[{"op": "remove", "path": "/spec/versions/0"}]"#;
    kubectl.run(&["patch", "crd", "boxes.moving.example.com", "--type=json", "-p", without]).ok();
    let shared = kubectl.run(&["get", "boxes.moving.example.com", "a", "-o", "jsonpath={.spec.shared}"]).ok();
    assert_eq!(shared, "x");
}
