//! Policies that change objects.

use k8s_openapi::api::admissionregistration::v1::MutatingAdmissionPolicySpec;
use naru_access::expressions::{Environment, Expression, Input, POLICY_STEPS, json_patch_type, object_type};
use naru_apimachinery::Served;
use naru_cel::{Budget, KubernetesValue, Message, OBJECT, Value};
use naru_model::{
    ApiError,
    apply::ObjectType,
    patch::{PatchError, apply_json, merge_keys},
};
use serde_json::{Map, Value as Json};

use super::{
    PolicyContext,
    hook::{Hook, Invocation, Misconfigured, invocations},
    rejection,
};
use crate::admission::webhooks::{AdmissionRequest, Mutable, Reinvocations, Shape, facts};

/// The expressions of a mutating policy.
#[derive(Debug)]
pub(in crate::admission) struct Rules {
    mutations: Vec<Mutation>,
    /// `reinvocationPolicy: IfNeeded`: the policy runs again if others change the object after it.
    is_reinvocable: bool,
}

#[derive(Debug)]
enum Mutation {
    /// Evaluates to an `Object`, which is merged as by server-side apply.
    Apply(Expression),
    /// Evaluates to a list of `JSONPatch` operations.
    Patch(Expression),
}

impl Rules {
    pub fn compile(spec: &MutatingAdmissionPolicySpec, environment: Environment) -> Self {
        let environment = Environment { makes_patches: true, ..environment };
        let mutations = spec.mutations.iter().flatten().map(|mutation| {
            let apply = mutation.apply_configuration.as_ref().and_then(|apply| apply.expression.as_deref());
            let patch = mutation.json_patch.as_ref().and_then(|patch| patch.expression.as_deref());
            let source = apply.or(patch).unwrap_or_default();
            match mutation.patch_type.as_str() {
                "JSONPatch" => {
                    Mutation::Patch(environment.compile(patch.unwrap_or(source), &[json_patch_type()]))
                }
                _ => Mutation::Apply(environment.compile(source, &[object_type()])),
            }
        });
        Self {
            mutations: mutations.collect(),
            is_reinvocable: spec.reinvocation_policy.as_deref() == Some("IfNeeded"),
        }
    }
}

impl Mutation {
    /// Applies the mutation to `live`, an object of type `object_type`.
    ///
    /// # Errors
    /// Why it cannot be applied, in Kubernetes' words.
    fn applied(&self, input: &Input, live: Json, object_type: &ObjectType) -> Result<Json, String> {
        let mut budget = Budget::new(POLICY_STEPS);
        match self {
            Self::Apply(expression) => {
                let value = expression.evaluate(input, &mut budget).map_err(|failure| failure.to_string())?;
                check_names(&value, OBJECT).map_err(|problem| format!("type mismatch: {problem}"))?;
                let mut config = value.to_json().map_err(|error| error.to_string())?;
                for field in ["apiVersion", "kind"] {
                    config[field] = live[field].clone();
                }
                object_type.overlay(live, &config).map_err(|error| format!("error applying patch: {error}"))
            }
            Self::Patch(expression) => {
                let value = expression.evaluate(input, &mut budget).map_err(|failure| failure.to_string())?;
                let patch = json_patch(&value)?;
                let mut patched = live.clone();
                match apply_json(&mut patched, &patch) {
                    Ok(()) => Ok(patched),
                    // A failed `test` operation means that the patch is not meant for this object.
                    Err(PatchError::TestFailed(_)) => Ok(live),
                    Err(error) => Err(format!("JSONPatch: {error}")),
                }
            }
        }
    }
}

/// Converts a list of `JSONPatch` values to a JSON patch.
fn json_patch(value: &Value) -> Result<Json, String> {
    let Value::List(items) = value else {
        return Err("type mismatch: JSONPatchType.expression should evaluate to array".into());
    };
    let mut operations = Vec::with_capacity(items.len());
    for item in items.iter() {
        let Some(message) = message(item) else {
            return Err(
                "type mismatch: JSONPatchType.expression should evaluate to array of JSONPatch".into()
            );
        };
        let mut operation = Map::new();
        for (name, value) in &message.fields {
            if let Some(inner) = self::message(value) {
                check_names(value, &inner.type_name)
                    .map_err(|problem| format!("type mismatch: {problem}"))?;
            }
            let json = value.to_json().map_err(|error| {
                format!(
                    "JSONPath valueExpression evaluated to a type that could not marshal to JSON: {error}"
                )
            })?;
            operation.insert(name.clone(), json);
        }
        operations.push(Json::Object(operation));
    }
    Ok(Json::Array(operations))
}

