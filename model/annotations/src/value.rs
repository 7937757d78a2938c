//! The types of values.

use k8s_openapi::api::storage::v1::CSIDriver;
use naru_model::{
    csi::{self, Duty},
    duration::parse_go,
    quantity::Quantity,
    sleep,
    validation::names::{is_dns1123_label, is_dns1123_subdomain},
};
use naru_routing::{Options, client_limits, source_range};
use naru_wasm_options::{PREFIX, WasmOptions};

/// The values that a setting may have.
#[derive(Debug, Clone, Copy)]
pub enum ValueType {
    /// An option of WebAssembly containers, with a description of its values.
    WasmOption(&'static str),
    OneOf(&'static [&'static str]),
    /// A description that fits after "must be", and the test.
    Text(&'static str, fn(&str) -> bool),
}

impl ValueType {
    /// A description for users, such as `"true" or "false"`.
    pub fn describe(self) -> String {
        match self {
            Self::WasmOption(description) | Self::Text(description, _) => description.into(),
            Self::OneOf(values) => {
                values.iter().map(|value| format!("{value:?}")).collect::<Vec<_>>().join(" or ")
            }
        }
    }

    /// Checks a value of the setting `name`. The message never has the credentials in a URL.
    pub(crate) fn check(self, name: &str, text: &str) -> Result<(), String> {
        match self {
            Self::WasmOption(_) => {
                WasmOptions::check(name.trim_start_matches(PREFIX), text).map_err(|error| error.to_string())
            }
            Self::OneOf(values) if !values.contains(&text) => Err(format!("can only be {}", self.describe())),
            Self::Text(description, is_valid) if !is_valid(text) => Err(format!("must be {description}")),
            Self::OneOf(_) | Self::Text(..) => Ok(()),
        }
    }
}

pub(crate) const BOOLEAN: ValueType = ValueType::OneOf(&["true", "false"]);

pub(crate) const SIZE: ValueType = ValueType::Text("a size, such as 10Gi", |text| {
    text.parse::<Quantity>().is_ok_and(|size| !size.is_negative() && size.is_whole())
});

pub(crate) const IDLE_TIME: ValueType =
    ValueType::Text("a duration of at least 1s, such as 30s or 5m", |text| {
        sleep::idle_timeout(&[(sleep::IDLE_TIMEOUT.to_owned(), text.to_owned())].into()).is_some()
    });

pub(crate) const CSI_TIMEOUT: ValueType = ValueType::Text("a duration from 1s to 10m", |text| {
    let mut driver = CSIDriver::default();
    driver.metadata.annotations = Some([(csi::TIMEOUT.to_owned(), text.to_owned())].into());
    parse_go(text).is_ok_and(|time| time.is_positive() && time.unsigned_abs() == csi::timeout(Some(&driver)))
});

pub(crate) const CSI_SIDECARS: ValueType =
    ValueType::Text("all, or some of provisioner, attacher, resizer and snapshotter, with commas", |text| {
        let duties = [Duty::Provisioner, Duty::Attacher, Duty::Resizer, Duty::Snapshotter];
        items(text).all(|item| duties.iter().any(|duty| duty.is_in(item)))
    });

pub(crate) const NODES: ValueType =
    ValueType::Text("all, or names of nodes with commas", |text| items(text).all(is_dns1123_subdomain));

pub(crate) const NAMESPACES: ValueType = ValueType::Text("*, or names of namespaces with commas", |text| {
    items(text).all(|item| item == "*" || is_dns1123_label(item))
});

pub(crate) const DOMAIN: ValueType =
    ValueType::Text("a DNS name in lower case, such as apps.example.com", |text| {
        text.is_empty() || is_dns1123_subdomain(text)
    });

pub(crate) const DOMAINS: ValueType =
    ValueType::Text("DNS names in lower case, without wildcards, with commas", |text| {
        items(text).all(is_dns1123_subdomain)
    });

pub(crate) const EMAIL: ValueType =
    ValueType::Text("an e-mail address", |text| text.is_empty() || text.contains('@'));

pub(crate) const HTTPS_URL: ValueType = ValueType::Text("a URL that begins with https://", |text| {
    text.is_empty() || text.starts_with("https://")
});

pub(crate) const CERTIFICATE: ValueType = ValueType::Text("acme, or secret/NAME", |text| {
    text == "acme" || text.strip_prefix("secret/").is_some_and(is_dns1123_subdomain)
});

pub(crate) const BODY_SIZE: ValueType =
    ValueType::Text(client_limits::BODY_SIZE_FORMAT, |text| client_limits::parse_body_size(text).is_some());

pub(crate) const REQUEST_RATE: ValueType =
    ValueType::Text(client_limits::REQUESTS_FORMAT, |text| client_limits::parse_rate(text).is_some());

pub(crate) const CONNECTIONS: ValueType =
    ValueType::Text(client_limits::CONNECTIONS_FORMAT, |text| client_limits::parse_count(text).is_some());

pub(crate) const PROXIES: ValueType =
    ValueType::Text("up to 64 addresses or CIDR ranges, with commas", |text| {
        text.split(',').count() <= Options::MAX_TRUSTED_PROXIES
            && text.split(',').all(|item| source_range(item.trim()).is_some())
    });

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}
