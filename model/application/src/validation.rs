//! The rules for an application's name and spec.
//!
//! Not here: the rules for the pod template, which are those of any pod, and those that need other objects (admission).

use std::collections::BTreeSet;

use k8s_openapi::{
    api::core::v1::PodTemplateSpec, apimachinery::pkg::api::resource::Quantity as ApiQuantity,
};
use naru_model::{
    Object as _,
    image_name::ImageName,
    json,
    quantity::Quantity,
    validation::{FieldErrors, Path, names},
};
use naru_routing::client_limits::{BODY_SIZE_FORMAT, REQUESTS_FORMAT, parse_body_size, parse_rate};
use naru_wasm_options::{WasmOptions, check_store_name};
use serde_json::Value;

use crate::{
    Application, ApplicationSpec, ClientLimits, Exposure, Limits, ProgramKind, Storage, Version, addresses,
    handlers,
    names::ApplicationName,
    workerd::{self, Workerd},
};

const MAX_SECRETS: usize = 16;
const MAX_PATHS: usize = 64;
/// The largest version, as JSON. The status has about ten of them.
const MAX_VERSION_BYTES: usize = 64 << 10;
/// The smallest size, in bytes. It catches `128` and `128m` for `128Mi`.
const MIN_SIZE: i64 = 1_000_000;
/// The directory in which WebAssembly finds its databases and blobs.
const RESERVED_DIR: &str = "/.naru";

/// Adds all that is wrong with the application's name and spec to `errors`. No message has the value of a variable.
pub fn validate(application: &Application, errors: &mut FieldErrors) {
    if let Err(reason) = ApplicationName::new(application.namespace(), application.name()) {
        errors.invalid(&Path::new("metadata").child("name"), application.name(), &reason.to_string());
    }
    let (spec, path) = (&application.spec, Path::new("spec"));
    version(&spec.version, &path, errors);
    exposure(spec, &path, errors);
    let name = ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
    addresses::validate(&name, spec, &path, errors);
    secrets(&spec.secrets, &path.child("secrets"), errors);
    client_limits(&spec.client_limits, &path.child("clientLimits"), errors);
    scaling(spec, &path, errors);
    autoscaling(spec, &path, errors);
    handlers::validate(spec, &path, errors);
    if let Some(kept) = &spec.storage {
        storage(kept, &path.child("storage"), errors);
        single_writer(spec, kept, &path, errors);
    }
    if let Some(seconds) = spec.progress_deadline_seconds.filter(|seconds| *seconds < 1) {
        errors.invalid(&path.child("progressDeadlineSeconds"), seconds, "must be greater than 0");
    }
}

fn version(version: &Version, path: &Path, errors: &mut FieldErrors) {
    if serde_json::to_vec(version).is_ok_and(|json| json.len() > MAX_VERSION_BYTES) {
        let kib = MAX_VERSION_BYTES >> 10;
        let detail = format!(
            "a version's arguments, variables and patch may have {kib} KiB together: move large values into a Secret or a ConfigMap"
        );
        return errors.invalid_whole(path, &detail);
    }
    if version.image.is_empty() {
        errors.required(&path.child("image"), "");
    } else if let Err(reason) = ImageName::parse(&version.image) {
        errors.invalid(&path.child("image"), version.image.as_str(), reason);
    }
    if let Some(settings) = &version.workerd {
        on_workerd(version, settings, path, errors);
    }
    // The name may be `NAME=VALUE` by mistake.
    if version.env.keys().any(|name| !names::env_var_name(name).is_empty()) {
        errors.invalid_whole(
            &path.child("env"),
            "a variable's name must consist of printable ASCII characters other than '='",
        );
    }
    limits(&version.limits, &path.child("limits"), errors);
    if let Some(port) = version.port.filter(|port| !(1..=65_535).contains(port)) {
        errors.invalid(&path.child("port"), port, "must be between 1 and 65535, inclusive");
    }
    if let Some(health_path) = version.health_path.as_deref().filter(|text| !text.starts_with('/')) {
        errors.invalid(&path.child("healthPath"), health_path, "must begin with /");
    }
    if let Some(name) = &version.image_pull_secret {
        errors.problems(&path.child("imagePullSecret"), name, names::dns1123_subdomain(name));
    }
    if let Some(name) = &version.migrations {
        errors.problems(&path.child("migrations"), name, names::dns1123_subdomain(name));
    }
    if version.release.first().is_some_and(String::is_empty) {
        errors.required(&path.child("release").index(0), "the name of a program");
    }
    for (label, store) in &version.key_value_stores {
        if let Err(reason) = check_store_name(label).and_then(|()| check_store_name(store)) {
            errors.invalid_whole(&path.child("keyValueStores").key(label), &reason.to_string());
        }
    }
    crate::send_to::validate(&version.send_to, &path.child("sendTo"), errors);
    if let Some(patch) = &version.pod_template_patch {
        template_patch(&patch.0, &path.child("podTemplatePatch"), errors);
    }
}

