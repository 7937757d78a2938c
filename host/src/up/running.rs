//! Starts the parts of a cluster, watches over them, and stops them in order.

use std::{
    fs::File,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use ipnet::Ipv4Net;
use kube::config::Kubeconfig;
use naru_agent::{AgentError, AgentSettings, PodShutdown, PublishedGateways};
use naru_client::cluster;
use naru_files::{durable, memory_dir};
use naru_host_network::HostNetwork;
use naru_linux_containers::{Error, Settings as LinuxSettings, find_runtime};
use naru_model::loopback::Block;
use naru_tasks::Supervisor;
use naru_terminal::output;
use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{
    node_plan::NodePlan,
    readiness::{wait_for_new_heartbeat_time, wait_until_ready},
    resumed,
};
use crate::{
    api_port,
    children::Runtime,
    contact::Contact,
    data_lock::lock,
    entrance, formats, gateway_address,
    gateway_port::GatewayPort,
    host_addresses, inherited,
    kubelet_dir::{self, KubeletDir},
    leftovers::{self, HostRecord},
    loopback, node_dir,
    options::{NetworkMode, UpOptions},
    other_clusters::OtherClusters,
    own_runtime::OwnRuntime,
    plane_member::{Member, NodeSettings},
    pod_shutdown,
    settings::Settings,
};

/// Timeout for nodes to become Ready.
const READY_DEADLINE: Duration = Duration::from_mins(1);
/// The grace period for a runtime to stop its containers.
const RUNTIME_GRACE: Duration = Duration::from_secs(10);

/// Everything that was started so far. All of it is stopped at the end, even if the start failed halfway.
#[derive(Default)]
pub struct Running {
    member: Option<Member>,
    /// The runtimes, with their nodes' names.
    runtimes: Vec<(String, Runtime)>,
    agents: JoinSet<Result<(), AgentError>>,
    /// One for each agent.
    pod_shutdowns: Vec<PodShutdown>,
    /// The nodes' data directories.
    node_dirs: Vec<PathBuf>,
    /// Keeps `naru node` out of the directory of the only node.
    node_lock: Option<File>,
    /// Supervises the tasks of all agents, and the runtimes.
    supervisor: Supervisor,
    /// The address range that is assigned to this host while the cluster runs, in network mode `host`.
    network: Option<(HostNetwork, Ipv4Net)>,
    /// Load balancer addresses that were also assigned to this host.
    load_balancer_range: Option<Ipv4Net>,
    /// The directory in which storage drivers expect the kubelet. `None` if each node has one in its own data
    /// directory.
    kubelet_dir: Option<KubeletDir>,
}

impl Running {
    /// Starts the cluster, reports when it is ready, and runs until the shutdown or a failure.
    pub async fn start_and_serve(
        &mut self,
        options: &UpOptions,
        saved_settings: &mut Settings,
        data_dir: &Path,
        shutdown: &CancellationToken,
        prepare: impl AsyncFnOnce(&kube::Client) -> anyhow::Result<()>,
        report: impl FnOnce(&Path, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        loopback::repair(data_dir, options.api.encryption_provider_config.as_deref()).await?;
        let others = OtherClusters::register(data_dir);
        let default_mode = loopback::default_mode_of_one_host(data_dir, options.network).await;
        let mut claim = loopback::claim(data_dir, &others, options.network, default_mode)?;
        claim.load_balancer_range = options.load_balancer_range.unwrap_or(claim.load_balancer_range);
        entrance::check(&options.api.entrance, claim.block, options.agent.has_host_ingress)?;
        options.gateway_address.map(|address| gateway_address::check(address, claim.block)).transpose()?;
        // For a later `naru server`.
        inherited::mask_size(data_dir, saved_settings, None)?;
        let nodes: Vec<NodePlan> =
            (0..options.nodes).map(|index| NodePlan::new(data_dir, options.nodes, index)).collect();
        for (index, node) in (0..).zip(&nodes) {
            self.open_node_dir(options, &node.data_dir, claim.block, index).await?;
        }
        self.open_network(claim.block, options.load_balancer_range).await?;
        let host_addresses = match &self.network {
            Some((network, _)) => host_addresses::follow(network.node_address(), &self.supervisor).await?,
            None => host_addresses::localhost(),
        };
        // Runtimes block the host's other servers on this range, so it must not include the host's own addresses.
        let own: Vec<Ipv4Addr> = host_addresses.borrow().iter().filter_map(|own| own.parse().ok()).collect();
        let has_own = |range: &Ipv4Net| own.iter().any(|own| !own.is_loopback() && range.contains(own));
        let balancers = options.load_balancer_range.filter(|range| !has_own(range));
        for (index, node) in (0..).zip(&nodes) {
            let runtime = node.runtime(options, claim.block, balancers, index);
            self.runtimes.push((node.name.clone(), Runtime::start(runtime)?));
        }
        let api = options.api.clone();
        let usual = || (Ipv4Addr::LOCALHOST, api_port::choose(data_dir, &others, claim.block)).into();
        let contact = Contact {
            listen: options.listen.unwrap_or_else(usual),
            advertised: None,
            name: node_dir::host_name()?,
        };
        if GatewayPort::saved(data_dir).is_some() {
            // After a crash, the earlier runtime has the port until the new one replaces it.
            self.runtimes[0].1.wait_for_socket().await?;
        }
        let (port, address) = (options.gateway_port, options.gateway_address);
        let gateway_port = Arc::new(GatewayPort::open(data_dir, others, claim.block, port, address)?);
        let cidr_prefix = Block::node_cidr_prefix(options.nodes);
        let node_settings = NodeSettings { cidr_prefix, grace: None, gateway_port: Some(gateway_port) };
        let member = Member::start(data_dir, claim, contact, node_settings, api, saved_settings).await?;
        let member = self.member.insert(member);
        api_port::save(data_dir, &member.plane.url());
        let client = cluster::client(&member.kubeconfig).await?;
        let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
        resumed::reset_readiness(member.plane.client().store(), &client, &names).await;
        // Node statuses up to this revision are from an earlier run of the cluster.
        let before = member.plane.client().store().snapshot().revision();
        wait_for_new_heartbeat_time(member.plane.client().store()).await;
        let ranges = member.claim.block.pod_cidrs(options.nodes);
        for ((index, node), range) in (0u32..).zip(&nodes).zip(ranges) {
            let config = node_config(&member.plane.node_kubeconfig(&node.name)?).await?;
            let mut settings =
                AgentSettings::new(config, node.name.clone(), node.data_dir.clone(), node.socket());
            let address = member.claim.block.node_address(index).context("more nodes than addresses")?;
            if nodes.len() == 1 {
                let dir = kubelet_dir::choose(
                    options.agent.kubelet_dir.as_deref(),
                    member.claim.block.is_on_host(),
                )?;
                if let Some(dir) = dir {
                    settings.kubelet_dir.clone_from(&dir.path);
                    self.kubelet_dir = Some(dir);
                }
            }
            settings.node_addresses = vec![address.to_string()];
            settings
                .node_addresses
                .extend(naru_host_network::ipv6(address).map(|address| address.to_string()));
            settings.api_address = address.into();
            options.agent.apply_to(&mut settings)?;
            settings.pod_cidr = Some(range.to_string());
            settings.is_host_shared = nodes.len() > 1;
            if index == 0 {
                settings.more_node_port_addresses = host_addresses.clone();
                let ingresses = self.network.is_some() && options.agent.has_host_ingress;
                settings.published =
                    PublishedGateways { default_gateway: true, ingresses, address: options.gateway_address };
            }
            let (_, runtime) = &mut self.runtimes[index as usize];
            runtime.wait_for_socket().await?;
            settings.own_runtime = Some(OwnRuntime::start(runtime.spec().clone(), &self.supervisor));
            self.pod_shutdowns.push(settings.pod_shutdown.clone());
            self.agents.spawn(naru_agent::run(settings, self.supervisor.clone()));
        }
        let ready = wait_until_ready(member.plane.client().store(), before, nodes.len());
        tokio::time::timeout(READY_DEADLINE, ready).await.with_context(|| {
            format!("not all nodes were Ready after {READY_DEADLINE:?}; run with -v for details")
        })?;
        inherited::save(data_dir, saved_settings);
        prepare(&client).await?;
        let (url, kubeconfig) = (member.plane.url(), &member.kubeconfig);
        let error = linux_error(options, member.claim.block, &nodes[0].socket()).await;
        let nodes = count(nodes.len());
        let mut text = format!("naru is ready: {url} serves {nodes}; KUBECONFIG={}", kubeconfig.display());
        if let Some(error) = error {
            text = format!("{text}\n{error}");
        }
        let advice = match options.gateway_address {
            Some(address) => {
                Some(gateway_address::advice(address, member.plane.entrance().domain.as_deref()))
            }
            None => entrance::dns_advice(&member.plane, member.claim.block, &[]).await,
        };
        if let Some(advice) = advice {
            text = format!("{text}\n{advice}");
        }
        if let Some(warning) = resumed::wait_for_applications(member.plane.client().store(), &client).await {
            text = format!("{text}\n{warning}");
        }
        report(kubeconfig, &text)?;
        while let Some(failure) = self.watch_over(shutdown).await? {
            self.restart_damaged_member(&failure).await?;
        }
        Ok(())
    }

    /// Takes the directory of the node with this index, and records there what it is about to change on the host.
    async fn open_node_dir(
        &mut self,
        options: &UpOptions,
        dir: &Path,
        block: Block,
        index: u32,
    ) -> anyhow::Result<()> {
        formats::check_node(dir)?;
        node_dir::name_file(dir).open()?;
        durable::create_dirs(dir, 0o777)
            .and_then(|()| formats::NODE.record(dir))
            .with_context(|| format!("cannot use the data directory {}", dir.display()))?;
        if options.nodes == 1 {
            self.node_lock = Some(lock(dir)?);
            if leftovers::running_runtime(dir).is_some_and(leftovers::outlives_agent) {
                leftovers::remove(dir).await.context("cannot stop the runtime that `naru node` has left")?;
            }
        }
        let record = HostRecord {
            host_address: block.node_address(index).filter(|_| block.is_on_host()),
            load_balancer_range: options
                .load_balancer_range
                .filter(|_| block.is_on_host())
                .map(|range| range.to_string()),
            oci_runtime: options.agent.oci_runtime.clone(),
            network_plugins: None,
        };
        record.save(dir);
        self.node_dirs.push(dir.to_owned());
        Ok(())
    }

    /// Assigns the cluster's addresses to this host, in network mode `host`.
    async fn open_network(&mut self, block: Block, balancers: Option<Ipv4Net>) -> anyhow::Result<()> {
        let Some(address) = block.node_address(0).filter(|_| block.is_on_host()) else { return Ok(()) };
        let network = HostNetwork::open(address).await;
        let network =
            network.context("--network host needs root and the right to change this host's network")?;
        // The host may have been a node of a cluster with the same addresses.
        network.disconnect_nodes(block).await?;
        network.claim(block.range()).await?;
        let (network, _) = self.network.insert((network, block.range()));
        if let Some(range) = balancers {
            network.claim_addresses(range).await?;
            self.load_balancer_range = Some(range);
        }
        Ok(())
    }

    /// Restarts the control plane if the cause of its `failure` is a damaged store, which a start repairs. Pods go on meanwhile.
    async fn restart_damaged_member(&mut self, failure: &str) -> anyhow::Result<()> {
        let damaged = self.member.take_if(|member| member.plane.client().store().has_found_damage());
        let Some(Member { plane, kubeconfig, claim }) = damaged else {
            bail!("the control plane cannot go on: {failure}");
        };
        self.member = Some(Member { plane: plane.restart().await?, kubeconfig, claim });
        Ok(())
    }

    /// Waits for the shutdown, or returns the failure of the control plane. Restarts runtimes that exit; an agent that stops is
    /// an error.
    async fn watch_over(&mut self, shutdown: &CancellationToken) -> anyhow::Result<Option<String>> {
        let runtimes =
            self.runtimes.iter_mut().map(|(node, runtime)| runtime.keep_running(node, &self.supervisor));
        let plane = &self.member.as_ref().context("the control plane runs")?.plane;
        tokio::select! {
            () = shutdown.cancelled() => Ok(None),
            failure = plane.failed() => Ok(Some(failure)),
            Some(joined) = self.agents.join_next() => match joined {
                Ok(Ok(())) => bail!("a node agent exited unexpectedly"),
                Ok(Err(error)) => Err(error).context("a node agent cannot go on"),
                Err(error) => Err(error).context("a node agent failed"),
            },
            _ = futures::future::join_all(runtimes) => unreachable!("they are kept running until dropped"),
        }
    }

    /// Stops the pods of all nodes within `period`, and says which ones it waits for.
    pub async fn stop_pods(&mut self, period: Duration) {
        let nodes = self.pod_shutdowns.iter().zip(&mut self.runtimes);
        let stopped = futures::future::join_all(nodes.map(|(pods, (_, runtime))| async move {
            tokio::select! {
                () = pods.run(period) => {}
                // Nothing restarts it any more, and no pod can be stopped without it.
                () = runtime.exited() => {}
            }
        }));
        let report = |line: &str| drop(output::say(format_args!("{line}; press Ctrl-C again to hurry")));
        pod_shutdown::with_progress(stopped, &self.pod_shutdowns, report).await;
    }

    /// Stops the agents first, so that they do not report the rest as failures, then the runtimes, then the
    /// control plane.
    pub async fn stop(&mut self) {
        self.supervisor.shutdown().cancel();
        while self.agents.join_next().await.is_some() {}
        let runtimes = self.runtimes.iter_mut().map(|(_, runtime)| runtime.stop(Signal::TERM, RUNTIME_GRACE));
        let stopped = futures::future::join_all(runtimes).await;
        let mut is_clean = stopped.len() == self.node_dirs.len() && !stopped.contains(&false);
        // All containers have stopped, so nothing uses the volumes any more.
        for data_dir in &self.node_dirs {
            memory_dir::remove(data_dir);
            if let Err(error) = naru_files::unmount_below(data_dir) {
                tracing::warn!(%error, "volumes in memory stay mounted");
            }
        }
        if let Some(member) = self.member.take() {
            member.plane.shutdown().await;
        }
        drop(self.kubelet_dir.take()); // Another node may use the directory now.
        if let Some((network, range)) = self.network.take() {
            let mut released = network.release(range).await;
            if let Some(range) = self.load_balancer_range.take() {
                released = released.and(HostNetwork::release_addresses(range).await);
            }
            if let Err(error) = released {
                tracing::warn!(%error, "the route of the cluster's addresses stays");
                is_clean = false;
            }
        }
        if is_clean {
            self.node_dirs.iter().for_each(|dir| HostRecord::remove(dir));
        }
        drop(self.node_lock.take());
    }
}

/// Why the cluster cannot run Linux containers, unless the user chose that. `runtime` is the socket of one of its
/// nodes.
async fn linux_error(options: &UpOptions, block: Block, runtime: &Path) -> Option<Error> {
    if options.network == Some(NetworkMode::Loopback) {
        return None;
    }
    if block.is_on_host() {
        // A runtime that does not respond is reported when it is restarted.
        return naru_runtime::linux_unavailable_reason(runtime).await.ok()?.map(Error::Unavailable);
    }
    let settings = LinuxSettings {
        oci_runtime: options.agent.oci_runtime.clone(),
        ..LinuxSettings::new(PathBuf::new())
    };
    let by_mode = "the cluster was created without them; use another --data-dir";
    Some(find_runtime(&settings).err().unwrap_or_else(|| Error::Unavailable(by_mode.to_owned())))
}

fn count(nodes: usize) -> String {
    if nodes == 1 { "1 node".into() } else { format!("{nodes} nodes") }
}

async fn node_config(kubeconfig: &str) -> anyhow::Result<kube::Config> {
    let kubeconfig = Kubeconfig::from_yaml(kubeconfig).context("the node's kubeconfig")?;
    cluster::client_config(kubeconfig).await
}
