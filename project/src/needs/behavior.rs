//! Fits an application's exposure and scaling to its program, and refuses the settings that the program would ignore.

use anyhow::ensure;
use naru_application::{ApplicationSpec, Exposure, ProgramKind, has_two_replicas_by_default};
use serde_json::json;

use super::{
    Target,
    merge::{AUTOSCALING_KEYS, IDLING_KEYS, Merged},
};
use crate::program::{DataUse, Trigger};

pub fn fit(merged: &mut Merged, target: &Target<'_>) -> anyhow::Result<()> {
    let name = &target.name.name;
    let previous = merged.spec.version.program;
    let is_workerd = merged.spec.version.workerd.is_some();
    let kind = if is_workerd { ProgramKind::Process } else { program_kind(target.data_use, previous) };
    merged.spec.version.program = Some(kind);
    choose_exposure(merged, target, previous)?;

    let exposure = merged.spec.expose.unwrap_or_default();
    if exposure == Exposure::None {
        let reason = format!("{name} has no port, unless --expose gives it one");
        merged.exclude(&["port", "health-path"], &reason)?;
        merged.exclude(&IDLING_KEYS, &reason)?;
    }
    ensure!(
        matches!(exposure, Exposure::Public | Exposure::Private)
            || (merged.spec.queues.is_empty() && merged.spec.schedules.is_empty()),
        "{name} has queues or schedules, which call an HTTP handler: set `expose` to private or public, or remove them"
    );
    if exposure != Exposure::Public {
        let keys = [
            "hosts",
            "redirect-hosts",
            "logins",
            "compress",
            "tls-secret",
            "limits.body-size",
            "limits.connections-per-client",
            "limits.requests-per-client",
        ];
        merged.exclude(&keys, &format!("{name} is not public"))?;
    }
    if target.existing.is_some() {
        fit_autoscaling(merged, name)?;
    }
    if kind == ProgramKind::Subscriber {
        merged.exclude(&IDLING_KEYS, &format!("{name} subscribes to messages, so it is never idle"))?;
        if target.existing.is_some() && previous != Some(kind) && merged.spec.replicas.is_none() {
            merged.notes.push(format!("{name} subscribes to messages, so it never idles, and has one replica unless you give --replicas"));
        }
    }
    if kind == ProgramKind::WithService && target.existing.is_some() {
        let reason = format!("{name} has a service");
        merged.exclude(&IDLING_KEYS, &reason)?;
        merged.exclude(&AUTOSCALING_KEYS, &reason)?;
        if merged.spec.replicas > Some(1) {
            merged.exclude(&["scaling.replicas"], &reason)?;
        }
        merged.notes.push(format!("{reason}, so it has one replica and never idles"));
    }
    ensure!(
        kind != ProgramKind::Process
            || merged.spec.idle_timeout.is_none()
            || merged.given.get("scaling.scale-to-zero") != Some(&json!(false)),
        "{name} is not known to be a wasi:http service, so it cannot idle in place: give `--unset scaling.idle-timeout` to keep it running"
    );
    match target.data_use {
        DataUse::Linux { ports, .. } => {
            if exposure != Exposure::None {
                take_exposed_port(merged, ports);
            }
            let stores = merged.spec.version.key_value_stores.keys().map(|label| format!("stores.{label}"));
            let stores: Vec<_> = stores.collect();
            let keys = ["limits.request-timeout", "migrations", "runtime-config"].into_iter();
            let keys: Vec<_> = keys.chain(stores.iter().map(String::as_str)).collect();
            merged.exclude(&keys, &format!("{name} is a Linux image"))
        }
        DataUse::Wasm { trigger: Trigger::Command, .. } => merged
            .exclude(&["limits.request-timeout"], &format!("{name} is a command, not a wasi:http service")),
        DataUse::Wasm { trigger: Trigger::StaticSite, .. } => fit_static_site(merged, name),
        DataUse::Wasm { is_spin: true, .. } => {
            merged.exclude(&["release"], &format!("{name} is a Spin application, which has no commands"))?;
            merged.exclude(
                &["args"],
                &format!("{name} is a Spin application, whose components get no arguments"),
            )
        }
        _ => Ok(()),
    }
}

/// Announces the second replica of a server, once. Unlike a `wasi:http` service, it may keep state in its memory.
pub fn announce_replicas(merged: &mut Merged, target: &Target<'_>) {
    let has_two = |spec: &ApplicationSpec| {
        spec.version.program.unwrap_or_default() == ProgramKind::Process
            && spec.version.workerd.is_none()
            && has_two_replicas_by_default(target.name, spec)
    };
    if target.existing.is_some() && has_two(&merged.spec) && !target.current().is_some_and(has_two) {
        merged.notes.push(format!(
            "{} keeps running, with two replicas if the cluster has several nodes: give --replicas 1 if it keeps state in \
             memory or runs its own scheduler, and --storage-path DIR if it keeps files",
            target.name.name
        ));
    }
}

