//! The Queues of an application.

use naru_application::queue::Queue;
use naru_model::{Delete, Object as _};
use serde_json::json;

use super::Fixture;
use crate::{framework::key_of, testing::named};

fn names(fixture: &Fixture) -> Vec<String> {
    fixture.cluster.list::<Queue>().iter().map(|queue| queue.name().to_owned()).collect()
}

#[test]
fn queues_exist_before_the_pods_and_follow_the_spec_but_stay_suspended() {
    let mut fixture = Fixture::new();
    let schedules = json!([{ "name": "nightly", "cron": "0 3 * * *" }]);
    fixture.cluster.create_failures = vec!["forbidden".to_owned(); 100].into();
    fixture.deploy(json!({ "image": "v1", "queues": [{ "name": "mail" }], "schedules": schedules }));
    assert_eq!(fixture.ready(), "Refused: forbidden");
    fixture.cluster.create_failures.clear();
    fixture.cluster.advance(10);
    fixture.run_checking(|fixture| assert!(fixture.pod_names().is_empty() || names(fixture).len() == 2));
    let expected = json!({
        "target": { "service": "web", "port": "http", "path": "/.naru/schedules/nightly" },
        "maxConcurrency": 1, "schedules": schedules,
    });
    assert_eq!(json!(fixture.cluster.get::<Queue>("default", "web.schedule.nightly").spec), expected);

    fixture.cluster.edit::<Queue>("default", "web.mail", |queue| queue.spec.suspend = true);
    fixture.deploy(json!({ "image": "v1", "queues": [{ "name": "mail", "maxAttempts": 3 }] }));
    let mail = fixture.cluster.get::<Queue>("default", "web.mail");
    assert_eq!((mail.spec.suspend, mail.spec.max_attempts), (true, Some(3)));
    fixture.assert_at_rest();

    // The version that serves may still send to it.
    fixture.deploy(json!({ "image": "crashes" }));
    assert_eq!(names(&fixture), ["web.mail"]);
    fixture.deploy(json!({ "image": "v2" }));
    assert_eq!(names(&fixture), [""; 0]);
}

#[test]
fn a_version_keeps_its_schedules_until_another_serves() {
    let spec = |image, name| json!({ "image": image, "schedules": [{ "name": name, "cron": "0 3 * * *" }] });
    let mut fixture = Fixture::with(spec("v1", "old"));
    fixture.deploy(spec("crashes", "new"));
    assert_eq!(names(&fixture), ["web.schedule.old"]);
    fixture.deploy(spec("v2", "new"));
    assert_eq!(names(&fixture), ["web.schedule.new"]);
}

#[test]
fn the_queue_of_another_is_refused_until_it_is_gone() {
    let mut fixture = Fixture::new();
    fixture.cluster.add(Queue { metadata: named("web.mail"), ..Queue::default() });
    fixture.deploy(json!({ "image": "v1", "queues": [{ "name": "mail" }] }));
    assert!(fixture.ready().starts_with("Refused: the Queue web.mail is not this application's"));
    fixture.cluster.delete(&key_of::<Queue>("default", "web.mail"), &Delete::default());
    fixture.run();
    assert_eq!(fixture.ready(), "Available: version 1 serves");
}
