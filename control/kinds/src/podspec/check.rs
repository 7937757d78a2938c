//! Short forms of the shared validation functions, with the arguments in the order value, path, errors.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use naru_model::validation::{FieldError, FieldErrorKind, FieldErrors, Path, meta, names, network, selector};
use std::{collections::BTreeMap, net::IpAddr};

pub const NOT_NEGATIVE: &str = "must be greater than or equal to 0";
pub const MUST_BE_POSITIVE: &str = "must be greater than zero";
pub const IMMUTABLE: &str = meta::IMMUTABLE;

pub fn dns_label(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::dns1123_label(value));
}

pub fn dns_label_messages(value: &str) -> Vec<String> {
    names::dns1123_label(value)
}

pub fn subdomain(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::dns1123_subdomain(value));
}

/// Checks a DNS search domain, which may have underscores.
pub fn subdomain_with_underscores(value: &str, path: &Path, errors: &mut FieldErrors) {
    let is_label = |label: &str| {
        let is_edge = |byte: Option<&u8>| {
            byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || *byte == b'_')
        };
        let bytes = label.as_bytes();
        is_edge(bytes.first())
            && bytes.last().is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
            && bytes.iter().all(|byte| is_edge(Some(byte)) || *byte == b'-')
    };
    if value.len() > 253 {
        errors.invalid(path, value, "must be no more than 253 bytes");
    }
    if !value.split('.').all(is_label) {
        errors.invalid(
            path,
            value,
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-', '_', or '.', and \
             must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is \
             '[a-z0-9_]([-_a-z0-9]*[a-z0-9])?(\\.[a-z0-9_]([-_a-z0-9]*[a-z0-9])?)*')",
        );
    }
}

pub fn qualified_name(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::qualified_name(value));
}

pub fn qualified_name_messages(value: &str) -> Vec<String> {
    names::qualified_name(value)
}

pub fn label_name(value: &str, path: &Path, errors: &mut FieldErrors) {
    selector::label_name(path, value, errors);
}

pub fn label_value(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::label_value(value));
}

pub fn label_value_messages(value: &str) -> Vec<String> {
    names::label_value(value)
}

pub fn labels(labels: Option<&BTreeMap<String, String>>, path: &Path, errors: &mut FieldErrors) {
    if let Some(labels) = labels {
        selector::labels(path, labels, errors);
    }
}

pub fn annotations(annotations: Option<&BTreeMap<String, String>>, path: &Path, errors: &mut FieldErrors) {
    if let Some(annotations) = annotations {
        meta::annotations(path, annotations, errors);
    }
}

pub fn label_selector(value: Option<&LabelSelector>, path: &Path, errors: &mut FieldErrors) {
    if let Some(value) = value {
        selector::label_selector(path, value, errors);
    }
}

/// Checks an IP address. Old fields accept all notations, not only the canonical one.
pub fn ip(value: &str, path: &Path, errors: &mut FieldErrors) {
    network::ip_in_any_form(path, value, errors);
}

/// Checks a destination IP address: it must not be unspecified, link-local or, unless allowed, loopback.
pub fn destination_ip(value: &str, allows_loopback: bool, path: &Path, errors: &mut FieldErrors) {
    let before = errors.0.len();
    ip(value, path, errors);
    let Some(address) = value.parse::<IpAddr>().ok().filter(|_| errors.0.len() == before) else { return };
    let (is_link_local, is_link_local_group) = match address.to_canonical() {
        IpAddr::V4(address) => (address.is_link_local(), address.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(address) => (address.is_unicast_link_local(), address.segments()[0] & 0xff0f == 0xff02),
    };
    let detail = if address.is_unspecified() {
        &format!("may not be unspecified ({value})")
    } else if address.to_canonical().is_loopback() && !allows_loopback {
        "may not be in the loopback range (127.0.0.0/8, ::1/128)"
    } else if is_link_local {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)"
    } else if is_link_local_group {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"
    } else {
        return;
    };
    errors.invalid(path, value, detail);
}

pub fn cidr(value: &str, path: &Path, errors: &mut FieldErrors) {
    network::cidr_in_any_form(path, value, errors);
}

pub fn canonical_ip(value: &str, path: &Path, errors: &mut FieldErrors) {
    network::ip(path, value, errors);
}

pub fn canonical_cidr(value: &str, path: &Path, errors: &mut FieldErrors) {
    network::cidr(path, value, errors);
}

pub fn env_name(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::env_var_name(value));
}

