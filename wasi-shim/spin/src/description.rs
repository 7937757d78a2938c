//! Has an application read by another process, because a few lines of a manifest can take hours of CPU time.
//!
//! A request is a line of JSON, followed by the manifest's text. A response is a `Result` in JSON.
//!
//! Invariant: a manifest may have taken over that process. Its response costs bounded time and memory, and says nothing
//! that a manifest could not.

use std::{collections::BTreeMap, io};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    application::Application,
    error::ManifestError,
    locked::{FileContent, LockedApplication, MAX_COMPONENTS, MAX_TRIGGERS},
    trigger_settings::MAX_SETTING,
};

/// The most [`entries`] of a response. A file has five, and an image can have 100,000 files.
const MAX_ENTRIES: usize = 600_000;
/// The most characters of an error.
const MAX_ERROR: usize = 2000;
/// The estimated memory of an entry beyond its text, in bytes.
const ENTRY_BYTES: usize = 128;
/// The memory that a router can take for one byte of a route, in bytes.
const ROUTE_BYTES: usize = 64;

/// The unparsed description of an application.
pub struct Description {
    /// A locked application, or `spin.toml`.
    pub text: String,
    /// For `spin.toml`, the digests of the image's files, by paths such as `assets/a.txt`.
    pub digests: Option<BTreeMap<String, String>>,
}

#[derive(Serialize, Deserialize)]
enum Query {
    Application { env: Vec<(String, String)> },
    Files,
}

/// The index of a component, a path in its guest, whether the content is inline, and the content in base64 or its digest.
type EncodedFile = (usize, String, bool, String);

impl Description {
    /// Parses the description in this process. Its time has no useful bound, so this is not for nodes.
    pub fn parse(&self) -> Result<LockedApplication, ManifestError> {
        let Some(digests) = &self.digests else { return LockedApplication::from_json(&self.text) };
        let digests = digests.iter().map(|(path, digest)| (path.as_str(), digest.as_str()));
        LockedApplication::from_manifest(&self.text, &digests.collect())
    }

    /// The application for a container with this environment, and the bytes of memory that a node keeps of it.
    /// `send` passes a request to [`respond`].
    pub fn application(
        &self,
        env: Vec<(String, String)>,
        send: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>,
    ) -> Result<(Application, u64), ManifestError> {
        let (application, size) = decode::<Application>(send(&self.request(&Query::Application { env })))?;
        let routes = || {
            let http = application.triggers.iter().flat_map(|triggers| &triggers.http);
            http.filter_map(|trigger| trigger.route.as_ref()).map(String::len)
        };
        let triggers = application.triggers.as_ref();
        let triggers = triggers
            .map_or(0, |triggers| triggers.http.len() + triggers.messages.len() + triggers.crons.len());
        // A route is joined to the application's base.
        let has_long_route = routes().any(|length| length > 2 * MAX_SETTING + 1);
        if application.components.len() > MAX_COMPONENTS || triggers > MAX_TRIGGERS || has_long_route {
            return Err(malformed());
        }
        // The runtime and the worker have a copy each.
        let kept = 2 * size + ROUTE_BYTES * routes().sum::<usize>();
        Ok((application, kept as u64))
    }

    /// As [`LockedApplication::files`], with `send` as for [`Self::application`]. The caller must check paths and digests.
    ///
    /// The request has no environment. So the result depends only on the image, and containers of all namespaces can share it.
    pub fn files(
        &self,
        send: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>,
    ) -> Result<Vec<(usize, String, FileContent)>, ManifestError> {
        let (files, _) = decode::<Vec<EncodedFile>>(send(&self.request(&Query::Files)))?;
        let mut decoded = Vec::new();
        for (index, path, is_inline, content) in files {
            let content = if is_inline {
                FileContent::Inline(STANDARD_NO_PAD.decode(content).map_err(|_| malformed())?)
            } else {
                FileContent::Digest(content)
            };
            decoded.push((index, path, content));
        }
        Ok(decoded)
    }

    fn request(&self, query: &Query) -> Vec<u8> {
        let mut request = serde_json::to_vec(&(query, &self.digests)).expect("all keys are strings");
        request.push(b'\n');
        request.extend_from_slice(self.text.as_bytes());
        request
    }
}

/// Handles a request of a [`Description`]. To be called in a process with limits.
pub fn respond(request: &[u8]) -> Vec<u8> {
    match parse_request(request) {
        Some((Query::Application { env }, description)) => {
            encode(description.parse().and_then(|locked| locked.resolve(&env)))
        }
        Some((Query::Files, description)) => {
            encode(description.parse().and_then(|locked| encoded_files(&locked)))
        }
        None => encode::<()>(Err(ManifestError("the request to read its Spin manifest is malformed".into()))),
    }
}

fn parse_request(request: &[u8]) -> Option<(Query, Description)> {
    let (head, text) = std::str::from_utf8(request).ok()?.split_once('\n')?;
    let (query, digests) = serde_json::from_str(head).ok()?;
    Some((query, Description { text: text.to_owned(), digests }))
}

