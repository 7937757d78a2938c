//! Grants of domains to namespaces.

use naru_routing::entrance::DOMAINS;

use super::*;

fn namespace(name: &str, domains: &str) -> Namespace {
    object(json!({ "metadata": { "name": name, "annotations": { DOMAINS: domains } } }))
}

/// Returns the error, or "".
async fn grant(client: &TestClient, name: &str, domains: Option<&str>) -> String {
    let patch = json!({ "metadata": { "annotations": { DOMAINS: domains } } });
    text(client.patch::<Namespace>("", name, "", Patch::Merge(patch)).await)
}

#[tokio::test]
async fn a_domain_moves_only_after_its_first_grant_is_removed() {
    let client = cluster(json!({})).await;
    client.create(&namespace("bank", "a.org,b.org")).await.expect("the first grant");
    let owned = "the domain b.org is granted to the namespace bank";
    assert!(grant(&client, "shop", Some("c.org, B.org.")).await.contains(owned));
    assert!(text(client.create(&namespace("blog", "b.org")).await).contains(owned));
    assert_eq!(grant(&client, "bank", Some("a.org")).await, "");
    assert_eq!(grant(&client, "shop", Some("b.org")).await, "");
}

#[tokio::test]
async fn namespaces_that_share_a_domain_can_be_changed_and_deleted() {
    let client = cluster(json!({})).await;
    for name in ["bank", "blog"] {
        let created = client.create(&namespace(name, "")).await.expect("a namespace");
        let mut stored = Namespace::clone(&created.typed::<Namespace>().expect("a namespace"));
        stored.metadata.annotations = namespace(name, "a.org").metadata.annotations;
        put(&client, "namespaces", &stored).await;
    }
    assert_eq!(grant(&client, "bank", Some("a.org,b.org")).await, "");
    client.delete::<Namespace>("", "blog", Delete::default()).await.expect("deleted");
    assert_eq!(grant(&client, "bank", None).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_of_many_concurrent_grants_succeeds() {
    let client = cluster(json!({})).await;
    for round in 0..8 {
        let creates = (0..16).map(|index| {
            let (client, new) =
                (client.clone(), namespace(&format!("n{round}-{index}"), &format!("{round}.org")));
            tokio::spawn(async move { text(client.create(&new).await) })
        });
        let errors = futures::future::try_join_all(creates).await.expect("no panic");
        let refused = errors.iter().filter(|error| error.contains("is granted to")).count();
        assert_eq!((refused, errors.iter().filter(|error| error.is_empty()).count()), (15, 1));
    }
}
