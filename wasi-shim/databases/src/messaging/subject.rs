//! Subjects, and the patterns of subscriptions.
//!
//! Specification: <https://docs.nats.io/nats-concepts/subjects>

use watermelon_proto::Subject;

use crate::DatabaseError;

/// The longest subject, in bytes. A server closes the connection after a command of more than 4 KiB, which has two.
const MAX_SUBJECT: usize = 2000;

/// A subject to which a message can be sent.
pub fn literal(text: &str) -> Result<Subject, DatabaseError> {
    if text.contains(['*', '>']) {
        return Err(DatabaseError::Server(format!("the subject \"{text:.200}\" has a wildcard")));
    }
    pattern(text)
}

/// Parses a list such as `orders.*, users.>`.
pub fn patterns(list: &str) -> Result<Vec<Subject>, DatabaseError> {
    list.split(',').map(str::trim).filter(|text| !text.is_empty()).map(pattern).collect()
}

fn pattern(text: &str) -> Result<Subject, DatabaseError> {
    let subject = (text.len() <= MAX_SUBJECT).then(|| text.parse::<Subject>().ok()).flatten();
    subject.ok_or_else(|| {
        DatabaseError::Server(format!(
            "the subject \"{text:.200}\" is invalid: expected words with dots between them, in up to {MAX_SUBJECT} bytes"
        ))
    })
}

/// `*` matches one word, and a final `>` one or more.
pub fn matches(pattern: &str, subject: &str) -> bool {
    let mut words = subject.split('.');
    for expected in pattern.split('.') {
        match words.next() {
            Some(_) if expected == ">" => return true,
            Some(word) if expected == "*" || expected == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_whole_words() {
        let matching = |pattern| ["a", "a.b", "a.bc", "a.b.c"].map(|subject| matches(pattern, subject));
        assert_eq!(matching("a.b"), [false, true, false, false]);
        assert_eq!(matching("a.*"), [false, true, true, false]);
        assert_eq!(matching("a.>"), [false, true, true, true]);
    }

    #[test]
    fn a_subject_cannot_carry_a_command() {
        for text in ["", "a b", "a\r\nPING", "a..b", "a.*", &"a".repeat(MAX_SUBJECT + 1)] {
            assert!(literal(text).is_err(), "{text}");
        }
    }
}
