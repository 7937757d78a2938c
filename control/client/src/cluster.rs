//! Finds the cluster that a command works with, as kubectl does, and connects to it.

use std::{
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail};
use http::{Request, Response, Uri};
use http_body_util::BodyExt as _;
use kube::{
    client::ConfigExt as _,
    config::{KubeConfigOptions, Kubeconfig},
};
use naru_access::auth::pki::CA_COMMON_NAME;
use serde::de::DeserializeOwned;
use tower::ServiceExt as _;

use crate::failover::{Payload, Servers, members};

/// The default data directory, `~/.naru`.
pub fn default_data_dir() -> anyhow::Result<PathBuf> {
    let home = std::env::var_os("HOME").context("HOME is not set; choose a directory with --data-dir")?;
    Ok(PathBuf::from(home).join(".naru"))
}

/// The data directory of the systemd services.
const SYSTEM_DATA_DIR: &str = "/var/lib/naru";

/// The data directory of this host's cluster: the default one, unless only the systemd services have a cluster.
pub fn existing_data_dir() -> anyhow::Result<PathBuf> {
    let has_cluster = |dir: &Path| dir.join("kubeconfig").exists();
    match default_data_dir() {
        Ok(own) if has_cluster(&own) => Ok(own),
        _ if has_cluster(Path::new(SYSTEM_DATA_DIR)) => Ok(SYSTEM_DATA_DIR.into()),
        own => own,
    }
}

/// The kubeconfig of the systemd services, whose data is in `dir`. A host that has them needs no second cluster.
fn system_kubeconfig(dir: &Path) -> Result<PathBuf, NotRunning> {
    let (file, place) = (dir.join("kubeconfig"), dir.display());
    let problem = match std::fs::File::open(&file) {
        Ok(_) => return Ok(file),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            format!("only root can use the cluster in {place}: run this with sudo")
        }
        Err(_) if dir.read_dir().is_ok_and(|mut entries| entries.next().is_some()) => {
            format!("{place} has no kubeconfig, because this host is no server: run this on one")
        }
        Err(_) => "no cluster found: start one with `naru up`".into(),
    };
    Err(NotRunning(format!("{problem}, or set its kubeconfig with --kubeconfig or KUBECONFIG")))
}

/// The error if no cluster is configured, or if it does not respond. The text says what to do.
#[derive(Debug)]
pub struct NotRunning(String);

impl fmt::Display for NotRunning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Timeout for the first request to a cluster.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of the version request to a cluster that is probably not Naru.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The common names of the CAs of kubeadm (also kind, Docker Desktop and EKS), minikube, k3s and RKE2.
const OTHER_CA_NAMES: [&str; 4] = ["kubernetes", "minikubeCA", "k3s-server-ca", "rke2-server-ca"];

/// Connects to the cluster of the file `kubeconfig`.
pub async fn client(kubeconfig: &Path) -> anyhow::Result<kube::Client> {
    Ok(open(kubeconfig).await?.client)
}

/// Like [`client`], but also returns the connection's settings. Neither fails over to other members.
pub async fn open(kubeconfig: &Path) -> anyhow::Result<Cluster> {
    connect(client_config(read(kubeconfig)?).await?, &[]).await
}

/// A reachable cluster.
#[derive(Clone)]
pub struct Cluster {
    pub client: kube::Client,
    /// Its URL is that of the member that responded first. A client that is made from it does not fail over.
    pub config: kube::Config,
    pub servers: Servers,
}

impl Cluster {
    /// Switches to a client that fails if the server has no leader. The default client silently retries for many
    /// minutes.
    pub fn without_retries(mut self) -> anyhow::Result<Self> {
        self.config.default_retry = false;
        self.client = self.servers.client(&self.config)?;
        Ok(self)
    }

    /// Switches to these members alone, unless none of them can be reached from here, as behind a load balancer.
    pub async fn prefer(self, members: &[Uri]) -> anyhow::Result<Self> {
        let Some(first) = members.first() else { return Ok(self) };
        let mut config = self.config.clone();
        config.cluster_url = first.clone();
        let preferred = connect(config, members).await?;
        let version = tokio::time::timeout(RESPONSE_DEADLINE, preferred.client.apiserver_version()).await;
        Ok(if matches!(version, Ok(Ok(_))) { preferred } else { self })
    }

