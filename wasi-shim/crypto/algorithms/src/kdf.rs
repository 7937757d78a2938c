//! Key derivation and password hashes. All lengths are in bytes.

use std::cell::RefCell;

use hmac::{
    Hmac, KeyInit,
    digest::{FixedOutput, InvalidLength, Key, Output, OutputSizeUser, Update, common::KeySizeUser},
};

use crate::{
    error::{CryptoError, Result, check_limit, invalid},
    hash::Hash,
};

/// Django's default is below 2 million.
const MAX_PBKDF2_ITERATIONS: u64 = 10_000_000;
/// The maximum of N × r × p: four times OWASP's recommendation. scrypt and bcrypt cannot be interrupted, so their limits
/// are about two seconds.
const MAX_SCRYPT_COST: u64 = 1 << 22;
const MAX_SCRYPT_BLOCKS: u64 = 1024;
const MAX_BCRYPT_COST: u64 = 15;
/// The maximum length of a salt and of a derived key. The work grows with their product.
const MAX_BYTES: u64 = 16 << 10;
/// The bytes that PBKDF2 hashes between two calls of its [`Checkpoint`], in about 2 ms.
const CHECKPOINT_BYTES: usize = 64 << 10;

/// Called during a long computation, which it may delay. Returns whether to continue.
pub type Checkpoint = Box<dyn FnMut() -> bool>;

/// Parameters of scrypt (RFC 7914) that are within the limits.
#[derive(Clone, Copy)]
pub struct Scrypt(scrypt::Params);

impl Scrypt {
    pub fn new(cost: u32, block_size: u32, parallelism: u32) -> Result<Self> {
        if cost < 2 || !cost.is_power_of_two() {
            return Err(CryptoError::Invalid("parameter N of scrypt"));
        }
        let blocks = u64::from(block_size) * u64::from(parallelism);
        check_limit("scrypt's r × p", blocks, MAX_SCRYPT_BLOCKS)?;
        check_limit("scrypt's N × r × p", u64::from(cost) * blocks, MAX_SCRYPT_COST)?;
        let params = scrypt::Params::new(cost.ilog2() as u8, block_size, parallelism);
        params.map(Self).map_err(invalid("parameter r or p of scrypt"))
    }

    /// The memory that [`Scrypt::derive`] allocates.
    pub fn memory_bytes(self) -> u64 {
        128 * u64::from(self.0.r()) * (self.0.n() + u64::from(self.0.p()) + 1)
    }

    pub fn derive(self, password: &[u8], salt: &[u8], length: u32) -> Result {
        let mut key = key_buffer(salt, length)?;
        if length > 0 {
            scrypt::scrypt(password, salt, &self.0, &mut key).map_err(invalid("length"))?;
        }
        Ok(key)
    }
}

/// The 24 bytes of a bcrypt hash, for a salt of 16. `password` includes its final zero, and only its first 72 bytes count.
pub fn bcrypt(password: &[u8], salt: &[u8], cost: u32) -> Result {
    check_limit("bcrypt's cost", cost.into(), MAX_BCRYPT_COST)?;
    if cost < 4 || password.is_empty() {
        return Err(CryptoError::Invalid("cost or the password of bcrypt"));
    }
    let salt = salt.try_into().map_err(invalid("salt"))?;
    Ok(bcrypt::bcrypt(cost, salt, &password[..password.len().min(72)]).to_vec())
}

/// HKDF (RFC 5869).
pub fn hkdf(hash: Hash, secret: &[u8], salt: &[u8], info: &[u8], length: u32) -> Result {
    let mut key = key_buffer(info, length)?;
    with_hash!(hash, D => hkdf::Hkdf::<D>::new(Some(salt), secret).expand(info, &mut key))
        .map_err(invalid("length"))?;
    Ok(key)
}

/// PBKDF2 with HMAC (RFC 8018).
pub fn pbkdf2(
    hash: Hash,
    password: &[u8],
    salt: &[u8],
    iterations: u32,
    length: u32,
    checkpoint: Checkpoint,
) -> Result {
    if iterations == 0 {
        return Err(CryptoError::Invalid("iteration count"));
    }
    let mut key = key_buffer(salt, length)?;
    let blocks = key.len().div_ceil(hash.size()).max(1) as u64;
    check_limit("PBKDF2's iteration count", iterations.into(), MAX_PBKDF2_ITERATIONS / blocks)?;
    PROGRESS.set(Some((checkpoint, 0)));
    let result =
        with_hash!(hash, D => pbkdf2::pbkdf2::<Interruptible<Hmac<D>>>(password, salt, iterations, &mut key));
    if PROGRESS.take().is_none() {
        return Err(CryptoError::Cancelled);
    }
    result.map(|()| key).map_err(invalid("password"))
}

fn key_buffer(salt: &[u8], length: u32) -> Result {
    check_limit("the length of the salt or info", salt.len() as u64, MAX_BYTES)?;
    check_limit("the length of the derived key", length.into(), MAX_BYTES)?;
    Ok(vec![0; length as usize])
}

thread_local! {
    /// The running PBKDF2's checkpoint, and the bytes since its last call. `None` once it is cancelled. The library makes
    /// the MAC from the password alone, so this cannot be a field.
    static PROGRESS: RefCell<Option<(Checkpoint, usize)>> = const { RefCell::new(None) };
}

/// A MAC that calls the checkpoint. After a cancellation it computes nothing, so the library's loop ends quickly.
#[derive(Clone)]
struct Interruptible<M>(M);

impl<M: KeySizeUser> KeySizeUser for Interruptible<M> {
    type KeySize = M::KeySize;
}

impl<M: OutputSizeUser> OutputSizeUser for Interruptible<M> {
    type OutputSize = M::OutputSize;
}

impl<M: KeyInit> KeyInit for Interruptible<M> {
    fn new(key: &Key<Self>) -> Self {
        Self(M::new(key))
    }

    fn new_from_slice(key: &[u8]) -> std::result::Result<Self, InvalidLength> {
        M::new_from_slice(key).map(Self)
    }
}

impl<M: Update> Update for Interruptible<M> {
    fn update(&mut self, data: &[u8]) {
        PROGRESS.with_borrow_mut(|progress| {
            let Some((checkpoint, bytes)) = progress else { return };
            self.0.update(data);
            *bytes += data.len();
            if *bytes >= CHECKPOINT_BYTES {
                *bytes = 0;
                if !checkpoint() {
                    *progress = None;
                }
            }
        });
    }
}

impl<M: FixedOutput> FixedOutput for Interruptible<M> {
    fn finalize_into(self, output: &mut Output<Self>) {
        if PROGRESS.with_borrow(Option::is_some) {
            self.0.finalize_into(output);
        }
    }
}
