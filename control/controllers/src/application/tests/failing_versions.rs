//! Versions that were ready, but failed their requests.

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::BoxStream};
use k8s_openapi::api::core::v1::Pod;
use naru_apimachinery::{
    other_servers::{TrafficReports, WantedServices},
    pod_traffic::{PodTraffic, TrafficCounts},
};
use naru_model::Delete;
use serde_json::json;

use super::{Fixture, key};
use crate::{
    application::FailingVersions,
    framework::{Effect as _, Typed, key_of},
    idle_workloads::{ReadCounts, Traffic},
};

struct Reports(Arc<TrafficCounts>);

impl TrafficReports for Reports {
    fn wanted(&self) -> BoxStream<'static, WantedServices> {
        futures::stream::pending().boxed()
    }

    fn counts(&self) -> BoxFuture<'_, Arc<TrafficCounts>> {
        Box::pin(async { self.0.clone() })
    }
}

/// Runs the controller with these counts for the pod of `v1`, and returns whether that version counts as failing.
fn judge(fixture: &mut Fixture, errors: u64, requests: u64) -> bool {
    let name = fixture.pod_with("v1");
    let pod = PodTraffic { namespace: "default".into(), name, errors, requests, ..PodTraffic::default() };
    let counts = TrafficCounts::new(fixture.cluster.now, [("amber".into(), vec![pod])]);
    let traffic = Arc::new(Traffic::new(Arc::new(Reports(Arc::new(counts)))));
    let controller = Typed(FailingVersions { traffic: traffic.clone() });
    if !fixture.cluster.plan(&controller, &key()).is_nothing() {
        ReadCounts(traffic).run().now_or_never().unwrap();
        fixture.cluster.reconcile(&controller, &key());
    }
    fixture.status().record(1).unwrap().failed_requests
}

#[test]
fn a_version_is_judged_by_most_of_its_requests_when_another_starts() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    assert!(!judge(&mut fixture, 9, 9), "no counts are read for an application at rest");
    fixture.deploy(json!({ "image": "hangs" }));
    assert!(!judge(&mut fixture, 5, 10));
    assert!(judge(&mut fixture, 6, 10));
    assert!(judge(&mut fixture, 0, 0));

    fixture.deploy(json!({ "image": "v3" }));
    assert!(fixture.status().record(1).unwrap().failed_requests);
}

#[test]
fn a_version_is_judged_when_its_pod_is_deleted() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.cluster.pods_terminate_slowly = true;
    fixture.cluster.delete(&key_of::<Pod>("default", &fixture.pod_with("v1")), &Delete::default());
    assert!(judge(&mut fixture, 3, 3));
}
