//! The hosts and paths at which a public application is reached, and the logins in front of them. Pure.

use std::{cmp::Reverse, fmt, net::IpAddr};

use naru_model::validation::{FieldErrors, Path, names};
use naru_routing::{entrance::Entrance, is_identity_header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ApplicationSpec, Exposure, names::ApplicationName, schema};

/// As for an HTTPRoute.
const MAX_HOSTS: usize = 16;
/// With these limits, the matches fit into one HTTPRoute.
const MAX_LOGINS: usize = 6;
const MAX_HEADERS: usize = 32;
const MAX_PATH_BYTES: usize = 256;
pub const ADDRESS_FORMAT: &str = "a DNS name without wildcard, scheme or port, and perhaps a path, all in lower case, such as \
                                  shop.example.com or shop.example.com/api";
pub const PATH_FORMAT: &str = "a path of letters, digits and -._~, without a final slash, such as /admin";

/// A host, and the path at and below which requests count.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub host: String,
    /// `/` for all.
    pub path: String,
}

/// A check that gateways make before a request reaches the application. Exactly one of `passwords` and `service` is required.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Login", transform = schema::object)]
pub struct Login {
    /// The path at and below which it applies, in lower case. The default is `/`. The login with the longest path counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The name of a Secret whose key `auth` has lines of `htpasswd`. The application gets the user in `Remote-User`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passwords: Option<String>,
    /// The name of an application or a Service with the port 80. It gets each request without its body, and admits it with
    /// the status 200. The visitor gets any other response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// A path that is put before that of the request to the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The visitor's headers that the service gets, beside `Authorization`, `Cookie`, `Accept` and `X-Forwarded-…`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub request_headers: Vec<String>,
    /// The headers of the service's response that the application gets. Visitors cannot send them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub response_headers: Vec<String>,
}

/// All requests that an application's route takes.
#[derive(Debug, Default)]
pub struct Addresses {
    /// Empty unless the application is public.
    pub served: Vec<Address>,
    /// These lead to the host of the first of `served`.
    pub redirected: Vec<Address>,
    /// The longest path comes first.
    pub logins: Vec<(Login, Vec<Address>)>,
}

impl Address {
    /// Splits an entry of `spec.hosts`.
    pub fn new(entry: &str) -> Self {
        let (host, path) = entry.find('/').map_or((entry, "/"), |slash| entry.split_at(slash));
        Self { host: host.into(), path: path.into() }
    }

    pub fn is_valid(entry: &str) -> bool {
        let Self { host, path } = Self::new(entry);
        is_host(&host) && !entry.ends_with('/') && is_path(&path) && !path.contains(char::is_uppercase)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.host, self.path.trim_end_matches('/'))
    }
}

impl Login {
    pub fn path(&self) -> &str {
        self.path.as_deref().unwrap_or("/")
    }

    /// The part of `address` that is behind this login.
    fn part_of(&self, address: &Address) -> Option<Address> {
        if is_within(&address.path, self.path()) {
            return Some(address.clone());
        }
        is_within(self.path(), &address.path)
            .then(|| Address { host: address.host.clone(), path: self.path().into() })
    }
}

impl ApplicationSpec {
    /// Adds those of `logins` that guard an address which this spec would leave open. Returns their paths.
    pub fn keep_logins(&mut self, name: &ApplicationName, logins: &[Login]) -> Vec<String> {
        let served = Addresses::new(name, self, &Entrance::default()).served;
        let is_needed = |login: &&Login| {
            self.logins.iter().all(|own| !is_within(login.path(), own.path()))
                && served.iter().any(|address| login.part_of(address).is_some())
        };
        let kept: Vec<_> = logins.iter().filter(is_needed).cloned().collect();
        let paths = kept.iter().map(|login| login.path().to_owned()).collect();
        self.logins.extend(kept);
        paths
    }
}

