//! Jobs and CronJobs with stock kubectl and programs that exit with a given code.

use naru_tests::{Kubectl, Namespace, eventually};

fn namespace() -> (Namespace, Kubectl) {
    let namespace = Namespace::create();
    namespace.import_samples(&["worker"]);
    let kubectl = namespace.kubectl();
    (namespace, kubectl)
}

/// A Job manifest that runs the worker with these arguments and extra spec fields.
fn job(name: &str, args: &str, fields: &str) -> String {
    format!(
        "\
apiVersion: batch/v1
kind: Job
metadata: {{name: {name}}}
spec:
  {fields}
  template:
    spec:
      restartPolicy: Never
      containers: [{{name: main, image: 'worker:v1', args: {args}}}]
"
    )
}

fn wait(kubectl: &Kubectl, what: &str, object: &str) {
    kubectl.run(&["wait", what, object, "--timeout=60s"]).ok();
}

#[test]
fn a_job_counts_its_pods_and_deletes_them_with_itself() {
    let (_namespace, kubectl) = namespace();
    kubectl.apply(&job("primes", "[primes, '100']", "completions: 5\n  parallelism: 2"));
    wait(&kubectl, "--for=condition=Complete", "job/primes");
    let line = kubectl.run(&["get", "job", "primes", "--no-headers"]).ok();
    assert!(line.contains("Complete") && line.contains("5/5"), "{line}");
    assert!(kubectl.run(&["logs", "job/primes"]).ok().contains("there are 25"));
    let description = kubectl.run(&["describe", "job", "primes"]).ok();
    assert!(
        description.contains("Pods Statuses:    0 Active (0 Ready) / 5 Succeeded / 0 Failed"),
        "{description}"
    );
    assert!(description.contains("Job completed"), "{description}");
    kubectl.run(&["delete", "job", "primes", "--cascade=foreground", "--timeout=60s"]).ok();
    assert_eq!(kubectl.run(&["get", "pods", "-o", "name"]).ok(), "");
}

#[test]
fn indexes_of_a_job_succeed_or_fail_separately() {
    let (_namespace, kubectl) = namespace();
    let fields = "completionMode: Indexed\n  completions: 3\n  parallelism: 3\n  backoffLimitPerIndex: 0";
    // The program exits with its index as the exit code, so that only the first succeeds.
    kubectl.apply(&job("shards", "[exit, $(JOB_COMPLETION_INDEX)]", fields));
    wait(&kubectl, "--for=condition=Failed", "job/shards");
    let path = ".status.completedIndexes} {.status.failedIndexes} {.status.succeeded} {.status.failed";
    assert_eq!(kubectl.field("job/shards", path), "0 1,2 1 2");
    let reason = ".status.conditions[?(@.type=='Failed')].reason";
    assert_eq!(kubectl.field("job/shards", reason), "FailedIndexes");
    let hosts = kubectl.field("pods", ".items[*].spec.hostname");
    assert!(["shards-0", "shards-1", "shards-2"].iter().all(|host| hosts.contains(host)), "{hosts}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_can_be_suspended_exceed_their_deadline_and_expire() {
    let (_namespace, kubectl) = namespace();
    kubectl.apply(&job("slow", "[tick, '600']", "suspend: true\n  ttlSecondsAfterFinished: 1"));
    wait(&kubectl, "--for=condition=Suspended", "job/slow");
    assert_eq!(kubectl.run(&["get", "pods", "-o", "name"]).ok(), "");
    kubectl.run(&["patch", "job", "slow", "-p", r#"{"spec":{"suspend":false}}"#]).ok();
    wait(&kubectl, "--for=jsonpath={.status.ready}=1", "job/slow");
    kubectl.run(&["patch", "job", "slow", "-p", r#"{"spec":{"activeDeadlineSeconds":1}}"#]).ok();
    eventually("the job has failed and is gone with its pod", async || {
        let left = kubectl.run(&["get", "jobs,pods", "-o", "name"]).ok();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
    let events = kubectl.events("slow");
    assert!(events.contains("DeadlineExceeded: Job was active longer than specified deadline"), "{events}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cron_job_starts_jobs_on_schedule_and_by_hand() {
    let (_namespace, kubectl) = namespace();
    let create = ["create", "cronjob", "tidy", "--image=worker:v1", "--schedule=@every 1s", "--", "worker"];
    kubectl.run(&create).ok();
    eventually("a job of the schedule has succeeded", async || {
        let time = kubectl.field("cronjob/tidy", ".status.lastSuccessfulTime");
        if time.is_empty() { Err(kubectl.events("tidy")) } else { Ok(()) }
    })
    .await;
    let events = kubectl.events("tidy");
    assert!(events.contains("SuccessfulCreate: Created job tidy-"), "{events}");
    kubectl.run(&["patch", "cronjob", "tidy", "-p", r#"{"spec":{"suspend":true}}"#]).ok();
    kubectl.run(&["create", "job", "by-hand", "--from=cronjob/tidy"]).ok();
    wait(&kubectl, "--for=condition=Complete", "job/by-hand");
    kubectl.run(&["delete", "cronjob", "tidy"]).ok();
    eventually("its jobs and their pods go with it", async || {
        let left = kubectl.run(&["get", "jobs,pods", "-o", "name"]).ok();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}
