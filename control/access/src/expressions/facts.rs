//! The values that admission expressions can read, and their types.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, LazyLock},
};

use naru_cel::{
    Access, AccessCheck, Authorize, Budget, Decision, EvalError, Evaluated, KubernetesValue, LazyObject,
    ObjectType, Type, Value,
};
use parking_lot::Mutex;
use serde_json::Value as Json;

use super::{Expression, ExpressionError, POLICY_STEPS};
use crate::auth::{Attributes, Authorizer, User};

fn object(name: &str, fields: &[(&str, Type)]) -> Type {
    let fields: BTreeMap<String, Type> =
        fields.iter().map(|(name, type_)| ((*name).to_owned(), type_.clone())).collect();
    Type::Object(Arc::new(ObjectType { name: format!("kubernetes.{name}"), fields }))
}

/// The type of `request`.
pub(super) static REQUEST: LazyLock<Type> = LazyLock::new(|| {
    let text = || Type::String;
    let kind = object("GroupVersionKind", &[("group", text()), ("version", text()), ("kind", text())]);
    let resource =
        object("GroupVersionResource", &[("group", text()), ("version", text()), ("resource", text())]);
    let texts = Type::list(text());
    let user = object(
        "UserInfo",
        &[
            ("username", text()),
            ("uid", text()),
            ("groups", texts.clone()),
            ("extra", Type::map(text(), texts)),
        ],
    );
    object(
        "AdmissionRequest",
        &[
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("subResource", text()),
            ("requestKind", kind),
            ("requestResource", resource),
            ("requestSubResource", text()),
            ("name", text()),
            ("namespace", text()),
            ("operation", text()),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
});

/// The type of `namespaceObject`.
pub(super) static NAMESPACE: LazyLock<Type> = LazyLock::new(|| {
    let text = || Type::String;
    let texts = Type::map(text(), text());
    let metadata = object(
        "NamespaceMetadata",
        &[
            ("name", text()),
            ("generateName", text()),
            ("namespace", text()),
            ("labels", texts.clone()),
            ("annotations", texts),
            ("UID", text()),
            ("creationTimestamp", Type::Timestamp),
            ("deletionGracePeriodSeconds", Type::Int),
            ("deletionTimestamp", Type::Timestamp),
            ("generation", Type::Int),
            ("resourceVersion", text()),
            ("finalizers", Type::list(text())),
        ],
    );
    let spec = object("NamespaceSpec", &[("finalizers", Type::list(text()))]);
    let condition = object(
        "NamespaceCondition",
        &[
            ("status", text()),
            ("type", text()),
            ("lastTransitionTime", Type::Timestamp),
            ("message", text()),
            ("reason", text()),
        ],
    );
    let status = object("NamespaceStatus", &[("conditions", Type::list(condition)), ("phase", text())]);
    object("Namespace", &[("metadata", metadata), ("spec", spec), ("status", status)])
});

/// One request and its objects as JSON.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The new object. The next field holds the old one.
    pub object: Option<Json>,
    pub old: Option<Json>,
    /// The `AdmissionRequest`. Its own copies of the objects are not used.
    pub request: Json,
    /// The Namespace of the object.
    pub namespace: Option<Json>,
}

/// The values of all CEL variables that expressions can use.
#[derive(Clone)]
pub struct Input {
    pub(super) object: Value,
    pub(super) old: Value,
    pub(super) request: Value,
    pub(super) namespace: Value,
    pub(super) params: Value,
    pub(super) authorizer: Value,
    pub(super) variables: Value,
}

impl Input {
    /// The values for a request of `user`, without parameters and variables.
    pub fn new(facts: &Facts, user: &User, authorizer: &Arc<Authorizer>) -> Self {
        let value = |json: Option<&Json>| json.map_or(Value::Null, Value::from_json);
        let mut request = facts.request.clone();
        if let Json::Object(fields) = &mut request {
            for field in ["object", "oldObject", "uid"] {
                fields.remove(field);
            }
        }
        let text = |path: &str| request.pointer(path).and_then(Json::as_str).unwrap_or_default().to_owned();
        let check = AccessCheck {
            group: text("/requestResource/group"),
            resource: text("/requestResource/resource"),
            subresource: text("/requestSubResource"),
            namespace: text("/namespace"),
            name: text("/name"),
            ..AccessCheck::default()
        };
        let authorizer = Arc::new(UserAuthorizer { authorizer: authorizer.clone(), user: user.clone() });
        Self {
            object: value(facts.object.as_ref()),
            old: value(facts.old.as_ref()),
            request: Value::from_json(&request),
            namespace: facts.namespace.as_ref().map_or(Value::Null, namespace),
            params: Value::Null,
            authorizer: Access::Authorizer(authorizer, Arc::new(check)).value(),
            variables: Value::Null,
        }
    }

    /// Replaces the parameters.
    pub fn with_params(self, params: Option<&Json>) -> Self {
        Self { params: params.map_or(Value::Null, Value::from_json), ..self }
    }

    /// Replaces the variables. Each is evaluated when an expression first reads it.
    pub fn with_variables(mut self, variables: Arc<[(String, Expression)]>) -> Self {
        self.variables = Value::Null;
        let lazy = Arc::new(LazyVariables { variables, input: self.clone(), found: Mutex::default() });
        self.variables = Variables(lazy).value();
        self
    }

    /// Replaces the object. Variables have to be set again to see it.
    pub fn with_object(self, object: &Json) -> Self {
        Self { object: Value::from_json(object), ..self }
    }
}

/// The value of `namespaceObject`: the fields that Kubernetes shows to policies.
fn namespace(json: &Json) -> Value {
    let mut json = json.clone();
    if let Some(Json::Object(metadata)) = json.get_mut("metadata") {
        for field in ["managedFields", "ownerReferences"] {
            metadata.remove(field);
        }
    }
    Value::from_json(&json)
}

/// The value of `variables` in one request.
struct Variables(Arc<LazyVariables>);

struct LazyVariables {
    variables: Arc<[(String, Expression)]>,
    input: Input,
    /// Results of variables that were read before. Locked for look-ups, never during evaluation.
    found: Mutex<BTreeMap<String, Evaluated>>,
}

impl Variables {
    fn value(self) -> Value {
        KubernetesValue::LazyObject(Arc::new(self)).value()
    }
}

impl fmt::Debug for Variables {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("variables")
    }
}

