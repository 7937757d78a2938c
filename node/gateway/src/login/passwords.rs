//! Checks passwords against their hashes, away from the threads that serve connections.

use std::collections::HashMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderMap, header};
use md5::Md5;
use naru_routing::{PasswordHash, Passwords};
use parking_lot::Mutex;
use sha1::{Digest as _, Sha1};
use sha2::Sha256;
use subtle::ConstantTimeEq as _;
use tokio::sync::Semaphore;

/// The cost of Apache's MD5 grows with the length.
const MAX_CREDENTIALS_BYTES: usize = 1024;

/// Guesses take one core at most.
static HASHING: Semaphore = Semaphore::const_new(1);

#[derive(Debug)]
pub struct PasswordCheck {
    passwords: Passwords,
    /// A fast hash of the credentials with which each user has passed. Browsers send them with every request.
    passed: Mutex<HashMap<String, [u8; 32]>>,
    /// Only one request of a rule waits for [`HASHING`], so that guesses at one login do not delay the others.
    turn: tokio::sync::Mutex<()>,
}

impl PasswordCheck {
    pub fn new(passwords: Passwords) -> Self {
        Self { passwords, passed: Mutex::default(), turn: tokio::sync::Mutex::default() }
    }

    /// The user whose password the request has.
    pub async fn user(&self, headers: &HeaderMap) -> Option<String> {
        let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") || encoded.len() > MAX_CREDENTIALS_BYTES {
            return None;
        }
        let credentials = BASE64_STANDARD.decode(encoded.trim()).ok()?;
        let colon = credentials.iter().position(|byte| *byte == b':')?;
        let user = str::from_utf8(&credentials[..colon]).ok()?.to_owned();
        let fingerprint: [u8; 32] = Sha256::digest(&credentials).into();
        let has_passed =
            || self.passed.lock().get(&user).is_some_and(|known| known.ct_eq(&fingerprint).into());
        if has_passed() {
            return Some(user);
        }
        let _turn = self.turn.lock().await;
        if has_passed() {
            return Some(user);
        }
        // An unknown user takes as long as a known one.
        let known = self.passwords.0.get(&user);
        let hash = known.or_else(|| self.passwords.0.values().next())?.clone();
        let permit = HASHING.acquire().await.ok()?;
        let is_right = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            verify(&credentials[colon + 1..], &hash)
        });
        (is_right.await.ok()? && known.is_some()).then(|| {
            self.passed.lock().insert(user.clone(), fingerprint);
            user
        })
    }
}

fn verify(password: &[u8], hash: &PasswordHash) -> bool {
    let (found, expected) = match hash {
        PasswordHash::Bcrypt(text) => return bcrypt::verify(password, text).unwrap_or(false),
        PasswordHash::Apr1 { salt, digest } => (apr1(password, salt.as_bytes()), digest),
        PasswordHash::Sha1(digest) => (BASE64_STANDARD.encode(Sha1::digest(password)), digest),
    };
    found.as_bytes().ct_eq(expected.as_bytes()).into()
}

/// MD5-crypt with Apache's marker, which `htpasswd` makes by default. No maintained crate has it.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const GROUPS: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let alternate = Md5::digest([password, salt, password].concat());
    let mut first = [password, b"$apr1$", salt].concat();
    first.extend(alternate.iter().cycle().take(password.len()));
    let bits = (0..usize::BITS).map(|shift| password.len() >> shift).take_while(|rest| *rest > 0);
    first.extend(bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }));
    let digest = (0..1000).fold(Md5::digest(first), |digest, round| {
        let (head, tail) = if round % 2 == 1 { (password, &digest[..]) } else { (&digest[..], password) };
        let unless = |divisor: u32, bytes| if round % divisor == 0 { &[][..] } else { bytes };
        Md5::digest([head, unless(3, salt), unless(7, password), tail].concat())
    });
    let letters = GROUPS.iter().flat_map(|group| {
        let value = group.iter().fold(0, |value, index| value << 8 | usize::from(digest[*index]));
        (0..=group.len()).map(move |place| char::from(ALPHABET[value >> (6 * place) & 63]))
    });
    letters.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Apache's manual has these hashes of `myPassword`.
    const USERS: &str = "bcrypt:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC
        md5:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/
        sha:{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=";

    #[tokio::test]
    async fn only_the_password_of_a_known_user_passes() {
        let check = PasswordCheck::new(Passwords::parse(USERS).unwrap());
        let user = async |credentials: &str| {
            let value = format!("basic {}", BASE64_STANDARD.encode(credentials)).parse().unwrap();
            check.user(&HeaderMap::from_iter([(header::AUTHORIZATION, value)])).await
        };
        for name in ["bcrypt", "md5", "sha", "md5"] {
            assert_eq!(user(&format!("{name}:myPassword")).await.as_deref(), Some(name));
            assert_eq!(user(&format!("{name}:myPasswore")).await, None);
            assert_eq!(user(&format!("{name}:")).await, None);
        }
        assert_eq!(user("stranger:myPassword").await, None);
    }
}