impl Addresses {
    pub fn new(name: &ApplicationName, spec: &ApplicationSpec, entrance: &Entrance) -> Self {
        let served: Vec<_> = match (spec.expose.unwrap_or_default(), &spec.hosts[..]) {
            (Exposure::Public, []) => vec![Address::new(&entrance.default_host(&name.namespace, &name.name))],
            (Exposure::Public, entries) => entries.iter().map(|entry| Address::new(entry)).collect(),
            _ => return Self::default(),
        };
        let paths =
            served.iter().filter(|address| address.host == served[0].host).map(|address| &address.path);
        let redirected = spec.redirect_hosts.iter().flat_map(|host| {
            paths.clone().map(move |path| Address { host: host.clone(), path: path.clone() })
        });
        let with_addresses = |login: &Login| {
            let mut guarded: Vec<_> = served.iter().filter_map(|address| login.part_of(address)).collect();
            guarded.sort();
            guarded.dedup();
            (login.clone(), guarded)
        };
        let mut logins: Vec<_> = spec.logins.iter().map(with_addresses).collect();
        logins.sort_by_key(|(login, _)| Reverse(login.path().len()));
        Self { redirected: redirected.collect(), logins, served }
    }

    /// The host names, with that of the application's URL first.
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts = Vec::new();
        for address in self.served.iter().chain(&self.redirected) {
            if !hosts.contains(&address.host) {
                hosts.push(address.host.clone());
            }
        }
        hosts
    }

    /// The addresses that no other route can have.
    pub fn all(&self) -> impl Iterator<Item = &Address> {
        self.served.iter().chain(&self.redirected).chain(self.logins.iter().flat_map(|(_, guarded)| guarded))
    }
}

pub fn is_host(text: &str) -> bool {
    names::is_dns1123_subdomain(text) && text.parse::<IpAddr>().is_err()
}

/// Whether `text` is `/`, or has the [`PATH_FORMAT`].
pub fn is_path(text: &str) -> bool {
    let is_segment = |segment: &str| {
        !["", ".", "..", ".naru"].contains(&segment)
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
    };
    text == "/"
        || text.len() <= MAX_PATH_BYTES
            && text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment))
}

fn is_within(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix.trim_end_matches('/'))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(crate) fn validate(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    path: &Path,
    errors: &mut FieldErrors,
) {
    let (hosts, redirects, logins) = (path.child("hosts"), path.child("redirectHosts"), path.child("logins"));
    if spec.hosts.len() > MAX_HOSTS {
        return errors.too_many(&hosts, spec.hosts.len(), MAX_HOSTS);
    }
    if spec.hosts.len().max(1) + spec.redirect_hosts.len() > MAX_HOSTS {
        return errors.too_many(&redirects, spec.redirect_hosts.len(), MAX_HOSTS - spec.hosts.len().max(1));
    }
    if spec.logins.len() > MAX_LOGINS {
        return errors.too_many(&logins, spec.logins.len(), MAX_LOGINS);
    }
    for (index, entry) in spec.hosts.iter().enumerate() {
        if !Address::is_valid(entry) {
            errors.invalid(&hosts.index(index), entry.as_str(), &format!("must be {ADDRESS_FORMAT}"));
        } else if spec.hosts[..index].contains(entry) {
            errors.duplicate(&hosts.index(index), entry.as_str());
        }
    }
    let addresses = Addresses::new(name, spec, &Entrance::default());
    for (index, host) in spec.redirect_hosts.iter().enumerate() {
        if !is_host(host) {
            let detail = "must be a DNS name in lower case, without a path, such as www.example.com";
            errors.invalid(&redirects.index(index), host.as_str(), detail);
        } else if spec.redirect_hosts[..index].contains(host)
            || addresses.served.iter().any(|own| own.host == *host)
        {
            errors.duplicate(&redirects.index(index), host.as_str());
        }
    }
    if addresses.redirected.len() > MAX_HOSTS {
        errors.invalid_whole(
            &redirects,
            &format!("must be at most {MAX_HOSTS}, counted for each path of the first host"),
        );
    }
    for (index, login) in spec.logins.iter().enumerate() {
        let path = logins.index(index);
        validate_login(login, name, &path, errors);
        if spec.logins[..index].iter().any(|earlier| earlier.path() == login.path()) {
            errors.duplicate(&path.child("path"), login.path());
        } else if addresses.logins.iter().any(|(found, guarded)| found == login && guarded.is_empty()) {
            errors.invalid(
                &path.child("path"),
                login.path(),
                "is outside the paths of the application's hosts",
            );
        }
    }
}

