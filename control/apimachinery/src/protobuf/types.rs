//! The fields of all protobuf messages, read from the table `types.txt` when first needed.

use std::{
    collections::{BTreeMap, HashMap},
    sync::OnceLock,
};

use naru_model::rfc3339;
use serde_json::Value;

static TYPES: &str = include_str!("types.txt");

/// The name and fields of a built-in kind's message. `None` for custom resources, which are JSON only.
/// `Status` and all `…Options` belong to `meta/v1`, whatever their `apiVersion`.
pub fn message(api_version: &str, kind: &str) -> Option<(&'static str, &'static Message)> {
    let name = match api_version.split_once('/') {
        _ if kind.ends_with("Options") || kind == "Status" => format!("meta/v1.{kind}"),
        None => format!("core/{api_version}.{kind}"),
        Some(("meta.k8s.io", _)) => format!("meta/v1.{kind}"),
        Some((group, version)) => {
            let short = group.strip_suffix(".k8s.io").unwrap_or(group);
            let short = short.strip_suffix(".apiserver").unwrap_or(short);
            let short = short.strip_suffix(".authorization").unwrap_or(short);
            if short.contains('.') {
                return None;
            }
            format!("{short}/{version}.{kind}")
        }
    };
    types().get_key_value(name.as_str()).map(|(name, message)| (*name, message))
}

/// The fields of the type with the OpenAPI name `type_name` (`io.k8s.api.core.v1.PodSpec`), if the table has
/// it.
pub fn fields_of_type(type_name: &str) -> Option<&'static Fields> {
    let mut parts = type_name.rsplitn(4, '.');
    let (kind, version, group) = (parts.next()?, parts.next()?, parts.next()?);
    fields_of(&format!("{group}/{version}.{kind}"))
}

pub type Fields = HashMap<&'static str, &'static Field>;

/// The fields of a message by name, including those of embedded structs.
pub fn fields_of(message: &str) -> Option<&'static Fields> {
    static ALL: OnceLock<HashMap<&'static str, Fields>> = OnceLock::new();
    let all = ALL.get_or_init(|| types().iter().map(|(name, message)| (*name, by_name(message))).collect());
    all.get(message)
}

fn by_name(message: &'static Message) -> Fields {
    let mut fields = Fields::new();
    for field in message.values() {
        match (field.name, field.kind) {
            (Some(name), _) => drop(fields.insert(name, field)),
            (None, Kind::Message(inner)) => fields.extend(by_name(&types()[inner])),
            (None, _) => (),
        }
    }
    fields
}

/// The Go type that declares the field at `path` (field names without indices), and the field path without map keys.
/// Kubernetes' error messages show both. `None` for kinds that are not in the table.
pub fn go_field<'a>(api_version: &str, kind: &str, path: &[&'a str]) -> Option<(&'static str, Vec<&'a str>)> {
    let (name, fields) = holder(api_version, kind, path)?;
    Some((name.rsplit('.').next()?, fields))
}

/// Go's layout for the time at `path`; `None` for fields of other types.
pub fn time_layout(api_version: &str, kind: &str, path: &[&str]) -> Option<&'static str> {
    match type_of(api_version, kind, path)? {
        Kind::Time => Some(rfc3339::SECONDS),
        Kind::MicroTime => Some(rfc3339::MICROSECONDS),
        _ => None,
    }
}

/// Whether the field at `path` holds bytes, which are base64 in JSON.
pub fn is_base64(api_version: &str, kind: &str, path: &[&str]) -> bool {
    matches!(type_of(api_version, kind, path), Some(Kind::Base64))
}

fn type_of(api_version: &str, kind: &str, path: &[&str]) -> Option<Kind> {
    let (name, fields) = holder(api_version, kind, path)?;
    Some(fields_of(name)?.get(fields.last()?)?.kind)
}

/// The message that declares the field at `path`, and the field path without map keys.
pub fn holder<'a>(api_version: &str, kind: &str, path: &[&'a str]) -> Option<(&'static str, Vec<&'a str>)> {
    let (mut name, _) = message(api_version, kind)?;
    let (mut holder, mut fields) = (name, Vec::new());
    let mut steps = path.iter();
    while let Some(step) = steps.next() {
        holder = name;
        fields.push(*step);
        let Some(field) = fields_of(name)?.get(step) else {
            fields.extend(steps);
            break;
        };
        if field.shape == Shape::Map {
            steps.next(); // Skip the map's key.
        }
        match field.kind {
            Kind::Message(inner) => name = inner,
            _ => break, // A plain value in JSON, which has no fields.
        }
    }
    Some((holder, fields))
}

/// The message of an OpenAPI schema in a CustomResourceDefinition.
pub const SCHEMA: &str = "apiextensions/v1.JSONSchemaProps";

/// The fields of a message by their numbers.
pub type Message = BTreeMap<u32, Field>;

#[derive(Debug)]
pub struct Field {
    /// The name in JSON; `None` for an embedded struct, whose fields are among the parent's.
    pub name: Option<&'static str>,
    pub shape: Shape,
    pub kind: Kind,
    /// Whether a zero value means unset: true for non-pointer fields in Go.
    pub drops_zero: bool,
    /// Whether Go writes the field into JSON even if it is empty (no `omitempty`).
    pub is_always_there: bool,
    /// The enum values, separated by `|`, with `_` for spaces; "" if any string is allowed.
    choices: &'static str,
    /// The default that the server sets, as JSON; "" if there is none.
    default: &'static str,
}