fn message(value: &Value) -> Option<&Message> {
    match value {
        Value::Kubernetes(inner) => match &**inner {
            KubernetesValue::Message(message) => Some(message),
            _ => None,
        },
        _ => None,
    }
}

/// Checks that the type names of nested values match their fields: `Object.a.b{…}` belongs in field `b` of
/// field `a`.
fn check_names(value: &Value, expected: &str) -> Result<(), String> {
    match value {
        Value::List(items) => items.iter().try_for_each(|item| check_names(item, expected)),
        Value::Map(map) => map.values().try_for_each(|value| check_names(value, expected)),
        Value::Kubernetes(_) => {
            let Some(message) = message(value) else { return Ok(()) };
            if &*message.type_name != expected {
                return Err(format!(
                    "unexpected type name {:?}, expected {expected:?}, which matches field name path from root Object type",
                    message.type_name
                ));
            }
            let fields = &message.fields;
            fields.iter().try_for_each(|(name, value)| check_names(value, &format!("{expected}.{name}")))
        }
        _ => Ok(()),
    }
}

/// Runs the mutating policies on an object or message, in the first or second round. Returns whether it
/// changed. Policies do not apply to deletions.
///
/// # Errors
/// The rejection, if a policy with `failurePolicy: Fail` cannot be evaluated or applied.
pub(in crate::admission) fn mutate(
    hooks: &[Hook<Rules>],
    context: &PolicyContext<'_>,
    mutable: &mut Mutable<'_>,
    reinvocations: &mut Reinvocations<String>,
) -> Result<bool, ApiError> {
    let request = context.request;
    if matches!(mutable, Mutable::Nothing) {
        return Ok(false);
    }
    let (invocations, mut broken) = invocations(hooks, context, mutable.content())?;
    let is_misconfigured = !broken.is_empty();
    let mut is_changed = false;
    for invocation in &invocations {
        let Invocation { policy, binding, param, served } = invocation;
        let mut misbehaves = |problem: String| {
            if !policy.is_optional {
                broken.push(Misconfigured { policy: &policy.name, binding: Some(&binding.name), problem });
            }
        };
        let facts = facts(request, served, mutable.content(), true)?;
        let input = Input::new(&facts, request.call.user, request.authorizer);
        let input = policy.input(input, param.as_ref());
        match policy.conditions.hold(&input) {
            Ok(true) => (),
            Ok(false) => continue,
            Err(error) => {
                misbehaves(error.to_string());
                continue;
            }
        }
        let key =
            format!("{}/{}/{}", policy.name, binding.name, param.as_ref().map_or("", |param| &param.name));
        if reinvocations.skips(&key) {
            continue;
        }
        let Some(before) = facts.object else { continue };
        let object_type = type_of(request, served);
        let mut after = before.clone();
        for mutation in &policy.rules.mutations {
            let input = policy.input(input.clone().with_object(&after), param.as_ref());
            match mutation.applied(&input, after.clone(), &object_type) {
                Ok(made) => after = made,
                Err(problem) => misbehaves(problem),
            }
        }
        if after != before {
            match mutable.put(request, served, after) {
                Ok(()) => {
                    is_changed = true;
                    reinvocations.record_change();
                }
                Err(problem) => misbehaves(problem.to_string()),
            }
        }
        if policy.rules.is_reinvocable {
            reinvocations.record_done(key);
        }
    }
    reinvocations.record_result(mutable.content());
    if broken.is_empty() {
        return Ok(is_changed);
    }
    let name = mutable.content().name().unwrap_or(&request.name).to_owned();
    Err(denied(request, &name, &broken, is_misconfigured))
}

/// The schema by which `Object` results are merged.
fn type_of(request: &AdmissionRequest<'_>, served: &Served) -> ObjectType {
    match request.shape {
        Shape::Whole => served.object_type().clone(),
        Shape::Scale | Shape::Message(_) => {
            let type_ = request.type_of(served);
            ObjectType::builtin(&merge_keys::type_name(type_.group, type_.version, type_.kind))
        }
    }
}

fn denied(
    request: &AdmissionRequest<'_>,
    name: &str,
    broken: &[Misconfigured<'_>],
    is_misconfigured: bool,
) -> ApiError {
    let describe = |entry: &Misconfigured<'_>| match entry.binding {
        Some(binding) => {
            format!("policy '{}' with binding '{binding}' denied request: {}", entry.policy, entry.problem)
        }
        None => format!("policy {:?} denied request: {}", entry.policy, entry.problem),
    };
    let messages: Vec<String> = broken.iter().map(describe).collect();
    let mut status = rejection(request, name, &messages, false);
    if !is_misconfigured {
        status.reason = Some("Invalid".into());
    }
    ApiError::Denied(Box::new(status))
}