fn validate_login(login: &Login, name: &ApplicationName, path: &Path, errors: &mut FieldErrors) {
    if !is_path(login.path()) || login.path() != login.path().to_ascii_lowercase() {
        let detail = format!("must be {PATH_FORMAT}, in lower case; it then applies to any case");
        errors.invalid(&path.child("path"), login.path(), &detail);
    }
    match (&login.passwords, &login.service) {
        (Some(secret), None) => {
            errors.problems(&path.child("passwords"), secret, names::dns1123_subdomain(secret));
            if login.prefix.is_some()
                || !login.request_headers.is_empty()
                || !login.response_headers.is_empty()
            {
                errors.invalid_whole(path, "only a login with a service has a prefix or headers");
            }
        }
        (None, Some(service)) if *service == name.name => {
            errors.invalid(
                &path.child("service"),
                service.as_str(),
                "must be another application than this one",
            );
        }
        (None, Some(service)) => {
            errors.problems(&path.child("service"), service, names::dns1123_label(service));
        }
        _ => errors.invalid_whole(path, "must have either passwords or a service"),
    }
    if let Some(prefix) = login.prefix.as_deref().filter(|prefix| !is_path(prefix)) {
        errors.invalid(&path.child("prefix"), prefix, &format!("must be {PATH_FORMAT}"));
    }
    for (field, headers) in
        [("requestHeaders", &login.request_headers), ("responseHeaders", &login.response_headers)]
    {
        if headers.len() > MAX_HEADERS {
            errors.too_many(&path.child(field), headers.len(), MAX_HEADERS);
        } else if let Some(header) =
            headers.iter().find(|header| header.len() > MAX_PATH_BYTES || !is_identity_header(header))
        {
            errors.invalid(
                &path.child(field),
                header.as_str(),
                "must be the name of a header that does not control the connection",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::manifest::typed;

    fn web() -> ApplicationName {
        ApplicationName::new("shop", "web").unwrap()
    }

    #[test]
    fn a_login_covers_the_part_of_each_address_that_is_below_its_path() {
        let spec = typed(json!({
            "hosts": ["a.org/api", "a.org/apis", "b.org", "c.org/api/admin/x"],
            "logins": [{ "path": "/api/admin", "passwords": "staff" }],
        }));
        let addresses = Addresses::new(&web(), &spec, &Entrance::default());
        let guarded: Vec<_> = addresses.logins[0].1.iter().map(Address::to_string).collect();
        assert_eq!(guarded, ["a.org/api/admin", "b.org/api/admin", "c.org/api/admin/x"]);
        assert_eq!(addresses.hosts(), ["a.org", "b.org", "c.org"]);
    }

    #[test]
    fn a_setting_that_could_have_no_effect_is_refused() {
        let fields = |spec: Value| {
            let mut errors = FieldErrors::default();
            validate(&web(), &typed(spec), &Path::new("spec"), &mut errors);
            naru_model::validation::summary(&errors.0)
        };
        let login = |login: Value| json!({ "hosts": ["a.org/api"], "logins": [login] });
        for (spec, expected) in [
            (json!({ "hosts": ["a.org/"] }), "spec.hosts[0]"),
            (json!({ "hosts": ["a.org/api/../x"] }), "spec.hosts[0]"),
            (json!({ "hosts": ["a.org/api"], "redirectHosts": ["a.org"] }), "spec.redirectHosts[0]"),
            (login(json!({ "path": "/admin", "passwords": "staff" })), "outside the paths"),
            (login(json!({ "path": "/api/Admin", "passwords": "staff" })), "in lower case"),
            (login(json!({ "passwords": "staff", "service": "auth" })), "either passwords or a service"),
            (login(json!({ "service": "web" })), "another application"),
            (login(json!({ "service": "auth", "responseHeaders": ["Host"] })), "responseHeaders"),
        ] {
            let found = fields(spec);
            assert!(found.contains(expected), "{expected}: {found}");
        }
    }
}
