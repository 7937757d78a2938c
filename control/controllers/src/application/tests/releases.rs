//! Release commands. The tests play the Job's controller.

use k8s_openapi::api::batch::v1::Job;
use naru_model::owner::controller_reference;

use super::*;

fn spec(image: &str) -> Value {
    json!({ "image": image, "release": ["migrate"] })
}

impl Fixture {
    /// The Jobs that would get a pod, or have one.
    fn running_jobs(&self) -> Vec<Arc<Job>> {
        let mut jobs = self.cluster.list::<Job>();
        jobs.retain(|job| job.spec.as_ref().unwrap().suspend == Some(false) && job.status.is_none());
        jobs
    }

    #[track_caller]
    fn running_job(&self) -> Arc<Job> {
        let [job]: [Arc<Job>; 1] = self.running_jobs().try_into().expect("one command runs");
        job
    }

    /// Gives the running Job a pod, which has its name.
    fn start_release(&mut self, state: Value) -> String {
        let job = self.running_job();
        let mut pod = json!(job.spec.as_ref().unwrap().template);
        pod["metadata"]["name"] = json!(job.name());
        pod["metadata"]["namespace"] = json!("default");
        pod["metadata"]["ownerReferences"] = json!([controller_reference(&*job)]);
        self.cluster.add(from::<Pod>(pod));
        self.set_container_state(job.name(), state);
        job.name().into()
    }

    fn finish_release(&mut self, code: i32) {
        let name =
            self.start_release(json!({ "terminated": { "exitCode": code, "message": "no hunter2\n" } }));
        let (phase, type_) = if code == 0 { ("Succeeded", "Complete") } else { ("Failed", "Failed") };
        self.cluster.report::<Pod>("default", &name, |pod| {
            pod.status.get_or_insert_default().phase = Some(phase.into());
        });
        self.cluster.report::<Job>("default", &name, |job| {
            job.status = Some(from(json!({ "conditions": [{ "type": type_, "status": "True" }] })));
        });
        self.run();
    }

    fn released(image: &str) -> Self {
        let mut fixture = Self::with(spec(image));
        assert_eq!(fixture.pod_names(), [""; 0]);
        fixture.finish_release(0);
        fixture
    }
}

#[test]
fn a_release_has_a_volume_with_the_project_to_itself() {
    let spec =
        |image: &str| json!({ "image": image, "release": ["migrate"], "storage": { "paths": ["/app"] } });
    let mut fixture = Fixture::with(spec("v1"));
    fixture.finish_release(0);
    for (image, code, expected) in [("v2", 1, "v1"), ("v3", 0, "v3")] {
        fixture.apply(spec(image));
        fixture.run_checking(|fixture| {
            assert!(fixture.running_jobs().is_empty() || fixture.serving().is_empty());
        });
        assert!(
            fixture.serving().is_empty() && fixture.ready().starts_with("Progressing"),
            "{}",
            fixture.ready()
        );
        fixture.finish_release(code);
        assert_eq!(fixture.serving(), [expected]);
    }
}

#[test]
fn a_release_precedes_each_new_version_but_no_rollback_restart_or_secret() {
    let mut fixture = Fixture::released("v1@sha256:a");
    fixture.deploy(spec("v2"));
    assert_eq!(fixture.serving(), ["v1@sha256:a"]);
    fixture.finish_release(0);
    assert_eq!(fixture.serving(), ["v2"]);

    fixture.deploy(spec("v1@sha256:a"));
    assert_eq!(fixture.ready(), "Available: version 3 serves");
    fixture.deploy(json!({ "image": "v1@sha256:a", "release": ["migrate"], "restartedAt": "now" }));
    fixture.set_token("new");
    fixture.run();
    assert_eq!(fixture.ready(), "Available: version 4 serves");
    assert!(fixture.cluster.list::<Job>().is_empty());
    fixture.assert_at_rest();
}

