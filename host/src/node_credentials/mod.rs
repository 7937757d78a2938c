//! A node's credentials, and the API servers at which it uses them.
//!
//! A node that joins with a token or a bootstrap kubeconfig requests, keeps and renews a certificate as a kubelet does. It is in
//! the `kubeconfig` of the node's data directory. With `--kubeconfig`, somebody else renews the certificate, and the node reads
//! it again.
//!
//! Such a node also keeps one key for good, which its Node names. With that key, a token gets the node's certificate again after
//! it has expired. No other host's token does.

mod files; // The kubeconfig and the key.
mod request; // Requests a certificate.
mod source; // The token or the kubeconfig that the user has given.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{anyhow, bail};
use kube::Client;
use naru_access::auth::pki::{self, ClientKey};
use naru_agent::ApiServers;
use naru_client::cluster;
use naru_clock::Clock;
use naru_files::twin::TwinError;
use naru_model::node_key;
use naru_terminal::output;
use parking_lot::Mutex;
use rustls::{SignatureScheme, client::ResolvesClientCert, pki_types::CertificateDer, sign::CertifiedKey};
use tokio::time::{Instant, timeout};

use crate::{join, options::CredentialOptions};
pub use files::twins;
use files::{LoadedKubeconfig, contents, key_file, kubeconfig_file, leaf, load, open_key, store};
use request::{request, user_of};
use source::CredentialSource;

/// The file in the node's data directory with the addresses of the API servers.
pub const SERVERS_FILE: &str = "api-servers";
/// Timeout for a whole renewal.
const RENEWAL_DEADLINE: Duration = Duration::from_mins(2);
/// Interval between checks of the kubeconfig, and of the certificate's validity.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The least time between two attempts at a renewal, and between two look-ups of the server's name.
const RETRY_AFTER: Duration = Duration::from_mins(1);
/// The least time between two renewals. A cluster may issue certificates that expire soon.
const RENEW_AFTER: Duration = Duration::from_hours(1);

/// The credentials of a node. New connections use the current certificate.
pub struct NodeCredentials {
    node: String,
    source: CredentialSource,
    /// The node's lasting key. `None` if somebody else provides the certificate.
    key: Option<ClientKey>,
    /// The file with the credentials in use.
    kubeconfig: PathBuf,
    /// `None` behind a load balancer with another certificate, since the node then does not trust the servers themselves.
    servers: Option<ApiServers>,
    current: Mutex<LoadedKubeconfig>,
    pub renewal_errors: Arc<AtomicU64>,
}

impl NodeCredentials {
    /// Opens the credentials of the node with the data directory `dir`. Requests a certificate if it needs one.
    pub async fn open(options: CredentialOptions, node: &str, dir: &Path) -> anyhow::Result<Arc<Self>> {
        let own = dir.join("kubeconfig");
        let (source, kubeconfig) = match (options.join, options.kubeconfig, options.bootstrap_kubeconfig) {
            (Some(url), ..) => {
                join::host_and_port(&url)?;
                (CredentialSource::Join { url, token: options.token }, own)
            }
            (_, Some(file), _) => (CredentialSource::Kubeconfig, file),
            (.., Some(file)) => (CredentialSource::BootstrapKubeconfig(file), own),
            _ => bail!("name the cluster with --join, --kubeconfig or --bootstrap-kubeconfig"),
        };
        let is_intact = matches!(source, CredentialSource::Kubeconfig)
            || match kubeconfig_file(&kubeconfig).open() {
                Ok(_) => true,
                Err(error @ TwinError::Damaged(_)) if source.can_bootstrap() => {
                    tracing::warn!(%error, "the node needs new credentials");
                    false
                }
                Err(error) => return Err(error.into()),
            };
        let is_usable = is_intact && source.is_usable(&kubeconfig, node).await?;
        let key = match source {
            CredentialSource::Kubeconfig => None,
            _ => Some(open_key(&key_file(dir), node)?),
        };
        if !is_usable {
            source.bootstrap(None, node, key.as_ref(), &kubeconfig).await?;
        }
        let current = load(&kubeconfig).await?;
        let named = address_of(&source.url(&current.config).await?).await;
        let servers = cluster::has_ca(&current.config, pki::CA_COMMON_NAME)
            .then(|| ApiServers::open(named, dir.join(SERVERS_FILE)));
        Ok(Arc::new(Self {
            node: node.into(),
            source,
            key,
            kubeconfig,
            servers,
            current: Mutex::new(current),
            renewal_errors: Arc::default(),
        }))
    }

    pub fn servers(&self) -> Option<ApiServers> {
        self.servers.clone()
    }

    /// The annotation by which the Node names this host's key.
    pub fn key_annotation(&self) -> Option<(String, String)> {
        self.key.as_ref().map(|key| (node_key::ANNOTATION.to_owned(), key.digest()))
    }

