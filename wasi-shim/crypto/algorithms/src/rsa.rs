//! RSA (RFC 8017), with keys of 1,024 to 8,192 bits as the DER of `RSAPrivateKey` and `RSAPublicKey`.
//!
//! Not here: encryption with PKCS #1 v1.5, whose errors let an attacker decrypt.

use p256::elliptic_curve::common::getrandom::SysRng;
use ring::{rand::SystemRandom, signature};
use rsa::{
    Oaep, Pkcs1v15Sign, PrivateKey, Pss, PublicKey,
    pkcs1::{DecodeRsaPrivateKey as _, DecodeRsaPublicKey as _, EncodeRsaPrivateKey as _},
};

use crate::{
    error::{CryptoError, Result, check_limit, invalid},
    hash::Hash,
};

/// A longer key would take minutes to find.
const MAX_GENERATED_BITS: u64 = 4096;
/// The size of a private key of 8,192 bits, with a margin.
const MAX_KEY_BYTES: u64 = 4800;

/// The scheme of a signature.
#[derive(Debug, Clone, Copy)]
pub enum Padding {
    Pkcs1,
    /// With the salt's length in bytes. `None` verifies any length, and signs with that of the digest.
    Pss(Option<u16>),
}

/// Returns a new private key.
pub fn generate(bits: u32, exponent: u32) -> Result {
    check_limit("the modulus length of a new RSA key", bits.into(), MAX_GENERATED_BITS)?;
    // With an even exponent, the search for primes would never end.
    if ![3, 17, 65537].contains(&exponent) {
        return Err(CryptoError::Invalid("public exponent"));
    }
    let key = PrivateKey::new_with_exp(&mut SysRng, bits as usize, exponent.into());
    Ok(key.map_err(invalid("modulus length"))?.to_pkcs1_der().map_err(invalid("key"))?.as_bytes().to_vec())
}

pub fn sign(key: &[u8], hash: Hash, padding: Padding, message: &[u8]) -> Result {
    if let Some(signature) = sign_with_ring(key, hash, padding, message) {
        return Ok(signature);
    }
    let (key, digest) = (private_key(key)?, hash.finish(&[], message)?);
    with_hash!(hash, D => match padding {
        Padding::Pkcs1 => key.sign(Pkcs1v15Sign::new::<D>(), &digest),
        Padding::Pss(salt) => key.sign(Pss::<D>::new_with_salt(salt.map_or(digest.len(), usize::from)), &digest),
    })
    .map_err(invalid("key or the salt length"))
}

/// A malformed signature is not an error, but false.
pub fn verify(key: &[u8], hash: Hash, padding: Padding, message: &[u8], signature: &[u8]) -> Result<bool> {
    let (key, digest) = (public_key(key)?, hash.finish(&[], message)?);
    let verified = with_hash!(hash, D => match padding {
        Padding::Pkcs1 => key.verify(Pkcs1v15Sign::new::<D>(), &digest, signature),
        Padding::Pss(salt) => key.verify(Pss::<D> { salt_len: salt.map(usize::from), ..Pss::new() }, &digest, signature),
    });
    Ok(verified.is_ok())
}

/// Encrypts with OAEP.
pub fn encrypt(key: &[u8], hash: Hash, label: &[u8], data: &[u8]) -> Result {
    let key = public_key(key)?;
    with_hash!(hash, D => key.encrypt(&mut SysRng, Oaep::<D>::new_with_label(label), data))
        .map_err(invalid("length of the data"))
}

/// Decrypts with OAEP.
pub fn decrypt(key: &[u8], hash: Hash, label: &[u8], data: &[u8]) -> Result {
    let key = private_key(key)?;
    with_hash!(hash, D => key.decrypt(Oaep::<D>::new_with_label(label), data))
        .or(Err(CryptoError::Decryption))
}

/// ring is several times faster, but has only the usual key sizes and schemes.
fn sign_with_ring(key: &[u8], hash: Hash, padding: Padding, message: &[u8]) -> Option<Vec<u8>> {
    let encoding: &dyn signature::RsaEncoding = match (hash, padding) {
        (Hash::Sha256, Padding::Pkcs1) => &signature::RSA_PKCS1_SHA256,
        (Hash::Sha384, Padding::Pkcs1) => &signature::RSA_PKCS1_SHA384,
        (Hash::Sha512, Padding::Pkcs1) => &signature::RSA_PKCS1_SHA512,
        (Hash::Sha256, Padding::Pss(Some(32))) => &signature::RSA_PSS_SHA256,
        (Hash::Sha384, Padding::Pss(Some(48))) => &signature::RSA_PSS_SHA384,
        (Hash::Sha512, Padding::Pss(Some(64))) => &signature::RSA_PSS_SHA512,
        _ => return None,
    };
    let key = signature::RsaKeyPair::from_der(key).ok()?;
    let mut signed = vec![0; key.public().modulus_len()];
    key.sign(encoding, &SystemRandom::new(), message, &mut signed).ok().map(|()| signed)
}

fn private_key(der: &[u8]) -> Result<PrivateKey> {
    PrivateKey::from_pkcs1_der(bounded(der)?).map_err(invalid("private key"))
}

fn public_key(der: &[u8]) -> Result<PublicKey> {
    PublicKey::from_pkcs1_der(bounded(der)?).map_err(invalid("public key"))
}

fn bounded(der: &[u8]) -> Result<&[u8]> {
    check_limit("the size of the RSA key in bytes", der.len() as u64, MAX_KEY_BYTES).map(|()| der)
}
