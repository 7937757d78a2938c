//! Tokens with which hosts join a cluster.
//!
//! The token that a user copies to the new host is `ID.SECRET.PIN`. `ID.SECRET` is a bootstrap token, as in Kubernetes.
//! The PIN is the digest of the CA certificate, by which the host recognizes the cluster before it sends the secret. A
//! token is valid for any number of hosts until it expires, unless it is limited to one member.
//!
//! The join of that member may be interrupted. So its host chooses a [`JoinAttempt`] and keeps it, the token's Secret
//! records it, and only requests with the same attempt may follow. A name or an address would not do, as anybody can
//! claim those.

use std::{fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use k8s_openapi::{
    ByteString, api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta, jiff::Timestamp,
};
use sha2::{Digest as _, Sha256};

use super::bootstrap::{self, ID_LENGTH, NAME_PREFIX, SECRET_LENGTH, is_word, text};
use crate::auth::User;

/// The Secret key that limits a token to one member. The next two keys hold that member's name and the digest of its
/// join attempt.
const FOR_ONE: &str = "naru-for-one-member";
const USED_BY: &str = "naru-used-by";
const USED_IN: &str = "naru-used-in";

/// The text is not the name of a [`JoinPurpose`].
#[derive(Debug, thiserror::Error)]
#[error("must be node or member")]
pub struct ParseJoinPurposeError;

/// The text is not a [`JoinToken`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the token is not complete: it has three parts, ID.SECRET.PIN, as `naru token create` prints them")]
pub struct ParseJoinTokenError;

/// Another host has joined with a token for one member.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("this token was for one member, and {member} has used it; `naru member add` makes another")]
pub struct TokenUsedError {
    member: String,
}

/// The role of a host that joins with a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinPurpose {
    Node,
    /// A member of the control plane. It gets the cluster's keys.
    Member,
}

impl JoinPurpose {
    pub const ALL: [Self; 2] = [Self::Node, Self::Member];

    /// The group of users who authenticate with a join token for this purpose.
    pub const fn group(self) -> &'static str {
        match self {
            Self::Node => "system:bootstrappers:naru:nodes",
            Self::Member => "system:bootstrappers:naru:members",
        }
    }
}

impl fmt::Display for JoinPurpose {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Node => "node",
            Self::Member => "member",
        })
    }
}

impl FromStr for JoinPurpose {
    type Err = ParseJoinPurposeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let purpose = Self::ALL.into_iter().find(|purpose| purpose.to_string() == text);
        purpose.ok_or(ParseJoinPurposeError)
    }
}

/// Explains why a user with a join token is denied; "" for all other users.
pub fn why_refused(user: &User) -> String {
    let purpose = JoinPurpose::ALL.into_iter().find(|purpose| user.is_member(purpose.group()));
    purpose.map_or_else(String::new, |purpose| {
        format!("this token is only for a new {purpose}; `naru token create --for node` or `--for member` makes others")
    })
}

/// A join token in the form shown to users: `ID.SECRET.PIN`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub id: String,
    secret: String,
    pin: String,
}

impl JoinToken {
    /// A new token for the cluster with this CA certificate (in DER).
    pub fn random(ca: &[u8]) -> Self {
        Self { id: random_word(ID_LENGTH), secret: random_word(SECRET_LENGTH), pin: pin_of(ca) }
    }