/// Refuses unknown fields, which rendering would drop. Values of a wrong type fail there.
fn template_patch(patch: &Value, path: &Path, errors: &mut FieldErrors) {
    if !patch.is_object() {
        return errors.invalid_whole(path, "must be an object, such as {spec: {nodeSelector: {disk: fast}}}");
    }
    let _ = json::from_value_reporting::<PodTemplateSpec>(patch, &mut |field| {
        // Directives such as `$patch` are no fields.
        if !field.contains('$') {
            errors.forbidden(&path.child(&field), "a pod template has no such field");
        }
    });
}

fn limits(limits: &Limits, path: &Path, errors: &mut FieldErrors) {
    size(limits.memory.as_ref(), &path.child("memory"), errors);
    if let Some(cpu) = &limits.cpu
        && !Quantity::try_from(cpu).is_ok_and(|cores| cores.milli_value() > 0)
    {
        errors.invalid(&path.child("cpu"), cpu.0.as_str(), "must be a number of cores, such as 2 or 500m");
    }
    duration(limits.request_timeout.as_deref(), "request-timeout", &path.child("requestTimeout"), errors);
}

fn client_limits(limits: &ClientLimits, path: &Path, errors: &mut FieldErrors) {
    if let Some(size) = limits.body_size.as_ref().filter(|size| parse_body_size(&size.0).is_none()) {
        errors.invalid(&path.child("bodySize"), size.0.as_str(), &format!("must be {BODY_SIZE_FORMAT}"));
    }
    if let Some(rate) = limits.requests.as_deref().filter(|rate| parse_rate(rate).is_none()) {
        errors.invalid(&path.child("requests"), rate, &format!("must be {REQUESTS_FORMAT}"));
    }
    if let Some(count) = limits.connections.filter(|count| *count < 1) {
        errors.invalid(&path.child("connections"), count, "must be greater than 0");
    }
}

fn size(size: Option<&ApiQuantity>, path: &Path, errors: &mut FieldErrors) {
    if let Some(size) = size
        && !Quantity::try_from(size).is_ok_and(|size| size.value() >= MIN_SIZE)
    {
        errors.invalid(path, size.0.as_str(), "must be a size of at least 1M, such as 128Mi or 1Gi");
    }
}

/// Checks a field that becomes the annotation `wasm.naru.dev/OPTION`.
fn duration(text: Option<&str>, option: &str, path: &Path, errors: &mut FieldErrors) {
    let Some(text) = text else { return };
    // The parser would trim the text, but that of an idle workload's annotation does not.
    if text.trim() != text {
        errors.invalid(path, text, "must not begin or end with a space");
    } else if let Err(reason) = WasmOptions::check(option, text) {
        errors.invalid_whole(path, &reason.to_string());
    }
}

