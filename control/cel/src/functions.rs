//! The table of functions with their types, and the dispatch from a name to its implementation.
//!
//! Has the functions that Kubernetes accepts in new expressions. Libraries that Kubernetes does not offer,
//! such as `math`, are unknown here, too.

use std::{collections::HashMap, sync::LazyLock};

use super::{
    Budget, EvalError, NO_OVERLOAD, Type, Value,
    ast::Expr,
    authorization,
    convert::{CONVERSIONS, convert},
    eval::Evaluated,
    failed,
    kubernetes_types::{self, KubernetesValue},
    lists, text, time,
};

/// Type names that can be used as values: `type(x) == int`.
pub const TYPE_NAMES: [&str; 15] = [
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "optional_type",
    "google.protobuf.Timestamp",
    "google.protobuf.Duration",
    kubernetes_types::IP,
    kubernetes_types::CIDR,
];

/// Namespaces of functions, such as `sets` in `sets.contains(…)`.
pub const LIBRARIES: [&str; 7] = ["optional", "sets", "strings", "lists", "format", "ip", "jsonpatch"];
/// The cost of one authorizer check, in steps.
const CHECK_STEPS: u64 = 350_000;

/// All function signatures, as `name(arguments) result`. A prefix before a dot is a library or the receiver's type.
///
/// Some words stand for several types:
/// - `ordered`, `summed`: lists whose items can be compared or added
/// - `texts`, `nested`, `optionals`: lists of strings, of lists, of optionals
/// - `same`, `item`, `inner`: the type of the first argument, of its items, or inside that optional
const SIGNATURES: &str = "
size(string) int; size(bytes) int; size(list) int; size(map) int
string.size() int; bytes.size() int; list.size() int; map.size() int
type(dyn) type; dyn(dyn) dyn; bool(bool) bool; bool(string) bool
int(int) int; int(uint) int; int(double) int; int(string) int; int(timestamp) int; int(duration) int
uint(uint) uint; uint(int) uint; uint(double) uint; uint(string) uint
double(double) double; double(int) double; double(uint) double; double(string) double
string(string) string; string(bool) string; string(int) string; string(uint) string; string(double) string
string(bytes) string; string(timestamp) string; string(duration) string; string(address) string; string(cidr) string
bytes(bytes) bytes; bytes(string) bytes
timestamp(timestamp) timestamp; timestamp(string) timestamp; timestamp(int) timestamp
duration(duration) duration; duration(string) duration
string.contains(string) bool; string.startsWith(string) bool; string.endsWith(string) bool
string.matches(string) bool; matches(string, string) bool
timestamp.getFullYear() int; timestamp.getMonth() int; timestamp.getDate() int; timestamp.getDayOfMonth() int
timestamp.getDayOfWeek() int; timestamp.getDayOfYear() int; timestamp.getHours() int; timestamp.getMinutes() int
timestamp.getSeconds() int; timestamp.getMilliseconds() int
timestamp.getFullYear(string) int; timestamp.getMonth(string) int; timestamp.getDate(string) int
timestamp.getDayOfMonth(string) int; timestamp.getDayOfWeek(string) int; timestamp.getDayOfYear(string) int
timestamp.getHours(string) int; timestamp.getMinutes(string) int; timestamp.getSeconds(string) int
timestamp.getMilliseconds(string) int
duration.getHours() int; duration.getMinutes() int; duration.getSeconds() int; duration.getMilliseconds() int
string.charAt(int) string; string.format(list) string; string.indexOf(string) int; string.indexOf(string, int) int
string.lastIndexOf(string) int; string.lastIndexOf(string, int) int; string.lowerAscii() string
string.upperAscii() string; string.replace(string, string) string; string.replace(string, string, int) string
string.split(string) texts; string.split(string, int) texts; string.substring(int) string
string.substring(int, int) string; string.trim() string; strings.quote(string) string
texts.join() string; texts.join(string) string
string.find(string) string; string.findAll(string) texts; string.findAll(string, int) texts
ordered.isSorted() bool; summed.sum() item; ordered.min() item; ordered.max() item; list.indexOf(item) int
list.lastIndexOf(item) int; list.distinct() same; nested.flatten() item; list.flatten(int) list; list.reverse() same
list.slice(int, int) same; ordered.sort() same; list.first() optional(item); list.last() optional(item)
lists.range(int) ints
sets.contains(list, same) bool; sets.equivalent(list, same) bool; sets.intersects(list, same) bool
optional.of(dyn) optional(same); optional.ofNonZeroValue(dyn) optional(same); optional.none() optional(nothing)
optional.unwrap(optionals) values; optionals.unwrapOpt() values
maybe.hasValue() bool; maybe.value() inner; maybe.orValue(inner) inner; maybe.or(same) same
url(string) url; isURL(string) bool; url.getScheme() string; url.getHost() string; url.getHostname() string
url.getPort() string; url.getEscapedPath() string; url.getQuery() query
quantity(string) quantity; isQuantity(string) bool; sign(quantity) int; quantity.isInteger() bool
quantity.asInteger() int; quantity.asApproximateFloat() double; quantity.add(quantity) quantity
quantity.add(int) quantity; quantity.sub(quantity) quantity; quantity.sub(int) quantity
quantity.isGreaterThan(quantity) bool; quantity.isLessThan(quantity) bool; quantity.compareTo(quantity) int
ip(string) address; isIP(string) bool; ip.isCanonical(string) bool; address.family() int
address.isUnspecified() bool; address.isLoopback() bool; address.isLinkLocalMulticast() bool
address.isLinkLocalUnicast() bool; address.isGlobalUnicast() bool
cidr(string) cidr; isCIDR(string) bool; cidr.containsIP(string) bool; cidr.containsIP(address) bool
cidr.containsCIDR(string) bool; cidr.containsCIDR(cidr) bool; cidr.ip() address; cidr.masked() cidr
cidr.prefixLength() int
format.named(string) optional(form); form.validate(string) optional(texts)
format.dns1123Label() form; format.dns1123Subdomain() form; format.dns1035Label() form
format.qualifiedName() form; format.dns1123LabelPrefix() form; format.dns1123SubdomainPrefix() form
format.dns1035LabelPrefix() form; format.labelValue() form; format.uri() form; format.uuid() form
format.byte() form; format.date() form; format.datetime() form
semver(string) semver; semver(string, bool) semver; isSemver(string) bool; isSemver(string, bool) bool
semver.major() int; semver.minor() int; semver.patch() int; semver.compareTo(semver) int
semver.isGreaterThan(semver) bool; semver.isLessThan(semver) bool
jsonpatch.escapeKey(string) string
authorizer.path(string) pathCheck; authorizer.group(string) groupCheck
authorizer.serviceAccount(string, string) authorizer; pathCheck.check(string) decision
groupCheck.resource(string) resourceCheck; resourceCheck.subresource(string) resourceCheck
resourceCheck.namespace(string) resourceCheck; resourceCheck.name(string) resourceCheck
resourceCheck.fieldSelector(string) resourceCheck; resourceCheck.labelSelector(string) resourceCheck
resourceCheck.check(string) decision; decision.allowed() bool; decision.reason() string
decision.errored() bool; decision.error() string
";