impl LazyObject for Variables {
    fn get(&self, field: &str, budget: &mut Budget) -> Option<Evaluated> {
        let lazy = &self.0;
        let found = || lazy.found.lock();
        if let Some(found) = found().get(field) {
            return Some(found.clone());
        }
        let (name, expression) = lazy.variables.iter().find(|(name, _)| name == field)?;
        let input = Input { variables: Self(lazy.clone()).value(), ..lazy.input.clone() };
        // A variable has a budget of its own, and what it spends also counts for the policy.
        let mut own = Budget::new(POLICY_STEPS);
        let outcome = expression.evaluate(&input, &mut own);
        budget.spend_outside(POLICY_STEPS - own.left());
        let result = match (&expression.program, outcome) {
            (_, Ok(value)) => Ok(value),
            (_, Err(ExpressionError::OutOfBudget)) => Err(EvalError::TooExpensive),
            (Err(problem), _) => {
                Err(EvalError::Failed(format!("composited variable {name:?} fails to compile: {problem}")))
            }
            (Ok(_), Err(failure)) => {
                let text = match failure {
                    ExpressionError::Evaluation { error, .. } => error.to_string(),
                    other => other.to_string(),
                };
                Err(EvalError::Failed(format!("composited variable {name:?} fails to evaluate: {text}")))
            }
        };
        if result != Err(EvalError::TooExpensive) {
            found().insert(field.to_owned(), result.clone());
        }
        Some(result)
    }
}

/// The value of `authorizer`: queries the cluster's authorizer about one user.
struct UserAuthorizer {
    authorizer: Arc<Authorizer>,
    user: User,
}

impl fmt::Debug for UserAuthorizer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "authorizer of {}", self.user.name)
    }
}

impl Authorize for UserAuthorizer {
    fn decide(&self, check: &AccessCheck) -> Decision {
        let attributes = Attributes {
            verb: &check.verb,
            group: &check.group,
            version: "*",
            resource: &check.resource,
            subresource: &check.subresource,
            namespace: &check.namespace,
            name: &check.name,
            path: &check.path,
            field_selector: &check.field_selector,
            label_selector: &check.label_selector,
        };
        let decision = self.authorizer.explain(&self.user, &attributes);
        Decision { is_allowed: decision.is_allowed(), reason: decision.reason }
    }

    fn for_account(&self, namespace: &str, name: &str) -> Arc<dyn Authorize> {
        let user = User::service_account(namespace, name, "", Default::default());
        Arc::new(Self { authorizer: self.authorizer.clone(), user })
    }
}
