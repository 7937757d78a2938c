//! The IPv6 addresses of pods, services and nodes, and the host's settings for them.

use std::{fs, net::Ipv4Addr, net::Ipv6Addr, sync::OnceLock};

use naru_model::loopback;

use crate::{NetworkError, namespace::set_sysctl};

const INTERFACES: &str = "/proc/sys/net/ipv6/conf";

/// The IPv6 address of the pod, service or node with this IPv4 address. `None` in mode `loopback`, and if the host has
/// no IPv6.
pub fn ipv6(address: Ipv4Addr) -> Option<Ipv6Addr> {
    static HAS_IPV6: OnceLock<bool> = OnceLock::new();
    let has_ipv6 = || {
        let is_off = fs::read_to_string(format!("{INTERFACES}/all/disable_ipv6"));
        is_off.is_ok_and(|is_off| is_off.trim() == "0")
    };
    loopback::ipv6(address).filter(|_| *HAS_IPV6.get_or_init(has_ipv6))
}

/// Lets this host forward packets of pods, and lets processes listen on addresses that are local by a route only.
pub fn enable() -> Result<(), NetworkError> {
    set_sysctl("net/ipv6/ip_nonlocal_bind", "1")?;
    // By default, a host that forwards packets ignores router advertisements, and would lose its default route.
    let is_on = fs::read_to_string(format!("{INTERFACES}/all/forwarding"));
    if is_on.is_ok_and(|is_on| is_on.trim() == "0") {
        for interface in fs::read_dir(INTERFACES).into_iter().flatten().flatten() {
            let setting = interface.path().join("accept_ra");
            if fs::read_to_string(&setting).is_ok_and(|value| value.trim() == "1") {
                let _ = fs::write(&setting, "2");
            }
        }
    }
    set_sysctl("net/ipv6/conf/all/forwarding", "1")
}
