//! Writes an Event when a member of the control plane stops responding to the leader, and when it responds again.
//!
//! A new leader learns from the stored Events which members its predecessor has reported as lost.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::api::core::v1::{Event as CoreEvent, ObjectReference};
use naru_controllers::{Event, Recorder};
use naru_store::{MemberStatus, Role, Scope, Snapshot, Store};
use tokio::time::Instant;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The silence after which a member is reported. A restart takes less.
const GRACE: Duration = Duration::from_secs(10);
const KIND: &str = "Member";
const LOST: &str = "MemberLost";
const RETURNED: &str = "MemberReturned";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Absence {
    Since(Instant),
    Reported,
}

/// The members that do not respond, by name.
#[derive(Default)]
struct Absences(BTreeMap<String, Absence>);

/// Reports lost and returned members. For the leader; never returns.
pub(super) async fn report(store: Store, recorder: Recorder) {
    store.has_others().await;
    let mut absences = Absences::reported_in(&store.snapshot());
    loop {
        for (member, event) in absences.update(&store.members(), Instant::now()) {
            let about = ObjectReference { kind: Some(KIND.into()), name: Some(member), ..Default::default() };
            recorder.record(&about, &event, &event.message);
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

impl Absences {
    /// The members whose latest Event says that they are lost.
    fn reported_in(snapshot: &Snapshot) -> Self {
        let scope = Scope::namespace("events", "default");
        let mut events: Vec<_> = snapshot
            .range(&scope, None)
            .filter_map(|entry| Some((entry.revision, entry.typed::<CoreEvent>().ok()?)))
            .filter(|(_, event)| event.involved_object.kind.as_deref() == Some(KIND))
            .collect();
        events.sort_by_key(|(revision, _)| *revision);
        let mut lost = BTreeMap::new();
        for (_, event) in events {
            let member = event.involved_object.name.clone().unwrap_or_default();
            if event.reason.as_deref() == Some(LOST) {
                lost.insert(member, Absence::Reported);
            } else {
                lost.remove(&member);
            }
        }
        Self(lost)
    }

    /// Returns the events that are due, each with the name of its member.
    fn update(&mut self, members: &[MemberStatus], now: Instant) -> Vec<(String, Event)> {
        self.0.retain(|name, _| members.iter().any(|member| member.name == *name));
        let voters = || members.iter().filter(|member| member.role != Role::Learner);
        let (responding, all) = (voters().filter(|voter| voter.is_reachable).count(), voters().count());
        let mut events = Vec::new();
        for MemberStatus { name, address, is_reachable, .. } in members {
            let message =
                |what| format!("Member {name} at {address} {what}; {responding} of {all} voters respond");
            if *is_reachable {
                if self.0.remove(name) == Some(Absence::Reported) {
                    events.push((name.clone(), Event::normal(RETURNED, message("responds again"))));
                }
                continue;
            }
            let absence = self.0.entry(name.clone()).or_insert(Absence::Since(now));
            if matches!(*absence, Absence::Since(since) if now >= since + GRACE) {
                *absence = Absence::Reported;
                events.push((name.clone(), Event::warning(LOST, message("does not respond to the leader"))));
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Namespace;
    use serde_json::{from_value, json};

    use super::*;

    /// The events at `now` in a control plane of three, of which those in `silent` do not respond.
    fn check(absences: &mut Absences, silent: &[&str], now: Instant) -> Vec<String> {
        let members = ["amber", "birch", "cedar"].map(|name| MemberStatus {
            name: name.into(),
            address: format!("{name}:6443"),
            role: Role::Voter,
            is_reachable: !silent.contains(&name),
            problems: Vec::new(),
        });
        let events = absences.update(&members, now).into_iter();
        events.map(|(_, event)| format!("{}: {}", event.reason, event.message)).collect()
    }

    #[test]
    fn a_long_silence_and_its_end_are_reported_once() {
        let (absences, now) = (&mut Absences::default(), Instant::now());
        assert!(check(absences, &["birch", "cedar"], now).is_empty());
        assert!(check(absences, &["birch"], now + GRACE / 2).is_empty(), "cedar has only restarted");
        assert_eq!(
            check(absences, &["birch"], now + GRACE),
            ["MemberLost: Member birch at birch:6443 does not respond to the leader; 2 of 3 voters respond"]
        );
        assert!(check(absences, &["birch"], now + GRACE * 2).is_empty());
        assert_eq!(
            check(absences, &[], now + GRACE * 3),
            ["MemberReturned: Member birch at birch:6443 responds again; 3 of 3 voters respond"]
        );
        assert!(check(absences, &[], now + GRACE * 4).is_empty());
    }

    #[tokio::test]
    async fn a_new_leader_reports_the_return_of_a_member_that_its_predecessor_has_lost() {
        let client = naru_testing::client();
        let namespace: Namespace = from_value(json!({"metadata": {"name": "default"}})).unwrap();
        client.create(&namespace).await.unwrap();
        for (name, member, reason) in [("c", "birch", LOST), ("b", "cedar", LOST), ("a", "cedar", RETURNED)] {
            let event = json!({
                "metadata": {"name": name, "namespace": "default"},
                "involvedObject": {"kind": KIND, "name": member},
                "reason": reason,
            });
            client.create(&from_value::<CoreEvent>(event).unwrap()).await.unwrap();
        }
        let events = check(&mut Absences::reported_in(&client.store().snapshot()), &[], Instant::now());
        assert_eq!(
            events,
            ["MemberReturned: Member birch at birch:6443 responds again; 3 of 3 voters respond"]
        );
    }
}
