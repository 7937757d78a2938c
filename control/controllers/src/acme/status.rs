//! The state of the certificates of an application's hosts, for its status.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::{api::core::v1::Secret, jiff::Timestamp};
use naru_routing::{
    ObjectKey,
    entrance::{acme_secret, is_local},
    is_wildcard,
};

use super::{
    account,
    certificate::Certificate,
    ledger::{self, Ledger, MAX_HOSTS, OrderFailure},
};
use crate::{
    common::until,
    framework::{Cache, Change, decoded},
};

/// The reason while waiting is enough.
pub const PENDING: &str = "Pending";

/// The state of the certificates of some hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateStatus {
    /// Whether the first host has a valid certificate.
    pub is_served: bool,
    /// Whether all hosts have one, and no renewal is failing.
    pub is_ready: bool,
    pub reason: &'static str,
    pub message: String,
    /// The time until the first of the certificates expires.
    pub recheck_after: Option<Duration>,
}

/// The state of one host's certificate.
struct HostStatus {
    /// `None` without a valid certificate.
    valid_until: Option<Timestamp>,
    /// A reason and a message.
    problem: Option<(&'static str, String)>,
}

impl HostStatus {
    fn missing(reason: &'static str, message: String) -> Self {
        Self { valid_until: None, problem: Some((reason, message)) }
    }
}

/// Judges the certificates of `hosts`: the Secret `own_secret` of the namespace, or else those from ACME. `None` if HTTPS
/// applies to none of the hosts.
pub fn certificate_status(
    cache: &Cache,
    namespace: &str,
    hosts: &[String],
    own_secret: Option<&str>,
    now: Timestamp,
) -> Option<CertificateStatus> {
    let statuses: Vec<Option<HostStatus>> = match own_secret {
        Some(name) => {
            let secret = ObjectKey::new(namespace, name);
            let certificate = Certificate::stored(cache, &secret);
            hosts.iter().map(|host| Some(own_status(certificate.as_ref(), &secret, host, now))).collect()
        }
        None if account::is_enabled(cache) => {
            let ledger = Ledger::of(cache, namespace).unwrap_or_default();
            let status =
                |host: &String| (!is_local(host)).then(|| acme_status(cache, &ledger, namespace, host, now));
            hosts.iter().map(status).collect()
        }
        None => return None,
    };
    let is_served = statuses.first()?.as_ref().is_some_and(|first| first.valid_until.is_some());
    let expiry = statuses.iter().flatten().filter_map(|status| status.valid_until).min();
    let problems = statuses.into_iter().flatten().filter_map(|status| status.problem);
    let problem = problems.min_by_key(|(reason, _)| *reason == PENDING);
    let is_ready = problem.is_none();
    let (reason, message) = match problem {
        Some(problem) => problem,
        None => ("Valid", format!("the certificates are valid until {:.0}", expiry?)),
    };
    // An expiry in a thousand years must not overflow a timer.
    let recheck_after = expiry.map(|expiry| until(expiry, now).min(Duration::from_hours(24)));
    Some(CertificateStatus { is_served, is_ready, reason, message, recheck_after })
}

/// The namespaces and hosts whose certificates from ACME may have another status now. Changes of the IngressClass and of
/// users' own Secrets are left to the caller.
pub fn affected_hosts(change: &Change<'_>) -> Vec<(String, String)> {
    if !change.is::<Secret>() {
        return Vec::new();
    }
    let mut affected = BTreeSet::new();
    if let Some(namespace) = ledger::namespace_of(&change.entry.key) {
        let ledgers: Vec<Arc<Ledger>> = change.states().filter_map(|entry| entry.brief().ok()).collect();
        for host in ledgers.iter().flat_map(|ledger| &ledger.hosts) {
            let is_same = matches!(&ledgers[..], [new, old] if !change.is_deleted && shown(new, host) == shown(old, host));
            if !is_same {
                affected.insert((namespace.to_owned(), host.clone()));
            }
        }
    } else {
        for entry in change.states() {
            if let Some(namespace) = ledger::owner_of(entry)
                && let Some(certificate) =
                    decoded::<Secret>(entry).and_then(|secret| Certificate::in_secret(&secret))
            {
                affected.extend(certificate.names.into_iter().map(|host| (namespace.to_owned(), host)));
            }
        }
    }
    affected.into_iter().collect()
}

/// The part of a ledger that a host's status shows: whether the host is listed, and its failure.
fn shown<'a>(ledger: &'a Ledger, host: &str) -> (bool, Option<&'a OrderFailure>) {
    (ledger.hosts.contains(host), ledger.state.records.get(host).and_then(|record| record.failure.as_ref()))
}

fn own_status(
    certificate: Result<&Certificate, &String>,
    secret: &ObjectKey,
    host: &str,
    now: Timestamp,
) -> HostStatus {
    match certificate {
        Err(problem) => {
            let next_step = format!("store a certificate with `kubectl create secret tls {}`", secret.name);
            HostStatus::missing("SecretUnusable", format!("{problem}; {next_step}"))
        }
        Ok(certificate) if !certificate.covers(host) => {
            let message =
                format!("the certificate in the Secret {secret} is not for {host}; store one that is");
            HostStatus::missing("HostNotCovered", message)
        }
        Ok(Certificate { not_after, .. }) if *not_after <= now => {
            let message =
                format!("the certificate in the Secret {secret} expired at {not_after:.0}; store a new one");
            HostStatus::missing("Expired", message)
        }
        Ok(certificate) => HostStatus { valid_until: Some(certificate.not_after), problem: None },
    }
}

fn acme_status(cache: &Cache, ledger: &Ledger, namespace: &str, host: &str, now: Timestamp) -> HostStatus {
    let (is_listed, failure) = shown(ledger, host);
    if !is_listed {
        return unlisted_status(ledger, host);
    }
    let certificate = Certificate::stored(cache, &acme_secret(namespace, host)).ok();
    let expiry =
        certificate.filter(|certificate| certificate.covers(host)).map(|certificate| certificate.not_after);
    let valid_until = expiry.filter(|expiry| *expiry > now);
    let problem = match (failure, valid_until) {
        (Some(failure), Some(expiry)) => Some((
            "RenewalFailed",
            format!("{}; the current one is valid until {expiry:.0}", failure.describe(host)),
        )),
        (Some(failure), None) => Some((failure.reason.name(), failure.describe(host))),
        (None, None) => Some((PENDING, format!("waiting for the CA to issue a certificate for {host}"))),
        (None, Some(_)) => None,
    };
    HostStatus { valid_until, problem }
}

fn unlisted_status(ledger: &Ledger, host: &str) -> HostStatus {
    if is_wildcard(host) || !host.contains('.') {
        let message =
            format!("a CA cannot validate {host} over HTTP; use another name, or a certificate of your own");
        HostStatus::missing("UnsupportedHost", message)
    } else if ledger.hosts.len() >= MAX_HOSTS {
        let limit = format!("a namespace gets certificates for {MAX_HOSTS} hosts at most");
        HostStatus::missing("TooManyHosts", format!("no certificate for {host}: {limit}; remove others"))
    } else {
        HostStatus::missing(PENDING, format!("waiting for {host} to be routed to this namespace"))
    }
}
