//! Tells the sender of an upload whose fault a failure is, and whether to try again.

use http::StatusCode;
use naru_project::UnfitHost;

use crate::application::{
    api::Overtaken,
    retry::{is_transient, status_code},
};

pub fn of(error: &anyhow::Error) -> StatusCode {
    match status_code(error) {
        _ if error.is::<UnfitHost>() => StatusCode::INTERNAL_SERVER_ERROR,
        _ if error.is::<Overtaken>() => StatusCode::CONFLICT,
        _ if is_transient(error) => StatusCode::SERVICE_UNAVAILABLE,
        Some(401 | 403) => StatusCode::FORBIDDEN,
        Some(409) => StatusCode::CONFLICT,
        _ => StatusCode::UNPROCESSABLE_ENTITY,
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use kube::core::Status;

    use super::*;

    #[test]
    fn only_a_fault_of_the_upload_is_unprocessable() {
        let refusal = |code| anyhow!(kube::Error::Api(Status::default().with_code(code).boxed()));
        for (error, expected) in [
            (anyhow!("no Node.js").context(UnfitHost), 500),
            (refusal(504), 503),
            (refusal(403), 403),
            (refusal(409), 409),
            (anyhow!(Overtaken(String::new())), 409),
            (refusal(422), 422),
            (anyhow!("its handler throws"), 422),
        ] {
            assert_eq!(of(&error.context("cannot deploy")), expected);
        }
    }
}