struct Form {
    is_member: bool,
    /// The argument types as named in the signature table. If `is_member`, the first is the receiver's.
    takes: Vec<&'static str>,
    gives: &'static str,
}

static FORMS: LazyLock<HashMap<String, Vec<Form>>> = LazyLock::new(|| {
    let mut forms: HashMap<String, Vec<Form>> = HashMap::new();
    for text in SIGNATURES.split([';', '\n']).map(str::trim).filter(|text| !text.is_empty()) {
        let (head, gives) = text.split_once(") ").expect("a signature has a result");
        let (name, args) = head.split_once('(').expect("a signature has arguments");
        let args = args.split(", ").filter(|arg| !arg.is_empty());
        let (name, is_member, takes) = match name.split_once('.') {
            Some((owner, member)) if !LIBRARIES.contains(&owner) => {
                (member, true, std::iter::once(owner).chain(args).collect())
            }
            _ => (name, false, args.collect()),
        };
        forms.entry(name.into()).or_default().push(Form { is_member, takes, gives: gives.trim() });
    }
    forms
});

/// The result of looking up a call in the signature table.
pub enum Signature {
    Result(Type),
    /// The function exists, but has no overload for these argument types.
    Mismatch,
    Unknown,
}

/// The type of a call's result. `types` are the argument types, with the receiver first if `is_member`.
pub fn result(name: &str, is_member: bool, types: &[Type]) -> Signature {
    let Some(forms) = FORMS.get(name) else { return Signature::Unknown };
    let fitting = forms.iter().filter(|form| {
        form.is_member == is_member
            && form.takes.len() == types.len()
            && form.takes.iter().zip(types).all(|(wanted, given)| takes(wanted, given, types))
    });
    let mut results = fitting.map(|form| meant(form.gives, types));
    let Some(first) = results.next() else { return Signature::Mismatch };
    Signature::Result(results.fold(first, Type::join))
}

