//! One webhook: when it applies, how it is called, and what happens if that fails.

use std::time::Duration;

use k8s_openapi::{
    api::admissionregistration::v1::{
        MatchCondition, MutatingWebhook, RuleWithOperations, ValidatingWebhook, WebhookClientConfig,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};

use super::{
    AdmissionRequest, Content,
    review::{self, AdmissionResponse},
};
use naru_access::{
    expressions::{Conditions, Input},
    webhook::{ServiceAddress, Webhook, WebhookAddress, WebhookAddressError},
};
use naru_apimachinery::Served;
use naru_model::ApiError;
use naru_store::Store;

use crate::admission::matching::Criteria;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_PORT: u16 = 443;

/// The fields that mutating and validating webhooks have in common.
pub(super) struct Spec<'a> {
    name: &'a str,
    client: &'a WebhookClientConfig,
    rules: &'a [RuleWithOperations],
    match_policy: Option<&'a str>,
    namespaces: Option<&'a LabelSelector>,
    objects: Option<&'a LabelSelector>,
    conditions: &'a [MatchCondition],
    failure_policy: Option<&'a str>,
    side_effects: &'a str,
    timeout_seconds: Option<i32>,
    versions: &'a [String],
    reinvocation_policy: Option<&'a str>,
    is_mutating: bool,
}

/// Builds a [`Spec`] from a mutating or validating webhook. The two types differ in one field and share no trait.
macro_rules! spec {
    ($hook:expr, $reinvocation_policy:expr, $is_mutating:expr) => {{
        let hook = $hook;
        Spec {
            name: &hook.name,
            client: &hook.client_config,
            rules: hook.rules.as_deref().unwrap_or_default(),
            match_policy: hook.match_policy.as_deref(),
            namespaces: hook.namespace_selector.as_ref(),
            objects: hook.object_selector.as_ref(),
            conditions: hook.match_conditions.as_deref().unwrap_or_default(),
            failure_policy: hook.failure_policy.as_deref(),
            side_effects: &hook.side_effects,
            timeout_seconds: hook.timeout_seconds,
            versions: &hook.admission_review_versions,
            reinvocation_policy: $reinvocation_policy,
            is_mutating: $is_mutating,
        }
    }};
}

impl<'a> From<&'a MutatingWebhook> for Spec<'a> {
    fn from(hook: &'a MutatingWebhook) -> Self {
        spec!(hook, hook.reinvocation_policy.as_deref(), true)
    }
}

impl<'a> From<&'a ValidatingWebhook> for Spec<'a> {
    fn from(hook: &'a ValidatingWebhook) -> Self {
        spec!(hook, None, false)
    }
}

/// A compiled webhook.
pub(in crate::admission) struct Hook {
    pub(super) configuration: String,
    pub name: String,
    criteria: Result<Criteria, String>,
    client: Result<Webhook, WebhookAddressError>,
    conditions: Conditions,
    /// `failurePolicy: Ignore`: requests proceed if the webhook cannot be called.
    is_optional: bool,
    /// `reinvocationPolicy: IfNeeded`: the webhook is called again if others change the object after it.
    pub is_reinvocable: bool,
    /// Whether the webhook has no side effects in dry runs.
    takes_dry_runs: bool,
    is_mutating: bool,
    /// The version of `AdmissionReview` that the webhook gets.
    version: &'static str,
}

/// Why a webhook gave no response.
#[derive(Debug)]
pub(super) enum CallError {
    /// The call failed, or the response is invalid.
    Failed(String),
    /// The request cannot be sent to this webhook.
    Refused(ApiError),
}

impl From<ApiError> for CallError {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

impl Hook {
    pub(super) fn new(configuration: &str, spec: &Spec<'_>, store: &Store) -> Self {
        let criteria = Criteria::of_webhook(spec.rules, spec.match_policy, spec.namespaces, spec.objects);
        Self {
            configuration: configuration.into(),
            name: spec.name.into(),
            criteria: criteria.map_err(|error| error.to_string()),
            client: client(spec, store),
            conditions: Conditions::compile(spec.conditions, false),
            is_optional: spec.failure_policy == Some("Ignore"),
            is_reinvocable: spec.reinvocation_policy == Some("IfNeeded"),
            takes_dry_runs: matches!(spec.side_effects, "None" | "NoneOnDryRun"),
            is_mutating: spec.is_mutating,
            version: review_version(spec.versions),
        }
    }

