//! Clusters of several processes and hosts, under crashes and partitions.

mod alerts;
mod churn;
mod damage;
mod failing_tasks;
mod first_week;
mod guides;
mod host_removal;
mod lost_members;
mod members;
mod nodes;
mod runtime_crash;
mod second_month;
mod several_hosts;
mod single_server_damage;
mod snapshot;
mod store_crash;
mod strangers;
mod team;
mod torture;
mod upgrade;
mod usage;
