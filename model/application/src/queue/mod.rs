//! The kind `Queue` (`naru.dev/v1alpha1`), and the names that senders and handlers agree on.

mod object;
mod validation;

pub use object::{DELIVERING, Queue, QueueSpec, QueueStatus, Schedule, ScheduleStatus, Target};
pub use validation::{MAX_SCHEDULES, check_schedule, validate, validate_spec};

/// The first segment of the paths that only deliveries can reach.
pub const RESERVED_PATH: &str = "/.naru";

/// The name of the Queue behind a queue of an application, such as `shop.mail`. Neither part has a dot, so no name leads to
/// the Queue of another application.
pub fn queue_object_name(owner: &str, queue: &str) -> String {
    format!("{owner}.{queue}")
}

/// The name of the Queue behind a schedule of an application, such as `shop.schedule.nightly`. Guests cannot send to it.
pub fn schedule_object_name(owner: &str, schedule: &str) -> String {
    format!("{owner}.schedule.{schedule}")
}

pub fn queue_path(queue: &str) -> String {
    format!("{RESERVED_PATH}/queues/{queue}")
}

pub fn schedule_path(schedule: &str) -> String {
    format!("{RESERVED_PATH}/schedules/{schedule}")
}
