//! The error of all algorithms.

/// Why an operation failed. It never contains a guest's data.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CryptoError {
    /// Names the argument, such as `key`.
    #[error("the {0} is invalid")]
    Invalid(&'static str),
    /// It has no reason, which would help an attacker (RFC 8017, section 7.1.2).
    #[error("decryption failed: the key or the data is wrong")]
    Decryption,
    #[error("Naru does not support {0}")]
    Unsupported(&'static str),
    #[error("{parameter} is {value}, but Naru allows at most {limit}: choose a lower value")]
    Limit { parameter: &'static str, value: u64, limit: u64 },
    #[error("the operation needs {} MiB, more than the memory limit leaves: raise that limit", .bytes.div_ceil(1 << 20))]
    OutOfMemory { bytes: u64 },
    #[error("the operation was cancelled")]
    Cancelled,
}

pub type Result<T = Vec<u8>> = std::result::Result<T, CryptoError>;

pub fn check_limit(parameter: &'static str, value: u64, limit: u64) -> Result<()> {
    if value > limit { Err(CryptoError::Limit { parameter, value, limit }) } else { Ok(()) }
}

/// For `map_err`: replaces a library's error with [`CryptoError::Invalid`].
pub fn invalid<E>(argument: &'static str) -> impl Fn(E) -> CryptoError {
    move |_| CryptoError::Invalid(argument)
}