    /// `ID.SECRET`, the bearer token for the API server.
    pub fn bearer(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    /// Whether this is a token of the cluster with this CA certificate (in DER).
    pub fn is_of(&self, ca: &[u8]) -> bool {
        self.pin == pin_of(ca)
    }

    /// The bootstrap token Secret that makes the cluster accept this token.
    pub fn to_secret(&self, purpose: JoinPurpose, ends: Timestamp, description: &str) -> Secret {
        let data = [
            ("token-id", self.id.clone()),
            ("token-secret", self.secret.clone()),
            ("usage-bootstrap-authentication", "true".to_owned()),
            ("auth-extra-groups", purpose.group().to_owned()),
            ("expiration", format!("{ends:.0}")),
            ("description", description.to_owned()),
        ];
        Secret {
            metadata: ObjectMeta {
                name: Some(format!("{NAME_PREFIX}{}", self.id)),
                namespace: Some("kube-system".into()),
                ..ObjectMeta::default()
            },
            type_: Some(bootstrap::TYPE.into()),
            string_data: Some(data.map(|(key, value)| (key.to_owned(), value)).into()),
            ..Secret::default()
        }
    }

    /// The bootstrap token Secret that lets exactly one new member join with this token.
    pub fn to_secret_for_one_member(&self, ends: Timestamp) -> Secret {
        let mut secret = self.to_secret(JoinPurpose::Member, ends, "for one member");
        secret.string_data.get_or_insert_default().insert(FOR_ONE.into(), "true".into());
        secret
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.id, self.secret, self.pin)
    }
}

/// Omits the secret, as the output may be logged.
impl fmt::Debug for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "JoinToken({})", self.id)
    }
}

impl FromStr for JoinToken {
    type Err = ParseJoinTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts: Vec<&str> = text.split('.').collect();
        let &[id, secret, pin] = parts.as_slice() else { return Err(ParseJoinTokenError) };
        let is_pin = URL_SAFE_NO_PAD.decode(pin).is_ok_and(|digest| digest.len() == Sha256::output_size());
        if !is_word(id, ID_LENGTH) || !is_word(secret, SECRET_LENGTH) || !is_pin {
            return Err(ParseJoinTokenError);
        }
        Ok(Self { id: id.into(), secret: secret.into(), pin: pin.into() })
    }
}

/// A random id that is the same in all of one host's requests to become a member.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct JoinAttempt(pub String);

impl JoinAttempt {
    pub fn random() -> Self {
        Self(random_word(2 * SECRET_LENGTH))
    }

    /// Returns the token's Secret, marked as used by member `name` in this join attempt. `None` if the Secret needs no
    /// update.
    ///
    /// # Errors
    /// If another host has used the token up.
    pub fn use_up(&self, secret: &Secret, name: &str) -> Result<Option<Secret>, TokenUsedError> {
        if text(secret, FOR_ONE).is_none() {
            return Ok(None);
        }
        let digest = URL_SAFE_NO_PAD.encode(Sha256::digest(&self.0));
        if let Some(member) = text(secret, USED_BY) {
            if !self.0.is_empty() && text(secret, USED_IN) == Some(&digest) {
                return Ok(None);
            }
            return Err(TokenUsedError { member: member.into() });
        }
        let mut used = secret.clone();
        let record = [(USED_BY, name), (USED_IN, &digest)];
        used.data
            .get_or_insert_default()
            .extend(record.map(|(key, value)| (key.into(), ByteString(value.into()))));
        Ok(Some(used))
    }
}

/// Omits the id, as the output may be logged.
impl fmt::Debug for JoinAttempt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JoinAttempt")
    }
}

/// A bootstrap token in the cluster, whoever made it.
pub struct StoredToken {
    pub id: String,
    secret: String,
    /// `None` if no host can join with the token.
    pub purpose: Option<JoinPurpose>,
    /// The expiry time; `None` if the token never expires.
    pub ends: Option<Timestamp>,
    pub description: String,
    /// The member that has used the token up, if it was limited to one member.
    pub used_by: Option<String>,
}

impl StoredToken {
    /// `None` if the Secret is not a bootstrap token.
    pub fn parse(secret: &Secret) -> Option<Self> {
        let id = secret.metadata.name.as_deref()?.strip_prefix(NAME_PREFIX)?;
        if secret.type_.as_deref() != Some(bootstrap::TYPE) {
            return None;
        }
        let value = |key| text(secret, key).unwrap_or_default();
        let groups = value("auth-extra-groups");
        let has = |purpose: &JoinPurpose| groups.split(',').any(|group| group == purpose.group());
        Some(Self {
            id: id.into(),
            secret: value("token-secret").into(),
            purpose: JoinPurpose::ALL.into_iter().find(has),
            ends: bootstrap::expiration(secret),
            description: value("description").into(),
            used_by: text(secret, USED_BY).map(str::to_owned),
        })
    }