    /// The resource and version in which the webhook sees the request; `None` if it does not apply. `content` is the
    /// new object.
    pub fn applies<'a>(
        &self,
        request: &AdmissionRequest<'a>,
        content: Content<'_>,
    ) -> Result<Option<&'a Served>, ApiError> {
        let criteria = self.criteria.as_ref().map_err(|problem| {
            ApiError::Internal(format!("the selectors of webhook {:?} cannot be read: {problem}", self.name))
        })?;
        let Some(served) = request.matches(criteria, content)? else { return Ok(None) };
        Ok(self.is_wanted(request, served, content)?.then_some(served))
    }

    /// Whether the `matchConditions` are true.
    fn is_wanted(
        &self,
        request: &AdmissionRequest<'_>,
        served: &Served,
        content: Content<'_>,
    ) -> Result<bool, ApiError> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let facts = review::facts(request, served, content, self.is_mutating)?;
        match self.conditions.hold(&Input::new(&facts, request.call.user, request.authorizer)) {
            Ok(holds) => Ok(holds),
            Err(_) if self.is_optional => Ok(false),
            Err(error) => Err(ApiError::Refused {
                resource: request.call.served.qualified.clone(),
                name: request.name.clone(),
                message: error.to_string(),
                causes: Vec::new(),
            }),
        }
    }

    /// Calls the webhook, with the request in the resource and version of `served`.
    pub(super) async fn call(
        &self,
        request: &AdmissionRequest<'_>,
        served: &Served,
        content: Content<'_>,
    ) -> Result<AdmissionResponse, CallError> {
        if request.call.dry_run && !self.takes_dry_runs {
            let message = format!("admission webhook {:?} does not support dry run", self.name);
            return Err(ApiError::BadRequest(message).into());
        }
        let failed =
            |problem: String| CallError::Failed(format!("failed calling webhook {:?}: {problem}", self.name));
        let client = self
            .client
            .as_ref()
            .map_err(|problem| failed(format!("could not get REST client: {problem}")))?;
        let uid = uuid::Uuid::new_v4().to_string();
        let review =
            review::admission_review(request, served, content, self.version, &uid, self.is_mutating)?;
        let reply = client.call(&review).await;
        let reply = reply.map_err(|problem| failed(format!("failed to call webhook: {problem}")))?;
        let mut response = review::read_response(reply, self.version, &uid, self.is_mutating)
            .map_err(|problem| failed(problem.to_string()))?;
        response.record(&self.name, request);
        Ok(response)
    }

    /// Handles a call without a response. If `failurePolicy` is `Ignore`, the request proceeds and `record` records that.
    pub(super) fn apply_failure_policy(&self, why: CallError, record: impl FnOnce()) -> Result<(), ApiError> {
        match why {
            CallError::Refused(error) => Err(error),
            CallError::Failed(problem) if self.is_optional => {
                tracing::warn!(
                    configuration = self.configuration,
                    problem,
                    "a webhook failed and is ignored"
                );
                record();
                Ok(())
            }
            CallError::Failed(problem) => Err(ApiError::Internal(problem)),
        }
    }
}

/// The first of the webhook's AdmissionReview versions that Naru supports.
fn review_version(versions: &[String]) -> &'static str {
    let known = |version: &String| ["v1", "v1beta1"].into_iter().find(|known| known == version);
    versions.iter().find_map(known).unwrap_or("v1")
}

fn client(spec: &Spec<'_>, store: &Store) -> Result<Webhook, WebhookAddressError> {
    let seconds = spec.timeout_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    let timeout = seconds.map_or(DEFAULT_TIMEOUT, Duration::from_secs);
    let client = spec.client;
    let service = client.service.as_ref().map(|service| ServiceAddress {
        namespace: &service.namespace,
        name: &service.name,
        path: service.path.as_deref().unwrap_or_default(),
        port: service.port.and_then(|port| u16::try_from(port).ok()).unwrap_or(DEFAULT_PORT),
    });
    let ca = client.ca_bundle.as_ref().map_or(&[][..], |bundle| &bundle.0);
    Webhook::new(&WebhookAddress { url: client.url.as_deref(), service, ca }, timeout, store.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_review_version_known_to_both_sides_is_used() {
        for (versions, expected) in [
            (&["v1", "v1beta1"][..], "v1"),
            (&["v2", "v1beta1", "v1"], "v1beta1"),
            (&["v1beta1"], "v1beta1"),
            (&[], "v1"),
        ] {
            let versions: Vec<String> = versions.iter().map(|version| (*version).to_owned()).collect();
            assert_eq!(review_version(&versions), expected, "{versions:?}");
        }
    }
}
