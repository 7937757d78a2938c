//! The entry point for `tests/fuzz`.

use std::fmt::Debug;

use naru_guest_store_client::wire::{decode, encode};
use serde::{Serialize, de::DeserializeOwned};

use crate::{Error, Request, Response};

/// Decodes `input` as the payload of a request, and of a response. Returns whether it is either, within the limits.
///
/// # Panics
/// If a message changes when it is encoded and decoded again.
pub fn key_value_message(input: &[u8]) -> bool {
    fn decoded<T: Serialize + DeserializeOwned + PartialEq + Debug>(input: &[u8]) -> Option<T> {
        let message = decode::<T>(input)?;
        assert_eq!(decode::<T>(&encode(&message)).as_ref(), Some(&message));
        Some(message)
    }
    let is_request = decoded::<Request>(input).is_some_and(|request| request.check().is_ok());
    decoded::<Result<Response, Error>>(input).is_some() || is_request
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyPage, Operation};

    #[test]
    fn damaged_messages_cause_no_panic() {
        let request = |operation| encode(&Request { store: "a".into(), operation });
        let response = |response: Result<Response, Error>| encode(&response);
        for valid in [
            request(Operation::Set(vec![("é".into(), "v".into())])),
            request(Operation::CompareAndSwap {
                key: "k".into(),
                expected: Some("".into()),
                value: "v".into(),
            }),
            response(Ok(Response::Values(vec![None, Some("v".into())]))),
            response(Ok(Response::Keys(KeyPage { keys: vec!["a".into()], cursor: Some("a".into()) }))),
            response(Err(Error::QuotaExceeded("full".into()))),
        ] {
            assert!(key_value_message(&valid));
            for input in naru_test_needs::mutations(&valid) {
                key_value_message(&input);
            }
        }
    }
}
