//! Converts a container's requests and limits for CRI.

use std::collections::BTreeMap;

use k8s_cri::v1 as cri;
use k8s_openapi::{
    api::core::v1::{Container, PodSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use naru_model::{amounts::Amounts, pod};

/// A quantity in thousandths, rounded up; `None` if it is invalid.
fn millis(quantity: &Quantity) -> Option<i128> {
    let nanos = parse(quantity)?.nanos();
    Some(nanos.div_euclid(1_000_000) + i128::from(nanos.rem_euclid(1_000_000) != 0))
}

/// A quantity in whole units, rounded up and capped to an `i64`.
pub fn units(quantity: &Quantity) -> Option<i64> {
    Some(parse(quantity)?.value())
}

/// An amount of CPU in millicores, rounded up and capped to an `i64`.
fn millicores(quantity: &Quantity) -> Option<i64> {
    Some(parse(quantity)?.milli_value())
}

fn parse(quantity: &Quantity) -> Option<naru_model::quantity::Quantity> {
    quantity.0.parse().ok()
}

/// A number of bytes as a quantity for messages.
pub fn in_bytes(bytes: u64) -> naru_model::quantity::Quantity {
    naru_model::quantity::Quantity::from_bytes(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// The node's allocatable resources. A `resourceFieldRef` to an unset limit gets these values.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allocatable {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    pub ephemeral_storage_bytes: i64,
}

impl Allocatable {
    /// The upper bound for this pod's containers: the limits of `spec.resources`, or else the node's allocatable
    /// resources.
    pub fn within(self, spec: &PodSpec) -> Self {
        let pod_limit = |name| limit(spec.resources.as_ref(), name);
        Self {
            cpu_millis: pod_limit("cpu").and_then(millicores).unwrap_or(self.cpu_millis),
            memory_bytes: pod_limit("memory").and_then(units).unwrap_or(self.memory_bytes),
            ..self
        }
    }
}

/// Pods of this priority and above are never evicted, as others depend on them.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;
pub const SHARES_PER_CPU: i64 = 1024;
const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;
pub const PERIOD_MICROS: i64 = 100_000;
const MIN_QUOTA_MICROS: i64 = 1000;
/// The kernel rejects a greater quota.
const MAX_QUOTA_MICROS: i64 = (1 << 44) - 1;

/// The kernel kills processes with a higher score first when the host is out of memory.
const GUARANTEED_OOM_SCORE: i64 = -997;
const BEST_EFFORT_OOM_SCORE: i64 = 1000;

/// Limits for all containers of a pod together. A resource is limited if `spec.resources` or every container limits it.
pub fn pod_resources(spec: &PodSpec) -> cri::LinuxContainerResources {
    let (requests, limits) = (Amounts::new(&pod::requests(spec)), Amounts::new(&pod::limits(spec)));
    let is_limited = |name| {
        let has_limit = |resources| limit(resources, name).is_some();
        has_limit(spec.resources.as_ref()) || containers(spec).all(|one| has_limit(one.resources.as_ref()))
    };
    let cpu = is_limited("cpu").then_some(limits.milli_cpu);
    to_cri(requests.milli_cpu, cpu, is_limited("memory").then_some(limits.memory))
}

/// The resources of a new container: its own limits, else those of `spec.resources`, and its OOM score.
pub fn container_resources(
    spec: &PodSpec,
    container: &Container,
    node_memory_bytes: i64,
) -> cri::LinuxContainerResources {
    let (own, pod_level) =
        (cri_resources(container.resources.as_ref()), cri_resources(spec.resources.as_ref()));
    let or = |own: i64, pod_level| if own == 0 { pod_level } else { own };
    cri::LinuxContainerResources {
        cpu_quota: or(own.cpu_quota, pod_level.cpu_quota),
        memory_limit_in_bytes: or(own.memory_limit_in_bytes, pod_level.memory_limit_in_bytes),
        oom_score_adj: oom_score(spec, container, node_memory_bytes),
        ..own
    }
}

/// CPU shares from the request (else the limit), quota and memory from the limits.
pub fn cri_resources(resources: Option<&ResourceRequirements>) -> cri::LinuxContainerResources {
    let cpu_limit = limit(resources, "cpu").and_then(millicores);
    let cpu_request = request(resources, "cpu").and_then(millicores).or(cpu_limit).unwrap_or(0);
    to_cri(cpu_request, cpu_limit, limit(resources, "memory").and_then(units))
}

/// Builds CRI resources from CPU in millicores and memory in bytes.
fn to_cri(
    cpu_request: i64,
    cpu_limit: Option<i64>,
    memory_limit: Option<i64>,
) -> cri::LinuxContainerResources {
    let quota =
        |limit: i64| limit.saturating_mul(PERIOD_MICROS / 1000).clamp(MIN_QUOTA_MICROS, MAX_QUOTA_MICROS);
    cri::LinuxContainerResources {
        cpu_shares: (cpu_request.saturating_mul(SHARES_PER_CPU) / 1000).clamp(MIN_SHARES, MAX_SHARES),
        cpu_period: PERIOD_MICROS,
        cpu_quota: cpu_limit.map_or(0, quota),
        memory_limit_in_bytes: memory_limit.unwrap_or(0),
        ..Default::default()
    }
}

fn oom_score(spec: &PodSpec, container: &Container, node_memory_bytes: i64) -> i64 {
    match pod::qos_class(spec) {
        _ if spec.priority_class_name.as_deref() == Some("system-node-critical") => GUARANTEED_OOM_SCORE,
        "Guaranteed" => GUARANTEED_OOM_SCORE,
        "BestEffort" => BEST_EFFORT_OOM_SCORE,
        _ => {
            let thousandths = memory_claim(spec, container).saturating_mul(1000) / node_memory_bytes.max(1);
            // Strictly between the other classes, even if a Guaranteed container has all the memory.
            (1000 - thousandths).clamp(1000 + GUARANTEED_OOM_SCORE, BEST_EFFORT_OOM_SCORE - 1)
        }
    }
}

/// The memory, in bytes, from which a Burstable container's OOM score is computed: its request, plus an equal share of
/// what the pod requests beyond its containers. A sidecar counts at least the smallest main container's request.
fn memory_claim(spec: &PodSpec, container: &Container) -> i64 {
    let memory_request = |resources| request(resources, "memory").and_then(units).unwrap_or(0);
    let mut own = memory_request(container.resources.as_ref());
    if pod::is_sidecar(container) {
        own = own.max(
            spec.containers.iter().map(|main| memory_request(main.resources.as_ref())).min().unwrap_or(0),
        );
    }
    let lasting =
        spec.init_containers.iter().flatten().filter(|init| pod::is_sidecar(init)).chain(&spec.containers);
    let rest = lasting.fold(memory_request(spec.resources.as_ref()), |rest, one| {
        rest.saturating_sub(memory_request(one.resources.as_ref()))
    });
    own.saturating_add(rest.max(0) / containers(spec).count().max(1) as i64)
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().flatten().chain(&spec.containers)
}

fn request<'a>(resources: Option<&'a ResourceRequirements>, name: &str) -> Option<&'a Quantity> {
    resources?.requests.as_ref()?.get(name)
}

/// A limit of 0 means no limit.
fn limit<'a>(resources: Option<&'a ResourceRequirements>, name: &str) -> Option<&'a Quantity> {
    resources?.limits.as_ref()?.get(name).filter(|amount| millis(amount) != Some(0))
}

