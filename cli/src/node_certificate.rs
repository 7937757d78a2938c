//! The certificate of a node that has joined with a token: requested, kept and renewed as a kubelet does it.
//!
//! It is in the `kubeconfig` of the node's data directory. As long as it is valid, the node needs no token.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use k8s_openapi::{
    ByteString,
    api::{
        certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec},
        core::v1::Node,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Api, Client, api::PostParams, client::ConfigExt as _, runtime::wait::await_condition};
use naru_access::auth::{
    JoinToken, NODES,
    pki::{self, Identity},
};
use naru_model::condition;
use parking_lot::Mutex;
use rustls::{SignatureScheme, client::ResolvesClientCert, pki_types::CertificateDer, sign::CertifiedKey};

use crate::{
    cluster,
    join::{self, Invitation},
    output,
};

const SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Timeout for the cluster to issue a certificate.
const ISSUE_DEADLINE: Duration = Duration::from_mins(1);
/// Interval between expiry checks. A single sleep until the expiry would overrun on hosts that get suspended.
const CHECK_EVERY: Duration = Duration::from_hours(1);

/// A certificate that is replaced before it expires. New connections use the current one.
#[derive(Debug)]
pub struct NodeCertificate {
    node: String,
    /// The URL of the API server.
    url: String,
    kubeconfig: PathBuf,
    current: Mutex<Arc<dyn ResolvesClientCert>>,
}

impl NodeCertificate {
    /// Opens the certificate in the directory `dir`, or else gets one with the token. Also returns the settings with
    /// which the node connects to the API server at `url`.
    pub async fn open(
        url: &str,
        token: Option<&str>,
        node: &str,
        dir: &Path,
    ) -> anyhow::Result<(kube::Config, Arc<Self>)> {
        join::host_and_port(url)?;
        let url = url.trim_end_matches('/');
        let kubeconfig = dir.join("kubeconfig");
        if !is_usable(&kubeconfig, token, node).await? {
            let Some(token) = token else {
                bail!("{node} has no valid certificate yet: join with --token, from `naru token create`");
            };
            let invitation = Invitation::accept(url, token).await?;
            let client = Client::try_from(invitation.config()?)?;
            refuse_taken_name(&client, node).await?;
            let identity = request(&client, node).await?;
            store(&kubeconfig, url, &invitation.ca, node, &identity)?;
        }
        let (mut config, current) = load(&kubeconfig).await?;
        // The server may have moved, or the URL may name another server of the cluster.
        config.cluster_url = url.parse()?;
        let current = Mutex::new(current);
        Ok((config, Arc::new(Self { node: node.into(), url: url.into(), kubeconfig, current })))
    }

