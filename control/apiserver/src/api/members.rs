//! The members of the control plane over HTTP: `/naru/v1/members`.
//!
//! `POST` with `{"name": "birch", "address": "10.0.0.2:6443"}` adds a member, and responds with its id and the files
//! that all members share, including the CA key. `DELETE /naru/v1/members/NAME` removes one, and
//! `GET /naru/v1/members/NAME/removable` only checks that the others have its images.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::{Method, Response, StatusCode};
use k8s_openapi::api::core::v1::Secret;
use naru_access::auth::{JoinAttempt, User, bootstrap_secret_key};
use naru_apimachinery::ApiClient;
use naru_model::ApiError;
use naru_store::{Entry, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    body::Body,
    exchange::Exchange,
    form,
    responses::{json_response, success},
};
use crate::images::ImageLibrary;

const MAX_NAME: usize = 253;
/// The file in a cluster's data directory with its network mode.
pub const NETWORK_FILE: &str = "network";

/// A host that wants to become a member.
#[derive(Debug, Serialize, Deserialize)]
pub struct Candidate {
    /// The member's name: unique in the cluster, and formed like a host name.
    pub name: String,
    /// The address at which other members reach the candidate: `10.0.0.2:6443`.
    pub address: String,
    /// The network mode chosen for the joining member. It must match the cluster's.
    pub network: Option<String>,
    /// Lets the host retry with a token that is limited to one member.
    #[serde(default)]
    pub attempt: JoinAttempt,
}

/// The keys and settings that a new member needs.
#[derive(Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// The new member's id, for [`naru_store::Store::prepare_join`].
    pub id: u64,
    /// Contents in base64, by path below the data directory.
    pub files: BTreeMap<String, String>,
}

/// Handles a request for `/naru/v1/members` or, with a `name`, for one member.
pub async fn handle(exchange: Exchange<'_>, name: Option<&str>) -> Result<Response<Body>, ApiError> {
    let state = exchange.state.clone();
    let store = state.registry.store();
    match (&exchange.parts.method, name) {
        (&Method::GET, None) => {
            let members = store.all_members().await;
            Ok(json_response(StatusCode::OK, form::to_bytes(&json!({ "items": members }))))
        }
        (&Method::POST, None) => {
            let body = exchange.body.read().await?;
            let candidate: Candidate =
                serde_json::from_slice(&body).map_err(|error| ApiError::BadRequest(error.to_string()))?;
            check(&candidate)?;
            let files = state.backup.shared_files().map_err(|error| ApiError::Internal(error.to_string()))?;
            if let Some(network) = files.get(NETWORK_FILE) {
                check_network(candidate.network.as_deref(), String::from_utf8_lossy(network).trim())?;
            }
            let id = add(&state.registry.client("system:apiserver"), &exchange.user, &candidate).await?;
            tracing::info!(
                name = candidate.name,
                address = candidate.address,
                "a member joins the control plane"
            );
            let files = files.into_iter().map(|(path, content)| (path, BASE64.encode(content))).collect();
            Ok(json_response(StatusCode::CREATED, form::to_bytes(&Welcome { id, files })))
        }
        (&Method::GET, Some(path)) => {
            let name = path.strip_suffix("/removable").ok_or(ApiError::MethodNotAllowed)?;
            check_images(&state.images, name).await?;
            Ok(json_response(StatusCode::OK, success(json!({ "name": name, "kind": "members" }))))
        }
        (&Method::DELETE, Some(name)) => {
            check_images(&state.images, name).await?;
            store.remove_member(name).await?;
            tracing::info!(name, "a member was removed from the control plane");
            Ok(json_response(StatusCode::OK, success(json!({ "name": name, "kind": "members" }))))
        }
        _ => Err(ApiError::MethodNotAllowed),
    }
}

