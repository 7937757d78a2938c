//! What metrics and Events tell an operator about lost members.

use naru_tests::{
    api::Api,
    eventually,
    members::{leader_among, three_members},
};

/// Waits until one of the `members` has `line` in its `/metrics`.
async fn shows(members: &[Api], line: &str) {
    eventually(line, async || {
        let mut seen = Vec::new();
        for member in members {
            let page = member.get("/metrics").await.bytes;
            let page = String::from_utf8_lossy(&page);
            seen.extend(page.lines().filter(|candidate| candidate.starts_with("naru_")).map(str::to_owned));
        }
        if seen.iter().any(|candidate| candidate == line) { Ok(()) } else { Err(seen.join("\n")) }
    })
    .await;
}

/// Waits until the Events about the member `name` have these reasons.
async fn events_are(queried: &Api, name: &str, reasons: &[&str]) {
    let path =
        format!("/api/v1/events?fieldSelector=involvedObject.kind%3DMember,involvedObject.name%3D{name}");
    eventually("the Events tell what happened", async || {
        let list = queried.get(&path).await.json();
        let seen =
            list["items"].as_array().into_iter().flatten().filter_map(|event| event["reason"].as_str());
        if seen.eq(reasons.iter().copied()) { Ok(()) } else { Err(list) }
    })
    .await;
}

#[tokio::test]
async fn a_lost_leader_a_lost_majority_and_their_return_are_reported() {
    let (_network, mut hosts) = three_members().await;
    let leader = leader_among(&hosts).await;
    hosts.swap(0, leader);
    let [first, second, third] = &mut hosts;
    let others = [Api::with(&second.kubeconfig()).await, Api::with(&third.kubeconfig()).await];
    let name = first.name.clone();
    let reachable = format!(r#"naru_member_reachable{{member="{name}",role="voter"}}"#);

    first.kill("server");
    shows(&others, &format!("{reachable} 0")).await;
    shows(&others, r#"naru_store_is_leader{store="objects"} 1"#).await;
    events_are(&others[1], &name, &["MemberLost"]).await;

    // The last member still serves its metrics.
    second.kill("server");
    let last = &others[1..];
    shows(last, r#"naru_store_has_leader{store="objects"} 0"#).await;
    shows(last, r#"naru_members{role="voter"} 3"#).await;

    // The return is seen in a new term.
    first.start_again("server");
    second.start_again("server");
    shows(last, r#"naru_store_has_leader{store="objects"} 1"#).await;
    events_are(&last[0], &name, &["MemberLost", "MemberReturned"]).await;
}