    /// The full join token for the cluster with this CA certificate (in DER).
    pub fn to_join_token(&self, ca: &[u8]) -> JoinToken {
        JoinToken { id: self.id.clone(), secret: self.secret.clone(), pin: pin_of(ca) }
    }
}

fn pin_of(ca: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(ca))
}

fn random_word(length: usize) -> String {
    const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    (0..length).map(|_| char::from(LETTERS[rand::random_range(0..LETTERS.len())])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_api_accepts_a_token_whose_secret_was_created() {
        let client = naru_testing::client();
        let namespace = serde_json::json!({ "metadata": { "name": "kube-system" } });
        let namespace: k8s_openapi::api::core::v1::Namespace =
            serde_json::from_value(namespace).expect("a namespace");
        client.create(&namespace).await.expect("created");
        let now: Timestamp = "2026-01-01T00:00:00.5Z".parse().expect("a time");
        let ends = "2026-01-02T00:00:00Z".parse().expect("a time");
        for purpose in JoinPurpose::ALL {
            let token = JoinToken::random(b"ours");
            let stored = client.create(&token.to_secret(purpose, ends, "for Jane")).await.expect("created");
            let user = bootstrap::user(&token.bearer(), &client.store().snapshot(), now).expect("accepted");
            assert!(user.is_member(purpose.group()));
            assert!(why_refused(&user).contains(&format!("for a new {purpose};")));

            let stored = StoredToken::parse(&stored.typed::<Secret>().expect("a secret")).expect("a token");
            assert_eq!((stored.purpose, stored.ends), (Some(purpose), Some(ends)));
            assert_eq!((&*stored.id, &*stored.description), (&*token.id, "for Jane"));
            assert_eq!(stored.to_join_token(b"ours"), token);
        }
        assert_eq!(why_refused(&User::anonymous()), "");
    }

    #[test]
    fn a_token_for_one_member_is_good_for_one_attempt() {
        let stored = |mut secret: Secret| {
            let texts = secret.string_data.take().expect("texts").into_iter();
            secret.data = Some(texts.map(|(key, text)| (key, ByteString(text.into()))).collect());
            secret
        };
        let (token, attempt) = (JoinToken::random(b"ours"), JoinAttempt::random());
        let for_many = stored(token.to_secret(JoinPurpose::Member, Timestamp::MAX, ""));
        assert_eq!(attempt.use_up(&for_many, "birch"), Ok(None));

        let for_one = stored(token.to_secret_for_one_member(Timestamp::MAX));
        let used = attempt.use_up(&for_one, "birch").expect("it is free").expect("a record");
        assert_eq!(attempt.use_up(&used, "birch"), Ok(None));
        let rejection = JoinAttempt::random().use_up(&used, "birch").expect_err("another host").to_string();
        assert!(rejection.contains("birch has used it"), "{rejection}");
        // Requests without an attempt cannot be told apart.
        let used = JoinAttempt::default().use_up(&for_one, "birch").expect("it is free").expect("a record");
        assert!(JoinAttempt::default().use_up(&used, "birch").is_err());
    }

    #[test]
    fn a_token_is_copied_whole_or_refused() {
        let token = JoinToken::random(b"ours");
        let text = token.to_string();
        assert_eq!(text.parse::<JoinToken>(), Ok(token.clone()));
        assert!(token.is_of(b"ours") && !token.is_of(b"theirs"));
        let bearer = token.bearer();
        for bad in ["", &bearer, &text[..text.len() - 1], &text.to_uppercase(), &format!("{text}.more")] {
            assert_eq!(bad.parse::<JoinToken>(), Err(ParseJoinTokenError), "{bad}");
        }
    }
}
