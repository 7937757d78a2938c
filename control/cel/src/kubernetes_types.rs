//! Kubernetes' own types: quantities, IP addresses, networks, URLs, named formats and versions. Also wraps
//! values that other modules define, such as the authorizer.

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    fmt,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use ipnet::IpNet;
use naru_model::{
    quantity::{self, Quantity, QuantityError},
    validation::{names, network::parse_cidr},
};

use super::{
    NO_OVERLOAD, Value,
    authorization::Access,
    eval::{Budget, Evaluated},
    failed,
    semver::Version,
    url::{self, Url},
};
use crate::formats::fits;

pub const QUANTITY: &str = "kubernetes.Quantity";
pub const IP: &str = "net.IP";
pub const CIDR: &str = "net.CIDR";
pub const URL: &str = "kubernetes.URL";
pub const FORMAT: &str = "kubernetes.NamedFormat";
pub const SEMVER: &str = "kubernetes.Semver";
/// Names of the CEL message types from which patches are built.
pub const OBJECT: &str = "Object";
pub const JSON_PATCH: &str = "JSONPatch";

const FORMATS: [(&str, &str); 13] = [
    ("dns1123Label", "k8s-short-name"),
    ("dns1123Subdomain", "k8s-long-name"),
    ("dns1035Label", ""),
    ("qualifiedName", ""),
    ("dns1123LabelPrefix", ""),
    ("dns1123SubdomainPrefix", ""),
    ("dns1035LabelPrefix", ""),
    ("labelValue", ""),
    ("uri", "uri"),
    ("uuid", "uuid"),
    ("byte", "byte"),
    ("date", "date"),
    ("datetime", "date-time"),
];

/// A value of one of Kubernetes' own types.
#[derive(Debug, Clone)]
pub enum KubernetesValue {
    Quantity(Quantity),
    Ip(IpAddr),
    Cidr(IpNet),
    Url(Url),
    Format(&'static str),
    Version(Version),
    Access(Access),
    LazyObject(Arc<dyn LazyObject>),
    Message(Message),
}

/// An object whose fields are computed when they are read.
pub trait LazyObject: fmt::Debug + Send + Sync {
    /// The field's value; `None` where there is no such field.
    fn get(&self, field: &str, budget: &mut Budget) -> Option<Evaluated>;
}

/// A message that is part of a patch.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    /// For example `Object.spec`.
    pub type_name: Arc<str>,
    pub fields: BTreeMap<String, Value>,
}

impl PartialEq for KubernetesValue {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Quantity(one), Self::Quantity(other)) => one == other,
            (Self::Ip(one), Self::Ip(other)) => one == other,
            (Self::Cidr(one), Self::Cidr(other)) => one == other,
            (Self::Url(one), Self::Url(other)) => one.text == other.text,
            (Self::Format(one), Self::Format(other)) => one == other,
            (Self::Version(one), Self::Version(other)) => one == other,
            (Self::Message(one), Self::Message(other)) => one == other,
            _ => false,
        }
    }
}

impl fmt::Display for KubernetesValue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quantity(quantity) => write!(formatter, "{quantity}"),
            Self::Ip(address) => write!(formatter, "{address}"),
            Self::Cidr(network) => write!(formatter, "{network}"),
            Self::Url(url) => formatter.write_str(&url.text),
            Self::Format(name) => formatter.write_str(name),
            Self::Version(version) => write!(formatter, "{version}"),
            Self::Access(_) | Self::LazyObject(_) => formatter.write_str(self.type_name()),
            Self::Message(message) => write!(formatter, "{}{{…}}", message.type_name),
        }
    }
}