pub fn config_map_key(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::config_map_key(value));
}

pub fn http_header_name(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::http_header_name(value));
}

pub fn port_name(value: &str, path: &Path, errors: &mut FieldErrors) {
    errors.problems(path, value, names::port_name(value));
}

pub fn port(value: i32, path: &Path, errors: &mut FieldErrors) {
    for problem in names::port_number(value.into()) {
        errors.invalid(path, value, &problem);
    }
}

pub fn port_number_or_name(value: &IntOrString, path: &Path, errors: &mut FieldErrors) {
    match value {
        IntOrString::Int(number) => port(*number, path, errors),
        IntOrString::String(name) => port_name(name, path, errors),
    }
}

pub fn not_negative(value: i64, path: &Path, errors: &mut FieldErrors) {
    if value < 0 {
        errors.invalid(path, value, NOT_NEGATIVE);
    }
}

/// Checks that a quantity is well-formed and not negative.
pub fn not_negative_quantity(value: &Quantity, path: &Path, errors: &mut FieldErrors) {
    match naru_model::quantity::Quantity::try_from(value) {
        Ok(amount) if amount.is_negative() => errors.invalid(path, amount.to_string(), NOT_NEGATIVE),
        Ok(_) => (),
        Err(error) => errors.invalid(path, value.0.as_str(), &error.to_string()),
    }
}

pub fn one_of(value: &str, supported: &[&str], path: &Path, errors: &mut FieldErrors) {
    if !supported.contains(&value) {
        errors.not_supported(path, value, supported);
    }
}

/// Like [`one_of`], but reports an empty value as missing.
pub fn required_one_of(value: &str, supported: &[&str], path: &Path, errors: &mut FieldErrors) {
    if value.is_empty() {
        errors.required(path, "");
    } else {
        one_of(value, supported, path, errors);
    }
}

pub fn not_found(path: &Path, value: &str, errors: &mut FieldErrors) {
    errors.not_found(path, value);
}

pub fn not_found_with(path: &Path, value: &str, detail: &str, errors: &mut FieldErrors) {
    let message = format!("Not found: {value:?}: {detail}");
    errors.0.push(FieldError { kind: FieldErrorKind::NotFound, field: path.as_str().into(), message });
}

pub fn required_text(value: &str, path: &Path, errors: &mut FieldErrors) {
    if value.is_empty() {
        errors.required(path, "");
    }
}

/// Checks the name of a storage or device driver, which is a domain name in upper or lower case.
pub fn csi_driver(value: &str, path: &Path, errors: &mut FieldErrors) {
    const MAX: usize = 63;
    required_text(value, path, errors);
    if value.len() > MAX {
        errors.too_long(path, MAX);
    }
    for problem in names::dns1123_subdomain(&value.to_lowercase()) {
        errors.invalid(path, value, &problem);
    }
}

/// Checks a required name that is used in URLs.
pub fn path_segment(value: &str, path: &Path, errors: &mut FieldErrors) {
    required_text(value, path, errors);
    errors.problems(path, value, names::path_segment_name(value, false));
}

/// Checks a relative path without `..`.
pub fn local_path(value: &str, path: &Path, errors: &mut FieldErrors) {
    names::local_descending_path(path, value, errors);
}

/// Like [`local_path`], but also refuses names that begin with `..`, which kubelets use for their own files.
pub fn local_unreserved_path(value: &str, path: &Path, errors: &mut FieldErrors) {
    local_path(value, path, errors);
    if value.starts_with("..") && !value.starts_with("../") && value != ".." {
        errors.invalid(path, value, "must not start with '..'");
    }
}

pub fn no_backsteps(value: &str, path: &Path, errors: &mut FieldErrors) {
    names::path_no_backsteps(path, value, errors);
}

pub fn has_backstep(value: &str) -> bool {
    value.split('/').any(|part| part == "..")
}

/// Checks a file mode, which may only have permission bits.
pub fn file_mode(mode: Option<i32>, path: &Path, errors: &mut FieldErrors) {
    if let Some(mode) = mode.filter(|mode| !(0..=0o777).contains(mode)) {
        errors.invalid(path, mode, "must be a number between 0 and 0777 (octal), both inclusive");
    }
}

pub fn duplicate_with(path: &Path, value: serde_json::Value, detail: &str, errors: &mut FieldErrors) {
    let message = format!("Duplicate value: {value}: {detail}");
    errors.0.push(FieldError { kind: FieldErrorKind::Duplicate, field: path.as_str().into(), message });
}
