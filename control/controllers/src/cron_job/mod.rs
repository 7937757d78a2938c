//! CronJobs: create jobs on a schedule.
//!
//! A job's name contains the minute that it is for, and the job carries that time in an annotation. So a
//! controller that continues after a crash sees which jobs exist, and never creates one twice.
//!
//! Schedules without a time zone are in UTC, regardless of the time zone of this process.

mod history; // The status, and jobs to delete.
mod reconcile; // The decisions.
mod template;
#[cfg(test)]
mod tests;

pub use reconcile::CronJobs;