    /// The settings for a server that accepts connections now, or else for the one that the user has named.
    pub async fn config(&self) -> anyhow::Result<kube::Config> {
        if let Err(error) = self.reload().await {
            tracing::debug!(error = output::sentence(&error), "the node keeps its credentials");
        }
        let mut config = self.current().config;
        config.cluster_url = self.source.url(&config).await?;
        let named = self.resolve_server().await;
        if let Some(servers) = &self.servers
            && let Some(other) = servers.responding().await.filter(|address| Some(*address) != named)
        {
            config.cluster_url = format!("https://{other}").parse()?;
        }
        Ok(config)
    }

    /// Whether the node can get a certificate without having a valid one.
    pub fn can_bootstrap(&self) -> bool {
        self.source.can_bootstrap()
    }

    /// Replaces a certificate that the cluster rejects.
    pub async fn bootstrap(&self) -> anyhow::Result<()> {
        let url = self.config().await?.cluster_url;
        self.source.bootstrap(Some(url), &self.node, self.key.as_ref(), &self.kubeconfig).await?;
        self.reload().await
    }

    /// Renews the node's own certificate, and follows changes of the kubeconfig and of the server's address. Never returns.
    pub async fn keep_current(self: Arc<Self>) {
        let (mut renew_at, mut resolve_at, mut last_error) = (Instant::now(), Instant::now(), None);
        let mut jumps = 0;
        loop {
            // The last attempt may have been made with the wrong time.
            let clock = Clock::system().history();
            if std::mem::replace(&mut jumps, clock.jumps()) != clock.jumps() {
                renew_at = Instant::now();
            }
            // A clock that has just jumped may soon be set back, and the present certificate would then be the valid one.
            let is_settling = clock.settling() > 0
                && leaf(&*self).is_some_and(|certificate| !pki::is_not_yet_valid(&certificate));
            let error = self.reload().await.err().map(|error| output::sentence(&error));
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(error, "the node keeps its credentials");
            }
            last_error = error;
            if resolve_at <= Instant::now() {
                self.resolve_server().await;
                resolve_at = Instant::now() + RETRY_AFTER;
            }
            if renew_at <= Instant::now() && !is_settling && self.needs_renewal() {
                let renewed = timeout(RENEWAL_DEADLINE, self.renew()).await;
                let renewed = renewed.unwrap_or_else(|_| bail!("no response within {RENEWAL_DEADLINE:?}"));
                renew_at = Instant::now() + if renewed.is_ok() { RENEW_AFTER } else { RETRY_AFTER };
                if let Err(error) = renewed {
                    self.renewal_errors.fetch_add(1, Ordering::Relaxed);
                    let error = output::sentence(&error);
                    tracing::warn!(
                        error,
                        "the node's certificate is not renewed; the next attempt is in a minute"
                    );
                }
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    fn needs_renewal(&self) -> bool {
        let is_fresh = |certificate: CertificateDer<'_>| {
            pki::is_valid_for(&certificate, pki::RENEWAL_DAYS) && !pki::is_not_yet_valid(&certificate)
        };
        !matches!(self.source, CredentialSource::Kubeconfig) && !leaf(self).is_some_and(is_fresh)
    }

    /// Requests a certificate with the current one. If the cluster rejects that, bootstraps again.
    async fn renew(&self) -> anyhow::Result<()> {
        let mut config = self.config().await?;
        config.default_retry = false;
        let key = ClientKey::generate(&user_of(&self.node))?;
        match request(&Client::try_from(config.clone())?, &self.node, &key).await {
            Ok(identity) => store(&self.kubeconfig, &config, &self.node, &identity)?,
            Err(error) if is_unauthorized(&error) => return self.bootstrap().await,
            Err(error) => return Err(error),
        }
        self.reload().await
    }

    /// Loads the kubeconfig again if it has changed.
    async fn reload(&self) -> anyhow::Result<()> {
        let old = self.current();
        if contents(&self.kubeconfig, &old.config) == old.contents {
            return Ok(());
        }
        if self.key.is_some() {
            // Somebody may be writing the file, so it is not repaired before the next start.
            let fault =
                kubeconfig_file(&self.kubeconfig).verify().filter(|fault| fault.path == self.kubeconfig);
            fault.map_or(Ok(()), |fault| Err(anyhow!("{fault}")))?;
        }
        let new = load(&self.kubeconfig).await?;
        let tokens = [&old, &new].map(|cluster| serde_json::json!(cluster.config.auth_info)["token"].take());
        if new.config.root_cert != old.config.root_cert || tokens[0] != tokens[1] {
            let path = self.kubeconfig.display();
            tracing::warn!("{path} has another CA or token; restart the node to use it");
        }
        let has_new_certificate = leaf(&*new.certificate) != leaf(&*old.certificate);
        *self.current.lock() = new;
        self.resolve_server().await;
        if has_new_certificate {
            tracing::info!("the node has a new certificate");
            // A server identifies its client once per connection, and may have rejected the previous certificate.
            self.servers.iter().for_each(ApiServers::reconnect);
        }
        Ok(())
    }

    /// Looks up the server that the user has named, and makes sure that its address is among the servers.
    async fn resolve_server(&self) -> Option<SocketAddr> {
        let servers = self.servers.as_ref()?;
        let address = address_of(&self.source.url(&self.current().config).await.ok()?).await?;
        servers.set_first(address);
        Some(address)
    }

    fn current(&self) -> LoadedKubeconfig {
        self.current.lock().clone()
    }
}

impl std::fmt::Debug for NodeCredentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "the credentials in {}", self.kubeconfig.display())
    }
}