/// The value of a `resourceFieldRef`, or an error message.
pub fn field_value(
    resource: &str,
    divisor: Option<&Quantity>,
    requirements: Option<&ResourceRequirements>,
    allocatable: Allocatable,
) -> Result<String, String> {
    let (list, name) = resource
        .split_once('.')
        .filter(|(list, _)| matches!(*list, "limits" | "requests"))
        .ok_or_else(|| format!("unsupported container resource : {resource}"))?;
    let find =
        |list: Option<&BTreeMap<String, Quantity>>| list.and_then(|list| list.get(name)).and_then(millis);
    let limits = requirements.and_then(|it| it.limits.as_ref());
    let requests = requirements.and_then(|it| it.requests.as_ref());
    let node_has = match name {
        "cpu" => i128::from(allocatable.cpu_millis),
        "memory" => i128::from(allocatable.memory_bytes) * 1000,
        "ephemeral-storage" => i128::from(allocatable.ephemeral_storage_bytes) * 1000,
        _ if name.starts_with("hugepages-") => 0,
        _ => return Err(format!("unsupported container resource : {resource}")),
    };
    let value = match list {
        "limits" => find(limits).unwrap_or(node_has),
        _ => find(requests).or_else(|| find(limits)).unwrap_or(0),
    };
    let divisor = divisor.and_then(millis).filter(|divisor| *divisor > 0).unwrap_or(1000);
    Ok((value.div_euclid(divisor) + i128::from(value.rem_euclid(divisor) != 0)).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_are_read_in_all_their_spellings() {
        for (text, expected) in [
            ("1", Some(1000)),
            ("250m", Some(250)),
            ("0.5", Some(500)),
            (".5", Some(500)),
            ("1.5Gi", Some(1_610_612_736_000)),
            ("1k", Some(1_000_000)),
            ("2e3", Some(2_000_000)),
            ("5E-1", Some(500)),
            ("100n", Some(1)),
            ("64Mi", Some(67_108_864_000)),
            ("", None),
            ("1Q", None),
        ] {
            assert_eq!(millis(&Quantity(text.into())), expected, "{text}");
        }
    }

    #[test]
    fn requests_become_cpu_shares_and_limits_become_quotas() {
        let convert = |resources| cri_resources(Some(&serde_json::from_value(resources).unwrap()));
        let both =
            convert(json!({ "requests": { "cpu": "500m" }, "limits": { "cpu": "2", "memory": "64Mi" } }));
        assert_eq!(numbers(&both), (512, 200_000, 64 << 20));
        assert_eq!(numbers(&convert(json!({ "limits": { "cpu": "1" } }))), (1024, 100_000, 0));
        assert_eq!(numbers(&convert(json!({ "limits": { "cpu": "0" } }))), (2, 0, 0));
        assert_eq!(numbers(&convert(json!({}))), (2, 0, 0));
        let huge = convert(json!({ "limits": { "cpu": "1e30", "memory": "1e30" } }));
        assert_eq!(numbers(&huge), (MAX_SHARES, MAX_QUOTA_MICROS, i64::MAX));
    }

    fn numbers(resources: &cri::LinuxContainerResources) -> (i64, i64, i64) {
        (resources.cpu_shares, resources.cpu_quota, resources.memory_limit_in_bytes)
    }

    #[test]
    fn a_pod_has_capacity_for_its_sidecars_and_its_largest_init_container() {
        let sized = |cpu: &str, memory: &str| {
            let amounts = json!({ "cpu": cpu, "memory": memory });
            json!({ "name": "c", "resources": { "requests": amounts, "limits": amounts } })
        };
        let mut sidecar = sized("500m", "10");
        sidecar["restartPolicy"] = json!("Always");
        let mut spec =
            json!({ "initContainers": [sized("1", "100"), sidecar], "containers": [sized("1", "20")] });
        let convert = |spec: &serde_json::Value| {
            numbers(&pod_resources(&serde_json::from_value(spec.clone()).unwrap()))
        };
        assert_eq!(convert(&spec), (1536, 150_000, 100));
        spec["initContainers"][0] = json!({ "name": "unlimited" });
        assert_eq!(convert(&spec), (1536, 0, 0));
        spec["resources"] = json!({ "limits": { "memory": "500" } });
        assert_eq!(convert(&spec), (1536, 0, 500));
    }

    #[test]
    fn burstable_containers_are_killed_later_the_more_memory_they_request() {
        let requesting =
            |memory: &str| json!({ "name": "c", "resources": { "requests": { "memory": memory } } });
        let scores = |spec| {
            let spec: PodSpec = serde_json::from_value(spec).unwrap();
            containers(&spec).map(|container| oom_score(&spec, container, 10_000)).collect::<Vec<_>>()
        };
        assert_eq!(
            scores(json!({ "containers": [requesting("1"), requesting("2500"), requesting("10000")] })),
            [999, 750, 3]
        );
        let sidecar = json!({ "name": "s", "restartPolicy": "Always" });
        let mut spec = json!({ "initContainers": [sidecar], "containers": [requesting("1000")] });
        assert_eq!(scores(spec.clone()), [900, 900]);
        spec["resources"] = json!({ "requests": { "memory": "3000" } });
        assert_eq!(scores(spec.clone()), [800, 800]);
        spec["priorityClassName"] = json!("system-node-critical");
        assert_eq!(scores(spec), [-997, -997]);
        let guaranteed = json!({ "name": "c", "resources": { "limits": { "cpu": "1", "memory": "1" } } });
        assert_eq!(scores(json!({ "containers": [guaranteed] })), [-997]);
    }

    #[test]
    fn resource_fields_are_divided_and_rounded_up() {
        let requirements: ResourceRequirements =
            serde_json::from_value(json!({ "limits": { "cpu": "1500m", "memory": "100Mi" } })).unwrap();
        let node = Allocatable { cpu_millis: 8000, memory_bytes: 1 << 30, ephemeral_storage_bytes: 0 };
        let value = |resource: &str, divisor: &str| {
            field_value(resource, Some(&Quantity(divisor.into())), Some(&requirements), node).unwrap()
        };
        assert_eq!(value("limits.cpu", "1"), "2");
        assert_eq!(value("limits.cpu", "1m"), "1500");
        assert_eq!(value("requests.memory", "1Mi"), "100");
        assert_eq!(field_value("limits.memory", None, None, node).unwrap(), (1_u64 << 30).to_string());
        assert!(field_value("limits.gpu", None, None, node).is_err());
    }
}
