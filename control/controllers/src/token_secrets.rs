//! Fills Secrets of type `kubernetes.io/service-account-token`, and deletes those whose ServiceAccount is
//! gone.

use std::sync::Arc;

use k8s_openapi::{
    ByteString,
    api::core::v1::{Secret, ServiceAccount},
};
use naru_access::auth::TokenIssuer;
use naru_model::Object;
use naru_store::Key;

use super::{
    common::is_deleting,
    framework::{Cache, Change, ClusterView, Controller, Plan, Write, key_of},
};

const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// Fills service account token Secrets, and deletes those whose ServiceAccount is gone. The key is a Secret.
pub struct TokenSecrets {
    pub issuer: Arc<TokenIssuer>,
    /// The CA certificate in PEM.
    pub root_ca: String,
}

impl Controller for TokenSecrets {
    fn name(&self) -> &'static str {
        "tokens-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let key = &change.entry.key;
        if change.is::<Secret>() {
            if !change.is_deleted && change.entry.typed::<Secret>().is_ok_and(|secret| is_token(&secret)) {
                enqueue(key.clone());
            }
        } else if change.is::<ServiceAccount>() {
            for secret in cache.list::<Secret>(Some(key.namespace())).filter(|secret| is_token(secret)) {
                enqueue(key_of::<Secret>(key.namespace(), secret.name()));
            }
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(secret) = view.cache.get::<Secret>(key.namespace(), key.name()) else { return plan };
        if !is_token(&secret) || is_deleting(&*secret) {
            return plan;
        }
        let account = view.cache.get::<ServiceAccount>(key.namespace(), annotation(&secret, ACCOUNT_NAME));
        let uid = annotation(&secret, ACCOUNT_UID);
        match account.filter(|account| uid.is_empty() || uid == account.uid()) {
            None => plan.then([Write::delete(&*secret)]),
            Some(account) => {
                let filled = self.filled(&secret, &account);
                if filled != *secret {
                    plan.then([Write::update(filled)]);
                }
            }
        }
        plan
    }
}

impl TokenSecrets {
    fn filled(&self, secret: &Secret, account: &ServiceAccount) -> Secret {
        let mut filled = secret.clone();
        let annotations = filled.metadata.annotations.get_or_insert_default();
        annotations.insert(ACCOUNT_UID.into(), account.uid().into());
        let data = filled.data.get_or_insert_default();
        data.insert("ca.crt".into(), ByteString(self.root_ca.clone().into_bytes()));
        data.insert("namespace".into(), ByteString(secret.namespace().into()));
        if data.get("token").is_none_or(|token| token.0.is_empty()) {
            let token = self.issuer.issue_legacy(account, secret.name());
            data.insert("token".into(), ByteString(token.into_bytes()));
        }
        filled
    }
}

fn is_token(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(TYPE)
}

fn annotation<'a>(secret: &'a Secret, name: &str) -> &'a str {
    let annotations = secret.metadata.annotations.as_ref();
    annotations.and_then(|map| map.get(name)).map(String::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::SimulatedCluster;

    #[test]
    fn a_token_secret_gets_a_token_and_is_deleted_with_its_service_account() {
        let dir = tempfile::tempdir().expect("a directory");
        let issuer = Arc::new(TokenIssuer::open(dir.path(), "cluster.local").expect("a key"));
        let controller = TokenSecrets { issuer, root_ca: "PEM".into() };
        let mut cluster = SimulatedCluster::default();
        let account = json!({ "metadata": { "name": "ci", "namespace": "shop" } });
        cluster.add(serde_json::from_value::<ServiceAccount>(account).expect("an account"));
        let annotations = json!({ ACCOUNT_NAME: "ci" });
        let secret = json!({
            "metadata": { "name": "ci-token", "namespace": "shop", "annotations": annotations },
            "type": TYPE,
        });
        cluster.add(serde_json::from_value::<Secret>(secret).expect("a secret"));
        let key = key_of::<Secret>("shop", "ci-token");
        cluster.settle(&controller, &key);
        let secret = cluster.get::<Secret>("shop", "ci-token");
        let keys: Vec<&str> = secret.data.iter().flatten().map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys, ["ca.crt", "namespace", "token"]);
        assert_eq!(annotation(&secret, ACCOUNT_UID), cluster.get::<ServiceAccount>("shop", "ci").uid());
        cluster.delete(&key_of::<ServiceAccount>("shop", "ci"), &Default::default());
        cluster.settle(&controller, &key);
        assert!(cluster.find::<Secret>("shop", "ci-token").is_none());
    }
}
