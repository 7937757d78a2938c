//! ServiceCIDRs: ranges of addresses for Services.
//!
//! The cluster's own range is created at the first start, with the name [`DEFAULT`]. `allocation` uses all
//! ranges that are ready. A controller decides which are.

use ipnet::IpNet;
use k8s_openapi::{
    api::networking::v1::{ServiceCIDR, ServiceCIDRSpec},
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path, network::parse_cidr},
};
use serde_json::{Value, json};

use crate::{
    Behavior, Column, Kind,
    kind::Context,
    podspec::{OrEmpty, check},
    table,
};

pub struct ServiceCidrs;

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "networking.k8s.io",
    namespaced: false,
    subresources: &["status"],
    ..ResourceInfo::core("ServiceCIDR", "servicecidrs", "servicecidr", &[])
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column(
        "CIDRs",
        "string",
        0,
        "cidrs defines the IP blocks in CIDR notation (e.g. \"192.168.0.0/24\" or \"2001:db8::/64\") from which to assign service cluster IPs. Max of two CIDRs is allowed, one of each IP family. This field is immutable.",
    ),
    table::AGE,
];

impl Kind for ServiceCidrs {
    type Object = ServiceCIDR;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { has_generation: false, ..Behavior::default() }
    }

    fn default(&self, range: &mut ServiceCIDR) {
        range.status.get_or_insert_default();
    }

    fn prepare_status_update(&self, new: &mut ServiceCIDR, old: &ServiceCIDR, _context: &Context<'_>) {
        new.spec.clone_from(&old.spec);
    }

    fn validate_create(&self, range: &ServiceCIDR, errors: &mut FieldErrors) {
        validate_cidrs(range, errors);
    }

    fn validate_update(&self, new: &ServiceCIDR, old: &ServiceCIDR, errors: &mut FieldErrors) {
        let path = Path::new("spec").child("cidrs");
        match (cidrs(old), cidrs(new)) {
            (before, after) if before.len() == after.len() => {
                let changed = after.iter().enumerate().filter(|(index, cidr)| before[*index] != **cidr);
                for (index, cidr) in changed {
                    errors.invalid(&path.index(index), cidr.as_str(), check::IMMUTABLE);
                }
            }
            // A range for the other IP family may be added.
            ([before], [first, _]) => {
                if first != before {
                    errors.invalid(&path.index(0), first.as_str(), check::IMMUTABLE);
                }
                validate_cidrs(new, errors);
            }
            (_, after) => errors.invalid(&path, json!(after), check::IMMUTABLE),
        }
    }

    /// Pods can reach every Service. For other clients, the host needs a route to the range.
    fn warnings(&self, range: &ServiceCIDR, old: Option<&ServiceCIDR>) -> Vec<String> {
        let mut warnings = Vec::new();
        if old.is_some() {
            return warnings;
        }
        for (index, cidr) in cidrs(range).iter().enumerate() {
            if let Some(IpNet::V4(range)) = parse_cidr(cidr)
                && !range.addr().is_loopback()
            {
                warnings.push(format!(
                    "spec.cidrs[{index}]: only pods reach Services in {cidr}, unless the host has a route for it: \
                     ip route add local {cidr} dev lo"
                ));
            }
        }
        warnings
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, range: &ServiceCIDR, now: Timestamp) -> Vec<Value> {
        vec![table::name(&range.metadata), cidrs(range).join(",").into(), table::age(&range.metadata, now)]
    }
}

fn cidrs(range: &ServiceCIDR) -> &[String] {
    range.spec.as_ref().map(|spec: &ServiceCIDRSpec| spec.cidrs.or_empty()).unwrap_or_default()
}

fn validate_cidrs(range: &ServiceCIDR, errors: &mut FieldErrors) {
    let path = Path::new("spec").child("cidrs");
    let cidrs = cidrs(range);
    match cidrs.len() {
        0 => return errors.required(&path, "at least one CIDR required"),
        1 | 2 => (),
        _ => return errors.invalid(&path, json!(range.spec), "may only hold up to 2 values"),
    }
    for (index, cidr) in cidrs.iter().enumerate() {
        check::canonical_cidr(cidr, &path.index(index), errors);
    }
    if let [first, second] = cidrs
        && let (Some(first), Some(second)) = (parse_cidr(first), parse_cidr(second))
        && first.addr().is_ipv4() == second.addr().is_ipv4()
    {
        let detail =
            "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errors.invalid(&path, json!(cidrs), detail);
    }
}
