//! The entry point for `tests/fuzz`.

use crate::wire::{decode_reply, decode_request, encode_reply, encode_request};

/// Decodes `input` as the payload of a request, and of a reply. Returns whether it is either, within the limits.
///
/// # Panics
/// If a message changes when it is encoded and decoded again.
pub fn data_message(input: &[u8]) -> bool {
    let request = decode_request(input).filter(|request| request.check().is_ok());
    if let Some(request) = &request {
        assert_eq!(decode_request(&encode_request(request)).as_ref(), Some(request));
    }
    let reply = decode_reply(input);
    if let Some(reply) = &reply {
        assert_eq!(decode_reply(&encode_reply(reply)).as_ref(), Some(reply));
    }
    request.is_some() || reply.is_some()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        Error, MAX_MESSAGE_BYTES, Payload, Request, Response,
        blobs::{BlobOperation, BlobResponse},
        databases::{DatabaseResponse, Page},
        queues::{Message, QueueOperation},
    };

    fn delete(objects: Vec<String>) -> Request {
        Request::Blob("a".into(), BlobOperation::Delete { container: "b".into(), objects })
    }

    #[test]
    fn damaged_messages_cause_no_panic() {
        let send = QueueOperation::Send {
            message: Message::default(),
            delay: Duration::from_secs(1),
            idempotency_key: None,
        };
        let pages = vec![Page { number: 1, data: vec![7; 3].into() }];
        for valid in [
            encode_request(&delete(vec!["é".into()])),
            encode_request(&Request::Queue("a".into(), send)),
            encode_reply(&Ok(Response::Database(DatabaseResponse::Pages(pages)))),
            encode_reply(&Err(Error::QuotaExceeded("full".into()))),
        ] {
            assert!(data_message(&valid));
            for input in naru_test_needs::mutations(&valid) {
                data_message(&input);
            }
        }
    }

    #[test]
    fn lists_and_replies_have_bounds() {
        assert_eq!(decode_request(&encode_request(&delete(vec![String::new(); 5000]))), None);
        let chunk = BlobResponse::Chunk(Payload::from(vec![0; MAX_MESSAGE_BYTES]));
        let reply = decode_reply(&encode_reply(&Ok(Response::Blob(chunk))));
        assert!(matches!(reply, Some(Err(Error::Invalid(_)))), "{reply:?}");
    }
}
