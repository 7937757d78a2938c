//! The few functions for DER that the certificate libraries lack.
//!
//! Specification: <https://www.itu.int/rec/T-REC-X.690>

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{KeyPair, SigningKey as _};

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

/// Encodes a DER element: tag, length, and the concatenated `parts` as content.
pub fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut bytes = vec![tag];
    match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => bytes.push(short),
        _ => {
            let len = content.len().to_be_bytes();
            let digits: Vec<u8> = len.into_iter().skip_while(|byte| *byte == 0).collect();
            bytes.push(0x80 | digits.len() as u8);
            bytes.extend_from_slice(&digits);
        }
    }
    bytes.extend_from_slice(&content);
    bytes
}

/// Splits off the first DER element of `bytes`. Returns its content and the remaining bytes.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (_tag, rest) = bytes.split_first()?;
    let (first, rest) = rest.split_first()?;
    let (len, rest) = match first {
        short if *short < 0x80 => (usize::from(*short), rest),
        long => {
            let (digits, rest) = rest.split_at_checked(usize::from(long & 0x7f))?;
            let len = digits
                .iter()
                .try_fold(0_usize, |len, digit| Some(len.checked_mul(256)? + usize::from(*digit)))?;
            (len, rest)
        }
    };
    rest.split_at_checked(len)
}

/// Replaces `old` by `new` in a certificate or signing request, and signs the result with `key`. `old` must
/// occur once, and `key` must be of the same type as the key of the first signature.
pub fn signed_anew(signed: &[u8], old: &[u8], new: &[u8], key: &KeyPair) -> Result<Vec<u8>, String> {
    let unreadable = || "the certificate cannot be read".to_owned();
    let (content, _) = split(signed).ok_or_else(unreadable)?;
    let (body, rest) = split(content).ok_or_else(unreadable)?;
    let (_, signature) = split(rest).ok_or_else(unreadable)?;
    let algorithm = &rest[..rest.len() - signature.len()];
    let at = memchr::memmem::find(body, old).ok_or_else(unreadable)?;
    let body = element(SEQUENCE, &[&body[..at], new, &body[at + old.len()..]]);
    let signature = key.sign(&body).map_err(|error| error.to_string())?;
    let signature = element(BIT_STRING, &[&[0], &signature]);
    Ok(element(SEQUENCE, &[&body, algorithm, &signature]))
}

/// Encodes as PEM: `-----BEGIN LABEL-----` and so on.
pub fn to_pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}
