//! Writes the Queues of an application's queues and schedules. Their messages outlive them.

use naru_application::{
    ApplicationSpec, ApplicationStatus,
    queue::{Queue, QueueSpec},
    queue_specs,
};

use super::{
    inputs::{Inputs, NotReady},
    stop,
};
use crate::framework::{Write, decoded, resource_of};

/// The serving version keeps its schedules until another has replaced it, which may never happen.
fn wanted(inputs: &Inputs<'_>, status: &ApplicationStatus) -> Vec<(String, QueueSpec)> {
    let serving =
        status.version.filter(|_| !is_rolled_out(inputs, status)).and_then(|number| status.record(number));
    let handlers = serving.and_then(|record| record.handlers.as_ref());
    let earlier =
        handlers.map(|own| ApplicationSpec { schedules: own.schedules.clone(), ..inputs.spec.clone() });
    queue_specs(&inputs.name.name, &inputs.name.name, earlier.as_ref().unwrap_or(inputs.spec))
}

fn is_rolled_out(inputs: &Inputs<'_>, status: &ApplicationStatus) -> bool {
    status.version == status.desired_version || inputs.is_stopped()
}

/// The first of the spec's Queues whose name another object has.
pub fn name_conflict(inputs: &Inputs<'_>) -> Option<NotReady> {
    let all = queue_specs(&inputs.name.name, &inputs.name.name, inputs.spec);
    all.iter().find_map(|(name, _)| inputs.name_conflict("Queue", &inputs.key::<Queue>(name)))
}

/// The writes that create and update the spec's Queues.
pub fn writes(inputs: &Inputs<'_>, status: &ApplicationStatus) -> Vec<Write> {
    let write = |(name, spec): (String, QueueSpec)| {
        let Some(live) = inputs.get::<Queue>(&name) else {
            let mut queue = Queue { metadata: inputs.name.metadata(&name), spec, ..Queue::default() };
            inputs.own(&mut queue.metadata);
            stop::apply_to_queue(inputs, &mut queue);
            return Some(Write::create(queue));
        };
        // A user may have suspended the Queue.
        let mut queue = Queue { spec: QueueSpec { suspend: live.spec.suspend, ..spec }, ..(*live).clone() };
        inputs.own(&mut queue.metadata);
        stop::apply_to_queue(inputs, &mut queue);
        (queue != *live).then(|| Write::update(queue))
    };
    wanted(inputs, status).into_iter().filter_map(write).collect()
}

/// The writes that delete the Queues which have left the spec. A queue stays while an earlier version may send to it.
pub fn deletions(inputs: &Inputs<'_>, status: &ApplicationStatus) -> Vec<Write> {
    let (wanted, prefix) = (wanted(inputs, status), format!("{}.", inputs.name.name));
    let entries = inputs.cache.entries_named(&resource_of::<Queue>(), &inputs.name.namespace, &prefix);
    entries
        .filter(|entry| wanted.iter().all(|(name, _)| name != entry.key.name()))
        .filter_map(|entry| inputs.entry(&entry.key).and_then(decoded::<Queue>))
        .filter(|queue| is_rolled_out(inputs, status) || !queue.spec.schedules.is_empty())
        .map(|queue| Write::delete(&*queue))
        .collect()
}
