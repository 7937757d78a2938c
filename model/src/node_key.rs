//! The key by which a host proves that it is the one that has registered a Node.
//!
//! Many hosts share a bootstrap token, and several can get a certificate for a name that no Node has yet. So such a certificate
//! is bound to the key of its request, and passes that on to its renewals. It is valid only while the Node names this key, or
//! does not exist. Certificates from other sources are not bound.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The annotation of a Node with the SHA-256 digest of that key's `SubjectPublicKeyInfo`, in Base64. The API server sets it from
/// a bound certificate, and otherwise the node's agent does. While the Node exists, a bootstrap token gets its certificate only
/// for this key. The user of a bound certificate has the digest in its `extra`, under the same name.
pub const ANNOTATION: &str = "naru.dev/node-key";

/// The digest of the key that a Node names.
pub fn digest(node: &ObjectMeta) -> Option<&str> {
    node.annotations.as_ref()?.get(ANNOTATION).map(String::as_str)
}

/// The namespace of [`REMOVED_KEYS`].
pub const REMOVED_KEYS_NAMESPACE: &str = "kube-system";
/// The ConfigMap in which `naru host rm` records the keys of removed nodes. An entry's value is the node's name.
pub const REMOVED_KEYS: &str = "naru-removed-nodes";
/// The reason of the status cause with which the API server rejects a removed node.
pub const REMOVED_CAUSE: &str = "NodeRemoved";

/// The name of a key's entry in [`REMOVED_KEYS`]: its digest, with the characters that a ConfigMap allows.
pub fn removed_entry(digest: &str) -> String {
    let allowed = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
    std::iter::once('_').chain(digest.chars().take(64).map(allowed)).collect()
}
