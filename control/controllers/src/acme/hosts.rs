//! The plan for the cluster: stores the account's key, publishes its thumbprint, and lists each namespace's hosts in its ledger.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    ByteString,
    api::{
        core::v1::{Namespace, Secret},
        networking::v1::IngressClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::Object as _;
use naru_routing::{
    entrance::{ACME_EMAIL, ACME_THUMBPRINT, acme_hosts},
    is_own_class,
};
use serde_json::json;

use super::{
    account, certificate,
    ledger::{self, HOSTS, Ledger, MAX_HOSTS},
};
use crate::{
    common::is_deleting,
    framework::{Cache, Plan, Write, key_of},
    gateway::routing_objects,
};

pub fn plan(cache: &Cache) -> Plan {
    let mut plan = Plan::nothing();
    if !account::is_enabled(cache) {
        return plan;
    }
    let mut wanted = BTreeMap::<String, Vec<String>>::new();
    wanted.extend(ledger::all(cache).map(|(namespace, _)| (namespace.to_owned(), Vec::new())));
    for (namespace, host) in acme_hosts(&routing_objects(cache)) {
        wanted.entry(namespace).or_default().push(host);
    }
    let lists = wanted.into_iter().filter_map(|(namespace, hosts)| list_hosts(cache, &namespace, hosts));
    // In one stage, so that a write that is refused stops nothing else.
    plan.then(account_writes(cache).into_iter().chain(lists));
    plan
}

/// Stores a key, and once it is stored, publishes its thumbprint.
fn account_writes(cache: &Cache) -> Vec<Write> {
    let stored = cache.get::<Secret>(ledger::NAMESPACE, account::SECRET);
    let Some(thumbprint) =
        stored.as_ref().and_then(|secret| certificate::thumbprint(&account::private_key(secret)))
    else {
        return vec![store_new_key(stored.as_deref())];
    };
    let is_outdated = |class: &IngressClass| {
        let annotation = |name: &str| class.metadata.annotations.as_ref()?.get(name);
        is_own_class(class)
            && annotation(ACME_THUMBPRINT)
                .map_or(annotation(ACME_EMAIL).is_some(), |known| *known != thumbprint)
    };
    let patch = json!({ "metadata": { "annotations": { ACME_THUMBPRINT: thumbprint } } });
    let outdated = cache.list::<IngressClass>(None).filter(|class| is_outdated(class));
    outdated
        .map(|class| Write::merge_patch(key_of::<IngressClass>("", class.name()), "", patch.clone()))
        .collect()
}

/// `unusable` is the account's Secret, if it exists without a P-256 key.
fn store_new_key(unusable: Option<&Secret>) -> Write {
    let mut secret = unusable.cloned().unwrap_or_else(|| Secret {
        metadata: ObjectMeta {
            namespace: Some(ledger::NAMESPACE.into()),
            name: Some(account::SECRET.into()),
            ..ObjectMeta::default()
        },
        ..Secret::default()
    });
    let private_key = ByteString(certificate::new_key().into_bytes());
    secret.data.get_or_insert_default().insert(account::PRIVATE_KEY.into(), private_key);
    if unusable.is_some() { Write::update(secret) } else { Write::create(secret) }
}

/// The write that puts `wanted` into the namespace's ledger, if that has other hosts.
fn list_hosts(cache: &Cache, namespace: &str, mut wanted: Vec<String>) -> Option<Write> {
    let stored = Ledger::of(cache, namespace);
    // A new host must not displace one that has a certificate.
    wanted.sort_by_key(|host| !stored.as_ref().is_some_and(|stored| stored.hosts.contains(host)));
    let hosts: BTreeSet<String> = wanted.into_iter().take(MAX_HOSTS).collect();
    if let Some(stored) = stored {
        return (stored.hosts != hosts).then(|| ledger::patch(namespace, HOSTS, &hosts));
    }
    let owner = cache.get::<Namespace>("", namespace).filter(|owner| !is_deleting(&**owner))?;
    Some(Write::create(Secret {
        metadata: ledger::metadata(ledger::secret(namespace), &owner),
        data: Some([(HOSTS.to_owned(), ledger::encode(&hosts))].into()),
        ..Secret::default()
    }))
}
