//! Lists, tables and watches: which objects they contain, and in which state.

use super::*;

#[tokio::test]
async fn all_pages_of_a_list_show_one_snapshot() {
    let cluster = Cluster::start().await;
    for name in ["a", "b", "c", "d", "e"] {
        cluster.post(MAPS, &config_map(name, json!({}))).await.expect(201);
    }
    let first = cluster.get(&format!("{MAPS}?limit=2")).await;
    assert_eq!(first.names(), ["a", "b"]);
    assert_eq!(first.body["metadata"]["remainingItemCount"], 3);
    cluster.delete(&format!("{MAPS}/c"), &json!({})).await.expect(200);
    cluster.post(MAPS, &config_map("z", json!({}))).await.expect(201);
    let token = first.body["metadata"]["continue"].as_str().expect("a token");
    let second = cluster.get(&format!("{MAPS}?limit=2&continue={token}")).await;
    assert_eq!(second.names(), ["c", "d"]);
    assert_eq!(second.body["metadata"]["remainingItemCount"], 1, "of those that were there");
    assert_eq!(second.body["metadata"]["resourceVersion"], first.body["metadata"]["resourceVersion"]);
    let token = second.body["metadata"]["continue"].as_str().expect("a token");
    let last = cluster.get(&format!("{MAPS}?limit=2&continue={token}")).await;
    assert_eq!(last.names(), ["e"]);
    assert!(last.body["metadata"].get("continue").is_none());
}

#[tokio::test]
async fn lists_can_be_filtered_by_labels_and_fields() {
    let cluster = Cluster::start().await;
    cluster.post(MAPS, &config_map("tea", json!({ "kind": "hot" }))).await.expect(201);
    cluster.post(MAPS, &config_map("ice", json!({ "kind": "cold" }))).await.expect(201);
    assert_eq!(cluster.get(&format!("{MAPS}?labelSelector=kind%20in%20(hot)")).await.names(), ["tea"]);
    assert_eq!(cluster.get(&format!("{MAPS}?fieldSelector=metadata.name%3Dice")).await.names(), ["ice"]);
    let all =
        cluster.get("/api/v1/configmaps?fieldSelector=metadata.name%3Dice,metadata.namespace%3Dshop").await;
    assert_eq!(all.names(), ["ice"]);
    let unknown = cluster.get(&format!("{MAPS}?fieldSelector=data.a%3D1")).await;
    assert_eq!(
        (unknown.status, unknown.message()),
        (400, "\"data.a\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")
    );
}

#[tokio::test]
async fn a_table_has_a_row_per_object() {
    let cluster = Cluster::start().await;
    cluster.post("/api/v1/namespaces/shop/pods", &pod("web")).await.expect(201);
    let accept = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
    let table = cluster.get_as("/api/v1/namespaces/shop/pods", accept).await.expect(200);
    assert_eq!(table["kind"], "Table");
    assert_eq!(table["columnDefinitions"][0]["name"], "Name");
    assert_eq!(table["rows"][0]["cells"][0], "web");
    assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    let accept = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    let list = cluster.get_as("/api/v1/namespaces/shop/pods", accept).await.expect(200);
    assert_eq!(list["items"][0]["metadata"]["name"], "web");
    assert!(list["items"][0].get("spec").is_none());
}

#[tokio::test]
async fn a_watch_reports_objects_that_start_or_stop_matching_its_selector() {
    let cluster = Cluster::start().await;
    cluster.post(MAPS, &config_map("tea", json!({ "kind": "hot" }))).await.expect(201);
    let mut frames = cluster.watch(&format!("{MAPS}?watch=true&labelSelector=kind%3Dhot")).await;
    assert_eq!(frames.event().await, event("ADDED", "tea"));
    cluster.post(MAPS, &config_map("ice", json!({ "kind": "cold" }))).await.expect(201);
    let warm = json!({ "metadata": { "labels": { "kind": "hot" } } });
    cluster.patch(&format!("{MAPS}/ice"), MERGE, &warm).await.expect(200);
    assert_eq!(frames.event().await, event("ADDED", "ice"));
    cluster.patch(&format!("{MAPS}/ice"), MERGE, &json!({ "data": { "b": "2" } })).await.expect(200);
    assert_eq!(frames.event().await, event("MODIFIED", "ice"));
    let cold = json!({ "metadata": { "labels": { "kind": "cold" } } });
    let changed = cluster.patch(&format!("{MAPS}/ice"), MERGE, &cold).await.expect(200);
    let left = frames.next().await;
    assert_eq!(left["type"], "DELETED");
    // The last matching state, with the revision of the change.
    assert_eq!(left["object"]["metadata"]["labels"]["kind"], "hot");
    assert_eq!(left["object"]["metadata"]["resourceVersion"], changed["metadata"]["resourceVersion"]);
    cluster.delete(&format!("{MAPS}/tea"), &json!({})).await.expect(200);
    assert_eq!(frames.event().await, event("DELETED", "tea"));
}

#[tokio::test]
async fn initial_events_end_with_a_bookmark() {
    let cluster = Cluster::start().await;
    cluster.post(MAPS, &config_map("tea", json!({}))).await.expect(201);
    let path = format!("{MAPS}?watch=1&allowWatchBookmarks=true&sendInitialEvents=true");
    let refused = cluster.get(&path).await;
    assert_eq!(
        refused.message(),
        "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: sendInitialEvents requires setting \
         resourceVersionMatch to NotOlderThan"
    );
    let mut frames = cluster.watch(&format!("{path}&resourceVersionMatch=NotOlderThan")).await;
    assert_eq!(frames.event().await, event("ADDED", "tea"));
    let bookmark = frames.next().await;
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
}

#[tokio::test]
async fn the_error_that_ends_a_watch_is_one_json_line() {
    let cluster = Cluster::start().await;
    let query = "watch=1&resourceVersion=999999&sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
    let response = cluster.get_with(&format!("{MAPS}?{query}"), "User-Agent", "curl/8.5.0").await;
    let bytes = response.into_body().collect().await.expect("a body").to_bytes();
    let text = std::str::from_utf8(&bytes).expect("text");
    assert!(text.starts_with(r#"{"type":"ERROR","object":{"#) && text.lines().count() == 1, "{text}");
}