fn exposure(spec: &ApplicationSpec, path: &Path, errors: &mut FieldErrors) {
    let expose = spec.expose.unwrap_or_default();
    if expose != Exposure::Public {
        let fields = [
            ("hosts", !spec.hosts.is_empty()),
            ("redirectHosts", !spec.redirect_hosts.is_empty()),
            ("logins", !spec.logins.is_empty()),
            ("compress", spec.compress.is_some()),
            ("tls", spec.tls.is_some()),
            ("clientLimits", !spec.client_limits.is_empty()),
        ];
        forbid(
            &fields,
            "only a public application has a route: remove this, or make it public",
            path,
            errors,
        );
    }
    if matches!(expose, Exposure::Tcp | Exposure::None) {
        let fields = [("canary", spec.canary.is_some()), ("maxReplicas", spec.max_replicas.is_some())];
        forbid(
            &fields,
            "the application gets no HTTP requests: remove this, or make it private",
            path,
            errors,
        );
    }
    if expose == Exposure::None {
        let fields =
            [("port", spec.version.port.is_some()), ("healthPath", spec.version.health_path.is_some())];
        forbid(&fields, "the application has no port: remove this, or expose it", path, errors);
    }
    if let Some(canary) = spec.canary.filter(|canary| !(0..=100).contains(&canary.percent)) {
        errors.invalid(
            &path.child("canary").child("percent"),
            canary.percent,
            "must be between 0 and 100, inclusive",
        );
    }
    if let Some(tls) = &spec.tls {
        let name = &tls.secret_name;
        errors.problems(&path.child("tls").child("secretName"), name, names::dns1123_subdomain(name));
    }
}

fn on_workerd(version: &Version, settings: &Workerd, path: &Path, errors: &mut FieldErrors) {
    if let Err(reason) = ImageName::parse(&settings.sidecar_image) {
        errors.invalid(&path.child("workerd").child("sidecarImage"), settings.sidecar_image.as_str(), reason);
    }
    if version.program.unwrap_or_default() != ProgramKind::Process {
        errors.invalid_whole(&path.child("program"), "must be Process for workerd");
    }
    if let Some(port) = version.port.filter(|port| workerd::RESERVED_PORTS.contains(port)) {
        errors.invalid(&path.child("port"), port, "workerd uses this port itself: choose another");
    }
}

fn secrets(secrets: &[String], path: &Path, errors: &mut FieldErrors) {
    if secrets.len() > MAX_SECRETS {
        return errors.too_many(path, secrets.len(), MAX_SECRETS);
    }
    for (index, name) in secrets.iter().enumerate() {
        errors.problems(&path.index(index), name, names::dns1123_subdomain(name));
    }
}

fn scaling(spec: &ApplicationSpec, path: &Path, errors: &mut FieldErrors) {
    if let Some(replicas) = spec.replicas.filter(|replicas| *replicas < 0) {
        errors.invalid(&path.child("replicas"), replicas, "must be greater than or equal to 0");
    }
    duration(spec.idle_timeout.as_deref(), "idle-timeout", &path.child("idleTimeout"), errors);
    let idling = [("idleTimeout", spec.idle_timeout.is_some()), ("scaleToZero", spec.scale_to_zero)];
    if spec.version.program == Some(ProgramKind::Subscriber) {
        forbid(&idling, "the program subscribes to messages, so it is never idle", path, errors);
    } else if spec.version.program == Some(ProgramKind::WithService) {
        forbid(&idling, "the program has a service, so it is never idle", path, errors);
        let copies = [
            ("replicas", spec.replicas > Some(1)),
            ("maxReplicas", spec.max_replicas.is_some()),
            ("canary", spec.canary.is_some()),
        ];
        forbid(&copies, "the program has a service, so it runs as one pod: remove this", path, errors);
    } else if spec.version.workerd.as_ref().is_some_and(Workerd::has_objects) {
        forbid(&idling, "the alarms of Durable Objects and Workflows need a running pod", path, errors);
        let canary = [("canary", spec.canary.is_some())];
        forbid(&canary, "all replicas share the Durable Objects and Workflows: remove this", path, errors);
    } else if spec.expose == Some(Exposure::None) {
        forbid(&idling, "the application has no port, so nothing could wake it", path, errors);
    }
}

fn autoscaling(spec: &ApplicationSpec, path: &Path, errors: &mut FieldErrors) {
    let Some(max) = spec.max_replicas else {
        let fields = [("targetRequests", spec.target_requests.is_some())];
        return forbid(&fields, "there is no autoscaler: also set maxReplicas", path, errors);
    };
    if max < spec.replicas.unwrap_or(1).max(1) {
        errors.invalid(&path.child("maxReplicas"), max, "must be greater than 0, and no less than replicas");
    }
    if let Some(target) = spec.target_requests.filter(|target| *target < 1) {
        errors.invalid(&path.child("targetRequests"), target, "must be greater than 0");
    }
}