impl Field {
    /// The enum values; empty if any string is allowed.
    pub fn choices(&self) -> impl Iterator<Item = String> {
        let known = Some(self.choices).filter(|choices| !choices.is_empty());
        known.into_iter().flat_map(|choices| choices.split('|')).map(|choice| choice.replace('_', " "))
    }

    /// The default that the server sets.
    pub fn default(&self) -> Option<Value> {
        serde_json::from_str(self.default).ok()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    One,
    List,
    Map,
}

#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Text,
    Integer,
    Boolean,
    Double,
    Base64,
    Time,
    MicroTime,
    /// Nanoseconds in the message's first field; a string such as `1m30s` in JSON.
    Duration,
    Quantity,
    IntOrString,
    /// Any JSON, as bytes in the message's first field.
    Raw,
    /// Strings in the message's first field; a list in JSON.
    Texts,
    /// A schema or a boolean.
    SchemaOrBool,
    /// A schema or a list of schemas.
    SchemaOrList,
    /// A schema or a list of strings.
    SchemaOrTexts,
    Message(&'static str),
}

pub fn types() -> &'static HashMap<&'static str, Message> {
    static PARSED: OnceLock<HashMap<&'static str, Message>> = OnceLock::new();
    PARSED.get_or_init(|| {
        let mut types: HashMap<&'static str, Message> = HashMap::new();
        let mut current = "";
        for line in TYPES.lines().filter(|line| !line.starts_with('#')) {
            if let Some(name) = line.strip_prefix('=') {
                current = name;
                types.entry(current).or_default();
            } else if let Some((number, field)) = parse_field(line) {
                types.entry(current).or_default().insert(number, field);
            }
        }
        types
    })
}

/// Parses a line such as `13 ownerReferences []meta/v1.OwnerReference?` or `2 protocol s=SCTP|TCP|UDP? "TCP"`.
/// After the type, `?` marks a field that is no pointer, and `!` one that Go always writes, too.
fn parse_field(line: &'static str) -> Option<(u32, Field)> {
    let mut parts = line.splitn(4, ' ');
    let (number, name, code) = (parts.next()?.parse().ok()?, parts.next()?, parts.next()?);
    let default = parts.next().unwrap_or_default();
    let plain = code.trim_end_matches(['?', '!']);
    let (drops_zero, is_always_there) = (plain.len() < code.len(), code.ends_with('!'));
    let (code, choices) = plain.split_once('=').unwrap_or((plain, ""));
    let (code, shape) = match (code.strip_prefix("[]"), code.strip_prefix("{}")) {
        (Some(item), _) => (item, Shape::List),
        (_, Some(value)) => (value, Shape::Map),
        _ => (code, Shape::One),
    };
    let kind = match code {
        "s" => Kind::Text,
        "i" => Kind::Integer,
        "b" => Kind::Boolean,
        "d" => Kind::Double,
        "y" => Kind::Base64,
        "T" => Kind::Time,
        "M" => Kind::MicroTime,
        "D" => Kind::Duration,
        "Q" => Kind::Quantity,
        "I" => Kind::IntOrString,
        "R" => Kind::Raw,
        "L" => Kind::Texts,
        "SB" => Kind::SchemaOrBool,
        "SA" => Kind::SchemaOrList,
        "SL" => Kind::SchemaOrTexts,
        message => Kind::Message(message),
    };
    let name = Some(name).filter(|name| *name != "-");
    Some((number, Field { name, shape, kind, drops_zero, is_always_there, choices, default }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_that_holds_a_field_is_known() {
        let check = |path: &str, expected: &str| {
            let path: Vec<&str> = path.split('.').collect();
            let (holder, fields) = go_field("apps/v1", "Deployment", &path).expect("a known kind");
            assert_eq!(format!("{holder}.{}", fields.join(".")), expected);
        };
        check("spec.replicas", "DeploymentSpec.spec.replicas");
        check("spec.template.spec.containers.image", "Container.spec.template.spec.containers.image");
        // Keys of maps are not field names.
        check("metadata.labels.app", "ObjectMeta.metadata.labels");
        check("spec.template.spec.nodeSelector.a", "PodSpec.spec.template.spec.nodeSelector");
        check("spec.nope.deeper", "DeploymentSpec.spec.nope.deeper");
        assert_eq!(go_field("example.com/v1", "Shop", &["spec"]), None);
        let layout = |path: &[&str]| time_layout("coordination.k8s.io/v1", "Lease", path);
        assert_eq!(layout(&["spec", "renewTime"]), Some(rfc3339::MICROSECONDS));
        assert_eq!(layout(&["metadata", "creationTimestamp"]), Some(rfc3339::SECONDS));
        assert_eq!(layout(&["spec", "holderIdentity"]), None);
    }

    #[test]
    fn every_message_that_a_field_names_is_known() {
        for field in types().values().flat_map(BTreeMap::values) {
            if let Kind::Message(name) = field.kind {
                assert!(types().contains_key(name), "{name}");
            }
        }
        assert!(types().len() > 300);
    }

    #[test]
    fn custom_kinds_have_no_protobuf_message() {
        let name = |api_version, kind| message(api_version, kind).map(|(name, _)| name);
        assert_eq!(name("rbac.authorization.k8s.io/v1", "Role"), Some("rbac/v1.Role"));
        assert_eq!(name("flowcontrol.apiserver.k8s.io/v1", "FlowSchema"), Some("flowcontrol/v1.FlowSchema"));
        assert_eq!(name("v1", "Status"), Some("meta/v1.Status"));
        assert_eq!(name("apps.example.com/v1", "Deployment"), None);
    }
}