/// Whether an argument of type `given` matches `wanted`, a type name from the signature table. `types` are all argument
/// types.
fn takes(wanted: &str, given: &Type, types: &[Type]) -> bool {
    match (wanted, given) {
        ("dyn", _) => true,
        ("ordered" | "summed", Type::List(item)) => {
            item.is_number()
                || matches!(**item, Type::Dyn | Type::Undetermined | Type::Duration)
                || wanted == "ordered"
                    && matches!(**item, Type::Bool | Type::Timestamp | Type::String | Type::Bytes)
        }
        ("ordered" | "summed", _) => *given == Type::Dyn,
        ("same" | "item" | "inner", _) => given.fits(&meant(wanted, types)),
        (_, Type::Null) => false,
        _ => given.fits(&meant(wanted, types)),
    }
}

/// Resolves a type name from the signature table, given the arguments' `types`.
fn meant(word: &str, types: &[Type]) -> Type {
    if let Some(inner) = word.strip_prefix("optional(").and_then(|word| word.strip_suffix(')')) {
        return Type::optional(meant(inner, types));
    }
    match (word, types.first()) {
        ("same", Some(first)) => first.clone(),
        ("item", Some(Type::List(inner))) | ("inner", Some(Type::Optional(inner))) => (**inner).clone(),
        ("values", Some(Type::List(item))) => match &**item {
            Type::Optional(inner) => Type::List(inner.clone()),
            _ => Type::list(Type::Dyn),
        },
        ("same" | "item" | "inner" | "values", _) => Type::Dyn,
        (word, _) => named(word),
    }
}

fn named(word: &str) -> Type {
    match word {
        "dyn" => Type::Dyn,
        "nothing" => Type::Undetermined,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "timestamp" => Type::Timestamp,
        "duration" => Type::Duration,
        "type" => Type::Type,
        "list" => Type::list(Type::Dyn),
        "ints" => Type::list(Type::Int),
        "texts" => Type::list(Type::String),
        "nested" => Type::list(Type::list(Type::Dyn)),
        "optionals" => Type::list(Type::optional(Type::Dyn)),
        "map" => Type::map(Type::Dyn, Type::Dyn),
        "query" => Type::map(Type::String, Type::list(Type::String)),
        "maybe" => Type::optional(Type::Dyn),
        "url" => Type::Kubernetes(kubernetes_types::URL),
        "quantity" => Type::Kubernetes(kubernetes_types::QUANTITY),
        "address" => Type::Kubernetes(kubernetes_types::IP),
        "cidr" => Type::Kubernetes(kubernetes_types::CIDR),
        "form" => Type::Kubernetes(kubernetes_types::FORMAT),
        "semver" => Type::Kubernetes(kubernetes_types::SEMVER),
        "authorizer" => Type::Kubernetes(authorization::AUTHORIZER),
        "pathCheck" => Type::Kubernetes(authorization::PATH_CHECK),
        "groupCheck" => Type::Kubernetes(authorization::GROUP_CHECK),
        "resourceCheck" => Type::Kubernetes(authorization::RESOURCE_CHECK),
        "decision" => Type::Kubernetes(authorization::DECISION),
        other => unreachable!("{other} is no type of the table"),
    }
}

/// If `of.field` is a type name with dots, such as `net.IP`: its first part and the whole name.
pub fn type_with_dots(operand: &Expr, field: &str) -> Option<(&'static str, &'static str)> {
    let ends_so = |name: &str| name.strip_suffix(field).is_some_and(|start| start.ends_with('.'));
    let name = TYPE_NAMES.iter().find(|name| ends_so(name))?;
    let (start, _) = name.split_once('.')?;
    (format!("{}.{field}", operand.path()?) == **name).then_some((start, *name))
}

/// Calls a function. If `is_member`, the receiver is the first of `args`.
pub fn call(name: &str, is_member: bool, args: &[Value], budget: &mut Budget) -> Evaluated {
    budget.charge(
        args.iter()
            .map(|arg| match arg {
                Value::String(_) | Value::Bytes(_) => arg.weight(),
                _ => 1,
            })
            .sum(),
    )?;
    match run(name, is_member, args, budget) {
        Err(EvalError::NoOverload(None)) => Err(wrong_arguments(name, args)),
        other => other,
    }
}

