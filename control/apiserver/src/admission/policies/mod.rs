//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy: CEL expressions that refuse or change writes.
//!
//! A policy acts through its bindings. Its expressions are evaluated once for each binding that matches a
//! request, and for each object that the binding names as a parameter. Policies are compiled when they
//! change, so requests pay for two look-ups if there are none, and a policy applies to every write after its
//! own. Not here: matching requests (`matching`) and the values that expressions read (`expressions`).
//!
//! Specifications:
//! - <https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/>
//! - <https://kubernetes.io/docs/reference/access-authn-authz/mutating-admission-policy/>

mod hook;
mod mutating;
mod params;
mod set;
#[cfg(test)]
mod tests;
mod validating;

pub(super) use mutating::mutate;
pub(super) use set::Mutating;
pub use set::Policies;
pub(super) use validating::validate;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Status, StatusCause};

use super::webhooks::AdmissionRequest;
use naru_model::ApiError;
use naru_store::Snapshot;

/// A request, and the state of the store for looking up parameters.
pub(super) struct PolicyContext<'a> {
    pub request: &'a AdmissionRequest<'a>,
    pub view: &'a Snapshot,
}

/// The error that rejects a request, with `messages` as its causes. The first one is also the main text, after `pods
/// "web" is forbidden: ` if `is_prefixed`.
fn rejection(request: &AdmissionRequest<'_>, name: &str, messages: &[String], is_prefixed: bool) -> Status {
    let first = messages.first().cloned().unwrap_or_default();
    let error = ApiError::Refused {
        resource: request.call.served.qualified.clone(),
        name: name.into(),
        message: first.clone(),
        causes: messages
            .iter()
            .map(|message| StatusCause { message: Some(message.clone()), ..StatusCause::default() })
            .collect(),
    };
    let mut status = error.to_status();
    if !is_prefixed {
        status.message = Some(first);
    }
    status
}
