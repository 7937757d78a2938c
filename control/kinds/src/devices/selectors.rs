//! Validates CEL expressions that select devices.

use std::sync::{Arc, LazyLock};

use naru_model::validation::{FieldErrors, Path};

use crate::cel::{CompileError, Extent, ObjectType, Program, QUANTITY_TYPE, Type};

const MAX_COST: u64 = 1_000_000;
/// The maximum number of attribute domains, and of names per domain.
const MAX_NAMES: u64 = 32;
const MAX_DRIVER: u64 = 63;
const MAX_ATTRIBUTE: u64 = 64;

/// The CEL type of the variable `device`.
static DEVICE: LazyLock<Type> = LazyLock::new(|| {
    let by_domain = |value: Type| Type::map(Type::String, Type::map(Type::String, value));
    let fields = [
        ("driver", Type::String),
        ("allowMultipleAllocations", Type::Bool),
        ("attributes", by_domain(Type::Dyn)),
        ("capacity", by_domain(QUANTITY_TYPE)),
    ];
    let fields = fields.map(|(name, type_)| (name.to_owned(), type_)).into();
    Type::Object(Arc::new(ObjectType { name: "kubernetes.DRADevice".into(), fields }))
});

/// The largest size of `device`, for estimating costs.
fn extent() -> Extent {
    let by_domain = |value: Extent| {
        let names = Extent::Map(MAX_NAMES, Box::new(value));
        Extent::Map(MAX_NAMES, Box::new(names))
    };
    let fields = [
        ("driver", Extent::Text(MAX_DRIVER)),
        ("allowMultipleAllocations", Extent::Scalar(1)),
        ("attributes", by_domain(Extent::Text(MAX_ATTRIBUTE))),
        ("capacity", by_domain(Extent::Scalar(1))),
    ];
    Extent::Fields(fields.map(|(name, extent)| (name.to_owned(), extent)).into())
}

/// Reports a CEL expression that does not compile, is not boolean, or may exceed the cost limit.
pub fn validate(expression: &str, path: &Path, errors: &mut FieldErrors) {
    let program = match Program::compile_selector(expression, &[("device", DEVICE.clone())]) {
        Ok(program) => program,
        Err(error @ CompileError::Source(_)) => return errors.invalid(path, expression, &error.to_string()),
        Err(error @ CompileError::Constant(_)) => return errors.internal(path, &error.to_string()),
    };
    let result = program.result();
    if !matches!(result, Type::Bool | Type::Dyn) {
        let detail = format!("must evaluate to bool or the unknown type, not {result}");
        errors.invalid(path, expression, &detail);
    } else if program.estimated_cost(&[("device", extent())]) > MAX_COST {
        errors.forbidden(path, "too complex, exceeds cost limit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(expression: &str, problem: &str) {
        let mut errors = FieldErrors::default();
        validate(expression, &Path::new("e"), &mut errors);
        let found = errors.0.first().map(ToString::to_string).unwrap_or_default();
        assert_eq!(found.lines().next().unwrap_or_default(), problem, "{expression}");
    }

    #[test]
    fn device_selectors_can_read_driver_attributes_and_capacity() {
        for expression in [
            "device.driver == 'gpu.example.com' && !device.allowMultipleAllocations",
            "device.attributes['gpu.example.com'].model.startsWith('a')",
            "device.attributes['gpu.example.com'].is_fast",
            "device.capacity['gpu.example.com'].memory.compareTo(quantity('16Gi')) >= 0",
            "cel.bind(own, device.attributes['gpu.example.com'], own.is_fast && own.version.isLessThan(semver('2.0.0')))",
        ] {
            check(expression, "");
        }
    }

    #[test]
    fn invalid_device_selector_expressions_are_refused() {
        check(
            "device.color == 'red'",
            "e: Invalid value: \"device.color == 'red'\": compilation failed: ERROR: <input>:1:7: undefined field 'color'",
        );
        check(
            "device.driver",
            "e: Invalid value: \"device.driver\": must evaluate to bool or the unknown type, not string",
        );
        check(
            "int('x') == 1",
            "e: Internal error: program instantiation failed: type conversion error from 'string' to 'int'",
        );
        let all = |name: &str, body: &str| format!("device.attributes.all({name}, {body})");
        let slow = all("a", &all("b", &all("c", &all("d", "a != b"))));
        check(&slow, "e: Forbidden: too complex, exceeds cost limit");
    }
}
