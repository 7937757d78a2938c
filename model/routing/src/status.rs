//! Conditions, as the Gateway API names them.

use serde::{Deserialize, Serialize};

use super::objects::{Feature, GatewayClass};

pub(super) const INSECURE_VALIDATION: &str = "InsecureFrontendValidationMode";
pub(super) const OVERLAPPING_TLS: &str = "OverlappingTLSConfig";

/// The supported Gateway API features, sorted as the API requires.
const FEATURES: &[&str] = &[
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation",
    "GatewayFrontendClientCertificateValidationInsecureFallback",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayInfrastructurePropagation",
    "GatewayPort8080",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteExternalAuth",
    "HTTPRouteExternalAuthHTTP",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
    "UDPRoute",
];

/// `status.supportedFeatures` of our GatewayClasses.
pub fn supported_features() -> Vec<Feature> {
    FEATURES.iter().map(|name| Feature { name: (*name).to_owned() }).collect()
}

/// A condition of an object's status.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Condition {
    pub r#type: String,
    pub status: String,
    pub reason: String,
    pub message: String,
    pub observed_generation: i64,
    /// In RFC 3339; empty until [`merge_conditions`].
    pub last_transition_time: String,
}

impl Condition {
    pub(super) fn new(kind: &str, is_true: bool, reason: &str, message: &str, generation: i64) -> Self {
        Self {
            r#type: kind.to_owned(),
            status: if is_true { "True" } else { "False" }.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            observed_generation: generation,
            last_transition_time: String::new(),
        }
    }
}

/// A reason and a message that explains it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub(super) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// A condition that is true unless there is a problem.
pub(super) fn unless(kind: &str, problem: Option<&Problem>, generation: i64) -> Condition {
    match problem {
        // Its reason is the condition's own name, in all conditions that are good when true.
        None => Condition::new(kind, true, kind, "", generation),
        Some(problem) => Condition::new(kind, false, problem.reason, &problem.message, generation),
    }
}

pub(super) fn of_class(class: &GatewayClass) -> Vec<Condition> {
    let problem = class.spec.parameters_ref.as_ref().map(|parameters| {
        Problem::new("InvalidParameters", format!("parameters of kind {} are not supported", parameters.kind))
    });
    vec![unless("Accepted", problem.as_ref(), class.metadata.generation)]
}

/// Merges conditions: `new` ones replace those of the same type, and keep the transition time unless the status
/// changes. Other types are kept, except for Naru's warning conditions, which exist only while true.
pub fn merge_conditions(old: &[Condition], new: Vec<Condition>, now: &str) -> Vec<Condition> {
    let mut merged = old.to_vec();
    merged.retain(|existing| {
        let is_warning = [INSECURE_VALIDATION, OVERLAPPING_TLS].contains(&existing.r#type.as_str());
        !is_warning || new.iter().any(|new| new.r#type == existing.r#type)
    });
    for mut condition in new {
        match merged.iter_mut().find(|existing| existing.r#type == condition.r#type) {
            Some(existing) => {
                let is_same =
                    existing.status == condition.status && !existing.last_transition_time.is_empty();
                let time = if is_same { existing.last_transition_time.as_str() } else { now };
                time.clone_into(&mut condition.last_transition_time);
                *existing = condition;
            }
            None => {
                now.clone_into(&mut condition.last_transition_time);
                merged.push(condition);
            }
        }
    }
    merged
}
