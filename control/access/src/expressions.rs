//! CEL expressions in admission: `matchConditions` of webhooks and the expressions of policies.
//!
//! They are compiled once per revision of the webhook or policy, and evaluated per request within a cost
//! budget, so that no expression can stop the server. Not here: the language (`cel`), and the consequences of
//! a result.

mod facts; // The values that expressions can read.

pub use facts::{Facts, Input};

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::admissionregistration::v1::{MatchCondition, Variable};
use naru_cel::{self, Budget, CompileError, EvalError, JSON_PATCH, OBJECT, ObjectType, Program, Type, Value};

/// Cost limit of one expression, in steps.
const CALL_STEPS: u64 = 1_000_000;
/// Cost limit of all conditions of one webhook or policy together, in steps.
const CONDITION_STEPS: u64 = 2_500_000;
/// Cost limit of everything else in a policy together, in steps.
pub const POLICY_STEPS: u64 = 10_000_000;

const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The CEL variables that an expression can use besides `object`, `oldObject`, `request` and `namespaceObject`.
#[derive(Debug, Clone)]
pub struct Environment {
    /// Type of `object` and `oldObject`; `Dyn` unless the expressions are only type-checked.
    pub object: Type,
    /// Type of `params`; `None` if the policy has none.
    pub params: Option<Type>,
    pub has_authorizer: bool,
    /// Types of the fields of `variables`; `None` if the environment does not declare it.
    pub variables: Option<BTreeMap<String, Type>>,
    /// Whether the functions that build patches exist: `Object{…}`, `JSONPatch{…}` and `jsonpatch.escapeKey`.
    pub makes_patches: bool,
}

/// Why an expression is invalid in an [`Environment`], worded as in Kubernetes.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error(transparent)]
    Compile(#[from] CompileError),
    #[error("must evaluate to {expected} but got {found}")]
    WrongType { expected: String, found: String },
}

impl Environment {
    /// The environment of match conditions.
    pub fn of_conditions(has_params: bool) -> Self {
        Self {
            object: Type::Dyn,
            params: has_params.then_some(Type::Dyn),
            has_authorizer: true,
            variables: None,
            makes_patches: false,
        }
    }

    /// The environment of a policy's other expressions, before its variables are known.
    pub fn of_policy(has_params: bool) -> Self {
        Self { variables: Some(BTreeMap::new()), ..Self::of_conditions(has_params) }
    }

    /// The environment of message expressions, which have no `authorizer`.
    pub fn without_authorizer(&self) -> Self {
        Self { has_authorizer: false, ..self.clone() }
    }

    fn names(&self) -> Vec<(&'static str, Type)> {
        let mut names = vec![
            ("object", self.object.clone()),
            ("oldObject", self.object.clone()),
            ("request", facts::REQUEST.clone()),
            ("namespaceObject", facts::NAMESPACE.clone()),
        ];
        names.extend(self.params.clone().map(|type_| ("params", type_)));
        names.extend(self.has_authorizer.then_some(("authorizer", naru_cel::AUTHORIZER_TYPE)));
        names.extend(self.variables.clone().map(|fields| {
            let object_type = ObjectType { name: "kubernetes.variables".into(), fields };
            ("variables", Type::Object(Arc::new(object_type)))
        }));
        names
    }

    /// Compiles `source`. Its result must have one of the `wanted` types, or any type if that is empty.
    ///
    /// # Errors
    /// The problem with the expression, in Kubernetes' words.
    pub fn check(&self, source: &str, wanted: &[Type]) -> Result<Program, CheckError> {
        let names = self.names();
        let compiled = if self.makes_patches {
            Program::compile_patch(source, &names)
        } else {
            Program::compile(source, &names)
        };
        let program = compiled?;
        let found = program.result();
        if wanted.is_empty() || wanted.contains(found) {
            return Ok(program);
        }
        let shown: Vec<String> = wanted.iter().map(type_name).collect();
        let expected = match shown.as_slice() {
            [one] => one.clone(),
            many => format!("one of [{}]", many.join(" ")),
        };
        Err(CheckError::WrongType { expected, found: type_name(found) })
    }

    pub fn compile(&self, source: &str, wanted: &[Type]) -> Expression {
        Expression {
            source: source.into(),
            program: self.check(source, wanted),
            has_params: self.params.is_some(),
            has_authorizer: self.has_authorizer,
            has_variables: self.variables.is_some(),
        }
    }

    /// Compiles a variable and makes it known to later expressions, with type `Dyn` if it does not compile.
    pub fn add_variable(&mut self, variable: &Variable) -> Expression {
        let expression = self.compile(&variable.expression, &[]);
        let type_ = expression.program.as_ref().map_or(Type::Dyn, |program| program.result().clone());
        self.variables.get_or_insert_default().insert(variable.name.clone(), type_);
        expression
    }
}

/// The result type of an `ApplyConfiguration` expression.
pub fn object_type() -> Type {
    Type::Message(OBJECT.into())
}