async fn check_images(images: &ImageLibrary, leaving: &str) -> Result<(), ApiError> {
    let Some(image) = images.only_at(leaving).await else { return Ok(()) };
    Err(ApiError::BadRequest(format!(
        "only {leaving} has the content of the image {image} so far; try again when the others have copied it, or remove the image"
    )))
}

/// Adds a member, and returns its id. A token for one member is used up first, so that only one of two hosts gets the
/// keys.
async fn add(client: &ApiClient, user: &User, candidate: &Candidate) -> Result<u64, ApiError> {
    let unused = match use_up_token(client, user, candidate).await {
        // Another host was faster, as the token now says.
        Err(ApiError::Conflict { .. }) => use_up_token(client, user, candidate).await?,
        used => used?,
    };
    let added = client.store().add_member(&candidate.name, &candidate.address).await;
    if let (Err(StoreError::Refused(_)), Some(unused)) = (&added, unused)
        && let Err(error) = client.update(&unused).await
    {
        tracing::warn!(%error, "the token of a refused member stays used up");
    }
    Ok(added?)
}

/// Records the candidate in the Secret of the user's token, if the token is for one member. Returns the Secret that
/// would undo this.
async fn use_up_token(
    client: &ApiClient,
    user: &User,
    candidate: &Candidate,
) -> Result<Option<Secret>, ApiError> {
    let Some(key) = bootstrap_secret_key(user) else { return Ok(None) };
    let decode =
        |entry: Arc<Entry>| entry.typed::<Secret>().map_err(|error| ApiError::Internal(error.to_string()));
    client.store().read_index().await?;
    let secret = decode(client.store().snapshot().get(&key).ok_or(ApiError::Unauthorized)?)?;
    let used = candidate.attempt.use_up(&secret, &candidate.name);
    let used = used.map_err(|error| ApiError::Forbidden(error.to_string()))?;
    let Some(used) = used else { return Ok(None) };
    // Fails by its resourceVersion if another host was faster.
    let written = decode(client.update(&used).await?)?;
    Ok(Some(Secret { metadata: written.metadata.clone(), ..Secret::clone(&secret) }))
}

fn check(candidate: &Candidate) -> Result<(), ApiError> {
    let is_letter =
        |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "-.".contains(letter);
    if candidate.name.is_empty() || candidate.name.len() > MAX_NAME || !candidate.name.chars().all(is_letter)
    {
        return Err(ApiError::BadRequest(format!(
            "{:?} is no name for a member: it must consist of lower-case letters, digits, '-' and '.'",
            candidate.name
        )));
    }
    let address = candidate.address.parse::<std::net::SocketAddr>();
    if address.is_ok_and(|address| {
        !address.ip().is_loopback() && !address.ip().is_unspecified() && address.port() > 0
    }) {
        return Ok(());
    }
    Err(ApiError::BadRequest(format!(
        "other hosts do not reach {}; the new member needs --listen with an address that they reach",
        candidate.address
    )))
}

fn check_network(wanted: Option<&str>, network: &str) -> Result<(), ApiError> {
    match wanted {
        Some(wanted) if wanted != network => Err(ApiError::BadRequest(format!(
            "the cluster has the network mode {network:?}, not {wanted:?}; join without --network"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_has_a_name_and_an_address_for_others() {
        let is_good = |name: &str, address: &str| {
            let attempt = JoinAttempt::default();
            check(&Candidate { name: name.into(), address: address.into(), network: None, attempt }).is_ok()
        };
        assert!(is_good("birch", "10.0.0.2:6443") && is_good("node-2.example", "[fd00::2]:6443"));
        assert!(
            !is_good("", "10.0.0.2:6443")
                && !is_good("Birch", "10.0.0.2:6443")
                && !is_good("a/b", "10.0.0.2:6443")
        );
        assert!(
            !is_good("birch", "127.0.0.1:6443")
                && !is_good("birch", "0.0.0.0:6443")
                && !is_good("birch", "birch:6443")
        );
    }
}
