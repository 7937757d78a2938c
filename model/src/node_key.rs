//! The key by which a host proves that it is the one that has registered a Node.

/// The annotation of a Node with the SHA-256 digest of that key's `SubjectPublicKeyInfo`, in Base64. The node's agent sets
/// it. While the Node exists, a bootstrap token gets its certificate only for this key.
pub const ANNOTATION: &str = "naru.dev/node-key";
