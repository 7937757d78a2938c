//! `naru node`: runs a node agent, with a container runtime that outlives it.

mod addresses;
mod wireguard_key;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::Service;
use kube::{Api, Client};
use naru_agent::{AgentSettings, PodEncryption, PodShutdown, PublishedGateways};
use naru_cni::Plugins;
use naru_linux_containers::Error;
use naru_tasks::{BackoffSchedule, Supervisor};
use naru_terminal::{output, signals};
use tokio_util::sync::CancellationToken;

use crate::{
    children::{RuntimeSpec, ensure_runtime, keep_runtime},
    data_lock::lock,
    distribution, formats, host_addresses, identity_files, join, kubelet_dir,
    leftovers::{self, HostRecord},
    node_credentials::NodeCredentials,
    node_dir,
    options::NodeOptions,
    own_runtime::OwnRuntime,
    pod_shutdown,
    settings::Settings,
    systemd,
};
use addresses::{NodeAddresses, next_address};

/// Timeout for querying whether the runtime can run Linux containers.
const INFO_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one attempt to reach the cluster at the start.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(15);
/// The time beyond `--shutdown-grace-period` for killing pods, and for the agent's own exit.
const EXIT_TIME: Duration = Duration::from_secs(30);
const CONTACT_BACKOFF: BackoffSchedule =
    BackoffSchedule::new(Duration::from_millis(200), Duration::from_secs(1));

/// Runs the node until a signal stops it, or its host is removed. Saves `settings` when it has reached its cluster.
pub async fn run(options: NodeOptions, mut settings: Settings) -> anyhow::Result<()> {
    let shutdown = signals::shutdown_token()?;
    let down = signals::down_token(&shutdown)?;
    naru_runtime::raise_file_limit(); // For the copies of the runtime's listening sockets.
    let data_dir = node_dir::choose(options.data_dir.clone(), options.name.as_deref())?;
    let name = node_dir::name(&data_dir, options.name.as_deref())?;
    formats::check_node(&data_dir)?;
    formats::create(&data_dir, formats::NODE)?;
    let _lock = lock(&data_dir)?;
    identity_files::repair_node(&data_dir)?;
    while !shutdown.is_cancelled() {
        let outcome =
            serve(options.clone(), name.clone(), data_dir.clone(), &mut settings, &shutdown, &down).await;
        outcome.map_err(|error| settings.explain(error))?;
    }
    Ok(())
}

/// Runs the agent until `shutdown`, or until the host is removed or has another address. After `down`, the shutdown includes the pods.
async fn serve(
    options: NodeOptions,
    name: String,
    data_dir: PathBuf,
    saved_settings: &mut Settings,
    shutdown: &CancellationToken,
    down: &CancellationToken,
) -> anyhow::Result<()> {
    let credentials = NodeCredentials::open(options.credentials, &name, &data_dir).await?;
    let reached = shutdown.run_until_cancelled(wait_for_cluster(&credentials)).await;
    let Some((config, service_ip)) = reached.transpose()? else { return Ok(()) };
    let socket = options.runtime_socket.unwrap_or_else(|| data_dir.join("runtime.sock"));
    let plugins = Plugins::new(options.cni_conf_dir.clone(), options.cni_bin_dirs.clone());
    // A configuration that cannot be used counts, too: the runtime says what is wrong.
    let has_plugins = !matches!(plugins.network(), Ok(None));
    ensure!(
        !(options.requires_wireguard && has_plugins),
        "--wireguard has no effect while the network plugins of {} connect the pods; leave it out, and let them encrypt",
        options.cni_conf_dir.display()
    );
    let addresses = NodeAddresses::find(&config, &service_ip, &name, options.address, has_plugins).await?;
    let record = HostRecord {
        host_address: addresses.on_host,
        load_balancer_range: None,
        oci_runtime: options.agent.oci_runtime.clone(),
        network_plugins: Some((std::path::absolute(options.cni_conf_dir)?, options.cni_bin_dirs)),
    };
    record.save(&data_dir);
    ensure!(
        !options.requires_wireguard || addresses.has_other_hosts,
        "--wireguard has no effect, because no other host reaches this node; leave it out, or start a server in network mode \
         `host` with --listen"
    );
    node_dir::save_name(&data_dir, &name);
    join::warn_of_other_clock(config.clone()).await;
    let runtime = RuntimeSpec {
        socket: socket.clone(),
        node_dir: data_dir.clone(),
        exit_with_parent: false,
        host_address: addresses.on_host,
        load_balancer_range: None,
        network_plugins: Some(plugins),
        guests: options.agent.guests.clone(),
        oci_runtime: options.agent.oci_runtime.clone(),
        eviction: options.agent.eviction,
        is_exit_expected: Arc::default(),
    };
    ensure_runtime(&runtime).await?;
    if addresses.on_host.is_some() {
        report_linux_error(&socket).await?;
    }
    let mut settings = AgentSettings::new(config, name, data_dir.clone(), socket);
    settings.api_servers = credentials.servers();
    settings.annotations.extend(credentials.key_annotation());
    settings.heartbeat = options.heartbeat_interval.unwrap_or(settings.heartbeat);
    settings.api_address = addresses.all[0];
    options.agent.apply_to(&mut settings)?;
    settings.node_addresses = addresses.all.iter().map(ToString::to_string).collect();
    settings.has_other_hosts = addresses.has_other_hosts;
    settings.pod_encryption = addresses.has_other_hosts.then(|| PodEncryption {
        private_key: wireguard_key::open(&data_dir),
        is_required: options.requires_wireguard,
    });
    // No other node may use the directory until this function returns.
    let claimed_dir = kubelet_dir::choose(options.agent.kubelet_dir.as_deref(), addresses.on_host.is_some())?;
    if let Some(claimed_dir) = &claimed_dir {
        settings.kubelet_dir.clone_from(&claimed_dir.path);
    }
    saved_settings.save();
    let supervisor = Supervisor::default();
    let ingresses = addresses.on_host.is_some() && options.agent.has_host_ingress;
    settings.published = PublishedGateways { default_gateway: true, ingresses, address: None };
    if let Some(address) = addresses.on_host.filter(|_| !addresses.has_other_hosts) {
        settings.more_node_port_addresses = host_addresses::follow(address, &supervisor).await?;
    }
    settings.own_runtime = Some(OwnRuntime::start(runtime.clone(), &supervisor));
    keep_runtime(runtime, &supervisor);
    settings.client_certificate = Some(credentials.clone());
    settings.client_renewal_errors = credentials.renewal_errors.clone();
    supervisor.keep_endless("node credentials", move || credentials.clone().keep_current());
    output::say(format_args!(
        "the node {0} joins the cluster at {1}; `kubectl get node {0}` shows when it is ready",
        settings.node_name,
        settings.api.cluster_url.to_string().trim_end_matches('/')
    ))?;
    systemd::ready();
    let (pods, config) = (settings.pod_shutdown.clone(), settings.api.clone());
    let found_address = (addresses.has_other_hosts && options.address.is_none()).then_some(addresses.all[0]);
    let removed = settings.removed.clone();
    let stop = async {
        tokio::select! {
            () = removed.cancelled() => stop_pods_with_host(pods, options.agent.shutdown_grace_period, true).await,
            () = shutdown.cancelled() => stop_pods_with_host(pods, options.agent.shutdown_grace_period, down.is_cancelled()).await,
            Some(new) = async { Some(next_address(&config, found_address?).await) } => {
                tracing::warn!(%new, "the host has another address, with which the agent starts again");
            }
        }
        supervisor.shutdown().cancel();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        result = naru_agent::run(settings, supervisor.clone()) => result.context("the node agent cannot run")?,
        never = stop => never,
    }
    if removed.is_cancelled() {
        shutdown.cancel();
        // The runtime would go on serving its last routes and certificates.
        leftovers::remove(&data_dir).await.context("this host was removed, but its containers are not")?;
        output::say(
            "this host was removed from the cluster; it can join again with an empty data directory",
        )?;
    }
    Ok(())
}

