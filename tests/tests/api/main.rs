//! The Kubernetes API, as kubectl and client libraries see it.

mod access;
mod admission;
mod admission_messages;
mod admission_webhooks;
mod aggregation;
mod api_semantics;
mod audit;
mod clients;
mod custom_resource_versions;
mod custom_resources;
mod encryption;
mod fairness;
mod hostile_clients;
mod kubectl_commands;
mod kubectl_kinds;
mod kubectl_objects;
mod policies;
mod protobuf;
mod server_side_apply;
mod watch_list;
mod webhook_services;
