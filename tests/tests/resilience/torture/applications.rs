//! Applications of `naru deploy`, without flags, get requests at the gateways of three hosts with default settings, while one
//! fault follows another. The test itself is the fourth host.
//!
//! For each fault, it prints the failed requests and the longest gap between two responses. It asserts no times but a generous
//! bound on recovery, which is shorter than the control plane needs to notice a lost node.
//!
//! `make soak` has all faults, and the gate a few. `NARU_TORTURE_FAULTS` chooses others by a word of their names,
//! such as `Worker,Drain`.

mod data;
pub mod deployment;
mod fault;
mod traffic;

use std::time::{Duration, Instant};

use data::DataHistory;
use deployment::Deployment;
use fault::{Fault, Process};
use naru_tests::{DEADLINE, hosts::Illness, is_soak};
use traffic::{Selection, Stream, Traffic};

/// The bound on recovery at the gateways that a fault has spared. Nodes count as lost after 50 seconds.
const RECOVERY: Duration = Duration::from_secs(30);

#[tokio::test]
async fn applications_with_default_settings_stay_up_through_any_single_failure() {
    let mut deployment = Deployment::start().await;
    deployment.settle().await;
    deployment.check_request_count().await;
    let mut history = History::default();
    let mut violations = Vec::new();
    for (number, fault) in faults().into_iter().enumerate() {
        deployment.settle().await;
        // The default timeout is a minute.
        if number == 0 || is_soak() {
            deployment.wait_until_idle().await;
        }
        let found = if fault == Fault::Restore {
            check_restore(&mut deployment, &mut history).await
        } else {
            check(fault, &mut deployment, &mut history).await
        };
        if !found.is_empty() {
            deployment.print_state();
        }
        violations.extend(found.into_iter().map(|violation| format!("{fault:?}: {violation}")));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    history.data.wait_for_messages(&deployment).await;
}

fn faults() -> Vec<Fault> {
    use Fault::*;

    let processes = [Process::Worker, Process::Runtime, Process::Agent, Process::Server];
    let mut all = vec![PowerLoss, QuickReboot, Rollout, Drain, FullDisk, MemoryPressure, NoMajority];
    all.extend(processes.into_iter().flat_map(|process| [Kill(process), Freeze(process)]));
    all.extend([5, 41, 120].map(|seconds| Partition { seconds }));
    all.extend(Illness::ALL.map(Ill));
    all.extend([DamageWhileStopped, DamageWhileRunning, Restore]);
    if let Ok(words) = std::env::var("NARU_TORTURE_FAULTS") {
        all.retain(|fault| words.split(',').any(|word| format!("{fault:?}").contains(word)));
        assert!(!all.is_empty(), "no fault is named by NARU_TORTURE_FAULTS={words}");
    } else if !is_soak() {
        all = vec![
            PowerLoss,
            Drain,
            FullDisk,
            NoMajority,
            Freeze(Process::Worker),
            Kill(Process::Runtime),
            Restore,
        ];
    }
    all
}

/// Injects and repairs a fault under load. Returns the broken promises.
async fn check(fault: Fault, deployment: &mut Deployment, history: &mut History) -> Vec<String> {
    let victim = deployment.victim(fault).await;
    let traffic = Traffic::start(deployment.gateways());
    let everything = Selection::all(&deployment.gateways());
    let busy = everything.only(|stream| !matches!(stream, Stream::Idle(_)));
    traffic.serves(&busy, Instant::now(), DEADLINE).await.expect("the applications serve before the fault");
    let spared = if fault.spares_gateway() { everything.clone() } else { everything.without_gateway(victim) };
    let stateless = spared.only(Stream::is_stateless);
    let mut violations = Vec::new();

    let began = Instant::now();
    let injected = fault.inject(deployment, victim, || traffic.include_idle()).await;
    let expected = if fault == Fault::NoMajority { &stateless } else { &spared };
    violations.extend(traffic.serves(expected, Instant::now(), RECOVERY).await.err());
    // The fault's duration is part of the test; nothing waits for a state here.
    tokio::time::sleep_until((began + fault.duration()).into()).await;
    if let Fault::Ill(illness) = fault {
        deployment.status_names(victim, illness).await;
    }
    injected.repair(deployment).await;
    let repaired = Instant::now();
    violations.extend(traffic.serves(&everything, repaired, DEADLINE).await.err());
    // The replicas move apart again, which must cost no request either.
    deployment.settle().await;

    let samples = traffic.stop();
    let host = &deployment.hosts[victim].name;
    println!("{fault:?} on {host}, repaired after {:.1} s", (repaired - began).as_secs_f64());
    samples.print("spared gateways", &spared, began);
    if !fault.spares_gateway() {
        samples.print("its own gateway", &everything.only_gateway(victim), began);
    }
    if fault.fails_no_stateless_request() {
        violations.extend(samples.first_failure(&stateless, began));
    }
    violations.extend(samples.first_without_response(&spared, began));
    violations.extend(samples.first_misdirected(began));
    violations.extend(history.check(deployment, &samples).await);
    violations
}

/// Destroys all hosts, and restores a snapshot on fresh ones.
async fn check_restore(deployment: &mut Deployment, history: &mut History) -> Vec<String> {
    // The handler records messages in the key-value store, which a snapshot reads at another instant than the queues.
    history.data.wait_for_messages(deployment).await;
    history.data.send_delayed_message(deployment);
    deployment.restore_on_fresh_hosts().await;
    let (began, traffic) = (Instant::now(), Traffic::start(deployment.gateways()));
    traffic.include_idle();
    let everything = Selection::all(&deployment.gateways());
    let served = traffic.serves(&everything, began, DEADLINE).await;
    let samples = traffic.stop();
    println!("Restore, from the start of the nodes");
    samples.print("fresh gateways", &everything, began);
    served.err().into_iter().chain(history.check(deployment, &samples).await).collect()
}

/// The acknowledged writes of all earlier faults.
#[derive(Default)]
struct History {
    counter: CounterHistory,
    data: DataHistory,
}

impl History {
    /// Adds the writes among `samples`, and returns the broken promises.
    async fn check(&mut self, deployment: &Deployment, samples: &traffic::Samples) -> Vec<String> {
        let mut violations = self.data.check(deployment, samples.writes()).await;
        violations.extend(self.counter.check(samples).err());
        violations
    }
}

/// The increments of the application `counter` in all earlier faults.
#[derive(Default)]
struct CounterHistory {
    sent: u64,
    highest: u64,
}

impl CounterHistory {
    /// Checks that no acknowledged increment was lost, and that none was applied twice.
    fn check(&mut self, samples: &traffic::Samples) -> Result<(), String> {
        let (sent, mut values) = samples.increments();
        values.push(self.highest);
        values.sort_unstable();
        let (earlier, highest) = (self.highest, values[values.len() - 1]);
        (self.sent, self.highest) = (self.sent + sent, highest);
        if values[0] < earlier || values.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(format!("the counter was at {earlier}, and an increment was lost: {values:?}"));
        }
        // The first request of its deployment has made one more.
        if highest > self.sent + 1 {
            return Err(format!("the counter is at {highest} after {} increments", self.sent));
        }
        Ok(())
    }
}