impl KubernetesValue {
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Quantity(_) => QUANTITY,
            Self::Ip(_) => IP,
            Self::Cidr(_) => CIDR,
            Self::Url(_) => URL,
            Self::Format(_) => FORMAT,
            Self::Version(_) => SEMVER,
            Self::Access(access) => access.type_name(),
            Self::LazyObject(_) => "kubernetes.variables",
            Self::Message(message) if &*message.type_name == JSON_PATCH => JSON_PATCH,
            Self::Message(_) => OBJECT,
        }
    }

    pub fn value(self) -> Value {
        Value::Kubernetes(Arc::new(self))
    }

    /// Calls a function that parses a string into a Kubernetes type (`quantity(…)`) or tests whether it would parse
    /// (`isQuantity(…)`).
    pub fn make(name: &str, args: &[Value]) -> Evaluated {
        if let Some(format) = name.strip_prefix("format.")
            && args.is_empty()
        {
            return match FORMATS.iter().find(|(known, _)| *known == format) {
                Some((name, _)) => Ok(Self::Format(name).value()),
                None => Err(NO_OVERLOAD),
            };
        }
        let (text, is_lenient) = match args {
            [Value::String(text)] => (text, false),
            [Value::String(text), Value::Bool(is_lenient)] => (text, *is_lenient),
            _ => return Err(NO_OVERLOAD),
        };
        let made = match name {
            "quantity" | "isQuantity" => {
                text.parse().map(Self::Quantity).map_err(|problem: QuantityError| problem.to_string())
            }
            "ip" | "isIP" | "ip.isCanonical" => address(text).map(Self::Ip),
            "cidr" | "isCIDR" => cidr(text),
            "url" | "isURL" => url::parse(text)
                .map(Self::Url)
                .map_err(|problem| format!("URL parse error during conversion from string: {problem}")),
            "semver" | "isSemver" => Version::parse(text, is_lenient).map(Self::Version),
            "format.named" => {
                let known = FORMATS.iter().find(|(known, _)| *known == &**text);
                return Ok(Value::Optional(known.map(|(name, _)| Box::new(Self::Format(name).value()))));
            }
            _ => return Err(NO_OVERLOAD),
        };
        match (name, made) {
            ("ip.isCanonical", Ok(address)) => Ok(Value::Bool(address.to_string() == **text)),
            (name, made) if name.starts_with("is") => Ok(Value::Bool(made.is_ok())),
            (_, Ok(made)) => Ok(made.value()),
            (_, Err(problem)) => failed(problem),
        }
    }

    fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Quantity(one), Self::Quantity(other)) => Some(one.cmp(other)),
            (Self::Version(one), Self::Version(other)) => Some(one.cmp(other)),
            _ => None,
        }
    }

    /// Calls a function on the value, such as `ip.family()`.
    pub fn call(&self, name: &str, args: &[Value]) -> Evaluated {
        if let ("isGreaterThan" | "isLessThan" | "compareTo", [Value::Kubernetes(other)]) = (name, args)
            && let Some(order) = self.compare(other)
        {
            return Ok(match name {
                "isGreaterThan" => Value::Bool(order.is_gt()),
                "isLessThan" => Value::Bool(order.is_lt()),
                _ => Value::Int(order as i64),
            });
        }
        match self {
            Self::Quantity(quantity) => of_quantity(*quantity, name, args),
            Self::Ip(address) => of_address(*address, name, args),
            Self::Cidr(network) => of_network(*network, name, args),
            Self::Url(url) if args.is_empty() => url.call(name),
            Self::Format(format) => of_format(format, name, args),
            Self::Version(version) => match (name, args) {
                ("major", []) => Ok(Value::Int(version.major as i64)),
                ("minor", []) => Ok(Value::Int(version.minor as i64)),
                ("patch", []) => Ok(Value::Int(version.patch as i64)),
                _ => Err(NO_OVERLOAD),
            },
            Self::Access(access) => access.call(name, args),
            Self::Url(_) | Self::LazyObject(_) | Self::Message(_) => Err(NO_OVERLOAD),
        }
    }
}

fn of_quantity(quantity: Quantity, name: &str, args: &[Value]) -> Evaluated {
    let other = match args {
        [] => None,
        [Value::Int(number)] => Some(Quantity::from_units(*number, quantity::Format::DecimalSi)),
        [Value::Kubernetes(inner)] => match &**inner {
            KubernetesValue::Quantity(other) => Some(*other),
            _ => return Err(NO_OVERLOAD),
        },
        _ => return Err(NO_OVERLOAD),
    };
    match (name, other) {
        ("sign", None) => Ok(Value::Int(quantity.nanos().signum() as i64)),
        ("isInteger", None) => Ok(Value::Bool(whole(quantity).is_some())),
        ("asInteger", None) => whole(quantity)
            .map_or_else(|| failed("cannot convert value to integer"), |whole| Ok(Value::Int(whole))),
        ("asApproximateFloat", None) => Ok(Value::Double(quantity.nanos() as f64 / 1e9)),
        ("add", Some(other)) => Ok(KubernetesValue::Quantity(quantity + other).value()),
        ("sub", Some(other)) => Ok(KubernetesValue::Quantity(quantity - other).value()),
        _ => Err(NO_OVERLOAD),
    }
}

fn whole(quantity: Quantity) -> Option<i64> {
    i64::try_from(quantity.nanos() / 1_000_000_000).ok().filter(|_| quantity.is_whole())
}

