//! Limits and hostile input. The probes in `tests/projects/probes` compare the results with workerd's.

use std::{cell::Cell, rc::Rc};

use crate::{
    CryptoError, Curve, Hash, aes,
    kdf::{self, Scrypt},
    rsa::{self, Padding},
};

const HASHES: [Hash; 6] = [Hash::Md5, Hash::Sha1, Hash::Sha224, Hash::Sha256, Hash::Sha384, Hash::Sha512];
const CURVES: [Curve; 5] = [Curve::P256, Curve::P384, Curve::P521, Curve::Ed25519, Curve::X25519];

fn pbkdf2(iterations: u32, length: u32, checkpoint: kdf::Checkpoint) -> Result<String, CryptoError> {
    kdf::pbkdf2(Hash::Sha256, b"word", b"salt", iterations, length, checkpoint).map(hex::encode)
}

#[test]
fn a_cancelled_pbkdf2_gives_no_key_and_does_not_affect_the_next() {
    let calls = Rc::new(Cell::new(0));
    let counted = calls.clone();
    let stop_at_third = Box::new(move || counted.replace(counted.get() + 1) < 2);
    assert_eq!(pbkdf2(100_000, 8, stop_at_third), Err(CryptoError::Cancelled));
    assert_eq!(calls.get(), 3);
    assert_eq!(pbkdf2(10_000, 8, Box::new(|| true)).unwrap(), "17726a48edb64183");
}

#[test]
fn excessive_costs_are_refused() {
    let errors = [
        pbkdf2(1_000_000_000, 32, Box::new(|| false)).err(),
        pbkdf2(1_000_000, 16_000, Box::new(|| false)).err(),
        pbkdf2(1, u32::MAX, Box::new(|| false)).err(),
        Scrypt::new(1 << 30, 8, 1).err(),
        Scrypt::new(2, u32::MAX, u32::MAX).err(),
        kdf::bcrypt(b"word\0", &[0; 16], 31).err(),
        rsa::generate(1 << 16, 65537).err(),
    ];
    for error in errors {
        assert!(matches!(error, Some(CryptoError::Limit { .. })), "{error:?}");
    }
    assert_eq!(rsa::generate(2048, 4), Err(CryptoError::Invalid("public exponent")));
    assert_eq!(Scrypt::new(1 << 17, 8, 1).unwrap().memory_bytes() >> 20, 128);
}

#[test]
fn a_digest_resumes_from_its_state() {
    for hash in HASHES {
        let state = hash.update(&[], &[1; 130]).unwrap();
        assert_eq!(hash.finish(&state, &[1; 70]).unwrap(), hash.finish(&[], &[1; 200]).unwrap());
        assert!(hash.finish(&vec![0xff; state.len()], b"").is_err());
    }
}

#[test]
fn gcm_refuses_an_empty_or_changed_tag() {
    let sealed = aes::seal(&[1; 16], &[2; 12], b"", b"text".to_vec()).unwrap();
    let (data, tag) = sealed.split_at(4);
    let opens =
        |tag| aes::open(&[1; 16], &[2; 12], b"", data.to_vec(), tag).is_ok_and(|text| text == b"text");
    assert_eq!([tag, &tag[..4], &tag[..3], &[], &tag[1..]].map(opens), [true, true, false, false, false]);
}

#[test]
fn malformed_arguments_do_not_panic() {
    let key = rsa::generate(1024, 65537).unwrap();
    for length in [0, 1, 8, 15, 16, 17, 32, 66, 128, 129] {
        for bytes in [vec![0; length], vec![0xff; length]] {
            for mode in ["CBC", "CTR", "ECB", "KW"] {
                for (key, iv) in [(&bytes[..], &[0; 16][..]), (&[0; 16], &bytes), (&[0; 16], &[0xff; 16])] {
                    _ = aes::encrypt(mode, key, iv, bytes.clone());
                    _ = aes::decrypt(mode, key, iv, bytes.clone());
                    assert!(aes::open(key, iv, &[], bytes.clone(), &bytes).is_err());
                }
            }
            for curve in CURVES {
                _ = (curve.sign(&[1; 32], &bytes), curve.agree(&bytes, &bytes), curve.check_point(&bytes));
                assert_ne!(curve.verify(&bytes, &bytes, &bytes), Ok(true));
            }
            _ = kdf::bcrypt(&bytes, &[0; 16], 4);
            assert!(rsa::decrypt(&key, Hash::Sha512, &[], &bytes).is_err());
        }
    }
    assert!(rsa::sign(&key, Hash::Sha512, Padding::Pss(Some(u16::MAX)), b"").is_err());
}
