//! Tells a server where it is reached: the variables `PORT` and `NARU_HOST`, and the `Host` of its health check.
//!
//! All are added after the version's patch, and only if the user has not set them.

use k8s_openapi::api::core::v1::{Container, EnvVar, HTTPGetAction, HTTPHeader};

use crate::{Version, manifest::retain};

/// The name of the container's port. The Service refers to it by name, so that versions may differ in its number.
pub(crate) const PORT_NAME: &str = "http";
/// If a version has this variable without a value, it gets the application's first public host. Other versions do not get it,
/// so that a change of their hosts replaces no pod.
pub const HOST_VARIABLE: &str = "NARU_HOST";
const PORT: &str = "PORT";
const HOST: &str = "Host";

/// Frameworks such as Django refuse a request whose `Host` is the pod's address, so the health check names `host`.
pub(crate) fn add(container: &mut Container, version: &Version, host: Option<&str>) {
    if let Some(port) = port_variable(container, version) {
        let variables = container.env.get_or_insert_default();
        if variables.iter().all(|variable| variable.name != PORT) {
            variables.push(port);
        }
    }
    // Without a public host, `host` is the name of the Service.
    if let Some((variable, host)) = host_variable(container, "").zip(host.filter(|host| host.contains('.'))) {
        variable.value = Some(host.into());
    }
    if let Some((request, host)) = health_request(container).zip(host) {
        let headers = request.http_headers.get_or_insert_default();
        if headers.iter().all(|header| !header.name.eq_ignore_ascii_case(HOST)) {
            headers.push(HTTPHeader { name: HOST.into(), value: host.into() });
        }
    }
}

/// Reverts [`add`]. As part of a version, the values would outlast a change of the port or the hosts.
pub(crate) fn remove(container: &mut Container, version: &Version, host: Option<&str>) {
    if let Some(port) = port_variable(container, version) {
        retain(&mut container.env, |variable| *variable != port);
    }
    if let Some(variable) = host.and_then(|host| host_variable(container, host)) {
        variable.value = Some(String::new());
    }
    if let Some((request, host)) = health_request(container).zip(host) {
        retain(&mut request.http_headers, |header| header.name != HOST || header.value != host);
    }
}

/// `None` if the program does not listen by itself.
fn port_variable(container: &Container, version: &Version) -> Option<EnvVar> {
    let port = container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(PORT_NAME))?;
    version.reads_port().then(|| EnvVar {
        name: PORT.into(),
        value: Some(port.container_port.to_string()),
        value_from: None,
    })
}

/// `None` unless the variable has this `value`.
fn host_variable<'a>(container: &'a mut Container, value: &str) -> Option<&'a mut EnvVar> {
    let mut variables = container.env.iter_mut().flatten();
    variables.find(|variable| variable.name == HOST_VARIABLE && variable.value.as_deref() == Some(value))
}

fn health_request(container: &mut Container) -> Option<&mut HTTPGetAction> {
    container.readiness_probe.as_mut()?.http_get.as_mut()
}
