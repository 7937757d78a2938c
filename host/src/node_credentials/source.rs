//! Decides whether a node's stored credentials can be used, and gets new ones without them.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use kube::Client;
use naru_access::auth::{
    JoinToken,
    pki::{self, ClientKey},
};
use naru_terminal::output;

use super::{
    files::{LoadedKubeconfig, leaf, load, read_config, store},
    request::{refuse_taken_name, request, user_of},
};
use crate::{distribution, join::Invitation};

/// Where a node gets its credentials.
pub enum CredentialSource {
    /// The user's kubeconfig has them.
    Kubeconfig,
    /// The node requests them from the server at `url`. It needs no token while it has a valid certificate.
    Join { url: String, token: Option<String> },
    /// The node requests them with this kubeconfig.
    BootstrapKubeconfig(PathBuf),
}

impl CredentialSource {
    pub fn can_bootstrap(&self) -> bool {
        !matches!(self, Self::Kubeconfig | Self::Join { token: None, .. })
    }

    /// The server that the user has named. It may have moved since the node stored `own`, its kubeconfig.
    pub async fn url(&self, own: &kube::Config) -> anyhow::Result<http::Uri> {
        Ok(match self {
            Self::Kubeconfig => own.cluster_url.clone(),
            Self::Join { url, .. } => url.parse()?,
            Self::BootstrapKubeconfig(file) => {
                read_config(file).await.as_ref().unwrap_or(own).cluster_url.clone()
            }
        })
    }

    /// Whether the node can start with the credentials in `kubeconfig`. A certificate that is not valid yet is left to
    /// the cluster to judge, because this host's clock may be behind.
    ///
    /// # Errors
    /// If the file belongs to another node or cluster.
    pub async fn is_usable(&self, kubeconfig: &Path, node: &str) -> anyhow::Result<bool> {
        if matches!(self, Self::Kubeconfig) {
            return Ok(true);
        }
        if !kubeconfig.exists() {
            return Ok(false);
        }
        let LoadedKubeconfig { config, certificate, .. } = match load(kubeconfig).await {
            Ok(loaded) => loaded,
            Err(error) => {
                tracing::warn!(error = output::sentence(&error), "the node needs new credentials");
                return Ok(false);
            }
        };
        let path = kubeconfig.display();
        let certificate = leaf(&*certificate).with_context(|| format!("{path} has no client certificate"))?;
        let (user, _) = pki::subject(&certificate).unwrap_or_default();
        if user != user_of(node) {
            bail!("{path} is of {user}, not of the node {node}: choose another directory with --data-dir");
        }
        let is_of_other_ca = match self {
            // A token that cannot be read does not matter here: it is not needed.
            Self::Join { token: Some(token), .. } => {
                let token = token.parse::<JoinToken>().ok();
                if token.is_some_and(|token| !config.root_cert.iter().flatten().any(|ca| token.is_of(ca))) {
                    bail!(
                        "{path} is for another cluster than the token: choose another directory with --data-dir"
                    );
                }
                false
            }
            // The server on this host has made a new CA.
            Self::BootstrapKubeconfig(file) => {
                read_config(file).await.is_ok_and(|bootstrap| bootstrap.root_cert != config.root_cert)
            }
            _ => false,
        };
        Ok(!is_of_other_ca && pki::is_valid_for(&certificate, 0))
    }

    /// Requests a certificate without the node's own, and stores it in `kubeconfig`. `server` replaces the one that the
    /// user has named.
    pub async fn bootstrap(
        &self,
        server: Option<http::Uri>,
        node: &str,
        key: Option<&ClientKey>,
        kubeconfig: &Path,
    ) -> anyhow::Result<()> {
        let (config, key) = match (self, key) {
            (Self::Join { url, token: Some(token) }, Some(key)) => {
                let url = server.map_or_else(|| url.clone(), |server| server.to_string());
                let config = Invitation::accept(&url, token).await?.config()?;
                if !kubeconfig.exists() {
                    refuse_taken_name(&Client::try_from(config.clone())?, node).await?;
                }
                (config, key)
            }
            (Self::BootstrapKubeconfig(file), Some(key)) => {
                let mut config = read_config(file).await?;
                config.cluster_url = server.unwrap_or(config.cluster_url);
                (config, key)
            }
            _ => bail!("{node} has no valid certificate: join with --token, from `naru token create`"),
        };
        let client = Client::try_from(config.clone())?;
        // Another cluster would keep the request, and might issue a node's certificate that nobody uses.
        let other = distribution::find_other(&config, &client).await;
        if let Some(other) = other.context("cannot request a certificate for the node")? {
            bail!(other);
        }
        let identity = request(&client, node, key).await?;
        store(kubeconfig, &config, node, &identity)
    }
}
