//! The requests that a container's limits bring along, and the smaller ones of a pod that idles in place.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, LimitRangeItem, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use naru_model::quantity::Quantity as Amount;

use crate::ProgramKind;

/// The largest CPU request that a limit brings along, in millicores. Without a request, the scheduler would reserve the
/// whole limit, twice during a rollout.
const CPU_REQUEST_MILLIS: i64 = 10;
/// The memory request that a limit brings along for a WebAssembly service, whose pods stay while they are idle.
const MEMORY_REQUEST: &str = "1Mi";
/// For each resource, the largest default request that a pod which idles in place does without, and its request instead.
/// Even 1m and 1Mi would fill a node of two cores and 2 GiB with 2,000 such pods, which use no CPU and less than 256 KiB each.
const IDLE_REQUESTS: [(&str, &str, &str); 2] = [("cpu", "10m", "0"), ("memory", MEMORY_REQUEST, "256Ki")];

/// Gives a container that idles in place its smaller requests. To be called before [`add`].
///
/// A reservation that somebody has chosen stays: the container's own request, and a LimitRange's minimum, ratio or larger default.
pub fn add_for_idling(container: &mut Container, ranges: &[LimitRangeItem]) {
    for (name, largest, request) in IDLE_REQUESTS {
        let has = |all: Option<&BTreeMap<String, Quantity>>| all.is_some_and(|all| all.contains_key(name));
        let own = container.resources.as_ref();
        let is_chosen = has(own.and_then(|own| own.requests.as_ref()))
            || ranges
                .iter()
                .any(|range| has(range.min.as_ref()) || has(range.max_limit_request_ratio.as_ref()));
        let defaults = ranges.iter().filter_map(|range| range.default_request.as_ref()?.get(name));
        let default = defaults.filter_map(|default| Amount::try_from(default).ok()).max();
        let has_small_default = has(own.and_then(|own| own.limits.as_ref()))
            || default.is_some_and(|default| largest.parse().is_ok_and(|largest: Amount| default <= largest));
        if has_small_default && !is_chosen {
            let requests = container.resources.get_or_insert_default().requests.get_or_insert_default();
            requests.insert(name.into(), Quantity(request.into()));
        }
    }
}

/// Removes the requests that [`add_for_idling`] adds.
pub fn remove_for_idling(container: &mut Container) {
    let Some(resources) = &mut container.resources else { return };
    if let Some(requests) = &mut resources.requests {
        requests.retain(|name, own| !IDLE_REQUESTS.iter().any(|idle| idle.0 == name && idle.2 == own.0));
    }
    resources.requests.take_if(|requests| requests.is_empty());
    container.resources.take_if(|resources| *resources == ResourceRequirements::default());
}

/// Adds the missing requests, and moves all into the bounds of their limits and of the namespace's LimitRanges.
pub fn add(resources: &mut ResourceRequirements, program: ProgramKind, ranges: &[LimitRangeItem]) {
    for (name, request) in defaults(resources, program) {
        resources.requests.get_or_insert_default().entry(name.into()).or_insert(request);
    }
    for (name, request) in resources.requests.iter_mut().flatten() {
        let amount = |all: Option<&BTreeMap<String, Quantity>>| Amount::try_from(all?.get(name)?).ok();
        let (Ok(old), Some(limit)) = (Amount::try_from(&*request), amount(resources.limits.as_ref())) else {
            continue;
        };
        let by_ratio = |ratio: Amount| {
            let least = limit.nanos() as f64 / ratio.nanos().max(1) as f64;
            match name.as_str() {
                "cpu" => Amount::from_milli((least * 1000.0).ceil() as i64),
                _ => Amount::from_bytes(least.ceil() as i64),
            }
        };
        let ranges = ranges.iter().filter(|range| matches!(range.type_.as_str(), "Container" | "Pod"));
        let least = ranges.flat_map(|range| {
            [amount(range.min.as_ref()), amount(range.max_limit_request_ratio.as_ref()).map(by_ratio)]
        });
        let new = least.flatten().fold(old, Amount::max).min(limit);
        if new != old {
            *request = new.into();
        }
    }
}