/// The error for arguments of the wrong types. cel-go names the function and the types only in some cases.
fn wrong_arguments(name: &str, args: &[Value]) -> EvalError {
    match (name, args.first()) {
        ("contains" | "startsWith" | "endsWith", _)
        | (
            "size" | "matches" | "sort",
            Some(Value::String(_) | Value::Timestamp(_) | Value::Duration(_) | Value::List(_)),
        ) => NO_OVERLOAD,
        ("size" | "matches" | "sort", _) => EvalError::NoOverload(Some(name.into())),
        _ => {
            let types: Vec<&str> = args.iter().map(Value::type_name).collect();
            EvalError::NoOverload(Some(format!("{name}({})", types.join(", "))))
        }
    }
}

fn run(name: &str, is_member: bool, args: &[Value], budget: &mut Budget) -> Evaluated {
    match (name, args) {
        ("size", [operand]) => size(operand),
        (_, [operand]) if !is_member && CONVERSIONS.contains(&name) => convert(name, operand),
        (_, [Value::Timestamp(_) | Value::Duration(_), ..]) if is_member => time::call(name, args),
        (_, [Value::Kubernetes(inner), rest @ ..]) if is_member || name == "sign" => {
            if let ("check", KubernetesValue::Access(_)) = (name, &**inner) {
                budget.charge(CHECK_STEPS)?;
            }
            inner.call(name, rest)
        }
        (_, [Value::Optional(operand), ..]) if is_member => optional(name, operand.as_deref()),
        (_, [Value::String(operand), rest @ ..]) if is_member => text::call(name, operand, rest, budget),
        ("matches", [Value::String(operand), pattern]) => {
            text::call(name, operand, std::slice::from_ref(pattern), budget)
        }
        (_, [Value::List(items), rest @ ..]) if is_member => lists::call(name, items, rest, budget),
        ("optional.of", [operand]) => Ok(Value::some(operand.clone())),
        ("optional.ofNonZeroValue", [operand]) => {
            Ok(Value::Optional((!is_zero(operand)).then(|| Box::new(operand.clone()))))
        }
        ("optional.none", []) => Ok(Value::Optional(None)),
        ("optional.unwrap", [Value::List(items)]) => {
            budget.charge(items.len() as u64)?;
            lists::unwrapped(items)
        }
        ("sets.contains" | "sets.equivalent" | "sets.intersects", [Value::List(one), Value::List(other)]) => {
            let weight: u64 = args.iter().map(Value::weight).sum();
            budget.charge(weight + (one.len() * other.len()) as u64)?;
            let has_all = |list: &[Value], items: &[Value]| items.iter().all(|item| list.contains(item));
            Ok(Value::Bool(match name {
                "sets.contains" => has_all(one, other),
                "sets.equivalent" => has_all(one, other) && has_all(other, one),
                _ => one.iter().any(|item| other.contains(item)),
            }))
        }
        ("strings.quote", [Value::String(operand)]) => Ok(Value::text(text::quote(operand))),
        ("lists.range", [Value::Int(end)]) => {
            budget.charge((*end).max(0) as u64)?;
            Ok(Value::list((0..*end).map(Value::Int).collect()))
        }
        ("jsonpatch.escapeKey", [Value::String(operand)]) => {
            Ok(Value::text(operand.replace('~', "~0").replace('/', "~1")))
        }
        _ if !is_member => KubernetesValue::make(name, args),
        _ => Err(NO_OVERLOAD),
    }
}

fn size(operand: &Value) -> Evaluated {
    Ok(Value::Int(match operand {
        Value::String(text) => text.chars().count() as i64,
        Value::Bytes(bytes) => bytes.len() as i64,
        Value::List(items) => items.len() as i64,
        Value::Map(map) => map.len() as i64,
        _ => return Err(NO_OVERLOAD),
    }))
}

fn optional(name: &str, operand: Option<&Value>) -> Evaluated {
    match (name, operand) {
        ("hasValue", operand) => Ok(Value::Bool(operand.is_some())),
        ("value", Some(value)) => Ok(value.clone()),
        ("value", None) => failed("optional.none() dereference"),
        _ => Err(NO_OVERLOAD),
    }
}

fn is_zero(operand: &Value) -> bool {
    match operand {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Int(number) => *number == 0,
        Value::Uint(number) => *number == 0,
        Value::Double(number) => *number == 0.0,
        Value::String(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        Value::List(items) => items.is_empty(),
        Value::Map(map) => map.is_empty(),
        Value::Timestamp(time) => time.is_zero(),
        Value::Duration(duration) => duration.is_zero(),
        Value::Optional(_) | Value::Type(_) | Value::Kubernetes(_) => false,
    }
}
