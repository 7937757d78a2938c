//! `/statusz` and `/flagz`: facts about this server, and its flags.
//! <https://kubernetes.io/docs/reference/instrumentation/zpages/>
//!
//! People get text. Programs that request the exact type of a page get an object.

use std::{collections::BTreeMap, fmt::Write as _};

use http::{Response, StatusCode};
use k8s_openapi::jiff::Timestamp;
use naru_model::{ApiError, version};
use serde_json::{Value, json};

use super::{
    body::Body,
    form,
    responses::{PLAIN, json_response, text_response},
};

/// The z-pages: diagnostic endpoints about the server itself.
pub const PAGES: &[&str] =
    &["/flagz", "/healthz", "/livez", "/metrics", "/metrics/slis", "/readyz", "/statusz", "/version"];

const SERVER: &str = "kube-apiserver";
const WARNING: &str = "Warning: This endpoint is not meant to be machine parseable, has no formatting compatibility \
                       guarantees and is for debugging purposes only.";
const VERSIONS: &[&str] = &["v1beta1", "v1alpha1"];

/// Start time and flags of this process.
pub struct ProcessInfo {
    began: Timestamp,
    /// All flags by name, with their values or defaults.
    flags: BTreeMap<String, String>,
}

impl ProcessInfo {
    pub fn new(flags: BTreeMap<String, String>) -> Self {
        Self { began: Timestamp::now(), flags }
    }

    pub fn statusz(&self, accept: &str) -> Result<Response<Body>, ApiError> {
        let seconds = Timestamp::now().as_second() - self.began.as_second();
        let binary = version::git_version();
        let binary = binary.trim_start_matches('v');
        let emulated = format!("1.{}", version::MINOR);
        let text = || {
            format!(
                "Started: {}\nUp: {} hr {:02} min {:02} sec\nBinary version: {binary}\nEmulation version: {emulated}\n\
                 Paths: {}\n",
                self.began.strftime("%a %b %e %H:%M:%S UTC %Y"),
                seconds / 3600,
                seconds / 60 % 60,
                seconds % 60,
                PAGES.join(" "),
            )
        };
        let object = || {
            json!({
                "startTime": self.began.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
                "uptimeSeconds": seconds,
                "binaryVersion": binary,
                "emulationVersion": emulated,
                "paths": PAGES,
            })
        };
        page(accept, "Statusz", "statusz", text, object)
    }

    pub fn flagz(&self, accept: &str) -> Result<Response<Body>, ApiError> {
        let text = || {
            self.flags.iter().fold(String::new(), |mut text, (name, value)| {
                let _ = writeln!(text, "{name}={value}");
                text
            })
        };
        page(accept, "Flagz", "flags", text, || json!({ "flags": self.flags }))
    }
}

/// Responds in the first format of `accept` that the page has.
fn page(
    accept: &str,
    kind: &str,
    title: &str,
    text: impl Fn() -> String,
    object: impl Fn() -> Value,
) -> Result<Response<Body>, ApiError> {
    let accept = if accept.is_empty() { "*/*" } else { accept };
    for clause in form::by_preference(accept) {
        let mut parts = clause.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default();
        if matches!(media_type, "text/plain" | "text/*" | "*/*") {
            let text = format!("\n{SERVER} {title}\n{WARNING}\n\n{}", text());
            return Ok(text_response(StatusCode::OK, PLAIN, text));
        }
        let parameters: BTreeMap<&str, &str> = parts.filter_map(|part| part.split_once('=')).collect();
        let parameter = |name| parameters.get(name).copied().unwrap_or_default();
        let version = VERSIONS.iter().find(|version| **version == parameter("v"));
        if media_type == "application/json"
            && let Some(version) = version
            && (parameter("g"), parameter("as")) == ("config.k8s.io", kind)
        {
            let mut object = object();
            object["kind"] = kind.into();
            object["apiVersion"] = format!("config.k8s.io/{version}").into();
            object["metadata"] = json!({ "name": SERVER });
            return Ok(json_response(StatusCode::OK, form::to_bytes(&object)));
        }
    }
    Err(ApiError::NotAcceptable(format!(
        "only the following media types are accepted: text/plain, \
         application/json;v={};g=config.k8s.io;as={kind}",
        VERSIONS[0]
    )))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    async fn body(response: Result<Response<Body>, ApiError>) -> String {
        let bytes = response.expect("a page").into_body().collect().await.expect("a body").to_bytes();
        String::from_utf8(bytes.to_vec()).expect("text")
    }

    #[tokio::test]
    async fn flagz_and_statusz_are_text_unless_their_json_type_is_accepted() {
        let run = ProcessInfo::new([("listen".to_owned(), "127.0.0.1:6443".to_owned())].into());
        for accept in ["", "application/json, */*", "text/plain; charset=utf-8"] {
            let flags = body(run.flagz(accept)).await;
            assert!(flags.starts_with("\nkube-apiserver flags\nWarning: "), "{flags}");
            assert!(flags.ends_with("\n\nlisten=127.0.0.1:6443\n"), "{flags}");
        }
        let status = body(run.statusz("*/*")).await;
        assert!(
            status.contains("\nUp: 0 hr 00 min 0") && status.contains("\nEmulation version: 1.37\n"),
            "{status}"
        );
        let object: Value = serde_json::from_str(
            &body(run.statusz("application/json;v=v1beta1;g=config.k8s.io;as=Statusz")).await,
        )
        .expect("JSON");
        assert_eq!(
            (&object["kind"], &object["apiVersion"]),
            (&json!("Statusz"), &json!("config.k8s.io/v1beta1"))
        );
        assert_eq!(object["metadata"]["name"], "kube-apiserver");
        for other in ["application/json", "application/json;v=v1beta1;g=config.k8s.io;as=Flagz", "text/html"]
        {
            assert!(matches!(run.statusz(other), Err(ApiError::NotAcceptable(_))), "{other}");
        }
    }
}
