//! `naru rollback`: writes a version that has served before into the spec.

use anyhow::{Context as _, bail, ensure};
use naru_application::{
    Application, Canary, ProgramKind, VersionRecord, VersionState, claim::patched_stores,
};

use super::{api::ApplicationApi, progress::Goal, rollout};
use crate::{args::RollbackArgs, output};

pub async fn rollback(args: RollbackArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    let (name, current) = (&api.application.name, rollout::observed(&api, api.existing().await?).await?);
    let record = target(&current, args.to).with_context(|| format!("cannot roll {name} back"))?;
    let canary = replaced_canary(&current).filter(|_| args.to.is_none());
    let record = canary.map_or(record, |(record, _)| record);
    let serving = current.status.as_ref().and_then(|status| status.record(status.version?));
    ensure!(
        canary.is_some()
            || serving
                .is_none_or(|serving| patched_stores(&serving.version) == patched_stores(&record.version)),
        "cannot roll {name} back: the patch of version {} has other mounts below /.naru, so it would find other databases or \
         blobs; deploy its program again",
        record.number
    );
    let mut wanted = current.clone();
    (wanted.spec.version, wanted.spec.canary) = (record.version.clone(), canary.map(|(_, share)| share));
    if record.version.program == Some(ProgramKind::WithService) {
        let spec = &mut wanted.spec;
        (spec.replicas, spec.idle_timeout, spec.scale_to_zero) = (spec.replicas.min(Some(1)), None, false);
        (spec.max_replicas, spec.target_requests) = (None, None);
        eprintln!("naru: version {} has a service, so it has one replica and never idles", record.number);
    }
    let secrets = api.secret_names().await?;
    let written = api.write(&wanted).await?;

    let is_serving = current.status.as_ref().is_some_and(|status| status.version == Some(record.number));
    match (is_serving, current.spec.canary) {
        _ if canary.is_some() => eprintln!("naru: the canary of {name} stays with version {}", record.number),
        (true, Some(_)) => eprintln!("naru: removing the canary of {name}"),
        (true, None) => {
            eprintln!("naru: {name} stays with version {}, the last that became ready", record.number);
        }
        (false, _) => eprintln!("naru: returning {name} to version {}", record.number),
    }
    for variable in record.version.env.keys().filter(|variable| secrets.contains(*variable)) {
        eprintln!("naru: {} is a secret now, and keeps its current value", output::printable(variable, &[]));
    }
    let goal = Goal { written: &written, secrets_version: None, is_version_fixed: true };
    rollout::finish_within(&api, &goal, args.wait.timeout).await
}

/// The canary that serves, with its share, while the spec has another that is not ready.
fn replaced_canary(application: &Application) -> Option<(&VersionRecord, Canary)> {
    let status = application.status.as_ref().filter(|_| application.spec.canary.is_some())?;
    let record =
        status.record(status.canary_version?).filter(|record| record.version != application.spec.version)?;
    Some((record, Canary { percent: status.canary_percent.unwrap_or(0) }))
}

/// The version to return to. It is never one that has not been the stable version.
fn target(application: &Application, number: Option<i64>) -> anyhow::Result<&VersionRecord> {
    let status = application.status.as_ref();
    let serving = status.and_then(|status| status.record(status.version?));
    let serving = serving.context("none of its versions has been ready; deploy one that works")?;
    let history = status.into_iter().flat_map(|status| &status.history);
    let good = history.filter(|record| record.state == VersionState::Good);
    if let Some(number) = number {
        if let Some(record) = good.clone().find(|record| record.number == number) {
            return Ok(record);
        }
        let numbers: Vec<_> = good.map(|record| record.number.to_string()).collect();
        bail!("{number} is not one of the good versions in its history; give one of {}", numbers.join(", "));
    }
    if application.spec.canary.is_some() || application.spec.version != serving.version {
        return Ok(serving);
    }
    let earlier = good.take_while(|record| record.number != serving.number);
    let previous = earlier.filter(|record| record.version != serving.version).last();
    previous.context("it has no earlier good version; deploy the one that you want")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn withdrawing_a_failed_canary_keeps_the_one_that_serves() {
        let check = |image: &str| {
            let history = json!([{ "number": 2, "state": "Canary", "version": { "image": "v2" } }]);
            let status = json!({ "canaryVersion": 2, "canaryPercent": 30, "history": history });
            let application =
                json!({ "spec": { "image": image, "canary": { "percent": 50 } }, "status": status });
            let application = serde_json::from_value(application).unwrap();
            replaced_canary(&application).map(|(record, share)| (record.number, share.percent))
        };
        assert_eq!((check("v3"), check("v2")), (Some((2, 30)), None));
    }

    #[test]
    fn a_rollback_leads_only_to_a_version_that_has_served() {
        let check = |serving: Option<i64>, spec: Value, number: Option<i64>| {
            let states = ["Good", "Good", "Failed", "Canary", "Superseded", "Good", "Failed"];
            let record = |(number, state): (i64, &str)| json!({ "number": number, "state": state, "version": { "image": format!("v{number}") } });
            let history: Vec<_> = (1..).zip(states).map(record).collect();
            let application = json!({ "spec": spec, "status": { "version": serving, "history": history } });
            let application = serde_json::from_value(application).unwrap();
            target(&application, number).map(|record| record.number).map_err(|error| error.to_string())
        };
        let plain = |image: &str| json!({ "image": image });
        assert_eq!(check(Some(6), plain("v6"), None), Ok(2));
        assert_eq!(check(Some(6), plain("v7"), None), Ok(6));
        assert_eq!(check(Some(6), json!({ "image": "v6", "canary": { "percent": 10 } }), None), Ok(6));
        assert_eq!(check(Some(6), plain("v7"), Some(1)), Ok(1));
        assert!(check(Some(6), plain("v6"), Some(4)).unwrap_err().ends_with("give one of 1, 2, 6"));
        assert!(check(Some(1), plain("v1"), None).unwrap_err().contains("no earlier good version"));
        assert!(check(None, plain("v7"), None).unwrap_err().contains("none of its versions"));
    }
}
