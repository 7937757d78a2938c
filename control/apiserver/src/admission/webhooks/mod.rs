//! MutatingAdmissionWebhook and ValidatingAdmissionWebhook: external servers that change or refuse writes.
//!
//! Configurations are compiled when they change, so requests pay for two look-ups if there are none. Mutating
//! webhooks are called one after the other, since each sees the changes of those before it; some are called
//! again if others change the object after them. Validating webhooks are called at the same time. Not here:
//! matching requests (`matching`) and the connection (`naru_access::webhook`).
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers/>

mod annotations; // Audit annotations.
mod hook;
mod request;
mod review;
mod set;

pub(super) use hook::Hook;
pub(super) use request::{AdmissionRequest, Content, RequestParts, Shape, Type};
pub(super) use review::facts;
pub(super) use set::Hooks;
pub use set::Webhooks;

use std::{collections::BTreeSet, time::Instant};

use futures::future::join_all;
use serde_json::Value;

use annotations::CallPosition;
use naru_apimachinery::{AnyObject, Served};
use naru_model::{ApiError, Patch};
use review::AdmissionResponse;

use crate::registry::{Preparation, apply_patch};

/// The object or subresource payload that webhooks and policies may mutate.
pub(super) enum Mutable<'m> {
    /// A deletion: it can be rejected, but not mutated.
    Nothing,
    Object {
        object: &'m mut Box<dyn AnyObject>,
        preparation: &'m Preparation<'m>,
    },
    /// A subresource payload, such as an eviction, with a check that it still decodes after mutation.
    Message {
        message: &'m mut Value,
        check: fn(&Value) -> Result<(), String>,
    },
}

impl Mutable<'_> {
    pub fn content(&self) -> Content<'_> {
        match self {
            Self::Nothing => Content::Nothing,
            Self::Object { object, .. } => Content::Object(&***object),
            Self::Message { message, .. } => Content::Message(message),
        }
    }

    /// Replaces the object or message by `value`, which has the resource and version of `served`.
    pub fn put(
        &mut self,
        request: &AdmissionRequest<'_>,
        served: &Served,
        value: Value,
    ) -> Result<(), ApiError> {
        match self {
            Self::Nothing => (),
            Self::Object { object, preparation } => {
                let mut new = request.read(served, value, &***object)?;
                preparation.again(&mut *new, &***object)?;
                **object = new;
            }
            Self::Message { message, check } => {
                check(&value).map_err(ApiError::Internal)?;
                **message = value;
            }
        }
        Ok(())
    }
}

/// Keeps track of the webhooks or policies that have to run a second time. `K` identifies them.
#[derive(Default)]
pub(super) struct Reinvocations<K = usize> {
    is_second: bool,
    /// Webhooks or policies that have run and must be reinvoked if the object changes later.
    done: Vec<K>,
    /// The members of `done` that must be reinvoked, because the object changed after they ran.
    due: BTreeSet<K>,
    /// The object's state at the end of the first round.
    left: Option<bytes::Bytes>,
}

impl<K: Ord> Reinvocations<K> {
    /// Records a change of the object: the webhooks or policies recorded so far are due for reinvocation.
    pub fn record_change(&mut self) {
        self.due.extend(self.done.drain(..));
    }

    /// Records a webhook or policy that wants to see later changes.
    pub fn record_done(&mut self, hook: K) {
        self.done.push(hook);
    }

    /// Records the object as it is at the end of a mutation round.
    pub fn record_result(&mut self, content: Content<'_>) {
        self.left = json(content);
    }

    pub fn skips(&self, hook: &K) -> bool {
        self.is_second && !self.due.contains(hook)
    }

    /// Begins the second round. If `content` differs from the end of the first, all of `done` are reinvoked.
    pub fn begin_again(&mut self, content: Content<'_>) {
        self.is_second = true;
        if json(content) != self.left {
            self.record_change();
        }
    }
}