impl ResolvesClientCert for NodeCredentials {
    fn resolve(&self, ca_certs: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current.lock().certificate.resolve(ca_certs, schemes)
    }

    fn has_certs(&self) -> bool {
        self.current.lock().certificate.has_certs()
    }
}

async fn address_of(url: &http::Uri) -> Option<SocketAddr> {
    let host = url.host()?.trim_matches(['[', ']']);
    let found: Vec<_> = tokio::net::lookup_host((host, url.port_u16().unwrap_or(443))).await.ok()?.collect();
    // `localhost` has both families, and servers listen on IPv4 by default.
    found.iter().find(|address| address.is_ipv4()).or(found.first()).copied()
}

fn is_unauthorized(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 401)
}

#[cfg(test)]
mod tests {
    use naru_access::auth::{JoinToken, pki::Pki};
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    const URL: &str = "https://127.0.0.1:1";

    fn pki(dir: &Path) -> Pki {
        let _ = naru_trust::crypto_provider().install_default();
        Pki::open(&dir.join("pki"), &["localhost".into()]).unwrap()
    }

    /// Writes a kubeconfig with a new certificate of the node amber, and returns the certificate.
    fn write(file: &Path, pki: &Pki, url: &str) -> Option<CertificateDer<'static>> {
        let identity = pki.issue_node("amber").unwrap();
        std::fs::write(file, pki.kubeconfig(url, "amber", &identity)).unwrap();
        identity.to_rustls().unwrap().0.first().cloned()
    }

    #[tokio::test]
    async fn a_node_goes_on_with_its_own_certificate_only() {
        let dir = tempfile::tempdir().unwrap();
        let (pki, kubeconfig) = (pki(dir.path()), dir.path().join("kubeconfig"));
        let is_usable = async |token: Option<&str>, node: &str| {
            let source = CredentialSource::Join { url: URL.into(), token: token.map(str::to_owned) };
            source.is_usable(&kubeconfig, node).await.map_err(|error| error.to_string())
        };
        assert_eq!(is_usable(None, "amber").await, Ok(false), "there is none");
        for damaged in ["", "half a fi"] {
            std::fs::write(&kubeconfig, damaged).unwrap();
            assert_eq!(is_usable(None, "amber").await, Ok(false), "{damaged:?}");
        }

        let certificate = write(&kubeconfig, &pki, "https://127.0.0.1:2");
        let ca = CertificateDer::from_pem_slice(pki.ca().as_bytes()).unwrap();
        let ours = JoinToken::random(&ca).to_string();
        for token in [None, Some(&*ours), Some("an old one")] {
            assert_eq!(is_usable(token, "amber").await, Ok(true), "{token:?}");
        }
        let refused = is_usable(Some(&ours), "birch").await.unwrap_err();
        assert!(refused.contains("is of system:node:amber, not of the node birch"), "{refused}");
        let theirs = JoinToken::random(b"another").to_string();
        let refused = is_usable(Some(&theirs), "amber").await.unwrap_err();
        assert!(refused.contains("is for another cluster than the token"), "{refused}");

        // The address on the command line counts, not the stored one.
        let options = CredentialOptions { join: Some(URL.into()), ..CredentialOptions::default() };
        let credentials = NodeCredentials::open(options, "amber", dir.path()).await.unwrap();
        assert_eq!(credentials.config().await.unwrap().cluster_url, URL.parse::<http::Uri>().unwrap());
        assert_eq!(leaf(&*credentials), certificate);

        let bootstrap = dir.path().join("bootstrap");
        let source = CredentialSource::BootstrapKubeconfig(bootstrap.clone());
        assert!(source.is_usable(&kubeconfig, "amber").await.unwrap(), "the file is not needed");
        write(&bootstrap, &self::pki(&dir.path().join("other")), URL);
        assert!(!source.is_usable(&kubeconfig, "amber").await.unwrap(), "the server has a new CA");
    }

    #[tokio::test]
    async fn a_kubeconfig_is_read_again_unless_it_is_broken() {
        let dir = tempfile::tempdir().unwrap();
        let (pki, file) = (pki(dir.path()), dir.path().join("given"));
        let first = write(&file, &pki, URL);
        let options = CredentialOptions { kubeconfig: Some(file.clone()), ..CredentialOptions::default() };
        let credentials = NodeCredentials::open(options, "amber", dir.path()).await.unwrap();
        std::fs::write(&file, "half a fi").unwrap();
        credentials.reload().await.unwrap_err();
        assert_eq!(leaf(&*credentials), first);

        let second = write(&file, &pki, "https://127.0.0.1:2");
        credentials.reload().await.unwrap();
        assert_eq!(leaf(&*credentials), second);
        assert!(
            credentials.servers().unwrap().list([127, 0, 0, 1].into()).contains(&"127.0.0.1:2".to_owned())
        );
    }
}