fn storage(storage: &Storage, path: &Path, errors: &mut FieldErrors) {
    size(storage.size.as_ref(), &path.child("size"), errors);
    if storage.size.is_some() && storage.paths.is_empty() {
        errors.forbidden(&path.child("size"), "the claim would keep nothing: also set paths");
    }
    if let Some(backup) = &storage.backup {
        let path = path.child("backup");
        if storage.paths.is_empty() {
            errors.forbidden(&path, "there is no claim to back up: also set paths");
        } else if backup.copy != backup.dump.is_empty() {
            errors.required(&path, "exactly one of dump and copy");
        } else if backup.dump.first().is_some_and(String::is_empty) {
            errors.required(&path.child("dump").index(0), "the name of a program");
        }
    }
    let path = path.child("paths");
    if storage.paths.len() > MAX_PATHS {
        return errors.too_many(&path, storage.paths.len(), MAX_PATHS);
    }
    let mut seen = BTreeSet::new();
    for (index, text) in storage.paths.iter().enumerate() {
        let dir = std::path::Path::new(text);
        if !dir.has_root() || dir.file_name().is_none() || text.split('/').any(|step| step == "..") {
            errors.invalid(
                &path.index(index),
                text.as_str(),
                "must be an absolute path below /, without '..'",
            );
        } else if dir.starts_with(RESERVED_DIR) {
            errors.invalid(&path.index(index), text.as_str(), "is reserved for SQLite databases and blobs");
        } else if !seen.insert(dir) {
            errors.duplicate(&path.index(index), text.as_str());
        }
    }
}

/// Refuses a second pod where it would damage the data.
fn single_writer(spec: &ApplicationSpec, storage: &Storage, path: &Path, errors: &mut FieldErrors) {
    let has_files = !storage.paths.is_empty();
    if let Some(replicas) = spec.replicas.filter(|replicas| *replicas > 1 && has_files) {
        errors.invalid(
            &path.child("replicas"),
            replicas,
            "two pods must not write the files in its claim, so it can have one replica only",
        );
    }
    if has_files && spec.max_replicas.is_some() {
        errors.forbidden(
            &path.child("maxReplicas"),
            "two pods must not write the files in its claim, so it can have no autoscaler",
        );
    }
    if has_files && spec.canary.is_some() {
        errors.forbidden(
            &path.child("canary"),
            "two pods must not write the files in its claim, so it can have no canary",
        );
    }
}

