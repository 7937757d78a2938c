//! ECDSA (FIPS 186-5), ECDH, Ed25519 (RFC 8032) and X25519 (RFC 7748).

use std::str::FromStr;

use p256::{
    ecdsa::signature::hazmat::{PrehashSigner as _, PrehashVerifier as _},
    elliptic_curve::{Generate as _, sec1::ToSec1Point as _},
};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use x25519_dalek::{StaticSecret, X25519_BASEPOINT_BYTES};

use crate::error::{CryptoError, Result, invalid};

/// An elliptic curve. It is parsed from Web Crypto's name, such as `P-256`.
///
/// On NIST's curves, a secret is a big-endian scalar, a point is encoded as in SEC 1, a message is a digest, and a
/// signature is `r` and `s` at their full lengths. On the others, secrets and points have 32 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Curve {
    P256,
    P384,
    P521,
    Ed25519,
    X25519,
}

/// Evaluates `$body` with `$library` as the crate of one of NIST's curves.
macro_rules! with_nist {
    ($curve:expr, $library:ident => $body:expr) => {
        match $curve {
            Curve::P256 => {
                use p256 as $library;
                $body
            }
            Curve::P384 => {
                use p384 as $library;
                $body
            }
            Curve::P521 => {
                use p521 as $library;
                $body
            }
            Curve::Ed25519 | Curve::X25519 => Err(CryptoError::Invalid("type of the key")),
        }
    };
}

impl FromStr for Curve {
    type Err = CryptoError;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            "P-256" => Ok(Self::P256),
            "P-384" => Ok(Self::P384),
            "P-521" => Ok(Self::P521),
            "Ed25519" => Ok(Self::Ed25519),
            "X25519" => Ok(Self::X25519),
            _ => Err(CryptoError::Unsupported("this curve")),
        }
    }
}

impl Curve {
    pub fn generate_secret(self) -> Result {
        match self {
            Self::Ed25519 | Self::X25519 => Ok(<[u8; 32]>::generate().to_vec()),
            _ => with_nist!(self, nist => Ok(nist::SecretKey::generate().to_bytes().to_vec())),
        }
    }

    /// The public key of a secret, uncompressed.
    pub fn public_point(self, secret: &[u8]) -> Result {
        match self {
            Self::Ed25519 => Ok(ed25519_pair(secret)?.public_key().as_ref().to_vec()),
            Self::X25519 => self.agree(secret, &X25519_BASEPOINT_BYTES),
            _ => with_nist!(self, nist => {
                let key = nist::SecretKey::from_slice(secret).map_err(invalid("private key"))?;
                Ok(key.public_key().to_sec1_point(false).as_bytes().to_vec())
            }),
        }
    }

    /// Checks a public key, and returns it uncompressed.
    pub fn check_point(self, point: &[u8]) -> Result {
        match self {
            Self::Ed25519 | Self::X25519 => Ok(key_array(point)?.to_vec()),
            _ => with_nist!(self, nist => {
                let key = nist::PublicKey::from_sec1_bytes(point).map_err(invalid("public key"))?;
                Ok(key.to_sec1_point(false).as_bytes().to_vec())
            }),
        }
    }

    pub fn sign(self, secret: &[u8], message: &[u8]) -> Result {
        if self == Self::Ed25519 {
            return Ok(ed25519_pair(secret)?.sign(message).as_ref().to_vec());
        }
        with_nist!(self, nist => {
            let key = nist::ecdsa::SigningKey::from_slice(secret).map_err(invalid("private key"))?;
            let signature: nist::ecdsa::Signature = key.sign_prehash(message).map_err(invalid("digest"))?;
            Ok(signature.to_vec())
        })
    }

    /// A malformed signature is not an error, but false.
    pub fn verify(self, point: &[u8], message: &[u8], signature: &[u8]) -> Result<bool> {
        if self == Self::Ed25519 {
            return Ok(UnparsedPublicKey::new(&ED25519, point).verify(message, signature).is_ok());
        }
        with_nist!(self, nist => {
            let key = nist::ecdsa::VerifyingKey::from_sec1_bytes(point).map_err(invalid("public key"))?;
            let signature = nist::ecdsa::Signature::from_slice(signature);
            Ok(signature.and_then(|signature| key.verify_prehash(message, &signature)).is_ok())
        })
    }

    /// The shared secret of Diffie-Hellman.
    pub fn agree(self, secret: &[u8], point: &[u8]) -> Result {
        if self == Self::X25519 {
            let shared = StaticSecret::from(key_array(secret)?).diffie_hellman(&key_array(point)?.into());
            let shared = shared.was_contributory().then(|| shared.as_bytes().to_vec());
            return shared.ok_or(CryptoError::Invalid("public key"));
        }
        with_nist!(self, nist => {
            let own = nist::SecretKey::from_slice(secret).map_err(invalid("private key"))?;
            let peer = nist::PublicKey::from_sec1_bytes(point).map_err(invalid("public key"))?;
            Ok(own.diffie_hellman(&peer).raw_secret_bytes().to_vec())
        })
    }
}

fn ed25519_pair(secret: &[u8]) -> Result<Ed25519KeyPair> {
    Ed25519KeyPair::from_seed_unchecked(secret).map_err(invalid("private key"))
}

fn key_array(key: &[u8]) -> Result<[u8; 32]> {
    key.try_into().map_err(invalid("length of the key"))
}
