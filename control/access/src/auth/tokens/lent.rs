//! Tokens with which a child process of this server acts as the user of one request. Only this server knows them.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::auth::User;

const PREFIX: &str = "naru-lent-";

/// The users of the tokens that are valid now, by the tokens' digests.
#[derive(Clone, Default)]
pub struct LentTokens(Arc<Mutex<HashMap<[u8; 32], Arc<User>>>>);

/// A bearer token that is valid until it is dropped.
pub struct LentToken {
    text: String,
    all: LentTokens,
}

impl LentTokens {
    pub fn lend(&self, user: Arc<User>) -> LentToken {
        let text = format!("{PREFIX}{:032x}", rand::random::<u128>());
        self.0.lock().insert(digest(&text), user);
        LentToken { text, all: self.clone() }
    }

    pub fn user(&self, text: &str) -> Option<Arc<User>> {
        let digest = text.starts_with(PREFIX).then(|| digest(text))?;
        self.0.lock().get(&digest).cloned()
    }
}

impl LentToken {
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl Drop for LentToken {
    fn drop(&mut self) {
        self.all.0.lock().remove(&digest(&self.text));
    }
}

fn digest(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_user_only_until_it_is_dropped() {
        let (tokens, user) = (LentTokens::default(), Arc::new(User::anonymous()));
        let (token, other) = (tokens.lend(user.clone()), tokens.lend(Arc::new(User::anonymous())));
        let text = token.text().to_owned();
        assert!(Arc::ptr_eq(&tokens.user(&text).unwrap(), &user));
        assert!(LentTokens::default().user(&text).is_none());
        drop(token);
        assert!(tokens.user(&text).is_none());
        assert!(tokens.user(other.text()).is_some());
    }
}
