//! Adds a Spin application's cron triggers to its schedules.

use anyhow::ensure;
use naru_application::{ApplicationSchedule, names::TRIGGER_KEY};

use super::{
    Target,
    merge::{Merged, recorded_keys},
};
use crate::program::DataUse;

pub fn fit(merged: &mut Merged, target: &Target<'_>) -> anyhow::Result<()> {
    let recorded = recorded_keys(target);
    let is_trigger =
        |schedule: &ApplicationSchedule| recorded.contains(&format!("{TRIGGER_KEY}{}", schedule.name));
    let triggers: Vec<_> = match target.data_use {
        DataUse::Wasm { crons, .. } => crons
            .iter()
            .map(|cron| ApplicationSchedule {
                name: cron.name.clone(),
                cron: cron.cron.clone(),
                ..Default::default()
            })
            .collect(),
        DataUse::Linux { .. } | DataUse::Workerd(_) => Vec::new(),
        // A program that cannot be read is taken to be like the previous one.
        DataUse::WasmImage | DataUse::Unknown { .. } => {
            let current = target.current().into_iter().flat_map(|current| &current.schedules);
            current.filter(|schedule| is_trigger(schedule)).cloned().collect()
        }
    };
    if !merged.given.contains_key("schedules") {
        merged.spec.schedules.retain(|schedule| !is_trigger(schedule));
    }
    merged.file_keys.retain(|key| !key.starts_with(TRIGGER_KEY));
    for trigger in triggers {
        ensure!(
            merged.spec.schedules.iter().all(|other| other.name != trigger.name),
            "the schedule {} has the name of a cron trigger of the Spin application: rename it",
            trigger.name
        );
        merged.file_keys.insert(format!("{TRIGGER_KEY}{}", trigger.name));
        merged.spec.schedules.push(trigger);
    }
    Ok(())
}
