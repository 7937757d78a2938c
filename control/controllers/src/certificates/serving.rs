//! Decides whether a node may have a serving certificate for an address without a person's approval.
//!
//! Nodes report their own addresses, and the CA that signs is the one by which clients trust the API server. So a node must
//! not get an address of the API, or of another node. Host names are never approved: agents and members know API servers
//! by a name.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use naru_model::Object as _;
use naru_routing::floating_address;
use naru_store::MemberStatus;

use crate::framework::Cache;

/// Whether `name` is the oldest Node that reports `address`, and the API does not have it on another host. `api_addresses`
/// are those of `--tls-san`.
pub(super) fn is_own_address(
    name: &str,
    address: IpAddr,
    members: &[MemberStatus],
    api_addresses: &[IpAddr],
    cache: &Cache,
) -> bool {
    let claimants = cache.list::<Node>(None).filter(|node| has_address(node, address));
    let first = claimants.min_by_key(|node| node.metadata.creation_timestamp.clone());
    // Clients of both families would take an IPv4-mapped address for the IPv4 one.
    if address != address.to_canonical() || first.is_none_or(|node| node.name() != name) {
        return false;
    }
    let is_there = |member: &&MemberStatus| {
        member.address.parse().is_ok_and(|socket: SocketAddr| socket.ip() == address)
    };
    match members.iter().find(is_there) {
        // A member and a node on one host have its name, unless the user has chosen others.
        Some(member) => member.name == name,
        None => !api_addresses.contains(&address) && !is_of_api(address, cache),
    }
}

fn has_address(node: &Node, address: IpAddr) -> bool {
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.any(|listed| listed.address.parse() == Ok(address))
}

fn is_of_api(address: IpAddr, cache: &Cache) -> bool {
    let is_it = |text: &String| text.parse() == Ok(address);
    let service = cache.get::<Service>("default", "kubernetes");
    let mut cluster_ips =
        service.iter().filter_map(|service| service.spec.as_ref()?.cluster_ips.as_ref()).flatten();
    let slice = cache.get::<EndpointSlice>("default", "kubernetes");
    let mut endpoints = slice
        .iter()
        .flat_map(|slice| slice.endpoints.iter().flatten())
        .flat_map(|endpoint| &endpoint.addresses);
    let mut leases = cache.entries(floating_address::LEASES, Some(floating_address::NAMESPACE));
    address == Ipv4Addr::LOCALHOST
        || address.is_ipv6() && address.is_loopback()
        || cluster_ips.any(is_it)
        || endpoints.any(is_it)
        || leases.any(|lease| floating_address::of_lease(lease.key.name()) == Some(address))
}