/// Calls mutating webhooks, in the first or second round; returns whether the object changed.
pub(super) async fn mutate(
    hooks: &[Hook],
    request: &AdmissionRequest<'_>,
    mutable: &mut Mutable<'_>,
    reinvocations: &mut Reinvocations,
) -> Result<bool, ApiError> {
    let mut is_changed = false;
    for (index, hook) in hooks.iter().enumerate() {
        if reinvocations.skips(&index) {
            continue;
        }
        let Some(served) = hook.applies(request, mutable.content())? else { continue };
        let position = CallPosition { round: usize::from(reinvocations.is_second), index };
        let done = match timed(request, hook.call(request, served, mutable.content())).await {
            Err(why) => hook
                .apply_failure_policy(why, || annotations::failed_open(request, hook, "mutation", position))
                .map(|()| false),
            Ok(response) => apply_response(hook, request, served, response, mutable, position),
        };
        let has_mutated = matches!(done, Ok(true));
        annotations::mutation(request, hook, position, has_mutated);
        done?;
        if has_mutated {
            is_changed = true;
            reinvocations.record_change();
        }
        if hook.is_reinvocable {
            reinvocations.record_done(index);
        }
    }
    reinvocations.record_result(mutable.content());
    Ok(is_changed)
}

/// Applies the response of a mutating webhook; returns whether the object changed.
fn apply_response(
    hook: &Hook,
    request: &AdmissionRequest<'_>,
    served: &Served,
    response: AdmissionResponse,
    mutable: &mut Mutable<'_>,
    position: CallPosition,
) -> Result<bool, ApiError> {
    if !response.is_allowed {
        return Err(response.rejection(&hook.name));
    }
    let Some(patch) = response.patch else { return Ok(false) };
    let is_changed = apply(&hook.name, request, served, &patch, mutable)?;
    annotations::patch(request, hook, position, &patch);
    Ok(is_changed)
}

/// Applies the patch of a webhook; returns whether the object changed.
fn apply(
    hook: &str,
    request: &AdmissionRequest<'_>,
    served: &Served,
    patch: &Value,
    mutable: &mut Mutable<'_>,
) -> Result<bool, ApiError> {
    if matches!(mutable, Mutable::Nothing) {
        return Err(ApiError::Internal(format!(
            "admission webhook {hook:?} attempted to modify the object, which is not supported for this operation"
        )));
    }
    let before = review::shown(request, served, mutable.content(), true)?;
    let mut after = before.clone();
    apply_patch(&Patch::Json(patch.clone()), "", &mut after).map_err(|error| unusable_patch(hook, error))?;
    if after == before {
        return Ok(false);
    }
    mutable.put(request, served, after).map_err(|error| unusable_patch(hook, error))?;
    Ok(true)
}

/// The error for a patch that cannot be applied or yields an invalid object. As in Kubernetes, it does not name the
/// webhook, so the name is logged.
fn unusable_patch(hook: &str, error: ApiError) -> ApiError {
    let why = match error {
        ApiError::Internal(why) | ApiError::PatchFailed(why) => why,
        other => other.to_string(),
    };
    tracing::warn!(webhook = hook, why, "a webhook's patch cannot be applied");
    ApiError::Internal(why)
}

/// Calls validating webhooks, all at the same time.
pub(super) async fn validate(
    hooks: &[Hook],
    request: &AdmissionRequest<'_>,
    content: Content<'_>,
) -> Result<(), ApiError> {
    let mut due = Vec::new();
    for hook in hooks {
        if let Some(served) = hook.applies(request, content)? {
            due.push(async move { (hook, hook.call(request, served, content).await) });
        }
    }
    if due.is_empty() {
        return Ok(());
    }
    let mut rejection = None;
    for (index, (hook, result)) in timed(request, join_all(due)).await.into_iter().enumerate() {
        let outcome = match result {
            Err(why) => hook.apply_failure_policy(why, || {
                annotations::failed_open(request, hook, "validating", CallPosition { round: 0, index });
            }),
            Ok(response) if response.is_allowed => Ok(()),
            Ok(response) => Err(response.rejection(&hook.name)),
        };
        rejection = rejection.or(outcome.err());
    }
    rejection.map_or(Ok(()), Err)
}

/// Awaits `calls`, and records their time, which the server's own latency leaves out.
async fn timed<T>(request: &AdmissionRequest<'_>, calls: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let results = calls.await;
    if let Some(notes) = request.call.notes {
        notes.add_webhook_time(began.elapsed());
    }
    results
}

fn json(content: Content<'_>) -> Option<bytes::Bytes> {
    match content {
        Content::Nothing => None,
        Content::Object(object) => object.draft().ok().map(|draft| draft.json),
        Content::Message(message) => Some(message.to_string().into()),
    }
}