/// Stops the pods within `period` if the host shuts down, or for `naru down`. Otherwise they wait for the next agent.
async fn stop_pods_with_host(pods: PodShutdown, period: Duration, is_down: bool) {
    if period.is_zero() || !(is_down || systemd::is_shutting_down().await) {
        return;
    }
    systemd::stopping_within(period + EXIT_TIME);
    pods.announce();
    let report = |line: &str| {
        systemd::status(line);
        let _ = output::say(line); // The journal may have stopped.
    };
    pod_shutdown::with_progress(pods.run(period), std::slice::from_ref(&pods), report).await;
}

/// Waits until an API server responds, since a node may boot before its control plane. Returns the settings for that
/// server, and the address of the Service `kubernetes`.
///
/// # Errors
/// The cluster is not Naru, or rejects the node's credentials.
async fn wait_for_cluster(credentials: &NodeCredentials) -> anyhow::Result<(kube::Config, String)> {
    let (mut failures, mut last_reason, mut may_replace) = (0, String::new(), credentials.can_bootstrap());
    loop {
        let config = credentials.config().await?;
        let client =
            Client::try_from(config.clone()).context("cannot create a client from the kubeconfig")?;
        let contact = async {
            if let Some(other) = distribution::find_other(&config, &client).await? {
                return Ok(Err(other));
            }
            Api::<Service>::namespaced(client, "default").get("kubernetes").await.map(Ok)
        };
        let reason = match tokio::time::timeout(CONTACT_TIMEOUT, contact).await {
            Ok(Ok(service)) => {
                let service = service?;
                return Ok((config, service.spec.and_then(|spec| spec.cluster_ip).unwrap_or_default()));
            }
            Ok(Err(kube::Error::Api(status))) if status.code == 401 && may_replace => {
                may_replace = false;
                credentials.bootstrap().await.context("the cluster rejects this node's certificate")?;
                continue;
            }
            Ok(Err(kube::Error::Api(status))) if matches!(status.code, 401 | 403) => {
                return Err(kube::Error::Api(status)).context("the cluster rejects this node");
            }
            Ok(Err(error)) => output::sentence(&error.into()),
            Err(_) => format!("no response within {CONTACT_TIMEOUT:?}"),
        };
        if reason != last_reason {
            let line = format!("waiting for the cluster at {}: {reason}", config.cluster_url);
            systemd::status(&line);
            output::say(line)?;
            last_reason = reason;
        }
        // A server that is frozen or cut off still accepts connections.
        credentials.servers().iter().for_each(naru_agent::ApiServers::leave);
        failures += 1;
        tokio::time::sleep(CONTACT_BACKOFF.after_failures(failures)).await;
    }
}

/// Prints why Linux containers cannot run, if so. The agent reports a runtime that does not respond.
async fn report_linux_error(runtime: &Path) -> anyhow::Result<()> {
    match tokio::time::timeout(INFO_TIMEOUT, naru_runtime::linux_unavailable_reason(runtime)).await {
        Ok(Ok(Some(reason))) => output::say(Error::Unavailable(reason)),
        _ => Ok(()),
    }
}