/// Refuses those of `fields` that are set.
fn forbid(fields: &[(&str, bool)], reason: &str, path: &Path, errors: &mut FieldErrors) {
    for (field, _) in fields.iter().filter(|(_, is_set)| *is_set) {
        errors.forbidden(&path.child(field), reason);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(name: &str, mut spec: Value) -> FieldErrors {
        spec.as_object_mut().unwrap().entry("image").or_insert_with(|| "web:v1".into());
        let mut errors = FieldErrors::default();
        validate(&Application::new("shop", name, serde_json::from_value(spec).unwrap()), &mut errors);
        errors
    }

    #[test]
    fn each_wrong_or_ineffective_setting_is_refused_at_its_field() {
        let many_hosts: Vec<_> = (0..17).map(|index| format!("h{index}.test")).collect();
        for (spec, expected) in [
            (json!({ "hosts": ["a.test"], "tls": { "secretName": "a" }, "canary": { "percent": 0 } }), ""),
            (
                json!({ "expose": "TCP", "port": 5432, "idleTimeout": "1h", "storage": { "paths": ["/db"] } }),
                "",
            ),
            (json!({ "replicas": 1, "storage": { "paths": ["/db"], "size": "5Gi" } }), ""),
            (json!({ "image": "" }), "image"),
            (json!({ "image": "Web" }), "image"),
            (json!({ "args": ["a".repeat(MAX_VERSION_BYTES)] }), "spec"),
            (
                json!({ "limits": { "memory": "128m", "cpu": "0", "requestTimeout": "soon" } }),
                "limits.memory limits.cpu limits.requestTimeout",
            ),
            (json!({ "port": 0, "healthPath": "up", "migrations": "A" }), "port healthPath migrations"),
            (
                json!({ "keyValueStores": { "a": "b c" }, "podTemplatePatch": [] }),
                "keyValueStores[a] podTemplatePatch",
            ),
            (json!({ "hosts": ["*.a.test", "10.0.0.1", "a.test", "a.test"] }), "hosts[0] hosts[1] hosts[3]"),
            (
                json!({ "podTemplatePatch": { "spec": { "nodeSelectr": {}, "volumes": [{ "$patch": "replace" }] } } }),
                "podTemplatePatch.spec.nodeSelectr",
            ),
            (json!({ "hosts": many_hosts }), "hosts"),
            (
                json!({ "clientLimits": { "bodySize": "8m", "requests": "1/d", "connections": 0 } }),
                "clientLimits.bodySize clientLimits.requests clientLimits.connections",
            ),
            (json!({ "expose": "Private", "clientLimits": { "connections": 1 } }), "clientLimits"),
            (
                json!({ "expose": "Private", "hosts": ["a.test"], "tls": { "secretName": "a" }, "canary": {} }),
                "hosts tls",
            ),
            (json!({ "expose": "TCP", "canary": {}, "maxReplicas": 2 }), "canary maxReplicas"),
            (json!({ "replicas": 3, "maxReplicas": 2, "targetRequests": 0 }), "maxReplicas targetRequests"),
            (json!({ "targetRequests": 5 }), "targetRequests"),
            (json!({ "maxReplicas": 2, "storage": { "paths": ["/db"] } }), "maxReplicas"),
            (json!({ "maxReplicas": 2, "program": "WithService" }), "maxReplicas"),
            (json!({ "canary": { "percent": 101 }, "tls": {} }), "canary.percent tls.secretName"),
            (json!({ "expose": "None", "port": 80, "scaleToZero": true }), "port scaleToZero"),
            (json!({ "program": "WithService", "replicas": 2 }), "replicas"),
            (json!({ "program": "Subscriber", "idleTimeout": "1m" }), "idleTimeout"),
            (
                json!({ "replicas": -1, "idleTimeout": "10ms", "progressDeadlineSeconds": 0 }),
                "replicas idleTimeout progressDeadlineSeconds",
            ),
            (json!({ "storage": { "size": "1Gi" } }), "storage.size"),
            (json!({ "queues": [{ "name": "a" }], "schedules": [{ "name": "a", "cron": "0 3 * * *" }] }), ""),
            (json!({ "expose": "TCP", "queues": [{ "name": "a" }] }), "queues"),
            (
                json!({ "queues": [{ "name": "a", "path": "b", "maxAttempts": 0 }, { "name": "a" }, { "name": "a.b" }] }),
                "queues[0].path queues[0].maxAttempts queues[1].name queues[2].name",
            ),
            (json!({ "schedules": [{ "name": "a", "cron": "daily" }] }), "schedules[0].cron"),
            (
                json!({ "storage": { "paths": ["db", "/", "/a/../b", "/.naru/x", "/a", "/a/"] } }),
                "storage.paths[0] storage.paths[1] storage.paths[2] storage.paths[3] storage.paths[5]",
            ),
            (json!({ "replicas": 2, "canary": {}, "storage": { "paths": ["/db"] } }), "replicas canary"),
        ] {
            let found = errors("web", spec).0;
            let fields: Vec<_> = found.iter().map(|error| error.field.trim_start_matches("spec.")).collect();
            assert_eq!(fields.join(" "), expected, "{found:?}");
        }
        assert_eq!(errors("web-canary", json!({})).0[0].field, "metadata.name");
    }

    #[test]
    fn a_wrong_variable_is_refused_without_its_text() {
        let found = errors("web", json!({ "env": { "KEY=hunter2": "hunter2" } })).0;
        assert!(found[0].field == "spec.env" && !found[0].message.contains("hunter2"), "{found:?}");
    }
}
