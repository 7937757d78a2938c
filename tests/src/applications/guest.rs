//! The client of a guest that runs scripts.

use std::net::IpAddr;

use crate::{DEADLINE, eventually};

/// A running guest, or one route of it.
#[derive(Clone)]
pub struct Guest {
    /// `IP:PORT`.
    pub address: String,
    path: String,
    headers: Vec<(String, String)>,
    client: reqwest::Client,
}

impl Guest {
    pub fn at(address: &str) -> Self {
        Self::at_with_source(address, None)
    }

    /// As [`Self::at`], for a client that connects from the address `source`.
    pub fn at_with_source(address: &str, source: Option<IpAddr>) -> Self {
        let client = reqwest::Client::builder().timeout(2 * DEADLINE).pool_max_idle_per_host(0).no_proxy();
        // Loading the host's root certificates is slow.
        let client = client.tls_certs_only([]).redirect(reqwest::redirect::Policy::none());
        let client = client.local_address(source).build().expect("an HTTP client");
        Self { address: address.into(), path: "/".into(), headers: Vec::new(), client }
    }

    /// The same guest at another path.
    pub fn path(&self, path: &str) -> Self {
        Self { path: path.into(), ..self.clone() }
    }

    /// The same guest, with a further header in each request.
    pub fn header(&self, name: &str, value: &str) -> Self {
        let mut guest = self.clone();
        guest.headers.push((name.into(), value.into()));
        guest
    }

    /// Posts a script. With an empty one, the request is a GET.
    pub async fn send(&self, script: &str) -> reqwest::Result<reqwest::Response> {
        let url = format!("http://{}{}", self.address, self.path);
        let request = if script.is_empty() {
            self.client.get(url)
        } else {
            self.client.post(url).body(script.to_owned())
        };
        self.headers.iter().fold(request, |request, (name, value)| request.header(name, value)).send().await
    }

    /// Runs a script. The error is `STATUS BODY` for any status but 200, or the client's error.
    pub async fn try_call(&self, script: &str) -> Result<String, String> {
        let response = self.send(script).await.map_err(|error| format!("{error:?}"))?;
        let status = response.status().as_u16();
        let body = response.text().await.map_err(|error| format!("{error:?}"))?;
        if status == 200 { Ok(body) } else { Err(format!("{status} {body}")) }
    }

    /// Runs a script, and returns its results, a line each.
    pub async fn call(&self, script: &str) -> String {
        self.try_call(script).await.unwrap_or_else(|error| panic!("{} {script:?}: {error}", self.path))
    }

    /// Runs commands in one request, and compares each result with its pattern, in which `*` matches any text.
    pub async fn check(&self, steps: &[(&str, &str)]) {
        let response = self.call(&steps.iter().map(|step| step.0).collect::<Vec<_>>().join("\n")).await;
        assert_eq!(response.split('\n').count(), steps.len(), "{response}");
        let mismatches: Vec<String> = std::iter::zip(steps, response.split('\n'))
            .filter(|((_, pattern), result)| !is_match(result, pattern))
            .map(|((command, pattern), result)| {
                format!("{command}\n  returned {result}\n  expected {pattern}")
            })
            .collect();
        assert!(mismatches.is_empty(), "at {}:\n{}", self.path, mismatches.join("\n"));
    }

    /// Repeats a script until the response matches, such as while a new Service is not yet known.
    pub async fn eventually(&self, script: &str, pattern: &str) {
        eventually(&format!("{} {script:?} returns {pattern:?}", self.path), async || {
            let response = self.try_call(script).await?;
            if is_match(&response, pattern) { Ok(()) } else { Err(response) }
        })
        .await;
    }
}

/// Asserts that a text matches a pattern, in which `*` matches any text.
#[track_caller]
pub fn assert_matches(text: &str, pattern: &str) {
    assert!(is_match(text, pattern), "{text:?} does not match {pattern:?}");
}

/// Whether the text matches the pattern, in which `*` stands for any text.
pub fn is_match(text: &str, pattern: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return text == pattern };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(text) = text.strip_prefix(prefix).and_then(|text| text.strip_suffix(suffix)) else {
        return false;
    };
    middle.split('*').try_fold(text, |text, literal| Some(text.split_once(literal)?.1)).is_some()
}
