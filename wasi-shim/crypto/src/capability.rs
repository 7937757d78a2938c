//! The functions of the interface. Each turns its arguments into a [`Job`].

use std::sync::Arc;

use naru_crypto_algorithms::{CryptoError, Curve, Hash, aes, kdf, rsa};
use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use wasmtime::component::{ComponentNamedList, ComponentType, Lift, LinkerInstance, Lower};

use crate::job::{Job, JobQueue, Outcome};

/// The longest output of HKDF that is a short job. Its `info` is hashed again for each block.
const SHORT_HKDF_BYTES: u32 = 128;
/// The size of an RSA public key of 4,096 bits, with a margin.
const SHORT_PUBLIC_KEY_BYTES: usize = 540;

/// Digests, key derivation, AES, and public-key cryptography.
pub struct Crypto;

type Bytes = Vec<u8>;

#[derive(ComponentType, Lower)]
#[component(variant)]
enum GuestError {
    #[component(name = "failed")]
    Failed(String),
    #[component(name = "unsupported")]
    Unsupported(String),
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(variant)]
enum Padding {
    #[component(name = "pkcs1")]
    Pkcs1,
    #[component(name = "pss")]
    Pss(u16),
    #[component(name = "pss-any-salt")]
    PssAnySalt,
}

impl Capability for Crypto {
    type Container = JobQueue;
    type Instance = ();
    const IMPORTS: &[&str] = &["naru:crypto/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        let interface = &mut linkers.components.instance("naru:crypto/algorithms@0.1.0")?;
        link_hashes(interface)?;
        link_aes(interface)?;
        link_curves(interface)?;
        link_rsa(interface)
    }

    fn configure(context: &Arc<ContainerContext>) -> Result<JobQueue, SettingsError> {
        Ok(JobQueue::new(context))
    }

    fn instantiate(_: &Arc<JobQueue>, _: &Arc<Environment>) {}
}

