//! Authentication, authorization and auditing of API requests.
//!
//! Authentication and authorization ([`auth`]), the audit log ([`audit`]), and what their files and webhooks need: expressions
//! over requests ([`expressions`]) and calls to other servers ([`webhook`]).

pub mod audit;
pub mod auth;
pub mod cluster_ca; // Finds the CA of a cluster that this host joins.
pub mod dialing; // Why connections to other servers fail.
pub mod expressions;
pub mod log_limit; // Log lines about events that may come in thousands.
pub mod notes;
pub mod webhook; // Calls that the API server makes.

pub use naru_trust as trust;