    /// Sends an idempotent request with a streamed body, which `body` makes anew if the request goes to another member. `kube`'s
    /// client would need the whole body in memory.
    pub async fn send<T: DeserializeOwned>(
        &self,
        head: Request<()>,
        body: impl Fn() -> Payload,
    ) -> anyhow::Result<T> {
        let body = self.stream(head, body).await?.collect().await?.to_bytes();
        serde_json::from_slice(&body).context("the cluster's response cannot be read")
    }

    /// Like [`Self::send`], but returns the body of a successful response unread.
    pub async fn stream(&self, head: Request<()>, body: impl Fn() -> Payload) -> anyhow::Result<Payload> {
        // The layers only add headers, so this service returns the request.
        let authorize = tower::ServiceBuilder::new()
            .option_layer(self.config.auth_layer()?)
            .layer(self.config.extra_headers_layer()?)
            .service_fn(|head: Request<String>| {
                std::future::ready(Ok::<_, tower::BoxError>(Response::new(head)))
            });
        let authorized =
            authorize.oneshot(head.map(|()| String::new())).await.map_err(anyhow::Error::from_boxed)?;
        let response = self.servers.clone().upload(authorized.into_body().map(drop), body).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let body = response.into_body().collect().await?.to_bytes();
        let status = serde_json::from_slice(&body).context("the cluster refused the request")?;
        Err(kube::Error::Api(Box::new(status)).into())
    }
}

/// The Kubernetes distribution behind a kubeconfig's current context.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Distribution {
    Naru,
    /// Another one, or there is no current context.
    Other,
    /// The kubeconfig is broken, or its server does not say. It may be Naru.
    Unknown,
}

/// What a command does with a cluster that is down and may be Naru. Typically it is a managed one behind a VPN that is off.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfUnknown {
    Fail,
    /// Skip that of `~/.kube/config`, but not that of `KUBECONFIG`.
    SkipDefault,
    SkipSilently,
}

/// The first of `KUBECONFIG` and `~/.kube/config` that is not skipped. `own` is `~/.naru/kubeconfig`.
async fn kubeconfig_of_kubectl(
    own: &Path,
    if_unknown: IfUnknown,
) -> anyhow::Result<Option<(PathBuf, Kubeconfig)>> {
    let mut candidates = Vec::new();
    if let Some(files) = std::env::var_os("KUBECONFIG").filter(|value| !value.is_empty()).map(PathBuf::from) {
        if files == own {
            return Ok(None);
        }
        // KUBECONFIG may be a list of files.
        let kubeconfig = Kubeconfig::read().context("cannot read the kubeconfig of KUBECONFIG")?;
        candidates.push((files, Ok(kubeconfig), if_unknown == IfUnknown::SkipSilently));
    }
    if let Some(file) = own.parent().and_then(Path::parent).map(|home| home.join(".kube/config"))
        && candidates.iter().all(|(named, ..)| *named != file)
        && file.exists()
    {
        let kubeconfig = read(&file);
        candidates.push((file, kubeconfig, if_unknown != IfUnknown::Fail));
    }
    for (file, kubeconfig, skips_unknown) in candidates {
        let distribution = match &kubeconfig {
            Ok(kubeconfig) => distribution(kubeconfig.clone()).await,
            Err(_) => Distribution::Unknown,
        };
        if distribution == Distribution::Naru || distribution == Distribution::Unknown && !skips_unknown {
            return Ok(Some((file, kubeconfig?)));
        }
        let reason =
            if distribution == Distribution::Other { "is not a Naru cluster" } else { "cannot be reached" };
        if if_unknown == IfUnknown::SkipSilently {
            tracing::debug!("skipping {}: its current context {reason}", file.display());
        } else {
            eprintln!("naru: skipping {}: its current context {reason}", file.display());
        }
    }
    Ok(None)
}

