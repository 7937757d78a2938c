//! The cluster's ACME account: its settings, and its key.
//!
//! The account's URL is not kept. Each order looks it up by the key, which also registers with a new CA, or with one that has
//! forgotten the account.

use k8s_openapi::api::{core::v1::Secret, networking::v1::IngressClass};
use naru_routing::entrance::Entrance;
use naru_store::Key;

use super::{
    certificate,
    ledger::{NAMESPACE, Settings},
};
use crate::framework::{Cache, key_of};

/// The Secret in `kube-system` with the account's key.
pub const SECRET: &str = "naru-acme-account";
/// The key of its data that has the private key, in PEM.
pub const PRIVATE_KEY: &str = "key";

/// An account whose challenges the gateways respond to.
#[derive(Clone)]
pub struct Account {
    pub settings: Settings,
    /// In PEM.
    pub private_key: String,
}

impl Account {
    /// `None` if ACME is off, or the key's thumbprint is not published yet.
    pub fn of(cache: &Cache) -> Option<Self> {
        let Entrance { acme_email, acme_directory, acme_thumbprint, .. } = entrance(cache);
        let settings = Settings {
            email: acme_email?,
            directory: acme_directory.unwrap_or_else(|| instant_acme::LetsEncrypt::Production.url().into()),
            thumbprint: acme_thumbprint?,
        };
        let secret = cache.get::<Secret>(NAMESPACE, SECRET)?;
        let private_key = private_key(&secret);
        let is_published = certificate::thumbprint(&private_key)? == settings.thumbprint;
        is_published.then_some(Self { settings, private_key })
    }
}

pub fn key() -> Key {
    key_of::<Secret>(NAMESPACE, SECRET)
}

pub fn is_enabled(cache: &Cache) -> bool {
    entrance(cache).acme_email.is_some()
}

/// The private key in the account's Secret. Empty if there is none.
pub fn private_key(secret: &Secret) -> String {
    let pem = secret.data.as_ref().and_then(|data| data.get(PRIVATE_KEY));
    pem.map(|pem| String::from_utf8_lossy(&pem.0).into_owned()).unwrap_or_default()
}

fn entrance(cache: &Cache) -> Entrance {
    Entrance::of(&cache.list::<IngressClass>(None).collect::<Vec<_>>())
}
