//! Walks the sources of an error: to find one by its type, or to put them into a message.

use std::{error::Error, io, iter::successors};

/// The error and its causes, outermost first. Includes errors that an [`io::Error`] wraps, which its `source` skips.
pub fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
        None => error.source(),
    })
}

/// The outermost of the [`causes`] that has the type `E`.
pub fn find_cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    causes(error).find_map(<dyn Error>::downcast_ref)
}

/// The message of the innermost cause. With HTTP clients, the outer ones only say that a request failed.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

/// The messages of the error and its causes on one line, without those that an outer message already includes.
pub fn with_sources(error: &(dyn Error + 'static)) -> String {
    let messages = causes(error).skip(1).map(ToString::to_string);
    messages.fold(
        error.to_string(),
        |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("the request failed")]
    struct RequestError(#[source] io::Error);

    #[derive(Debug, thiserror::Error)]
    #[error("bad certificate")]
    struct TlsError;

    #[test]
    fn a_cause_inside_io_errors_is_found_and_printed_once() {
        let error = RequestError(io::Error::other(io::Error::other(TlsError)));
        assert!(find_cause::<TlsError>(&error).is_some());
        assert_eq!(root_cause(&error), "bad certificate");
        assert_eq!(with_sources(&error), "the request failed: bad certificate");
    }
}