/// Recognises a cluster by the name of its CA, which also works while it is down, or else by its version.
async fn distribution(mut kubeconfig: Kubeconfig) -> Distribution {
    if kubeconfig.current_context.as_deref().is_none_or(str::is_empty) {
        return Distribution::Other;
    }
    // The credential plugin of another cluster may open a browser or wait for input.
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|user| user.auth_info.as_mut()) {
        (user.exec, user.auth_provider) = (None, None);
    }
    let Ok(mut config) =
        kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await
    else {
        return Distribution::Unknown;
    };
    if has_ca(&config, CA_COMMON_NAME) {
        return Distribution::Naru;
    }
    if OTHER_CA_NAMES.into_iter().any(|name| has_ca(&config, name)) {
        return Distribution::Other;
    }
    // Naru may be behind a load balancer with another certificate.
    config.proxy_url = None;
    let Ok(client) = kube::Client::try_from(config) else { return Distribution::Unknown };
    match tokio::time::timeout(PROBE_TIMEOUT, client.apiserver_version()).await {
        Ok(Ok(version)) if version.git_version.contains("naru") => Distribution::Naru,
        Ok(Ok(_)) => Distribution::Other,
        _ => Distribution::Unknown,
    }
}

/// Whether `config` trusts a CA with this common name.
pub fn has_ca(config: &kube::Config, name: &str) -> bool {
    config.root_cert.iter().flatten().any(|der| der.windows(name.len()).any(|bytes| bytes == name.as_bytes()))
}

/// Connects to the cluster of `--kubeconfig`, else to the first Naru cluster of `KUBECONFIG`, `~/.kube/config`,
/// `~/.naru/kubeconfig` and `/var/lib/naru/kubeconfig`.
///
/// # Errors
/// [`NotRunning`] if there is none, or if it is down. Also fails if `--kubeconfig` names a cluster that is not Naru.
pub async fn running(kubeconfig: Option<&Path>) -> anyhow::Result<Cluster> {
    find(kubeconfig, IfUnknown::Fail).await
}

/// Like [`running`], but skips a cluster of `~/.kube/config` that is down and unknown, with a notice. Not for commands that delete
/// data or change who has access.
pub async fn running_or_own(kubeconfig: Option<&Path>) -> anyhow::Result<Cluster> {
    find(kubeconfig, IfUnknown::SkipDefault).await
}

/// Like [`running`], but without `kubeconfig` it silently skips every cluster that is down or cannot be identified. Only for
/// commands that leave nothing behind: others must not act on one cluster because the intended one is down.
///
/// # Errors
/// [`NotRunning`] only without `kubeconfig`.
pub async fn any_running(kubeconfig: Option<&Path>) -> anyhow::Result<Cluster> {
    match find(kubeconfig, IfUnknown::SkipSilently).await {
        Err(error) if error.is::<NotRunning>() && kubeconfig.is_some() => bail!("{error}"),
        Err(error) if error.is::<NotRunning>() => {
            let own = default_data_dir().map(|dir| dir.join("kubeconfig")).unwrap_or_default();
            find(Some(&own), IfUnknown::SkipSilently).await
        }
        found => found,
    }
}