#[test]
fn a_failed_release_keeps_the_old_version_and_only_a_deployment_repeats_it() {
    let mut fixture = Fixture::released("v1");
    fixture.set_token("hunter2");
    fixture.deploy(spec("v2"));
    fixture.finish_release(3);
    fixture.set_token("other");
    fixture.run();
    assert_eq!(
        fixture.ready(),
        "VersionFailed: version 2 did not start: its release command exited with code 3: no ***; version 1 serves instead"
    );
    assert!(fixture.running_jobs().is_empty());

    fixture.deploy(json!({ "image": "v2", "release": ["migrate"], "restartedAt": "now" }));
    fixture.finish_release(0);
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Failed, 3 v2 Good");
}

#[test]
fn releases_run_one_at_a_time_and_one_that_was_replaced_before_its_start_never_does() {
    let mut fixture = Fixture::with(spec("v1"));
    fixture.deploy(spec("v2"));
    fixture.deploy(spec("v3"));
    assert_eq!(fixture.ready(), "Progressing: version 3 waits for the release command of version 1");
    fixture.finish_release(0);
    fixture.finish_release(0);
    assert_eq!(fixture.history(), "1 v1 Superseded, 2 v2 Superseded, 3 v3 Good");
}

#[test]
fn a_canary_has_its_release_and_its_promotion_has_none() {
    let mut fixture = Fixture::released("v1");
    fixture.deploy(json!({ "image": "v2", "release": ["migrate"], "canary": { "percent": 10 } }));
    assert_eq!(fixture.serving(), ["v1"]);
    fixture.finish_release(0);
    assert_eq!(fixture.serving(), ["v1", "v2"]);
    fixture.deploy(spec("v2"));
    assert_eq!((fixture.status().version, fixture.running_jobs().len()), (Some(2), 0));
}

#[test]
fn a_release_that_has_failed_without_an_exit_cannot_start_later() {
    for expected in ["its Job was deleted", "its Job was suspended", "could not start: ErrImagePull"] {
        let mut fixture = Fixture::with(spec("v1"));
        let job = fixture.running_job();
        match expected {
            "its Job was deleted" => fixture.write(Write::delete(&*job)),
            "its Job was suspended" => fixture.cluster.edit::<Job>("default", job.name(), |job| {
                job.spec.as_mut().unwrap().suspend = Some(true);
            }),
            _ => drop(fixture.start_release(json!({ "waiting": { "reason": "ErrImagePull" } }))),
        }
        fixture.run();
        assert!(fixture.ready().contains(expected), "{}", fixture.ready());
        assert!(fixture.cluster.list::<Job>().is_empty() && fixture.pod_names().is_empty());
    }
}

#[test]
fn the_next_release_waits_until_a_lost_node_must_have_stopped_the_last() {
    let mut fixture = Fixture::with(spec("v1"));
    let pod = fixture.start_release(json!({ "running": {} }));
    fixture.cluster.pods_terminate_slowly = true;
    fixture.cluster.delete(&key_of::<Pod>("default", &pod), &Delete::default());
    fixture.deploy(spec("v2"));
    assert!(fixture.ready().contains("waits for the release command in the pod"), "{}", fixture.ready());
    fixture.wait(660);
    assert_eq!(fixture.ready(), "Progressing: the release command of version 2 is starting");
}

#[test]
fn a_stop_waits_for_a_release_and_starts_no_other() {
    let stopped = |image: &str| json!({ "image": image, "release": ["migrate"], "stopped": true });
    let mut fixture = Fixture::with(spec("v1"));
    fixture.deploy(stopped("v1"));
    assert!(fixture.ready().starts_with("Progressing: it is stopping: the Job"), "{}", fixture.ready());
    fixture.finish_release(0);
    fixture.deploy(stopped("v2"));
    assert_eq!((fixture.ready().as_str(), fixture.running_jobs().len()), ("Stopped: it is stopped", 0));
    fixture.deploy(spec("v2"));
    fixture.finish_release(0);
    assert_eq!(fixture.serving(), ["v2"]);
}
