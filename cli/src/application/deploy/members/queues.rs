//! Sees to it that a member's queue exists before another member sends to it.
//!
//! The Queues of a new member are created ahead of all rollouts, and its Application adopts them. A member that exists would
//! delete such a Queue, and its serving version would get the messages, so it rolls out before its senders instead.

use std::collections::BTreeSet;

use naru_application::{
    Application,
    queue::{Queue, queue_object_name},
    queue_specs, send_to,
};
use naru_model::Object as _;
use naru_project::Member;

use super::Prepared;
use crate::application::api::ApplicationApi;

#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was deployed, because {sender} sends to the queue {queue}, which the member {owner} would not have: add it to \
     [[queues]] of {owner}, or remove it from {sender}"
)]
pub struct MissingQueue {
    sender: String,
    owner: String,
    queue: String,
}

/// A member, as it is and as it will be.
#[derive(Clone, Copy)]
struct Update<'a> {
    before: Option<&'a Application>,
    wanted: &'a Application,
}

/// The Queues that were created ahead of their members.
#[derive(Default)]
pub struct EarlyQueues<'a>(Vec<(&'a ApplicationApi, Queue)>);

/// The names of the members' Queues, before any is built.
pub fn declared(members: &[Member]) -> BTreeSet<String> {
    members
        .iter()
        .flat_map(|member| member.queues().map(|queue| queue_object_name(&member.name, queue)))
        .collect()
}

/// Fails if a member sends to a queue that another one is about to lose.
pub fn check(all: &[Prepared]) -> Result<(), MissingQueue> {
    check_updates(&updates(all))
}

/// `all` in their order, except that a member which gains a queue comes before those that send to it.
pub fn in_order(all: &[Prepared]) -> impl Iterator<Item = &Prepared> {
    order(&updates(all)).into_iter().map(|index| &all[index])
}

impl<'a> EarlyQueues<'a> {
    /// Creates the Queues of new members that other members send to.
    pub async fn create(&mut self, all: &'a [Prepared]) -> anyhow::Result<()> {
        let targets: BTreeSet<_> =
            all.iter().flat_map(|one| one.writes.application.spec.version.send_to.values()).collect();
        for prepared in all.iter().filter(|prepared| prepared.before.is_none()) {
            let (api, owner) = (prepared.api(), &prepared.writes.application);
            for (name, spec) in queue_specs(owner.name(), owner.name(), &owner.spec) {
                if targets.contains(&name) && api.get::<Queue>(&name).await?.is_none() {
                    let queue = Queue { metadata: api.application.metadata(&name), spec, ..Queue::default() };
                    self.0.push((api, api.create(&queue).await?));
                }
            }
        }
        Ok(())
    }

    /// Deletes them again, so that they accept no messages for a member that does not exist.
    pub async fn delete(&self) -> anyhow::Result<()> {
        for (api, queue) in &self.0 {
            api.delete(queue).await?;
        }
        Ok(())
    }
}

impl Update<'_> {
    /// The names of the queues of `owner` that it will send to.
    fn queues_of<'a>(&'a self, owner: &'a Self) -> impl Iterator<Item = &'a str> {
        let queues = self.wanted.spec.version.send_to.values().filter_map(|queue| send_to::split(queue));
        queues.filter(|(name, _)| *name == owner.wanted.name()).map(|(_, queue)| queue)
    }

    fn waits_for(&self, owner: &Self) -> bool {
        owner.before.is_some_and(|before| self.queues_of(owner).any(|queue| !has_queue(before, queue)))
    }
}

fn updates(all: &[Prepared]) -> Vec<Update<'_>> {
    all.iter().map(|one| Update { before: one.before.as_ref(), wanted: &one.writes.application }).collect()
}

fn has_queue(application: &Application, name: &str) -> bool {
    application.spec.queues.iter().any(|queue| queue.name == name)
}

fn check_updates(all: &[Update<'_>]) -> Result<(), MissingQueue> {
    for (sender, owner) in all.iter().flat_map(|sender| all.iter().map(move |owner| (sender, owner))) {
        if let Some(queue) = sender.queues_of(owner).find(|queue| !has_queue(owner.wanted, queue)) {
            let [sender, owner] = [sender, owner].map(|member| member.wanted.name().to_owned());
            return Err(MissingQueue { sender, owner, queue: queue.into() });
        }
    }
    Ok(())
}

/// The indices of `all`. In a cycle, one member comes before the queue that it sends to.
fn order(all: &[Update<'_>]) -> Vec<usize> {
    fn add(index: usize, all: &[Update<'_>], seen: &mut BTreeSet<usize>, order: &mut Vec<usize>) {
        if seen.insert(index) {
            for owner in (0..all.len()).filter(|owner| all[index].waits_for(&all[*owner])) {
                add(owner, all, seen, order);
            }
            order.push(index);
        }
    }
    let (mut seen, mut order) = (BTreeSet::new(), Vec::new());
    for index in 0..all.len() {
        add(index, all, &mut seen, &mut order);
    }
    order
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn application(name: &str, spec: Value) -> Application {
        Application::new("shop", name, serde_json::from_value(spec).unwrap())
    }

    #[test]
    fn a_member_that_gains_a_queue_comes_before_its_senders_and_may_not_lose_it() {
        let queues = json!([{ "name": "mail" }]);
        let web = application("web", json!({ "sendTo": { "a": "orders.mail" }, "queues": queues }));
        let orders = application("orders", json!({ "queues": queues }));
        let replying = application("orders", json!({ "sendTo": { "a": "web.mail" }, "queues": queues }));
        let (old_web, old_orders) = (application("web", json!({})), application("orders", json!({})));
        let with =
            |before, wanted| [Update { before: Some(&old_web), wanted: &web }, Update { before, wanted }];
        assert_eq!(order(&with(Some(&old_orders), &orders)), [1, 0]);
        assert_eq!(order(&with(Some(&old_orders), &replying)), [1, 0]);
        assert_eq!(order(&with(Some(&orders), &orders)), [0, 1]);
        assert_eq!(order(&with(None, &orders)), [0, 1]);

        assert!(check_updates(&with(None, &replying)).is_ok());
        let error = check_updates(&with(Some(&orders), &old_orders)).unwrap_err();
        assert_eq!([error.sender, error.owner, error.queue], ["web", "orders", "mail"]);
    }
}