async fn find(kubeconfig: Option<&Path>, if_unknown: IfUnknown) -> anyhow::Result<Cluster> {
    let own = default_data_dir().map(|dir| dir.join("kubeconfig")).unwrap_or_default();
    let named = match kubeconfig {
        Some(file) if file == own => None,
        Some(file) => Some((file.to_owned(), read(file)?)),
        None => kubeconfig_of_kubectl(&own, if_unknown).await?,
    };
    let (file, kubeconfig) = match named {
        Some(named) => named,
        None if own.exists() => (own.clone(), read(&own)?),
        None if kubeconfig.is_some() => {
            bail!(NotRunning(format!("no cluster found at {}: start one with `naru up`", own.display())))
        }
        None => {
            let file = system_kubeconfig(Path::new(SYSTEM_DATA_DIR)).map_err(anyhow::Error::msg)?;
            (file.clone(), read(&file)?)
        }
    };
    let in_kubeconfig = current_cluster(&kubeconfig).map(members::of_extensions).unwrap_or_default();
    let config = client_config(kubeconfig).await?;
    let known = members::cached(&config).unwrap_or(in_kubeconfig);
    let cluster = connect(config.clone(), &known).await?;
    let subject = format!("the cluster of the kubeconfig {}", file.display());
    let response = tokio::time::timeout(RESPONSE_DEADLINE, cluster.client.apiserver_version()).await;
    let why = match response {
        Ok(Ok(version)) if version.git_version.contains("naru") => {
            return learn_members(cluster, config, &known).await;
        }
        Ok(Ok(version)) => bail!(
            "{subject} is not Naru but Kubernetes {}; name that of a Naru cluster with --kubeconfig, such as {}",
            version.git_version,
            own.display()
        ),
        Ok(Err(kube::Error::Api(status))) => {
            return Err(kube::Error::Api(status)).with_context(|| format!("{subject} refused the request"));
        }
        Ok(Err(error)) => anyhow::Error::from(error).root_cause().to_string(),
        Err(_) => format!("no reply within {RESPONSE_DEADLINE:?}"),
    };
    // `naru kubeconfig --merge` copies the cluster of `own` to another file.
    let own_cas = open(&own).await.ok().map(|own| own.config.root_cert);
    let is_own = own_cas.is_some_and(|cas| cas == cluster.config.root_cert);
    let url = &config.cluster_url;
    let advice = advice(url, &why, is_own);
    let others = if known.is_empty() { "" } else { ", nor does another member" };
    let silence = format!(
        "the server {} of the kubeconfig {} does not respond{others}: {why}; {advice}, or name the kubeconfig of another \
         server with --kubeconfig",
        members::text(url),
        file.display()
    );
    let has_other = !is_own && own.exists();
    bail!(NotRunning(if has_other { format!("{silence}, such as {}", own.display()) } else { silence }))
}

/// The next step after the server at `url` has failed with the error `why`. `is_own` is true for the cluster of `~/.naru`.
fn advice(url: &Uri, why: &str, is_own: bool) -> String {
    if why.contains("not valid for name") {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        return format!("start the server again with --tls-san {host}");
    }
    let advice = if why.contains("certificate") {
        "check this host's clock, get a new kubeconfig from the cluster's administrator"
    } else if !is_loopback(url) {
        "check that it runs, that its --listen has this address, and that no firewall blocks the port"
    } else if is_own {
        "start it with `naru up`"
    } else {
        "start it"
    };
    advice.to_owned()
}

/// Whether only this host reaches the server at `url`.
pub fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Requests the list of members. If it is not the `known` one, caches it, and connects with it. `config` is the kubeconfig's.
async fn learn_members(cluster: Cluster, config: kube::Config, known: &[Uri]) -> anyhow::Result<Cluster> {
    // Behind a load balancer with another certificate, the members themselves are not trusted.
    if !has_ca(&config, CA_COMMON_NAME) {
        return Ok(cluster);
    }
    let Some(mut listed) = members::list(&cluster.client).await else { return Ok(cluster) };
    listed.sort_by_key(Uri::to_string);
    if listed == known || (listed.len() < 2 && known.is_empty()) {
        return Ok(cluster);
    }
    members::cache(&config, &listed);
    connect(config, &listed).await
}

/// The client settings for the current context of `kubeconfig`.
///
/// `HTTPS_PROXY` has no effect. It is for external addresses, and clusters are usually on this host, where a proxy does
/// not reach them.
///
/// # Errors
/// Also if the kubeconfig itself names a proxy, because Naru's clients cannot use one.
pub async fn client_config(kubeconfig: Kubeconfig) -> anyhow::Result<kube::Config> {
    if let Some(proxy) = proxy_of(&kubeconfig) {
        bail!(
            "the kubeconfig names the proxy {proxy}, but naru can connect to a cluster only without a proxy"
        );
    }
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await;
    let mut config = config.context("the kubeconfig cannot be used")?;
    config.proxy_url = None;
    Ok(config)
}

/// The proxy that the kubeconfig names for its current context.
fn proxy_of(kubeconfig: &Kubeconfig) -> Option<&str> {
    current_cluster(kubeconfig)?.proxy_url.as_deref().filter(|proxy| !proxy.is_empty())
}

