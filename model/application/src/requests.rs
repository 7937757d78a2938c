//! The requests that a container's limits bring along.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{LimitRangeItem, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use naru_model::quantity::Quantity as Amount;

use crate::ProgramKind;

/// The largest CPU request that a limit brings along, in millicores. Without a request, the scheduler would reserve the
/// whole limit, twice during a rollout.
const CPU_REQUEST_MILLIS: i64 = 10;
/// The memory request that a limit brings along for a WebAssembly service, whose pods stay while they are idle.
const MEMORY_REQUEST: &str = "1Mi";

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
