//! Converts flags into the plain options of `naru_host`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use naru_host::options::{
    AgentOptions, ApiOptions, CredentialOptions, EntranceOptions, GuestOptions, NetworkMode, NodeOptions,
    OpenBucket, RuntimeOptions, ServerOptions, SnapshotOptions, UpOptions,
};

use crate::{
    args::{
        self, ApiArgs, AuthenticationArgs, CredentialArgs, EntranceArgs, GuestArgs, NodeArgs, RuntimeArgs,
        ServerArgs, SnapshotArgs, UpArgs,
    },
    snapshot, version,
};

/// The flags that the API server reports, by their long names.
type ReportedFlags = BTreeMap<String, String>;

pub fn up(args: &UpArgs, flags: ReportedFlags) -> UpOptions {
    UpOptions {
        data_dir: args.data_dir.clone(),
        listen: args.listen,
        nodes: args.nodes,
        network: args.network.map(network_mode),
        load_balancer_range: args.load_balancer_range,
        gateway_port: args.gateway_port,
        gateway_address: args.gateway_address,
        agent: AgentOptions {
            kubelet_dir: args.kubelet_dir.clone(),
            node_api_port: args.monitoring.node_api_port,
            log_dir: args.monitoring.log_dir.clone(),
            has_host_ingress: !args.ingress.no_host_ingress,
            guests: guests(args.guests.clone()),
            oci_runtime: args.linux.oci_runtime.clone(),
            eviction: args.eviction.eviction_hard,
            reserved: args.eviction.system_reserved.unwrap_or_default(),
            shutdown_grace_period: args.shutdown_grace_period,
        },
        api: api(args.api.clone(), args.authentication.clone(), flags),
    }
}

pub fn server(args: ServerArgs, flags: ReportedFlags) -> ServerOptions {
    ServerOptions {
        data_dir: args.data_dir,
        listen: args.listen,
        network: args.network.map(network_mode),
        join: args.join,
        token: args.token,
        name: args.name,
        force_new_cluster: args.force_new_cluster,
        advertise_address: args.advertise_address,
        floating_addresses: args.floating_address,
        exclusive_hosts: args.exclusive_hosts,
        node_monitor_grace_period: args.node_monitor_grace_period.map(Duration::from_secs),
        node_cidr_mask_size: args.node_cidr_mask_size,
        api: api(args.api, args.authentication, flags),
    }
}

pub fn node(args: NodeArgs) -> NodeOptions {
    let CredentialArgs { kubeconfig, join, token, bootstrap_kubeconfig } = args.credentials;
    NodeOptions {
        credentials: CredentialOptions { join, token, kubeconfig, bootstrap_kubeconfig },
        name: args.name,
        data_dir: args.data_dir,
        runtime_socket: args.runtime_socket,
        address: args.address,
        requires_wireguard: args.wireguard,
        heartbeat_interval: args.heartbeat_interval.map(Duration::from_secs),
        cni_conf_dir: args.cni_conf_dir,
        cni_bin_dirs: args.cni.cni_bin_dir,
        agent: AgentOptions {
            kubelet_dir: args.kubelet_dir,
            node_api_port: args.monitoring.node_api_port,
            log_dir: args.monitoring.log_dir,
            has_host_ingress: !args.ingress.no_host_ingress,
            guests: guests(args.guests),
            oci_runtime: args.linux.oci_runtime,
            eviction: args.eviction.eviction_hard,
            reserved: args.eviction.system_reserved.unwrap_or_default(),
            shutdown_grace_period: args.shutdown_grace_period,
        },
    }
}

pub fn runtime(args: RuntimeArgs) -> RuntimeOptions {
    RuntimeOptions {
        socket: args.socket,
        data_dir: args.data_dir,
        log_file: args.log_file,
        eviction: args.eviction_hard,
        image_pull_progress_timeout: args.image_pull_progress_timeout,
        node_ip: args.node_ip,
        cni_conf_dir: args.cni_conf_dir,
        cni_bin_dirs: args.cni.cni_bin_dir,
        guests: guests(args.guests),
        oci_runtime: args.linux.oci_runtime,
        exit_with_parent: args.exit_with_parent,
        host_address: args.host_address,
        load_balancer_range: args.load_balancer_range,
        agent_dir: args.agent_dir,
        build: version::build(),
    }
}

fn api(args: ApiArgs, authentication: AuthenticationArgs, flags: ReportedFlags) -> ApiOptions {
    let audit = args.audit();
    let EntranceArgs { domain, acme_email, acme_directory, load_balancer } = args.entrance;
    ApiOptions {
        authentication: authentication.into(),
        max_requests_inflight: args.max_requests_inflight,
        max_mutating_requests_inflight: args.max_mutating_requests_inflight,
        request_timeout: args.request_timeout,
        max_key_value_bytes: args.max_key_value_size,
        max_data_bytes: args.max_data_size,
        data_store_dir: args.data_store_dir,
        authorization_config: args.authorization_config,
        encryption_provider_config: args.encryption_provider_config,
        audit,
        tls_san: args.tls_san,
        snapshots: snapshots(args.snapshots),
        entrance: EntranceOptions { domain, acme_email, acme_directory, load_balancer },
        alert_webhook: args.alert_webhook,
        flags,
        build: version::build(),
    }
}

fn snapshots(args: SnapshotArgs) -> SnapshotOptions {
    let SnapshotArgs { interval, retention, dir, snapshot_bucket, snapshot_key_file, snapshot_s3_env_file } =
        args;
    let bucket = snapshot_bucket.zip(snapshot_key_file).map(|(url, key_file)| -> OpenBucket {
        Arc::new(move || snapshot::bucket(&url, &key_file, snapshot_s3_env_file.as_deref()))
    });
    SnapshotOptions { interval, retention, dir, bucket }
}

fn guests(args: GuestArgs) -> GuestOptions {
    let GuestArgs { harden_guests, allow_unconfined_worker, max_instances, allow_link_local, reserved_ports } =
        args;
    GuestOptions { harden_guests, allow_unconfined_worker, max_instances, allow_link_local, reserved_ports }
}

fn network_mode(mode: args::NetworkMode) -> NetworkMode {
    match mode {
        args::NetworkMode::Loopback => NetworkMode::Loopback,
        args::NetworkMode::Host => NetworkMode::Host,
    }
}
