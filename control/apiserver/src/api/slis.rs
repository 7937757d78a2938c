//! The page `/metrics/slis`: the results of health checks, updated whenever somebody requests the server's
//! health or this page.
//! <https://kubernetes.io/docs/reference/instrumentation/slis/>

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use super::{
    health::Check,
    metrics::{Format, page},
};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CheckLabels {
    name: &'static str,
    /// The endpoint, such as `readyz`.
    r#type: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    name: &'static str,
    status: &'static str,
    r#type: String,
}

pub struct Indicators {
    registry: Registry,
    checks: Family<CheckLabels, Gauge>,
    results: Family<ResultLabels, Counter>,
}

impl Default for Indicators {
    fn default() -> Self {
        let (mut registry, checks, results) = (Registry::default(), Family::default(), Family::default());
        registry.register(
            "kubernetes_healthcheck",
            "Whether a check passed when it was made last",
            checks.clone(),
        );
        registry.register("kubernetes_healthchecks", "Checks by how they went", results.clone());
        Self { registry, checks, results }
    }
}

impl Indicators {
    /// Records the result of a check that ran for `endpoint` (`readyz`, say).
    pub fn observe(&self, endpoint: &str, check: &Check) {
        let (name, has_passed) = (check.name, check.failure.is_none());
        let status = if has_passed { "success" } else { "error" };
        self.checks.get_or_create(&CheckLabels { name, r#type: endpoint.into() }).set(has_passed.into());
        self.results.get_or_create(&ResultLabels { name, status, r#type: endpoint.into() }).inc();
    }

    pub fn render(&self, format: Format) -> String {
        page(&[&self.registry], format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_health_check_has_a_state_gauge_and_a_result_counter() {
        let indicators = Indicators::default();
        for failure in [None, None, Some("no leader".to_owned())] {
            indicators.observe("readyz", &Check { name: "etcd", failure });
        }
        let page = indicators.render(Format::Classic);
        for line in [
            "# TYPE kubernetes_healthcheck gauge",
            r#"kubernetes_healthcheck{name="etcd",type="readyz"} 0"#,
            "# TYPE kubernetes_healthchecks_total counter",
            r#"kubernetes_healthchecks_total{name="etcd",status="success",type="readyz"} 2"#,
            r#"kubernetes_healthchecks_total{name="etcd",status="error",type="readyz"} 1"#,
        ] {
            assert!(page.lines().any(|actual| actual == line), "{line} in {page}");
        }
    }
}
