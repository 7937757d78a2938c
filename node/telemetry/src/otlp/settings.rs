//! OpenTelemetry's environment variables for traces.
//!
//! Specifications:
//! - <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>
//! - <https://opentelemetry.io/docs/specs/otel/protocol/exporter/>

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use naru_records::Sampler;
use percent_encoding::percent_decode_str;

const GRPC_METHOD: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Shorter than that of the SDKs, because a full queue drops spans.
const DEFAULT_DELAY: Duration = Duration::from_secs(1);
/// The longest timeout and delay. Spans take from the node's budget while they wait.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// The most bytes of a variable.
const MAX_VALUE: usize = 8 << 10;

/// What the variables of a process or container say. `None` leaves a setting to its default.
#[derive(Debug, Clone, Default)]
pub struct TraceSettings {
    pub(crate) is_disabled: bool,
    pub(crate) collector: Option<Collector>,
    pub(crate) sampler: Option<Sampler>,
    pub(crate) service_name: Option<String>,
    pub(crate) attributes: Vec<(String, String)>,
}

#[derive(Debug, Clone)]
pub struct Collector {
    /// With the path.
    pub url: Uri,
    pub is_grpc: bool,
    pub headers: HeaderMap,
    pub timeout: Duration,
    /// How long spans wait for others to fill their batch.
    pub delay: Duration,
}

/// A variable is invalid. The message quotes neither headers nor URLs, which may be secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{variable} {problem}")]
pub struct TraceSettingsError {
    variable: String,
    problem: String,
}

struct Variables<'a>(&'a [(String, String)]);

impl TraceSettings {
    /// Reads the variables `OTEL_*`, and ignores all others.
    pub fn from_variables(variables: &[(String, String)]) -> Result<Self, TraceSettingsError> {
        let is_long =
            |(name, value): &&(String, String)| name.starts_with("OTEL_") && value.len() > MAX_VALUE;
        if let Some((name, _)) = variables.iter().find(is_long) {
            return Err(invalid(name, &format!("has more than {MAX_VALUE} bytes")));
        }
        let variables = Variables(variables);
        let is_exported = variables
            .get("OTEL_TRACES_EXPORTER")
            .is_none_or(|all| all.split(',').any(|exporter| exporter.trim() == "otlp"));
        if !is_exported || is_true(variables.get("OTEL_SDK_DISABLED")) {
            return Ok(Self { is_disabled: true, ..Self::default() });
        }
        let attributes = variables.get("OTEL_RESOURCE_ATTRIBUTES").map_or(Some(Vec::new()), pairs);
        let mut attributes = attributes
            .ok_or_else(|| invalid("OTEL_RESOURCE_ATTRIBUTES", "is not of the form key=value,key=value"))?;
        let named = attributes.extract_if(.., |(key, _)| key == "service.name").last().map(|(_, name)| name);
        Ok(Self {
            is_disabled: false,
            collector: variables.collector()?,
            sampler: variables.sampler()?,
            service_name: variables.get("OTEL_SERVICE_NAME").map(str::to_owned).or(named),
            attributes,
        })
    }
}

impl Variables<'_> {
    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.iter().find(|(known, _)| known == name)?.1.trim();
        Some(value).filter(|value| !value.is_empty())
    }

    /// An option of the exporter. Its variable for traces takes precedence over that for all signals.
    fn option(&self, name: &str) -> Option<&str> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{name}")))
    }

    fn collector(&self) -> Result<Option<Collector>, TraceSettingsError> {
        let Some(endpoint) = self.option("ENDPOINT") else { return Ok(None) };
        let is_grpc = match self.option("PROTOCOL") {
            None | Some("http/protobuf") => false,
            Some("grpc") => true,
            Some(other) => {
                return Err(invalid(
                    "OTEL_EXPORTER_OTLP_PROTOCOL",
                    &format!("is {other:?}; use http/protobuf or grpc"),
                ));
            }
        };
        let url = self.url(endpoint, is_grpc).ok_or_else(|| {
            invalid("OTEL_EXPORTER_OTLP_ENDPOINT", "is no http or https URL without a user")
        })?;
        let headers = self.option("HEADERS").map_or(Some(HeaderMap::new()), headers);
        Ok(Some(Collector {
            url,
            is_grpc,
            headers: headers.ok_or_else(|| {
                invalid("OTEL_EXPORTER_OTLP_HEADERS", "is not of the form name=value,name=value")
            })?,
            timeout: wait("OTEL_EXPORTER_OTLP_TIMEOUT", self.option("TIMEOUT"))?.unwrap_or(DEFAULT_TIMEOUT),
            delay: wait("OTEL_BSP_SCHEDULE_DELAY", self.get("OTEL_BSP_SCHEDULE_DELAY"))?
                .unwrap_or(DEFAULT_DELAY),
        }))
    }

    fn url(&self, endpoint: &str, is_grpc: bool) -> Option<Uri> {
        let url = if is_grpc {
            let by_option = if is_true(self.option("INSECURE")) { "http" } else { "https" };
            let (scheme, rest) = endpoint.split_once("://").unwrap_or((by_option, endpoint));
            format!("{scheme}://{}{GRPC_METHOD}", rest.split('/').next()?)
        } else if self.get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").is_some() {
            endpoint.to_owned()
        } else {
            format!("{}/v1/traces", endpoint.trim_end_matches('/'))
        };
        let url: Uri = url.parse().ok()?;
        (matches!(url.scheme_str()?, "http" | "https") && !url.authority()?.as_str().contains('@'))
            .then_some(url)
    }

    fn sampler(&self) -> Result<Option<Sampler>, TraceSettingsError> {
        let Some(name) = self.get("OTEL_TRACES_SAMPLER").map(str::to_ascii_lowercase) else {
            return Ok(None);
        };
        let root_sampler = name.strip_prefix("parentbased_");
        let ratio = match root_sampler.unwrap_or(&name) {
            "always_on" => 1.0,
            "always_off" => 0.0,
            "traceidratio" => {
                let ratio = self.get("OTEL_TRACES_SAMPLER_ARG").map_or(Some(1.0), |ratio| ratio.parse().ok());
                let ratio = ratio.filter(|ratio| (0.0..=1.0).contains(ratio));
                ratio.ok_or_else(|| invalid("OTEL_TRACES_SAMPLER_ARG", "is not a number from 0 to 1"))?
            }
            _ => {
                let advice = "use always_on, always_off or traceidratio, with or without parentbased_";
                return Err(invalid("OTEL_TRACES_SAMPLER", &format!("is {name:?}; {advice}")));
            }
        };
        Ok(Some(Sampler { ratio, is_parent_based: root_sampler.is_some() }))
    }
}

