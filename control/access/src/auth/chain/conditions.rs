//! The `matchConditions` of an authorization webhook: CEL expressions over the review that it would get.

use std::sync::{Arc, LazyLock};

use naru_cel::{Budget, ObjectType, Program, Type, Value};
use naru_model::validation::{FieldErrors, Path};
use serde_json::Value as Json;

const MAX_CONDITIONS: usize = 64;
/// Cost limit of one condition in steps, as in Kubernetes.
const STEPS: u64 = 1_000_000;

#[derive(Debug, Default)]
pub struct Conditions(Vec<(String, Program)>);

/// The type of `request`, a `SubjectAccessReviewSpec`.
static REQUEST: LazyLock<Type> = LazyLock::new(|| {
    let text = || Type::String;
    let texts = || Type::list(Type::String);
    let requirement =
        object("SelectorRequirement", vec![("key", text()), ("operator", text()), ("values", texts())]);
    let selector = |name| {
        let requirements = Type::list(requirement.clone());
        object(name, vec![("rawSelector", text()), ("requirements", requirements)])
    };
    let names = ["namespace", "verb", "group", "version", "resource", "subresource", "name"];
    let mut resource_fields = names.map(|name| (name, text())).to_vec();
    resource_fields.push(("fieldSelector", selector("FieldSelectorAttributes")));
    resource_fields.push(("labelSelector", selector("LabelSelectorAttributes")));
    let non_resource = object("NonResourceAttributes", vec![("path", text()), ("verb", text())]);
    object(
        "SubjectAccessReviewSpec",
        vec![
            ("resourceAttributes", object("ResourceAttributes", resource_fields)),
            ("nonResourceAttributes", non_resource),
            ("user", text()),
            ("groups", texts()),
            ("extra", Type::map(text(), texts())),
            ("uid", text()),
        ],
    )
});

fn object(name: &str, fields: Vec<(&str, Type)>) -> Type {
    let fields = fields.into_iter().map(|(name, type_)| (name.to_owned(), type_)).collect();
    Type::Object(Arc::new(ObjectType { name: format!("kubernetes.{name}"), fields }))
}

impl Conditions {
    /// Compiles the conditions; `path` is their field path in the configuration file.
    pub fn compile(sources: &[&str], path: &Path, errors: &mut FieldErrors) -> Self {
        if sources.len() > MAX_CONDITIONS {
            errors.too_many(path, sources.len(), MAX_CONDITIONS);
            return Self::default();
        }
        let mut conditions = Vec::new();
        for (index, source) in sources.iter().enumerate() {
            let path = path.index(index).child("expression");
            if source.trim().is_empty() {
                errors.required(&path, "");
            } else if sources[..index].contains(source) {
                errors.duplicate(&path, *source);
            } else {
                match compile(source) {
                    Ok(program) => conditions.push(((*source).to_owned(), program)),
                    Err(problem) => errors.invalid(&path, *source, &problem),
                }
            }
        }
        Self(conditions)
    }

    /// Whether all conditions are true. If one is false, errors in the others are ignored.
    ///
    /// # Errors
    /// The failures, in Kubernetes' words, if no condition is false.
    pub fn hold(&self, spec: &Json) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let (request, mut failures) = (Value::from_json(spec), Vec::new());
        for (source, program) in &self.0 {
            match program.evaluate(vec![request.clone()], &mut Budget::new(STEPS)) {
                Ok(Value::Bool(true)) => (),
                Ok(_) => return Ok(false),
                Err(error) => failures
                    .push(format!("cel evaluation error: expression '{source}' resulted in error: {error}")),
            }
        }
        match failures.as_slice() {
            [] => Ok(true),
            [one] => Err(one.clone()),
            many => Err(format!("[{}]", many.join(", "))),
        }
    }
}

fn compile(source: &str) -> Result<Program, String> {
    let program = Program::compile(source, &[("request", REQUEST.clone())]);
    let program = program.map_err(|error| error.to_string())?;
    match program.result() {
        Type::Bool => Ok(program),
        other => Err(format!("must evaluate to bool but got {other}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(sources: &[&str], expected: Result<bool, &str>) {
        let mut errors = FieldErrors::default();
        let conditions = Conditions::compile(sources, &Path::new("c"), &mut errors);
        assert!(errors.is_empty(), "{errors:?}");
        let spec = json!({
            "user": "jane",
            "groups": ["cooks"],
            "resourceAttributes": { "namespace": "", "resource": "pods" },
        });
        assert_eq!(conditions.hold(&spec), expected.map_err(str::to_owned));
    }

    #[test]
    fn the_webhook_is_skipped_if_one_match_condition_is_false() {
        let fails = "request.resourceAttributes.verb == 'get'";
        check(&[], Ok(true));
        check(&["has(request.resourceAttributes)", "'cooks' in request.groups"], Ok(true));
        check(&[fails, "request.resourceAttributes.namespace == 'shop'"], Ok(false));
        let message = "cel evaluation error: expression 'request.resourceAttributes.verb == 'get'' resulted in error: no such \
                    key: verb";
        check(&["request.user == 'jane'", fails], Err(message));
    }

    #[test]
    fn invalid_match_conditions_are_reported_with_their_path() {
        let error_of = |sources: &[&str]| {
            let mut errors = FieldErrors::default();
            Conditions::compile(sources, &Path::new("c"), &mut errors);
            errors.0.first().map(ToString::to_string).unwrap_or_default()
        };
        assert_eq!(error_of(&[" "]), "c[0].expression: Required value");
        assert_eq!(error_of(&["true", "true"]), "c[1].expression: Duplicate value: \"true\"");
        let expected =
            "c[0].expression: Invalid value: \"request.user\": must evaluate to bool but got string";
        assert_eq!(error_of(&["request.user"]), expected);
        assert!(error_of(&["request.name == ''"]).contains("undefined field 'name'"));
        assert_eq!(error_of(&["true"; 65]), "c: Too many: 65: must have at most 64 items");
    }
}