fn current_cluster(kubeconfig: &Kubeconfig) -> Option<&kube::config::Cluster> {
    let current = kubeconfig.current_context.as_ref()?;
    let context = kubeconfig.contexts.iter().find(|context| context.name == *current)?.context.as_ref()?;
    kubeconfig.clusters.iter().find(|cluster| cluster.name == context.cluster)?.cluster.as_ref()
}

async fn connect(mut config: kube::Config, members: &[Uri]) -> anyhow::Result<Cluster> {
    const UNUSABLE: &str = "cannot create a client from the kubeconfig";
    let servers = Servers::new(&config, members).context(UNUSABLE)?;
    config.cluster_url = servers.responding().await;
    let client = servers.client(&config).context(UNUSABLE)?;
    Ok(Cluster { client, config, servers })
}

/// Reads the kubeconfig `file`.
pub fn read(file: &Path) -> anyhow::Result<Kubeconfig> {
    Kubeconfig::read_from(file).with_context(|| format!("cannot read the kubeconfig {}", file.display()))
}

#[cfg(test)]
mod tests {
    use naru_access::auth::pki::Pki;

    use super::*;

    #[tokio::test]
    async fn a_proxy_that_the_kubeconfig_names_is_not_ignored() {
        let kubeconfig = |context: &str| {
            let text = "
                contexts: [{name: near, context: {cluster: near}}, {name: far, context: {cluster: far}}]
                clusters:
                  - {name: near, cluster: {server: 'http://127.0.0.1:1'}}
                  - {name: far, cluster: {server: 'http://192.0.2.1:1', proxy-url: 'http://192.0.2.2:3128'}}";
            let kubeconfig = Kubeconfig::from_yaml(text).unwrap();
            Kubeconfig { current_context: Some(context.into()), ..kubeconfig }
        };
        assert_eq!(client_config(kubeconfig("near")).await.unwrap().proxy_url, None);
        let refused = client_config(kubeconfig("far")).await.unwrap_err().to_string();
        assert!(refused.contains("names the proxy http://192.0.2.2:3128"), "{refused}");
    }

    #[test]
    fn a_host_with_the_services_is_not_told_to_start_a_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let advises_up = || system_kubeconfig(dir.path()).unwrap_err().0.contains("naru up");
        assert!(advises_up());
        std::fs::create_dir(dir.path().join("nodes")).unwrap();
        assert!(!advises_up());
        std::fs::write(dir.path().join("kubeconfig"), "").unwrap();
        assert_eq!(system_kubeconfig(dir.path()).unwrap(), dir.path().join("kubeconfig"));
    }

    #[test]
    fn the_advice_fits_the_server_and_the_error() {
        let advice = |url, why| advice(&Uri::from_static(url), why, true);
        assert_eq!(advice("https://127.0.0.1:6443", "Connection refused"), "start it with `naru up`");
        assert!(advice("https://10.0.0.1:6443", "Connection refused").contains("--listen"));
        let other_name = "invalid peer certificate: certificate not valid for name \"10.0.0.1\"";
        assert!(advice("https://10.0.0.1:6443", other_name).ends_with("--tls-san 10.0.0.1"));
        assert!(
            advice("https://127.0.0.1:6443", "invalid peer certificate: BadSignature")
                .contains("new kubeconfig")
        );
    }

    #[tokio::test]
    async fn a_server_that_is_down_is_named() {
        let _ = naru_trust::crypto_provider().install_default();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        drop(listener);
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki"), &["localhost".into()]).unwrap();
        let identity = pki.issue_node("amber").unwrap();
        let file = dir.path().join("kubeconfig");
        std::fs::write(&file, pki.kubeconfig(&url, "system:node:amber", &identity)).unwrap();
        assert_eq!(
            distribution(read(&file).unwrap()).await,
            Distribution::Naru,
            "it must not be skipped for another cluster"
        );
        let refused = running(Some(&file)).await.err().expect("nobody is there").to_string();
        let expected = format!("the server {url} of the kubeconfig {} does not respond: ", file.display());
        assert!(refused.starts_with(&expected) && refused.contains("start it"), "{refused}");
    }
}
