//! A policy with its bindings, and the search for those that apply to a request.

use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::{MatchResources, ParamKind, ParamRef};

use super::{
    PolicyContext,
    params::{Finder, Param},
};
use naru_access::expressions::{Conditions, Environment, Expression, Input};
use naru_apimachinery::Served;
use naru_model::{ApiError, admission_policy::PolicyFields};

use crate::admission::{matching::Criteria, webhooks::Content};

/// A compiled policy. `R` holds the expressions that differ between validating and mutating policies.
#[derive(Debug)]
pub(in crate::admission) struct Policy<R> {
    pub name: String,
    criteria: Result<Criteria, String>,
    param_kind: Option<ParamKind>,
    /// `failurePolicy: Ignore`: requests proceed if the policy cannot be evaluated.
    pub is_optional: bool,
    pub conditions: Conditions,
    variables: Arc<[(String, Expression)]>,
    pub rules: R,
}

/// A binding of a policy.
#[derive(Debug)]
pub(in crate::admission) struct Binding {
    pub name: String,
    /// The binding's own criteria; `None` if it matches all that the policy matches.
    criteria: Option<Result<Criteria, String>>,
    params: Option<ParamRef>,
    /// The validation actions: `Deny`, `Warn`, `Audit`. Empty for a mutating policy.
    pub actions: Vec<String>,
}

/// A policy and its bindings.
#[derive(Debug)]
pub(in crate::admission) struct Hook<R> {
    pub policy: Arc<Policy<R>>,
    pub bindings: Vec<Binding>,
}

/// One evaluation of a policy: for one binding, with one parameter or none.
pub(super) struct Invocation<'a, R> {
    pub policy: &'a Policy<R>,
    pub binding: &'a Binding,
    pub param: Option<Param>,
    /// The resource and version in which the policy sees the request.
    pub served: &'a Served,
}

/// Why a policy cannot be evaluated.
#[derive(Debug)]
pub(super) struct Misconfigured<'a> {
    pub policy: &'a str,
    /// The name of the faulty binding; `None` if the fault is in the policy itself.
    pub binding: Option<&'a str>,
    pub problem: String,
}

impl<R> Policy<R> {
    /// Compiles a policy; `rules` compiles its other expressions, in an environment that has the variables.
    pub fn compile(name: &str, spec: &PolicyFields<'_>, rules: impl FnOnce(Environment) -> R) -> Self {
        let has_params = spec.param_kind.is_some();
        let mut environment = Environment::of_policy(has_params);
        let variables: Vec<_> = spec
            .variables
            .iter()
            .map(|variable| (variable.name.clone(), environment.add_variable(variable)))
            .collect();
        let everything = MatchResources::default();
        Self {
            name: name.into(),
            criteria: criteria(spec.constraints.unwrap_or(&everything)),
            param_kind: spec.param_kind.cloned(),
            is_optional: spec.failure_policy == Some("Ignore"),
            conditions: Conditions::compile(spec.conditions, has_params),
            variables: variables.into(),
            rules: rules(environment),
        }
    }

    /// Adds the parameter and the policy's variables to the input of its expressions.
    pub(super) fn input(&self, input: Input, param: Option<&Param>) -> Input {
        input.with_params(param.map(|param| &param.value)).with_variables(self.variables.clone())
    }
}

impl Binding {
    pub fn new(
        name: &str,
        resources: Option<&MatchResources>,
        params: Option<&ParamRef>,
        actions: &[String],
    ) -> Self {
        Self {
            name: name.into(),
            criteria: resources.map(criteria),
            params: params.cloned(),
            actions: actions.to_vec(),
        }
    }

    pub fn has_action(&self, action: &str) -> bool {
        self.actions.iter().any(|own| own == action)
    }
}

fn criteria(resources: &MatchResources) -> Result<Criteria, String> {
    Criteria::of_resources(resources).map_err(|error| error.to_string())
}

/// The policy evaluations that a request needs, and the matching policies that are misconfigured. `content` is the new
/// object.
pub(super) fn invocations<'a, R>(
    hooks: &'a [Hook<R>],
    PolicyContext { request, view, .. }: &PolicyContext<'a>,
    content: Content<'_>,
) -> Result<(Vec<Invocation<'a, R>>, Vec<Misconfigured<'a>>), ApiError> {
    let finder = Finder { kinds: request.kinds, view, namespace: request.namespace_name() };
    let mut invocations = Vec::new();
    let mut broken = Vec::new();
    for Hook { policy, bindings } in hooks {
        let mut misconfigured = |binding: Option<&'a Binding>, problem: String| {
            if !policy.is_optional {
                let subject = if binding.is_some() { "binding" } else { "policy" };
                broken.push(Misconfigured {
                    policy: &policy.name,
                    binding: binding.map(|binding| &*binding.name),
                    problem: format!("failed to configure {subject}: {problem}"),
                });
            }
        };
        let criteria = match &policy.criteria {
            Ok(criteria) => criteria,
            Err(problem) => {
                misconfigured(None, problem.clone());
                continue;
            }
        };
        let Some(served) = request.matches(criteria, content)? else { continue };
        let resource = match policy.param_kind.as_ref().map(|kind| finder.resource(kind)).transpose() {
            Ok(resource) => resource,
            Err(problem) => {
                misconfigured(None, problem);
                continue;
            }
        };
        for binding in bindings {
            match &binding.criteria {
                None => (),
                Some(Ok(criteria)) if request.matches(criteria, content)?.is_some() => (),
                Some(Ok(_)) => continue,
                Some(Err(problem)) => {
                    misconfigured(Some(binding), problem.clone());
                    continue;
                }
            }
            let params = match resource {
                None => Ok(vec![None]),
                Some(resource) => finder.find(resource, binding.params.as_ref()),
            };
            match params {
                Ok(params) => invocations.extend(params.into_iter().map(|param| Invocation {
                    policy: &**policy,
                    binding,
                    param,
                    served,
                })),
                Err(problem) => misconfigured(Some(binding), problem),
            }
        }
    }
    Ok((invocations, broken))
}