impl From<CryptoError> for GuestError {
    fn from(error: CryptoError) -> Self {
        match error {
            CryptoError::Unsupported(_) | CryptoError::Limit { .. } => Self::Unsupported(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<Padding> for rsa::Padding {
    fn from(padding: Padding) -> Self {
        match padding {
            Padding::Pkcs1 => Self::Pkcs1,
            Padding::Pss(salt_bytes) => Self::Pss(Some(salt_bytes)),
            Padding::PssAnySalt => Self::Pss(None),
        }
    }
}

fn link_hashes(interface: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    define(interface, "digest-update", |(hash, state, data): (String, Bytes, Bytes)| {
        let hash: Hash = hash.parse()?;
        Ok(Job::new(state.len() + data.len(), move || hash.update(&state, &data)))
    })?;
    define(interface, "digest", |(hash, state, data): (String, Bytes, Bytes)| {
        let hash: Hash = hash.parse()?;
        Ok(Job::new(state.len() + data.len(), move || hash.finish(&state, &data)))
    })?;
    define(interface, "hmac", |(hash, key, data): (String, Bytes, Bytes)| {
        let hash: Hash = hash.parse()?;
        Ok(Job::new(key.len() + data.len(), move || hash.hmac(&key, &data)))
    })?;
    define(interface, "hkdf", |(hash, secret, salt, info, length): (String, Bytes, Bytes, Bytes, u32)| {
        let hash: Hash = hash.parse()?;
        let size = secret.len() + salt.len() + info.len();
        Ok(Job::new(size, move || kdf::hkdf(hash, &secret, &salt, &info, length))
            .long_if(length > SHORT_HKDF_BYTES))
    })?;
    define(
        interface,
        "pbkdf2",
        |(hash, password, salt, iterations, length): (String, Bytes, Bytes, u32, u32)| {
            let hash: Hash = hash.parse()?;
            let size = password.len() + salt.len();
            Ok(Job::sliced(size, move |checkpoint| {
                kdf::pbkdf2(hash, &password, &salt, iterations, length, checkpoint)
            }))
        },
    )?;
    define(interface, "scrypt", |(password, salt, n, r, p, length): (Bytes, Bytes, u32, u32, u32, u32)| {
        let scrypt = kdf::Scrypt::new(n, r, p)?;
        Ok(Job::new(password.len() + salt.len(), move || scrypt.derive(&password, &salt, length))
            .with_scratch(scrypt.memory_bytes()))
    })?;
    define(interface, "bcrypt", |(password, salt, cost): (Bytes, Bytes, u32)| {
        Ok(Job::new(password.len() + salt.len(), move || kdf::bcrypt(&password, &salt, cost)).long())
    })
}

fn link_aes(interface: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    define(interface, "aes-encrypt", |(mode, key, iv, data): (String, Bytes, Bytes, Bytes)| {
        let size = mode.len() + key.len() + iv.len() + data.len();
        Ok(Job::new(size, move || aes::encrypt(&mode, &key, &iv, data)))
    })?;
    define(interface, "aes-decrypt", |(mode, key, iv, data): (String, Bytes, Bytes, Bytes)| {
        let size = mode.len() + key.len() + iv.len() + data.len();
        Ok(Job::new(size, move || aes::decrypt(&mode, &key, &iv, data)))
    })?;
    define(interface, "gcm-seal", |(key, iv, associated, data): (Bytes, Bytes, Bytes, Bytes)| {
        let size = key.len() + iv.len() + associated.len() + data.len();
        Ok(Job::new(size, move || aes::seal(&key, &iv, &associated, data)))
    })?;
    define(interface, "gcm-open", |(key, iv, associated, data, tag): (Bytes, Bytes, Bytes, Bytes, Bytes)| {
        let size = key.len() + iv.len() + associated.len() + data.len() + tag.len();
        Ok(Job::new(size, move || aes::open(&key, &iv, &associated, data, &tag)))
    })
}

fn link_curves(interface: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    define(interface, "curve-generate", |(curve,): (String,)| {
        let curve: Curve = curve.parse()?;
        Ok(Job::new(0, move || curve.generate_secret()))
    })?;
    define(interface, "curve-public-point", |(curve, secret): (String, Bytes)| {
        let curve: Curve = curve.parse()?;
        Ok(Job::new(secret.len(), move || curve.public_point(&secret)).long_if(is_slow(curve)))
    })?;
    define(interface, "curve-check-point", |(curve, point): (String, Bytes)| {
        let curve: Curve = curve.parse()?;
        Ok(Job::new(point.len(), move || curve.check_point(&point)))
    })?;
    define(interface, "curve-sign", |(curve, secret, message): (String, Bytes, Bytes)| {
        let curve: Curve = curve.parse()?;
        Ok(Job::new(secret.len() + message.len(), move || curve.sign(&secret, &message))
            .long_if(is_slow(curve)))
    })?;
    define(
        interface,
        "curve-verify",
        |(curve, point, message, signature): (String, Bytes, Bytes, Bytes)| {
            let curve: Curve = curve.parse()?;
            let size = point.len() + message.len() + signature.len();
            Ok(Job::new(size, move || curve.verify(&point, &message, &signature)).long_if(is_slow(curve)))
        },
    )?;
    define(interface, "curve-agree", |(curve, secret, point): (String, Bytes, Bytes)| {
        let curve: Curve = curve.parse()?;
        Ok(Job::new(secret.len() + point.len(), move || curve.agree(&secret, &point)).long_if(is_slow(curve)))
    })
}

fn link_rsa(interface: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    define(interface, "rsa-generate", |(bits, exponent): (u32, u32)| {
        Ok(Job::new(0, move || rsa::generate(bits, exponent)).long())
    })?;
    define(interface, "rsa-sign", |(key, hash, padding, message): (Bytes, String, Padding, Bytes)| {
        let hash: Hash = hash.parse()?;
        Ok(Job::new(key.len() + message.len(), move || rsa::sign(&key, hash, padding.into(), &message))
            .long())
    })?;
    define(
        interface,
        "rsa-verify",
        |(key, hash, padding, message, signature): (Bytes, String, Padding, Bytes, Bytes)| {
            let hash: Hash = hash.parse()?;
            let is_long = key.len() > SHORT_PUBLIC_KEY_BYTES;
            let size = key.len() + message.len() + signature.len();
            Ok(Job::new(size, move || rsa::verify(&key, hash, padding.into(), &message, &signature))
                .long_if(is_long))
        },
    )?;
    define(interface, "rsa-encrypt", |(key, hash, label, data): (Bytes, String, Bytes, Bytes)| {
        let hash: Hash = hash.parse()?;
        let size = key.len() + label.len() + data.len();
        Ok(Job::new(size, move || rsa::encrypt(&key, hash, &label, &data)).long())
    })?;
    define(interface, "rsa-decrypt", |(key, hash, label, data): (Bytes, String, Bytes, Bytes)| {
        let hash: Hash = hash.parse()?;
        let size = key.len() + label.len() + data.len();
        Ok(Job::new(size, move || rsa::decrypt(&key, hash, &label, &data)).long())
    })
}

fn is_slow(curve: Curve) -> bool {
    matches!(curve, Curve::P384 | Curve::P521)
}

fn define<P, T>(
    interface: &mut LinkerInstance<'_, Guest>,
    name: &str,
    prepare: fn(P) -> Outcome<Job<T>>,
) -> wasmtime::Result<()>
where
    P: ComponentNamedList + Lift + 'static,
    T: Lower + 'static,
{
    interface.func_wrap_async(name, move |mut store, arguments: P| {
        Box::new(async move {
            let queue = store.data().environment().container_state::<Crypto>().clone();
            let outcome = match prepare(arguments) {
                Ok(job) => queue.run(store.data_mut(), job).await?,
                Err(error) => Err(error),
            };
            Ok((outcome.map_err(GuestError::from),))
        })
    })
}