fn encoded_files(locked: &LockedApplication) -> Result<Vec<EncodedFile>, ManifestError> {
    let mut files = Vec::new();
    for file in locked.files() {
        files.push(match file? {
            (index, path, FileContent::Digest(digest)) => (index, path.to_owned(), false, digest),
            (index, path, FileContent::Inline(bytes)) => {
                (index, path.to_owned(), true, STANDARD_NO_PAD.encode(bytes))
            }
        });
    }
    Ok(files)
}

fn encode<T: Serialize>(result: Result<T, ManifestError>) -> Vec<u8> {
    serde_json::to_vec(&result.map_err(|error| error.0)).expect("all keys are strings")
}

/// The value of a response, and the bytes of memory that it takes by estimate.
fn decode<T: DeserializeOwned>(response: io::Result<Vec<u8>>) -> Result<(T, usize), ManifestError> {
    let response = response.map_err(|error| ManifestError(error.to_string()))?;
    let entries = entries(&response);
    if entries > MAX_ENTRIES {
        return Err(ManifestError("its Spin application has too many entries".into()));
    }
    // The parser's error could quote a variable.
    let result: Result<T, String> = serde_json::from_slice(&response).map_err(|_| malformed())?;
    let value = result.map_err(|error| ManifestError(format!("{error:.MAX_ERROR$}")))?;
    Ok((value, response.len() + ENTRY_BYTES * entries))
}

fn malformed() -> ManifestError {
    ManifestError("the process that reads its Spin manifest has sent a malformed response".into())
}

/// The number of elements and members in a JSON text, where an empty array or object counts as one.
fn entries(json: &[u8]) -> usize {
    let (mut count, mut is_in_string, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_in_string,
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' | b',' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn locked(variable: &str) -> Description {
        let component = json!({
            "id": "a",
            "source": {"digest": "sha256:a"},
            "config": {"a": "{{ a }}"},
            "metadata": {"allowed_outbound_hosts": ["https://a.example"]},
            "files": [{"path": "small", "inline": "eA=="}, {"path": "large", "digest": "sha256:b"}],
        });
        let locked = json!({
            "variables": {"a": {"default": variable}},
            "triggers": [{"trigger_type": "http", "trigger_config": {"route": "/...", "component": "a"}}],
            "components": [component],
        });
        Description { text: format!("{locked:#}"), digests: None }
    }

    fn honest(request: &[u8]) -> io::Result<Vec<u8>> {
        Ok(respond(request))
    }

    #[test]
    fn an_application_and_its_files_arrive_as_they_were_read() {
        let (description, env) = (locked(""), vec![("A".to_owned(), "one\n\"two\"".to_owned())]);
        let expected = description.parse().unwrap().resolve(&env).unwrap();
        let (application, _) = description.application(env, honest).unwrap();
        assert_eq!(application.triggers, expected.triggers);
        assert_eq!(application.components[0].settings, expected.components[0].settings);
        let files = [
            (0, "small".to_owned(), FileContent::Inline(b"x".to_vec())),
            (0, "large".to_owned(), FileContent::Digest("sha256:b".into())),
        ];
        assert_eq!(description.files(honest).unwrap(), files);
    }

    #[test]
    fn both_copies_of_a_variable_count_and_its_commas_are_only_text() {
        let kept = |value: String| locked("").application(vec![("A".into(), value)], honest).unwrap().1;
        assert_eq!(kept(",".repeat(MAX_ENTRIES)) - kept(String::new()), 2 * MAX_ENTRIES as u64);
        assert_eq!(entries(br#"["\\",{"\",[":1}]"#), 3);
    }

    #[test]
    fn a_hostile_response_is_refused_with_a_short_error() {
        let with_routes = |count: usize, route: &str| {
            let http = vec![json!({"route": route, "target": {"Component": "a"}}); count];
            let triggers = json!({"info": "", "http": http, "messages": [], "crons": []});
            json!({"Ok": {"name": "", "components": [], "triggers": triggers, "restricted_variables": []}})
        };
        let read =
            |response: &Value| locked("").application(Vec::new(), |_| Ok(response.to_string().into_bytes()));
        assert!(read(&with_routes(MAX_TRIGGERS, "/")).is_ok());
        for (response, expected) in [
            (json!({"Ok": "hunter2"}), "malformed"),
            (with_routes(MAX_TRIGGERS + 1, "/"), "malformed"),
            (with_routes(1, &"/".repeat(3 * MAX_SETTING)), "malformed"),
            (json!({"Ok": vec![0; MAX_ENTRIES]}), "too many entries"),
            (json!({"Err": "x".repeat(2 * MAX_ERROR)}), "xxx"),
        ] {
            let error = read(&response).unwrap_err().to_string();
            assert!(
                error.contains(expected) && error.len() <= MAX_ERROR && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