/// Parses an IP address. As in Kubernetes, zones and IPv4-mapped IPv6 addresses are refused.
fn address(text: &str) -> Result<IpAddr, String> {
    let has_zone = || text.split_once('%').is_some_and(|(address, _)| address.parse::<Ipv6Addr>().is_ok());
    match text.parse() {
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            Err(format!("IPv4-mapped IPv6 address {text:?} is not allowed"))
        }
        Ok(address) => Ok(address),
        Err(_) if has_zone() => Err(format!("IP address {text:?} with zone value is not allowed")),
        Err(_) => Err(format!(
            "IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): unable to parse IP"
        )),
    }
}

fn cidr(text: &str) -> Result<KubernetesValue, String> {
    const WRONG: &str = "network address parse error during conversion from string";
    let has_zeros =
        text.rsplit_once('/').is_some_and(|(_, length)| length.len() > 1 && length.starts_with('0'));
    match parse_cidr(text).filter(|_| !has_zeros) {
        Some(IpNet::V6(network)) if network.addr().to_ipv4_mapped().is_some() => {
            Err(format!("{WRONG}: IPv4-mapped IPv6 address {text:?} is not allowed"))
        }
        Some(network) => Ok(KubernetesValue::Cidr(network)),
        // Kubernetes repeats the prefix, too.
        None => Err(format!("{WRONG}: {WRONG}: netip.ParsePrefix({text:?}): unable to parse IP")),
    }
}

fn of_address(address: IpAddr, name: &str, args: &[Value]) -> Evaluated {
    if !args.is_empty() {
        return Err(NO_OVERLOAD);
    }
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let is_link_local_multicast = match address {
        IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    };
    let is_broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());
    Ok(match name {
        "family" => Value::Int(if address.is_ipv4() { 4 } else { 6 }),
        "isUnspecified" => Value::Bool(address.is_unspecified()),
        "isLoopback" => Value::Bool(address.is_loopback()),
        "isLinkLocalMulticast" => Value::Bool(is_link_local_multicast),
        "isLinkLocalUnicast" => Value::Bool(is_link_local),
        "isGlobalUnicast" => Value::Bool(
            !(is_broadcast
                || is_link_local
                || address.is_unspecified()
                || address.is_loopback()
                || address.is_multicast()),
        ),
        _ => return Err(NO_OVERLOAD),
    })
}

fn of_network(network: IpNet, name: &str, args: &[Value]) -> Evaluated {
    match (name, args) {
        ("ip", []) => Ok(KubernetesValue::Ip(network.addr()).value()),
        ("masked", []) => Ok(KubernetesValue::Cidr(network.trunc()).value()),
        ("prefixLength", []) => Ok(Value::Int(network.prefix_len().into())),
        ("containsIP" | "containsCIDR", [argument]) => {
            let inner = match argument {
                Value::Kubernetes(inner) => Some((**inner).clone()),
                Value::String(text) if name == "containsIP" => {
                    self::address(text).ok().map(KubernetesValue::Ip)
                }
                Value::String(text) => cidr(text).ok(),
                _ => None,
            };
            match inner {
                Some(KubernetesValue::Ip(other)) if name == "containsIP" => {
                    Ok(Value::Bool(network.contains(&other)))
                }
                Some(KubernetesValue::Cidr(other)) if name == "containsCIDR" => {
                    Ok(Value::Bool(network.contains(&other)))
                }
                _ => Err(NO_OVERLOAD),
            }
        }
        _ => Err(NO_OVERLOAD),
    }
}

fn of_format(format: &'static str, name: &str, args: &[Value]) -> Evaluated {
    let ("validate", [Value::String(text)]) = (name, args) else { return Err(NO_OVERLOAD) };
    let problems = match format {
        "dns1123Label" => names::dns1123_label(text),
        "dns1123Subdomain" => names::dns1123_subdomain(text),
        "dns1035Label" => names::dns1035_label(text),
        "qualifiedName" => names::qualified_name(text),
        "labelValue" => names::label_value(text),
        "dns1123LabelPrefix" => names::label_name(text, true),
        "dns1123SubdomainPrefix" => names::subdomain_name(text, true),
        "dns1035LabelPrefix" => names::dns1035_name(text, true),
        other => {
            let checked = FORMATS.iter().find(|(known, _)| *known == other).map_or("", |(_, format)| format);
            let problem = match other {
                "uri" => url::parse(text).err(),
                _ if fits(checked, text) => None,
                "uuid" => Some("does not match the UUID format".into()),
                "byte" => Some("invalid base64".into()),
                other => Some(format!("invalid {other}")),
            };
            problem.into_iter().collect()
        }
    };
    let problems: Vec<Value> = problems.into_iter().map(Value::text).collect();
    Ok(Value::Optional((!problems.is_empty()).then(|| Box::new(Value::list(problems)))))
}
