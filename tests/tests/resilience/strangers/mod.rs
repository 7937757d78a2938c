//! Hostile tenants on three hosts. The cases run in turn on one cluster, and none may harm the neighbour.
//!
//! `NARU_CASE=TEXT` runs only the cases whose names contain the text.

mod fixture;
mod leftovers;
mod names;
mod network;
mod node_resources;
mod profile;
mod quotas;
mod suspension;

use std::{panic::AssertUnwindSafe, time::Instant};

use fixture::Fixture;
use futures::FutureExt as _;

/// Runs all cases, even after one has failed.
struct Cases {
    fixture: Fixture,
    failed: Vec<&'static str>,
}

impl Cases {
    async fn run(&mut self, case: impl AsyncFnOnce(&mut Fixture)) {
        let (name, started) = (std::any::type_name_of_val(&case), Instant::now());
        if !name.contains(&std::env::var("NARU_CASE").unwrap_or_default()) {
            return;
        }
        let checked = Box::pin(async {
            case(&mut self.fixture).await;
            self.fixture.assert_neighbour_serves();
        });
        let has_passed = AssertUnwindSafe(checked).catch_unwind().await.is_ok();
        eprintln!("{name}: {} after {:.1?}", if has_passed { "passed" } else { "FAILED" }, started.elapsed());
        self.failed.extend((!has_passed).then_some(name));
    }
}

#[tokio::test]
async fn no_tenant_harms_its_neighbour() {
    let mut cases = Cases { fixture: Fixture::start().await, failed: Vec::new() };
    cases.run(names::names_keep_their_meaning).await;
    cases.run(quotas::objects_are_bounded_in_size_and_depth).await;
    cases.run(quotas::stalled_bodies_take_only_their_tenant_s_share).await;
    cases.run(quotas::sizes_hold_and_are_compared_with_the_cluster).await;
    cases.run(profile::a_tenant_stays_within_the_profile_and_on_its_nodes).await;
    cases.run(profile::linux_runs_only_while_the_administrator_allows_it).await;
    cases.run(profile::the_label_replaces_older_pods_with_confined_ones).await;
    cases.run(network::a_tenant_reaches_only_its_namespace_and_the_internet).await;
    cases.run(node_resources::an_image_counts_with_its_unpacked_size).await;
    cases.run(node_resources::compiled_code_counts_with_its_image).await;
    cases.run(node_resources::files_count_towards_the_size_of_a_claim).await;
    cases.run(node_resources::a_claim_keeps_to_its_size).await;
    cases.run(leftovers::a_pod_that_has_ended_leaves_no_way_to_its_address).await;
    cases.run(leftovers::a_claim_stays_protected_and_off_tainted_nodes).await;
    cases.run(suspension::an_administrator_can_stop_a_tenant).await;
    assert_eq!(cases.failed, [""; 0]);
}
