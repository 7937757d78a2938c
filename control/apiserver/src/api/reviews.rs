//! Reviews of tokens and access rights, as sent by `kubectl auth can-i`, `kubectl auth whoami` and webhooks.

use http::{Response, StatusCode};
use k8s_openapi::{
    api::{
        authentication::v1::{
            SelfSubjectReview, SelfSubjectReviewStatus, TokenReview, TokenReviewStatus, UserInfo,
        },
        authorization::v1::{
            FieldSelectorAttributes, LabelSelectorAttributes, LocalSubjectAccessReview,
            NonResourceAttributes, NonResourceRule, ResourceAttributes, ResourceRule,
            SelfSubjectAccessReview, SelfSubjectRulesReview, SubjectAccessReview, SubjectAccessReviewSpec,
            SubjectAccessReviewStatus, SubjectRulesReviewStatus,
        },
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use naru_access::auth::{Attributes, Decision, User};
use naru_apimachinery::{AnyObject, decode};
use naru_model::{
    ApiError,
    validation::{FieldErrors, Path, names, selector},
};
use naru_store::Key;

use super::{
    body::Body,
    exchange::Exchange,
    form::{self, Form},
    recording,
    responses::json_response,
    state::ServerState,
    unstored::unstored_draft,
};
use crate::registry::ApiCall;

/// Handles a review that the user is authorized to send.
pub async fn handle(exchange: Exchange<'_>, call: &ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let state = exchange.state.clone();
    let form = Form::negotiate_without_tables(exchange.accept())?;
    form.check(false, || form::go_type(call.served, false))?;
    let record = exchange.record;
    let text = exchange.read_object(true).await?;
    let (mut review, warnings) = decode::object(call.served, &text, call.validation)?;
    recording::object(record, call.served, &*review);
    call.warn(warnings);
    let mut errors = FieldErrors::default();
    fill(&state, call, &mut *review, &mut errors).await;
    call.check("", errors)?;
    let entry = unstored_draft(Key::new(&call.served.qualified, "", ""), review.draft())?;
    Ok(json_response(StatusCode::CREATED, form.object(call.served, &entry)?))
}

async fn fill(state: &ServerState, call: &ApiCall<'_>, review: &mut dyn AnyObject, errors: &mut FieldErrors) {
    if let Some(review) = review.get_mut::<TokenReview>() {
        if review.spec.token.is_empty() {
            return errors.required(&Path::new("spec").child("token"), "");
        }
        review.status = Some(token_status(state, review).await);
    } else if let Some(review) = review.get_mut::<SelfSubjectReview>() {
        // The response has its own metadata: the time at which it is true.
        review.metadata =
            ObjectMeta { creation_timestamp: Some(Time(Timestamp::now())), ..ObjectMeta::default() };
        review.status = Some(SelfSubjectReviewStatus { user_info: Some(user_info(call.user)) });
    } else if let Some(review) = review.get_mut::<SubjectAccessReview>() {
        check_subject(&review.spec, errors);
        review.status = Some(of_subject(state, &review.spec, errors).await);
    } else if let Some(review) = review.get_mut::<LocalSubjectAccessReview>() {
        check_subject(&review.spec, errors);
        check_namespace(call.namespace, &review.spec, errors);
        review.status = Some(of_subject(state, &review.spec, errors).await);
    } else if let Some(review) = review.get_mut::<SelfSubjectAccessReview>() {
        let spec = &review.spec;
        let requested = (spec.resource_attributes.as_ref(), spec.non_resource_attributes.as_ref());
        review.status = Some(decide(state, call.user, requested, errors).await);
    } else if let Some(review) = review.get_mut::<SelfSubjectRulesReview>() {
        let namespace = review.spec.namespace.as_deref().unwrap_or_default();
        if namespace.is_empty() {
            return errors.invalid(&Path::new("spec").child("namespace"), "", "no namespace on request");
        }
        review.status = Some(rules(state, call.user, namespace));
    }
}

async fn token_status(state: &ServerState, review: &TokenReview) -> TokenReviewStatus {
    let requested = review.spec.audiences.clone().filter(|audiences| !audiences.is_empty());
    let audiences = requested.unwrap_or_else(|| state.authenticator.issuer().api_audiences());
    match state.authenticator.authenticate_token(&review.spec.token, &audiences, state.registry.store()).await
    {
        Ok(accepted) => TokenReviewStatus {
            authenticated: Some(true),
            user: Some(user_info(&accepted.user)),
            audiences: Some(accepted.audiences),
            error: None,
        },
        // An empty user, as Kubernetes' type always has this field.
        Err(error) => TokenReviewStatus {
            user: Some(UserInfo::default()),
            error: Some(error.to_string()),
            ..TokenReviewStatus::default()
        },
    }
}

fn user_info(user: &User) -> UserInfo {
    UserInfo {
        username: Some(user.name.to_string()),
        uid: Some(user.uid.to_string()).filter(|uid| !uid.is_empty()),
        groups: Some(user.groups.to_vec()),
        extra: (!user.extra.is_empty()).then(|| (*user.extra).clone()),
    }
}

fn check_subject(spec: &SubjectAccessReviewSpec, errors: &mut FieldErrors) {
    let has_user = spec.user.as_ref().is_some_and(|user| !user.is_empty());
    if !has_user && spec.groups.as_ref().is_none_or(Vec::is_empty) {
        let path = Path::new("spec").child("user");
        errors.required(&path, "at least one of user or group must be specified");
    }
}

fn check_namespace(namespace: &str, spec: &SubjectAccessReviewSpec, errors: &mut FieldErrors) {
    let path = Path::new("spec");
    let requested = spec
        .resource_attributes
        .as_ref()
        .and_then(|attributes| attributes.namespace.as_deref())
        .unwrap_or_default();
    if spec.resource_attributes.is_some() && requested != namespace {
        let path = path.child("resourceAttributes").child("namespace");
        errors.invalid(&path, requested, "must match metadata.namespace");
    }
    if spec.non_resource_attributes.is_some() {
        let detail = "disallowed on this kind of request";
        errors.invalid(&path.child("nonResourceAttributes"), serde_json::json!({}), detail);
    }
}

/// Checks that a selector has either requirements or a raw text. Unknown operators pass, as an authorizer may
/// know them.
fn check_selectors(attributes: &ResourceAttributes, errors: &mut FieldErrors) {
    let path = Path::new("spec").child("resourceAttributes");
    if let Some(fields) = &attributes.field_selector {
        let path = path.child("fieldSelector");
        let terms = fields.requirements.as_deref().unwrap_or_default();
        check_form(text(fields.raw_selector.as_ref()), terms.is_empty(), &path, errors);
        for (index, term) in terms.iter().enumerate() {
            let path = path.child("requirements").index(index);
            if term.key.is_empty() {
                errors.required(&path.child("key"), "must be specified");
            }
            check_values(&term.operator, term.values.as_deref().unwrap_or_default(), &path, errors);
        }
    }
    if let Some(labels) = &attributes.label_selector {
        let path = path.child("labelSelector");
        let terms = labels.requirements.as_deref().unwrap_or_default();
        check_form(text(labels.raw_selector.as_ref()), terms.is_empty(), &path, errors);
        for (index, term) in terms.iter().enumerate() {
            let path = path.child("requirements").index(index);
            let values = term.values.as_deref().unwrap_or_default();
            check_values(&term.operator, values, &path, errors);
            selector::label_name(&path.child("key"), &term.key, errors);
            for (index, value) in values.iter().enumerate() {
                errors.problems(&path.child("values").index(index), value, names::label_value(value));
            }
        }
    }
}

fn check_form(raw: &str, has_no_terms: bool, path: &Path, errors: &mut FieldErrors) {
    match (raw.is_empty(), has_no_terms) {
        (true, true) => {
            let detail =
                format!("when {} is specified, requirements or rawSelector is required", path.as_str());
            errors.required(&path.child("requirements"), &detail);
        }
        (false, false) => {
            let detail = "may not specified at the same time as requirements";
            errors.invalid(&path.child("rawSelector"), raw, detail);
        }
        _ => (),
    }
}

fn check_values(operator: &str, values: &[String], path: &Path, errors: &mut FieldErrors) {
    let path = path.child("values");
    match operator {
        "In" | "NotIn" if values.is_empty() => {
            errors.required(&path, "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            errors.forbidden(&path, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
        }
        _ => (),
    }
}

async fn of_subject(
    state: &ServerState,
    spec: &SubjectAccessReviewSpec,
    errors: &mut FieldErrors,
) -> SubjectAccessReviewStatus {
    let user = User {
        name: spec.user.clone().unwrap_or_default().into(),
        uid: spec.uid.clone().unwrap_or_default().into(),
        groups: spec.groups.clone().unwrap_or_default().into(),
        extra: spec.extra.clone().unwrap_or_default().into(),
        is_own: false,
    };
    let requested = (spec.resource_attributes.as_ref(), spec.non_resource_attributes.as_ref());
    decide(state, &user, requested, errors).await
}

async fn decide(
    state: &ServerState,
    user: &User,
    requested: (Option<&ResourceAttributes>, Option<&NonResourceAttributes>),
    errors: &mut FieldErrors,
) -> SubjectAccessReviewStatus {
    if let Some(requested_resource) = requested.0 {
        check_selectors(requested_resource, errors);
    }
    let (fields, labels);
    let attributes = match requested {
        (Some(requested_resource), None) => {
            fields = requested_resource.field_selector.as_ref().map(field_selector).unwrap_or_default();
            labels = requested_resource.label_selector.as_ref().map(label_selector).unwrap_or_default();
            Attributes {
                verb: text(requested_resource.verb.as_ref()),
                group: text(requested_resource.group.as_ref()),
                version: text(requested_resource.version.as_ref()),
                resource: text(requested_resource.resource.as_ref()),
                subresource: text(requested_resource.subresource.as_ref()),
                namespace: text(requested_resource.namespace.as_ref()),
                name: text(requested_resource.name.as_ref()),
                path: "",
                field_selector: &fields,
                label_selector: &labels,
            }
        }
        (None, Some(requested_path)) => Attributes {
            verb: text(requested_path.verb.as_ref()),
            path: text(requested_path.path.as_ref()),
            ..Attributes::default()
        },
        (Some(_), Some(_)) => {
            let path = Path::new("spec").child("nonResourceAttributes");
            let detail = "cannot be specified in combination with resourceAttributes";
            errors.invalid(&path, serde_json::json!({}), detail);
            return SubjectAccessReviewStatus::default();
        }
        (None, None) => {
            let path = Path::new("spec").child("resourceAttributes");
            let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            errors.invalid(&path, serde_json::Value::Null, detail);
            return SubjectAccessReviewStatus::default();
        }
    };
    let decision = state.registry.authorizer().decide(user, &attributes).await;
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    SubjectAccessReviewStatus {
        allowed: decision.is_allowed(),
        denied: (decision.outcome == Decision::Deny).then_some(true),
        reason: given(decision.reason),
        evaluation_error: given(decision.error),
    }
}

fn text(value: Option<&String>) -> &str {
    value.map(String::as_str).unwrap_or_default()
}

/// Converts the field selector to its query string form, as far as possible: authorizers only use equalities.
fn field_selector(selector: &FieldSelectorAttributes) -> String {
    if let Some(raw) = selector.raw_selector.as_ref().filter(|raw| !raw.is_empty()) {
        return raw.clone();
    }
    let terms = selector.requirements.iter().flatten().filter_map(|term| match term.values.as_deref() {
        Some([value]) if term.operator == "In" => Some(format!("{}={value}", term.key)),
        _ => None,
    });
    terms.collect::<Vec<_>>().join(",")
}

/// Converts the label selector to its query string form. Requirements with unknown operators are omitted.
fn label_selector(selector: &LabelSelectorAttributes) -> String {
    if let Some(raw) = selector.raw_selector.as_ref().filter(|raw| !raw.is_empty()) {
        return raw.clone();
    }
    let terms = selector.requirements.iter().flatten().filter_map(|term| {
        let (key, values) = (&term.key, term.values.as_deref().unwrap_or_default().join(","));
        match term.operator.as_str() {
            "In" => Some(format!("{key} in ({values})")),
            "NotIn" => Some(format!("{key} notin ({values})")),
            "Exists" => Some(key.clone()),
            "DoesNotExist" => Some(format!("!{key}")),
            _ => None,
        }
    });
    terms.collect::<Vec<_>>().join(",")
}

fn rules(state: &ServerState, user: &User, namespace: &str) -> SubjectRulesReviewStatus {
    let mut status = SubjectRulesReviewStatus::default();
    let (rules, problems) = state.registry.authorizer().rules(user, namespace);
    for rule in rules {
        if rule.resources.as_ref().is_some_and(|resources| !resources.is_empty()) {
            status.resource_rules.push(ResourceRule {
                verbs: rule.verbs.clone(),
                api_groups: rule.api_groups,
                resources: rule.resources,
                resource_names: rule.resource_names,
            });
        }
        if rule.non_resource_urls.as_ref().is_some_and(|urls| !urls.is_empty()) {
            status
                .non_resource_rules
                .push(NonResourceRule { verbs: rule.verbs, non_resource_urls: rule.non_resource_urls });
        }
    }
    status.incomplete = !problems.is_empty();
    status.evaluation_error = match problems.as_slice() {
        [] => None,
        [one] => Some((*one).to_owned()),
        many => Some(format!("[{}]", many.join(", "))),
    };
    status
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn check(attributes: Value, expected: &[&str]) {
        let mut errors = FieldErrors::default();
        check_selectors(&serde_json::from_value(attributes).expect("attributes"), &mut errors);
        let found: Vec<_> = errors.0.iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn access_reviews_with_empty_selectors_are_refused() {
        let term = json!({ "key": "a", "operator": "In", "values": ["b"] });
        for field in ["fieldSelector", "labelSelector"] {
            let path = format!("spec.resourceAttributes.{field}");
            check(json!({ field: { "rawSelector": "a=b" } }), &[]);
            check(json!({ field: { "requirements": [term, { "key": "a", "operator": "Resembles" }] } }), &[]);
            check(
                json!({ field: {} }),
                &[&format!(
                    "{path}.requirements: Required value: when {path} is specified, requirements or rawSelector is required"
                )],
            );
            check(
                json!({ field: { "rawSelector": "a=b", "requirements": [term] } }),
                &[&format!(
                    "{path}.rawSelector: Invalid value: \"a=b\": may not specified at the same time as requirements"
                )],
            );
        }
    }

    #[test]
    fn access_reviews_with_incomplete_selector_requirements_are_refused() {
        check(
            json!({ "fieldSelector": { "requirements": [
                { "key": "", "operator": "In" },
                { "key": "a", "operator": "Exists", "values": ["b"] },
            ] } }),
            &[
                "spec.resourceAttributes.fieldSelector.requirements[0].key: Required value: must be specified",
                "spec.resourceAttributes.fieldSelector.requirements[0].values: Required value: must be specified when `operator` is 'In' or 'NotIn'",
                "spec.resourceAttributes.fieldSelector.requirements[1].values: Forbidden: may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            ],
        );
    }
}
