//! Reads the status of CertificateSigningRequests.

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;

/// A request was denied, or its signer has failed. Has the message of that condition, or else its type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CertificateRequestError(String);

/// The issued certificate as PEM, or why it was not issued. `None` while the request is pending.
pub fn certificate_outcome(
    request: &CertificateSigningRequest,
) -> Option<Result<String, CertificateRequestError>> {
    let status = request.status.as_ref()?;
    if let Some(certificate) = status.certificate.as_ref().filter(|certificate| !certificate.0.is_empty()) {
        return Some(Ok(String::from_utf8_lossy(&certificate.0).into_owned()));
    }
    let mut conditions = status.conditions.iter().flatten();
    let refused = conditions.find(|condition| matches!(&*condition.type_, "Denied" | "Failed"))?;
    Some(Err(CertificateRequestError(refused.message.clone().unwrap_or_else(|| refused.type_.clone()))))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_is_decided_when_it_has_a_certificate_or_is_refused() {
        let check = |status: serde_json::Value, expected: Option<Result<&str, &str>>| {
            let request = json!({ "spec": { "request": "", "signerName": "a/b" }, "status": status });
            let found = certificate_outcome(&serde_json::from_value(request).unwrap());
            let expected = expected.map(|outcome| outcome.map(str::to_owned).map_err(str::to_owned));
            assert_eq!(found.map(|outcome| outcome.map_err(|error| error.to_string())), expected);
        };
        check(json!(null), None);
        check(json!({ "conditions": [{ "type": "Approved", "status": "True" }] }), None);
        check(json!({ "certificate": ByteString(b"PEM".to_vec()) }), Some(Ok("PEM")));
        let denied = json!({ "type": "Denied", "status": "True", "message": "who is that?" });
        check(json!({ "conditions": [denied] }), Some(Err("who is that?")));
    }
}