/// The result type of a `JSONPatch` expression.
pub fn json_patch_type() -> Type {
    Type::list(Type::Message(JSON_PATCH.into()))
}

fn type_name(type_: &Type) -> String {
    match type_ {
        Type::Null => "null_type".into(),
        other => other.to_string(),
    }
}

/// A CEL expression with its compiled program or its compile error.
#[derive(Debug)]
pub struct Expression {
    source: String,
    program: Result<Program, CheckError>,
    has_params: bool,
    has_authorizer: bool,
    has_variables: bool,
}

/// An error from evaluating an expression, worded as in Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    #[error("{0}")]
    Failed(String),
    #[error("expression '{expression}' resulted in error: {error}")]
    Evaluation { expression: String, error: EvalError },
    /// The budget is used up, so the remaining expressions are not evaluated either.
    #[error("{OUT_OF_BUDGET}")]
    OutOfBudget,
}

impl Expression {
    pub fn source(&self) -> &str {
        &self.source
    }

    pub fn evaluate(&self, input: &Input, budget: &mut Budget) -> Result<Value, ExpressionError> {
        let program = self
            .program
            .as_ref()
            .map_err(|problem| ExpressionError::Failed(format!("compilation error: {problem}")))?;
        let mut values =
            vec![input.object.clone(), input.old.clone(), input.request.clone(), input.namespace.clone()];
        values.extend(self.has_params.then(|| input.params.clone()));
        values.extend(self.has_authorizer.then(|| input.authorizer.clone()));
        values.extend(self.has_variables.then(|| input.variables.clone()));
        program.evaluate_within(CALL_STEPS, values, budget).map_err(|error| {
            if error == EvalError::TooExpensive && budget.left() == 0 {
                return ExpressionError::OutOfBudget;
            }
            ExpressionError::Evaluation { expression: self.source.clone(), error }
        })
    }
}

/// The `matchConditions` of a webhook or policy.
#[derive(Debug)]
pub struct Conditions(Vec<Expression>);

