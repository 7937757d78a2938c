//! Ids, names and times, which all kinds of request share.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::Error;

const MAX_NAME_BYTES: usize = 253;

/// Milliseconds since 1970, by the clock of the data store's leader.
pub type UnixMillis = u64;

/// A random id that a client chooses, so that a server recognises a repeated request. It prints as 32 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Id(pub [u8; 16]);

impl Id {
    pub fn random() -> Self {
        Self(rand::random())
    }
}

impl fmt::Display for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl FromStr for Id {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let number = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
        let invalid = || Error::Invalid(format!("\"{text:.40}\" is not an id of 32 hexadecimal digits"));
        number.map(|number| Self(number.to_be_bytes())).ok_or_else(invalid)
    }
}

/// Checks the name of an owner, a label or a queue. `kind` names it in the error. Valid names have no slash.
pub fn check_name(kind: &str, name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('.') {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "\"{name:.100}\" cannot name a {kind}: use 1 to {MAX_NAME_BYTES} letters, digits, '.', '_' and '-', without a leading dot"
    )))
}