/// Removes the requests that [`add`] would add again.
pub fn remove(resources: &mut ResourceRequirements, program: ProgramKind) {
    let own = defaults(resources, program);
    if let Some(requests) = &mut resources.requests {
        requests.retain(|name, request| own.get(name.as_str()) != Some(&*request));
    }
    resources.requests.take_if(|requests| requests.is_empty());
}

fn defaults(resources: &ResourceRequirements, program: ProgramKind) -> BTreeMap<&'static str, Quantity> {
    let limit = |name: &str| Amount::try_from(resources.limits.as_ref()?.get(name)?).ok();
    let cpu = limit("cpu").map(|limit| ("cpu", format!("{}m", limit.milli_value().min(CPU_REQUEST_MILLIS))));
    let has_small_request = program != ProgramKind::Process && limit("memory").is_some();
    let memory = has_small_request.then(|| ("memory", MEMORY_REQUEST.to_owned()));
    cpu.into_iter().chain(memory).map(|(name, request)| (name, Quantity(request))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::manifest::typed;

    #[test]
    fn a_container_that_idles_reserves_almost_nothing_unless_somebody_has_chosen_more() {
        let (idle, limits) =
            (json!({ "cpu": "0", "memory": "256Ki" }), json!({ "cpu": "1", "memory": "64Mi" }));
        let tenant = json!({ "defaultRequest": { "cpu": "10m", "memory": "1Mi" } });
        for (resources, range, expected) in [
            (json!(null), json!({}), json!(null)),
            (json!(null), tenant.clone(), idle.clone()),
            (json!({ "limits": limits }), json!({}), idle),
            (json!({ "requests": { "cpu": "1" } }), tenant, json!({ "cpu": "1", "memory": "256Ki" })),
            (
                json!(null),
                json!({ "defaultRequest": { "cpu": "10m", "memory": "64Mi" } }),
                json!({ "cpu": "0" }),
            ),
            (
                json!({ "limits": limits }),
                json!({ "min": { "cpu": "50m" }, "maxLimitRequestRatio": { "memory": "2" } }),
                json!({ "cpu": "50m", "memory": "32Mi" }),
            ),
        ] {
            let mut container: Container = typed(json!({ "name": "main", "resources": resources }));
            let ranges = [LimitRangeItem { type_: "Container".into(), ..typed(range) }];
            add_for_idling(&mut container, &ranges);
            if let Some(resources) = &mut container.resources {
                add(resources, ProgramKind::Stateless, &ranges);
            }
            assert_eq!(json!(container.resources)["requests"], expected, "{resources} {ranges:?}");
        }
    }

    #[test]
    fn a_service_requests_as_little_memory_as_its_namespace_allows() {
        let range = |name: &str, memory: &str| -> LimitRangeItem {
            typed(json!({ "type": "Container", name: { "memory": memory } }))
        };
        for (program, limit, ranges, expected) in [
            (ProgramKind::Stateless, "128Mi", vec![], json!("1Mi")),
            (ProgramKind::Stateless, "1M", vec![], json!("1M")),
            (ProgramKind::Stateful, "128Mi", vec![range("min", "16Mi")], json!("16Mi")),
            (
                ProgramKind::Stateless,
                "128Mi",
                vec![range("min", "16Mi"), range("maxLimitRequestRatio", "4")],
                json!("32Mi"),
            ),
            (ProgramKind::Process, "128Mi", vec![], Value::Null),
        ] {
            let mut resources: ResourceRequirements =
                typed(json!({ "limits": { "memory": limit, "cpu": "2" } }));
            add(&mut resources, program, &ranges);
            let requests = json!(resources.requests);
            assert_eq!((&requests["memory"], &requests["cpu"]), (&expected, &json!("10m")));
        }
    }
}