    /// Renews the certificate each time it is about to expire; never returns.
    pub async fn keep_renewed(self: Arc<Self>) {
        loop {
            let is_fresh = leaf(&*self.current())
                .is_some_and(|certificate| pki::is_valid_for(&certificate, pki::RENEWAL_DAYS));
            if !is_fresh && let Err(error) = self.renew().await {
                let error = output::sentence(&error);
                tracing::warn!(%error, "the node's certificate is not renewed; the next attempt is in an hour");
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    async fn renew(&self) -> anyhow::Result<()> {
        let (mut config, _) = load(&self.kubeconfig).await?;
        config.cluster_url = self.url.parse()?;
        let ca: String = config.root_cert.iter().flatten().map(|der| pki::to_pem(der)).collect();
        let identity = request(&Client::try_from(config)?, &self.node).await?;
        store(&self.kubeconfig, &self.url, &ca, &self.node, &identity)?;
        let (_, renewed) = load(&self.kubeconfig).await?;
        *self.current.lock() = renewed;
        tracing::info!("the node's certificate was renewed");
        Ok(())
    }

    fn current(&self) -> Arc<dyn ResolvesClientCert> {
        self.current.lock().clone()
    }
}

impl ResolvesClientCert for NodeCertificate {
    fn resolve(&self, ca_certs: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current().resolve(ca_certs, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Whether the node can keep using the certificate in `kubeconfig`.
///
/// # Errors
/// If the file belongs to another node or cluster.
async fn is_usable(kubeconfig: &Path, token: Option<&str>, node: &str) -> anyhow::Result<bool> {
    if !kubeconfig.exists() {
        return Ok(false);
    }
    let (config, current) = load(kubeconfig).await?;
    let path = kubeconfig.display();
    let certificate = leaf(&*current).with_context(|| format!("{path} has no client certificate"))?;
    let (user, _) = pki::subject(&certificate).unwrap_or_default();
    if user != user_of(node) {
        bail!("{path} is of {user}, not of the node {node}: choose another directory with --data-dir");
    }
    // A token that cannot be read does not matter here: it is not needed.
    let token = token.and_then(|token| token.parse::<JoinToken>().ok());
    if token.is_some_and(|token| !config.root_cert.iter().flatten().any(|ca| token.is_of(ca))) {
        bail!("{path} is for another cluster than the token: choose another directory with --data-dir");
    }
    Ok(pki::is_valid_for(&certificate, 0))
}

fn user_of(node: &str) -> String {
    format!("system:node:{node}")
}

/// The settings in a kubeconfig, and its certificate in the form that TLS connections use.
async fn load(kubeconfig: &Path) -> anyhow::Result<(kube::Config, Arc<dyn ResolvesClientCert>)> {
    let unusable = || format!("cannot use {}", kubeconfig.display());
    let config = cluster::client_config(cluster::read(kubeconfig)?).await.with_context(unusable)?;
    let tls = config.rustls_client_config().with_context(unusable)?;
    Ok((config, tls.client_auth_cert_resolver))
}

fn store(kubeconfig: &Path, url: &str, ca: &str, node: &str, identity: &Identity) -> anyhow::Result<()> {
    let text = pki::kubeconfig(url, ca, &user_of(node), identity);
    Ok(pki::write_file(kubeconfig, &text, 0o600)?)
}

fn leaf(certificate: &dyn ResolvesClientCert) -> Option<CertificateDer<'static>> {
    certificate.resolve(&[], &[])?.cert.first().cloned()
}

/// Refuses the name of a node that is Ready, as `kubeadm join` does: with one name, two agents would run the same pods.
async fn refuse_taken_name(client: &Client, node: &str) -> anyhow::Result<()> {
    let found = Api::<Node>::all(client.clone()).get_opt(node).await.context("cannot join as a node")?;
    let status = found.and_then(|node| node.status);
    if status.is_some_and(|status| condition::is_true(status.conditions.as_ref(), "Ready")) {
        bail!(
            "the cluster has a node {node} already, and it is Ready: choose another name with --name, or delete that node"
        );
    }
    Ok(())
}

/// Requests a client certificate for the node, and waits until the cluster has issued it.
async fn request(client: &Client, node: &str) -> anyhow::Result<Identity> {
    let (key, request) = pki::request(&user_of(node), NODES)?;
    let request = CertificateSigningRequest {
        metadata: ObjectMeta { generate_name: Some("node-csr-".into()), ..ObjectMeta::default() },
        spec: CertificateSigningRequestSpec {
            request: ByteString(request.into_bytes()),
            signer_name: SIGNER.into(),
            usages: Some(["digital signature", "client auth"].map(str::to_owned).into()),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    };
    let requests = Api::<CertificateSigningRequest>::all(client.clone());
    let created = requests.create(&PostParams::default(), &request).await;
    let name =
        created.context("cannot request a certificate for the node")?.metadata.name.unwrap_or_default();
    let is_decided = |request: Option<&CertificateSigningRequest>| {
        request.is_none_or(|request| outcome(request).is_some())
    };
    let deciding = await_condition(requests, &name, is_decided);
    let Ok(decided) = tokio::time::timeout(ISSUE_DEADLINE, deciding).await else {
        bail!("the cluster has not issued the certificate of the request {name} within {ISSUE_DEADLINE:?}");
    };
    let decided = decided.with_context(|| format!("cannot watch the certificate request {name}"))?;
    let outcome = decided.as_ref().and_then(outcome).unwrap_or_else(|| Err("it was deleted".into()));
    let certificate = outcome.map_err(|why| anyhow!("the certificate request {name} has failed: {why}"))?;
    Ok(Identity { certificate, key })
}

/// The issued certificate as PEM, or why it was not issued. `None` while the request is pending.
fn outcome(request: &CertificateSigningRequest) -> Option<Result<String, String>> {
    let status = request.status.as_ref()?;
    if let Some(certificate) = status.certificate.as_ref().filter(|certificate| !certificate.0.is_empty()) {
        return Some(Ok(String::from_utf8_lossy(&certificate.0).into_owned()));
    }
    let mut conditions = status.conditions.iter().flatten();
    let refused = conditions.find(|condition| matches!(&*condition.type_, "Denied" | "Failed"))?;
    Some(Err(refused.message.clone().unwrap_or_else(|| refused.type_.clone())))
}

#[cfg(test)]
mod tests {
    use naru_access::auth::pki::Pki;
    use rustls::pki_types::pem::PemObject as _;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_node_goes_on_with_its_own_certificate_only() {
        let _ = naru_trust::crypto_provider().install_default();
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = dir.path().join("kubeconfig");
        assert!(!is_usable(&kubeconfig, None, "amber").await.unwrap(), "there is none");

        let pki = Pki::open(&dir.path().join("pki"), &["localhost".into()]).unwrap();
        let identity = pki.issue_node("amber").unwrap();
        store(&kubeconfig, "https://10.0.0.1:6443", pki.ca(), "amber", &identity).unwrap();
        let ca = CertificateDer::from_pem_slice(pki.ca().as_bytes()).unwrap();
        let ours = JoinToken::random(&ca).to_string();
        for token in [None, Some(&*ours), Some("an old one")] {
            assert!(is_usable(&kubeconfig, token, "amber").await.unwrap(), "{token:?}");
        }
        let rejection = async |token: &str, node: &str| {
            let refused = is_usable(&kubeconfig, Some(token), node).await;
            refused.expect_err("refused").to_string()
        };
        assert!(rejection(&ours, "birch").await.contains("is of system:node:amber, not of the node birch"));
        let theirs = JoinToken::random(b"another").to_string();
        assert!(rejection(&theirs, "amber").await.contains("is for another cluster than the token"));

        // The address on the command line counts, not the stored one.
        let url = "https://10.0.0.2:6443";
        let (config, certificate) = NodeCertificate::open(url, None, "amber", dir.path()).await.unwrap();
        assert_eq!(config.cluster_url.host(), Some("10.0.0.2"));
        assert_eq!(leaf(&*certificate), identity.to_rustls().unwrap().0.first().cloned());
    }

    #[test]
    fn a_request_is_decided_when_it_has_a_certificate_or_is_refused() {
        let check = |status: serde_json::Value, expected: Option<Result<&str, &str>>| {
            let request = json!({ "spec": { "request": "", "signerName": SIGNER }, "status": status });
            let found = outcome(&serde_json::from_value(request).unwrap());
            let expected = expected.map(|outcome| outcome.map(str::to_owned).map_err(str::to_owned));
            assert_eq!(found, expected);
        };
        check(json!(null), None);
        check(json!({ "conditions": [{ "type": "Approved", "status": "True" }] }), None);
        check(json!({ "certificate": ByteString(b"PEM".to_vec()) }), Some(Ok("PEM")));
        let denied = json!({ "type": "Denied", "status": "True", "message": "who is that?" });
        check(json!({ "conditions": [denied] }), Some(Err("who is that?")));
    }
}