impl Conditions {
    pub fn compile(conditions: &[MatchCondition], has_params: bool) -> Self {
        let environment = Environment::of_conditions(has_params);
        let compile = |condition: &MatchCondition| environment.compile(&condition.expression, &[Type::Bool]);
        Self(conditions.iter().map(compile).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all conditions are true. If one is false, errors in the others are ignored.
    ///
    /// # Errors
    /// The failures, in Kubernetes' words, if no condition is false.
    pub fn hold(&self, input: &Input) -> Result<bool, ExpressionError> {
        let mut budget = Budget::new(CONDITION_STEPS);
        let mut failures = Vec::new();
        for condition in &self.0 {
            match condition.evaluate(input, &mut budget) {
                Ok(Value::Bool(true)) => (),
                Ok(_) => return Ok(false),
                Err(failure @ ExpressionError::OutOfBudget) => return Err(failure),
                Err(failure) => failures.push(failure.to_string()),
            }
        }
        failures.dedup();
        match failures.as_slice() {
            [] => Ok(true),
            [one] => Err(ExpressionError::Failed(one.clone())),
            many => Err(ExpressionError::Failed(format!("[{}]", many.join(", ")))),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::auth::{Authorizer, User};

    fn input(object: Json) -> Input {
        let request = json!({
            "kind": { "group": "apps", "version": "v1", "kind": "Deployment" },
            "resource": { "group": "apps", "version": "v1", "resource": "deployments" },
            "requestResource": { "group": "apps", "version": "v1", "resource": "deployments" },
            "operation": "CREATE", "name": "web", "namespace": "shop",
            "userInfo": { "username": "jane", "groups": ["devs"] }, "dryRun": false,
        });
        let facts = Facts {
            object: Some(object),
            old: None,
            request,
            namespace: Some(json!({ "metadata": { "name": "shop", "labels": { "env": "prod" } } })),
        };
        let user = User::service_account("kube-system", "deployment-controller", "", Default::default());
        Input::new(&facts, &user, &Arc::new(Authorizer::of_defaults()))
    }

    fn deployment() -> Json {
        json!({ "metadata": { "name": "web" }, "spec": { "replicas": 3 } })
    }

    #[track_caller]
    fn gives(source: &str, expected: Value) {
        let expression = Environment::of_conditions(false).compile(source, &[]);
        let found = expression.evaluate(&input(deployment()), &mut Budget::new(POLICY_STEPS));
        assert_eq!(found, Ok(expected), "{source}");
    }

    #[test]
    fn expressions_see_the_request() {
        for source in [
            "object.spec.replicas == 3 && oldObject == null",
            "request.operation == 'CREATE' && request.resource.resource == 'deployments'",
            "request.userInfo.username == 'jane' && 'devs' in request.userInfo.groups",
            "namespaceObject.metadata.labels['env'] == 'prod' && namespaceObject.metadata.name == 'shop'",
            "!has(request.subResource) && request.dryRun == false",
        ] {
            gives(source, Value::Bool(true));
        }
    }

    #[test]
    fn cel_expressions_can_check_authorization() {
        for (source, expected) in [
            ("authorizer.group('').resource('pods').namespace('shop').check('create').allowed()", false),
            (
                "authorizer.group('apps').resource('replicasets').namespace('shop').check('create').allowed()",
                true,
            ),
            ("authorizer.path('/healthz').check('get').allowed()", true),
            ("authorizer.path('/secret').check('get').allowed()", false),
            ("authorizer.requestResource.check('update').allowed()", true),
            ("authorizer.requestResource.subresource('scale').check('get').errored()", false),
            (
                "authorizer.serviceAccount('kube-system', 'node-controller').group('').resource('nodes').check('delete').allowed()",
                true,
            ),
            (
                "authorizer.group('apps').resource('replicasets').check('create').reason().startsWith('RBAC: allowed by ClusterRoleBinding')",
                true,
            ),
        ] {
            gives(source, Value::Bool(expected));
        }
        let expression = Environment::of_conditions(false)
            .compile("authorizer.serviceAccount('Not/OK', 'x').path('/x').check('get').allowed()", &[]);
        let failure = expression.evaluate(&input(deployment()), &mut Budget::new(POLICY_STEPS));
        assert_eq!(
            failure.map_err(|failure| failure.to_string()),
            Err(format!(
                "expression '{}' resulted in error: Invalid service account namespace",
                expression.source
            ))
        );
    }

    #[test]
    fn cel_compile_errors_are_worded_as_in_kubernetes() {
        let environment = Environment::of_policy(false);
        let problem =
            |source: &str, wanted: &[Type]| environment.check(source, wanted).expect_err(source).to_string();
        assert!(problem("params.x == 1", &[]).starts_with(
            "compilation failed: ERROR: <input>:1:1: undeclared reference to 'params' (in container '')"
        ));
        assert_eq!(problem("object.spec.replicas", &[Type::Bool]), "must evaluate to bool but got dyn");
        assert_eq!(
            problem("1", &[Type::String, Type::Null]),
            "must evaluate to one of [string null_type] but got int"
        );
        assert!(problem("request.object.x == 1", &[]).contains("undefined field 'object'"));
        assert!(problem("variables.x", &[]).contains("undefined field 'x'"));
        assert!(problem("Object{}", &[]).contains("undeclared reference to 'Object'"));
    }

    #[test]
    fn one_false_match_condition_excludes_the_request() {
        let hold = |sources: &[&str]| {
            let conditions: Vec<MatchCondition> = sources
                .iter()
                .map(|source| MatchCondition { name: "c".into(), expression: (*source).into() })
                .collect();
            Conditions::compile(&conditions, false).hold(&input(deployment()))
        };
        assert_eq!(hold(&[]), Ok(true));
        assert_eq!(hold(&["true", "object.spec.replicas > 1"]), Ok(true));
        assert_eq!(hold(&["object.missing == 1", "false"]), Ok(false));
        assert_eq!(
            hold(&["object.missing == 1", "true"]),
            Err(ExpressionError::Failed(
                "expression 'object.missing == 1' resulted in error: no such key: missing".into()
            ))
        );
    }

    #[test]
    fn variables_are_evaluated_when_they_are_needed_and_once() {
        let mut environment = Environment::of_policy(false);
        let mut variables = Vec::new();
        for (name, expression) in [
            ("replicas", "object.spec.replicas"),
            ("broken", "object.nowhere.at.all"),
            ("twice", "variables.replicas * 2"),
        ] {
            let variable = Variable { name: name.into(), expression: expression.into() };
            variables.push((variable.name.clone(), environment.add_variable(&variable)));
        }
        let input = input(deployment()).with_variables(variables.into());
        let evaluate = |source: &str| {
            let mut budget = Budget::new(POLICY_STEPS);
            environment
                .compile(source, &[])
                .evaluate(&input, &mut budget)
                .map_err(|failure| failure.to_string())
        };
        assert_eq!(evaluate("variables.twice == 6 || variables.broken"), Ok(Value::Bool(true)));
        assert_eq!(
            evaluate("variables.broken == 1"),
            Err(
                "expression 'variables.broken == 1' resulted in error: composited variable \"broken\" fails to evaluate: no such key: nowhere"
                    .into()
            )
        );
    }

    #[test]
    fn an_expression_over_its_cost_limit_is_stopped() {
        let ten = "[1,2,3,4,5,6,7,8,9,10]";
        let source = format!(
            "{ten}.all(a, {ten}.all(b, {ten}.all(c, {ten}.all(d, {ten}.all(e, {ten}.all(f, {ten}.all(g, true)))))))"
        );
        let expression = Environment::of_conditions(false).compile(&source, &[]);
        let mut budget = Budget::new(CALL_STEPS + 1);
        let failure = expression.evaluate(&input(deployment()), &mut budget).expect_err("too expensive");
        assert!(
            failure.to_string().ends_with("operation cancelled: actual cost limit exceeded"),
            "{failure}"
        );
        assert_eq!(expression.evaluate(&input(deployment()), &mut budget), Err(ExpressionError::OutOfBudget));
    }
}