fn fit_autoscaling(merged: &mut Merged, name: &str) -> anyhow::Result<()> {
    if matches!(merged.spec.expose, Some(Exposure::Tcp | Exposure::None)) {
        return merged.exclude(&AUTOSCALING_KEYS, &format!("{name} gets no HTTP requests to scale on"));
    }
    let Some(max) = merged.spec.max_replicas else {
        return merged.exclude(&["scaling.target-requests"], &format!("{name} has no `max-replicas`"));
    };
    let replicas = merged.spec.replicas.unwrap_or(1);
    ensure!(
        replicas <= max,
        "{name} cannot have {replicas} replicas with `max-replicas = {max}`: raise that, or give --replicas {max}"
    );
    Ok(())
}

/// Excludes the settings that only a handler could use.
fn fit_static_site(merged: &mut Merged, name: &str) -> anyhow::Result<()> {
    let version = &merged.spec.version;
    let variables = version.env.keys().map(|name| format!("env.{name}"));
    let entries: Vec<_> =
        variables.chain(version.key_value_stores.keys().map(|label| format!("stores.{label}"))).collect();
    let keys = [
        "args",
        "limits.request-timeout",
        "migrations",
        "queues",
        "release",
        "runtime-config",
        "schedules",
        "send-to",
        "storage.paths",
    ];
    let keys: Vec<_> = keys.into_iter().chain(entries.iter().map(String::as_str)).collect();
    merged.exclude(&keys, &format!("{name} is a static site, which runs no code"))
}

/// Takes the port from the image's `EXPOSE`, unless the user has chosen one. It is recorded like a key of `naru.toml`, so
/// that the next image can change it.
fn take_exposed_port(merged: &mut Merged, ports: &[u16]) {
    let is_from_flag = merged.spec.version.port.is_some() && !merged.file_keys.contains("port");
    let Some(port) = ports.first().filter(|_| !is_from_flag && !merged.given.contains_key("port")) else {
        return;
    };
    merged.spec.version.port = Some(i32::from(*port));
    merged.file_keys.insert("port".into());
    if ports.len() > 1 {
        merged
            .notes
            .push(format!("the image exposes several ports, and {port} is used: --port chooses another"));
    }
}

/// A program that cannot be read is taken to be like the `previous` one.
fn program_kind(data_use: &DataUse, previous: Option<ProgramKind>) -> ProgramKind {
    match data_use {
        DataUse::Wasm { trigger: Trigger::Command, .. } | DataUse::Linux { .. } | DataUse::Workerd(_) => {
            ProgramKind::Process
        }
        DataUse::Wasm { trigger: Trigger::Messages { .. }, .. } => ProgramKind::Subscriber,
        DataUse::Wasm { trigger: Trigger::WithService { .. }, .. } => ProgramKind::WithService,
        DataUse::Wasm { volumes, .. } if volumes.is_empty() => ProgramKind::Stateless,
        DataUse::Wasm { .. } => ProgramKind::Stateful,
        DataUse::WasmImage => previous.unwrap_or(ProgramKind::Stateless),
        DataUse::Unknown { .. } => {
            previous.filter(|kind| *kind != ProgramKind::WithService).unwrap_or(ProgramKind::Process)
        }
    }
}

/// Leaves a new application without a port if its program has no HTTP. Only the user changes that of an existing one.
fn choose_exposure(
    merged: &mut Merged,
    target: &Target<'_>,
    previous: Option<ProgramKind>,
) -> anyhow::Result<()> {
    let (name, spec) = (&target.name.name, &merged.spec);
    let is_given = merged.given.contains_key("expose");
    let DataUse::Wasm { trigger, .. } = target.data_use else { return Ok(()) };
    if spec.expose == Some(Exposure::None) {
        if !is_given && trigger.serves_http() {
            merged.warn(format!(
                "{name} serves HTTP, but has no port: give --expose public or --expose private"
            ));
        }
        return Ok(());
    }
    let had_port = target.current().is_some_and(|current| current.expose != Some(Exposure::None));
    let remedy = match trigger {
        Trigger::Http
        | Trigger::StaticSite
        | Trigger::Messages { and_http: true }
        | Trigger::WithService { and_http: true } => return Ok(()),
        Trigger::Messages { and_http: false } => {
            ensure!(
                !is_given,
                "{name} only subscribes to messages, so it has no port: leave out {}",
                merged.origin("expose")
            );
            "give --expose none"
        }
        Trigger::Command | Trigger::WithService { and_http: false } => {
            let is_said_to_listen = is_given
                || spec.version.port.is_some()
                || ["hosts", "health-path"].iter().any(|key| merged.given.contains_key(*key))
                || (had_port && previous.unwrap_or_default() == ProgramKind::Process);
            if is_said_to_listen {
                return Ok(());
            }
            "give --port if it listens on a socket, or else --expose none"
        }
    };
    ensure!(
        !had_port,
        "this version of {name} is not an HTTP service, and would take the application offline: {remedy}"
    );
    if target.existing.is_some() && !matches!(trigger, Trigger::Messages { .. }) {
        merged.notes.push(format!(
            "{name} is not an HTTP service, so it gets no URL; if it listens on a socket, give --expose public and --port"
        ));
    }
    merged.spec.expose = Some(Exposure::None);
    Ok(())
}
