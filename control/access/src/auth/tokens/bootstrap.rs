//! Bootstrap tokens: Secrets in `kube-system` with which new nodes and administrators authenticate.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/>

use k8s_openapi::{api::core::v1::Secret, jiff::Timestamp};
use naru_store::{Key, Snapshot};
use sha2::{Digest as _, Sha256};

use crate::auth::User;

pub(super) const TYPE: &str = "bootstrap.kubernetes.io/token";
/// The prefix of a token's Secret name, followed by the token's id.
pub(super) const NAME_PREFIX: &str = "bootstrap-token-";
pub(super) const ID_LENGTH: usize = 6;
pub(super) const SECRET_LENGTH: usize = 16;
const GROUP: &str = "system:bootstrappers";
/// The prefix of a token's user name, followed by the token's id.
const USER_PREFIX: &str = "system:bootstrap:";

/// The user of the token `abcdef.0123456789abcdef`, if its Secret allows authentication.
pub fn user(token: &str, view: &Snapshot, now: Timestamp) -> Option<User> {
    let (id, secret) = token.split_once('.')?;
    if !is_word(id, ID_LENGTH) || !is_word(secret, SECRET_LENGTH) {
        return None;
    }
    let entry = view.get(&key(id))?;
    let object = entry.typed::<Secret>().ok()?;
    let data = |key| text(&object, key);
    if object.type_.as_deref() != Some(TYPE) || object.metadata.deletion_timestamp.is_some() {
        return None;
    }
    // Digests are compared, so that the time taken does not tell how much of a guess is right.
    if data("token-id") != Some(id) || Sha256::digest(data("token-secret")?) != Sha256::digest(secret) {
        return None;
    }
    let is_live = expiration(&object).is_none_or(|ends| now < ends);
    if !is_live || data("usage-bootstrap-authentication") != Some("true") {
        return None;
    }
    let mut groups = vec![GROUP.to_owned()];
    for group in data("auth-extra-groups").unwrap_or_default().split(',').filter(|group| !group.is_empty()) {
        if !is_extra_group(group) {
            return None;
        }
        groups.push(group.into());
    }
    Some(User::new(&format!("{USER_PREFIX}{id}"), groups))
}

/// The key of the Secret with the token of `user`. `None` for users without a bootstrap token.
pub fn secret_key(user: &User) -> Option<Key> {
    user.name.strip_prefix(USER_PREFIX).map(key)
}

fn key(id: &str) -> Key {
    Key::new("secrets", "kube-system", &format!("{NAME_PREFIX}{id}"))
}

/// When the token in `secret` expires. `None` if it never does, or if this is not a bootstrap token. As in Kubernetes, a
/// token has expired if its time cannot be read.
pub fn expiration(secret: &Secret) -> Option<Timestamp> {
    if secret.type_.as_deref() != Some(TYPE) {
        return None;
    }
    let ends = text(secret, "expiration").filter(|ends| !ends.is_empty())?;
    Some(ends.parse().unwrap_or(Timestamp::MIN))
}

/// A value from the Secret's data, if it is valid UTF-8.
pub(super) fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    std::str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok()
}

pub(super) fn is_word(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Whether `group` is `system:bootstrappers:` followed by lower-case characters, ending in a letter or digit.
fn is_extra_group(group: &str) -> bool {
    let Some(rest) = group.strip_prefix(GROUP).and_then(|rest| rest.strip_prefix(':')) else { return false };
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    rest.len() <= 256
        && rest.bytes().last().is_some_and(is_plain)
        && rest.bytes().all(|byte| is_plain(byte) || byte == b':' || byte == b'-')
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    async fn user_of(text: &str, changes: Value) -> Option<String> {
        let client = naru_testing::client();
        let namespace = json!({ "metadata": { "name": "kube-system" } });
        let namespace: k8s_openapi::api::core::v1::Namespace =
            serde_json::from_value(namespace).expect("a namespace");
        client.create(&namespace).await.expect("created");
        let mut secret = json!({
            "metadata": { "name": "bootstrap-token-abcdef", "namespace": "kube-system" },
            "type": TYPE,
            "stringData": {
                "token-id": "abcdef",
                "token-secret": "0123456789abcdef",
                "usage-bootstrap-authentication": "true",
                "auth-extra-groups": "system:bootstrappers:shop",
                "expiration": "2026-01-02T00:00:00Z",
            },
        });
        json_patch::merge(&mut secret, &changes);
        let secret: Secret = serde_json::from_value(secret).expect("a secret");
        client.create(&secret).await.expect("created");
        let now = "2026-01-01T00:00:00Z".parse().expect("a time");
        let user = user(text, &client.store().snapshot(), now)?;
        Some(format!("{} {}", user.name, user.groups.join(",")))
    }

    #[tokio::test]
    async fn a_bootstrap_token_is_valid_while_its_secret_allows_it() {
        let good = "abcdef.0123456789abcdef";
        let expected =
            "system:bootstrap:abcdef system:bootstrappers,system:bootstrappers:shop,system:authenticated";
        assert_eq!(user_of(good, json!({})).await.as_deref(), Some(expected));
        let refused = [
            ("abcdef.0123456789abcdee", json!({})),
            ("abcdeg.0123456789abcdef", json!({})),
            ("ABCDEF.0123456789abcdef", json!({})),
            (good, json!({ "type": "Opaque" })),
            (good, json!({ "stringData": { "expiration": "2025-12-31T00:00:00Z" } })),
            (good, json!({ "stringData": { "expiration": "soon" } })),
            (good, json!({ "stringData": { "usage-bootstrap-authentication": "false" } })),
            (good, json!({ "stringData": { "auth-extra-groups": "system:masters" } })),
            (good, json!({ "stringData": { "token-id": "other1" } })),
        ];
        for (token, changes) in refused {
            assert_eq!(user_of(token, changes.clone()).await, None, "{token} {changes}");
        }
    }
}
