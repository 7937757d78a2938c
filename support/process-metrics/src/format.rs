//! The text formats of a page of metrics.
//!
//! Specifications:
//! - <https://prometheus.io/docs/instrumenting/exposition_formats/>
//! - <https://prometheus.io/docs/specs/om/open_metrics_spec/>

use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    registry::Registry,
};

/// Prometheus' two text formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Classic,
    OpenMetrics,
}

impl Format {
    /// The format that the `Accept` header requests.
    pub fn of(accept: &str) -> Self {
        if accept.contains("application/openmetrics-text") { Self::OpenMetrics } else { Self::Classic }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Self::Classic => "text/plain; version=0.0.4; charset=utf-8; escaping=underscores",
            Self::OpenMetrics => {
                "application/openmetrics-text; version=1.0.0; charset=utf-8; escaping=underscores"
            }
        }
    }

    /// Makes a page in this format of `families`, which is OpenMetrics text without its last line, `# EOF`.
    pub fn finish(self, mut families: String) -> String {
        match self {
            Self::Classic => classic(&families),
            Self::OpenMetrics => {
                encode_eof(&mut families).expect("a String takes everything");
                families
            }
        }
    }
}

/// The page with all metrics in `registries`.
pub fn page(registries: &[&Registry], format: Format) -> String {
    format.finish(families(registries))
}

/// The metrics in `registries` as OpenMetrics text, to which more can be appended before [`Format::finish`].
pub fn families(registries: &[&Registry]) -> String {
    let mut text = String::new();
    let encoded = registries.iter().try_for_each(|registry| encode_registry(&mut text, registry));
    encoded.expect("a String takes everything");
    text
}

/// Converts OpenMetrics to the classic Prometheus text format: counters are named like their samples, and there are no
/// UNIT or EOF lines.
fn classic(text: &str) -> String {
    let mut page = String::with_capacity(text.len());
    let mut help = "";
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest;
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.rsplit_once(' '))
        {
            let suffix = if kind == "counter" { "_total" } else { "" };
            let help = help.strip_prefix(name).unwrap_or_default();
            let heads = [["# HELP ", name, suffix, help, "\n"], ["# TYPE ", name, suffix, " ", kind]];
            page.extend(heads.into_iter().flatten().chain(["\n"]));
        } else if !line.starts_with("# ") {
            page += line;
            page.push('\n');
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;

    use super::*;

    #[test]
    fn the_classic_metrics_format_names_counters_with_total() {
        let mut registry = Registry::default();
        registry.register("requests", "Requests", Counter::<u64>::default());
        assert_eq!(
            page(&[&registry], Format::of("text/plain;version=0.0.4;q=0.5,*/*;q=0.1")),
            "# HELP requests_total Requests.\n# TYPE requests_total counter\nrequests_total 0\n"
        );
        let open =
            page(&[&registry], Format::of("application/openmetrics-text;version=1.0.0,text/plain;q=0.5"));
        assert!(open.ends_with("# TYPE requests counter\nrequests_total 0\n# EOF\n"), "{open}");
    }
}