fn invalid(variable: &str, problem: &str) -> TraceSettingsError {
    TraceSettingsError { variable: variable.to_owned(), problem: problem.to_owned() }
}

fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn wait(name: &str, millis: Option<&str>) -> Result<Option<Duration>, TraceSettingsError> {
    let millis =
        millis.map(str::parse).transpose().map_err(|_| invalid(name, "is not a number of milliseconds"))?;
    // Zero means no limit.
    Ok(millis
        .map(|millis: u64| if millis == 0 { MAX_WAIT } else { Duration::from_millis(millis).min(MAX_WAIT) }))
}

/// Parses `key=value,key=value`, where values are percent-encoded.
fn pairs(text: &str) -> Option<Vec<(String, String)>> {
    let pair = |pair: &str| {
        let (key, value) = pair.split_once('=')?;
        Some((key.trim().to_owned(), percent_decode_str(value.trim()).decode_utf8().ok()?.into_owned()))
    };
    text.split(',').filter(|pair| !pair.trim().is_empty()).map(pair).collect()
}

fn headers(text: &str) -> Option<HeaderMap> {
    let header = |(name, value): (String, String)| {
        let mut value = HeaderValue::try_from(value).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name).ok()?, value))
    };
    pairs(text)?.into_iter().map(header).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(variables: &str) -> Result<TraceSettings, TraceSettingsError> {
        let variables = variables.split(' ').filter_map(|variable| variable.split_once('='));
        let named = |(name, value): (&str, &str)| {
            (format!("OTEL_{}", name.replace('*', "EXPORTER_OTLP_")), value.into())
        };
        TraceSettings::from_variables(&variables.map(named).collect::<Vec<_>>())
    }

    #[test]
    fn the_url_depends_on_the_variable_and_the_protocol() {
        let url = |variables| parse(variables).unwrap().collector.map(|collector| collector.url.to_string());
        assert_eq!(url("*ENDPOINT=http://c:4318/base/").unwrap(), "http://c:4318/base/v1/traces");
        assert_eq!(url("*ENDPOINT=http://c *TRACES_ENDPOINT=https://d/in").unwrap(), "https://d/in");
        assert_eq!(
            url("*ENDPOINT=http://c:4317/ *PROTOCOL=grpc").unwrap(),
            format!("http://c:4317{GRPC_METHOD}")
        );
        assert_eq!(url("*ENDPOINT=c:4317 *PROTOCOL=grpc").unwrap(), format!("https://c:4317{GRPC_METHOD}"));
        assert_eq!(url("*ENDPOINT="), None);
        assert_eq!(url("*ENDPOINT=http://c TRACES_EXPORTER=none"), None);
        assert_eq!(url("*ENDPOINT=http://c SDK_DISABLED=True"), None);
    }

    #[test]
    fn lists_are_decoded() {
        let settings = parse(
            "*ENDPOINT=http://c *HEADERS=Authorization=Basic%20YQ== RESOURCE_ATTRIBUTES=service.name=a,b=c",
        )
        .unwrap();
        assert_eq!(settings.collector.unwrap().headers["authorization"], "Basic YQ==");
        assert_eq!(
            (settings.service_name.unwrap(), settings.attributes),
            ("a".into(), vec![("b".into(), "c".into())])
        );
    }

    #[test]
    fn an_error_names_its_variable_and_no_secret() {
        for (variables, name) in [
            ("*ENDPOINT=http://user:secret@c", "OTEL_EXPORTER_OTLP_ENDPOINT"),
            ("*ENDPOINT=c:4318", "OTEL_EXPORTER_OTLP_ENDPOINT"),
            ("*ENDPOINT=http://c *HEADERS=secret", "OTEL_EXPORTER_OTLP_HEADERS"),
            ("*ENDPOINT=http://c *PROTOCOL=http/json", "OTEL_EXPORTER_OTLP_PROTOCOL"),
            ("TRACES_SAMPLER=xray", "OTEL_TRACES_SAMPLER "),
            ("TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=NaN", "OTEL_TRACES_SAMPLER_ARG"),
        ] {
            let error = parse(variables).unwrap_err().to_string();
            assert!(error.starts_with(name) && !error.contains("secret"), "{error}");
        }
    }
}
