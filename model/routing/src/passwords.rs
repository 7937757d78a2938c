//! The users of a login, in the format of Apache's `htpasswd`: <https://httpd.apache.org/docs/2.4/misc/password_encryptions.html>

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};

/// The key of the Secret, as for ingress-nginx.
const KEY: &str = "auth";
const MAX_BYTES: usize = 64 << 10;
/// A check takes a quarter of a second then, and strangers can ask for any number of them.
const MAX_BCRYPT_COST: u8 = 12;

/// The hashes by the names of the users. Rules share them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, PasswordHash>", into = "BTreeMap<String, PasswordHash>")]
pub struct Passwords(pub Arc<BTreeMap<String, PasswordHash>>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PasswordHash {
    /// The whole text, with its cost and its salt.
    Bcrypt(String),
    /// Apache's variant of MD5-crypt.
    Apr1 { salt: String, digest: String },
    /// In Base64.
    Sha1(String),
}

/// No message has a part of a line, which could be a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PasswordsError {
    #[error("does not exist")]
    NoSecret,
    #[error("has no key `{KEY}`, with the lines that `htpasswd -nB USER` prints")]
    NoKey,
    #[error("has more than {} KiB in its key `{KEY}`: use a login service", MAX_BYTES >> 10)]
    TooLarge,
    #[error("has no user in its key `{KEY}`")]
    NoUser,
    #[error(
        "has neither bcrypt, Apache's MD5 nor SHA-1 in line {0} of its key `{KEY}`: make the line with `htpasswd -nB USER`"
    )]
    UnknownHash(usize),
    #[error("has a cost above {MAX_BCRYPT_COST} in line {0} of its key `{KEY}`")]
    TooCostly(usize),
    #[error("repeats a user in line {0} of its key `{KEY}`")]
    RepeatedUser(usize),
}

impl Passwords {
    pub fn from_secret(secret: &Secret) -> Result<Self, PasswordsError> {
        let bytes = &secret.data.as_ref().and_then(|data| data.get(KEY)).ok_or(PasswordsError::NoKey)?.0;
        if bytes.len() > MAX_BYTES {
            return Err(PasswordsError::TooLarge);
        }
        Self::parse(&String::from_utf8_lossy(bytes))
    }

    pub fn parse(text: &str) -> Result<Self, PasswordsError> {
        let mut users = BTreeMap::new();
        for (line, number) in text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            // A third field is a comment.
            let mut fields = line.split(':');
            let user = fields.next().filter(|user| !user.is_empty() && !user.contains(char::is_control));
            let (user, hash) = user.zip(fields.next()).ok_or(PasswordsError::UnknownHash(number))?;
            if users.insert(user.to_owned(), PasswordHash::parse(hash, number)?).is_some() {
                return Err(PasswordsError::RepeatedUser(number));
            }
        }
        if users.is_empty() { Err(PasswordsError::NoUser) } else { Ok(users.into()) }
    }
}

impl PasswordHash {
    fn parse(text: &str, line: usize) -> Result<Self, PasswordsError> {
        if let Some(digest) = text.strip_prefix("{SHA}").filter(|digest| digest.len() == 28) {
            return Ok(Self::Sha1(digest.into()));
        }
        match text.split('$').collect::<Vec<_>>()[..] {
            ["", "apr1", salt, digest] if salt.len() <= 8 && digest.len() == 22 => {
                Ok(Self::Apr1 { salt: salt.into(), digest: digest.into() })
            }
            ["", "2a" | "2b" | "2y", cost, rest] if rest.len() == 53 => match cost.parse() {
                Ok(4..=MAX_BCRYPT_COST) => Ok(Self::Bcrypt(text.into())),
                Ok(0..4) | Err(_) => Err(PasswordsError::UnknownHash(line)),
                Ok(_) => Err(PasswordsError::TooCostly(line)),
            },
            _ => Err(PasswordsError::UnknownHash(line)),
        }
    }
}

impl From<BTreeMap<String, PasswordHash>> for Passwords {
    fn from(users: BTreeMap<String, PasswordHash>) -> Self {
        Self(Arc::new(users))
    }
}

impl From<Passwords> for BTreeMap<String, PasswordHash> {
    fn from(passwords: Passwords) -> Self {
        Arc::unwrap_or_clone(passwords.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_whole_or_refused_by_its_line() {
        let sha = "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=";
        let users =
            Passwords::parse(&format!("\u{feff}ann:{sha}\r\n\r\n# Staff\r\nbob:{sha}:comment")).unwrap();
        assert_eq!(users.0.keys().collect::<Vec<_>>(), ["ann", "bob"]);
        for (text, expected) in [
            ("# Nobody".to_owned(), PasswordsError::NoUser),
            (format!("ann:{sha}\nbob:hunter2"), PasswordsError::UnknownHash(2)),
            ("hunter2".to_owned(), PasswordsError::UnknownHash(1)),
            (format!("ann:$2y$13${}", "a".repeat(53)), PasswordsError::TooCostly(1)),
            (format!("ann:{sha}\nann:{sha}"), PasswordsError::RepeatedUser(2)),
        ] {
            assert_eq!(Passwords::parse(&text), Err(expected));
        }
    }
}
