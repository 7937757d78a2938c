//! `naru plan`: prints what `naru deploy` would make of a project, and why.

use std::path::Path;

use anyhow::Context as _;
use naru_project::{Member, Source};
use serde_json::json;

use crate::{
    args::{PlanArgs, PlanFormat},
    output,
};

pub fn run(args: &PlanArgs) -> anyhow::Result<()> {
    let text = &args.source;
    Path::new(text).metadata().with_context(|| format!("cannot use {text}; give a project's directory"))?;
    if let Some(members) = naru_project::open_members(Path::new(text), args.environment.as_deref())? {
        return print_members(&members, args.output);
    }
    let source = Source::open_for(text, args.environment.as_deref())?;
    let plan = source.plan().with_context(|| format!("{text} is no project: give a project's directory"))?;
    let report = plan.report()?;
    match args.output {
        PlanFormat::Toml => output::say(report.to_string().trim_end()),
        PlanFormat::Json => output::say(serde_json::to_string_pretty(&report)?),
    }
}

fn print_members(members: &[Member], format: PlanFormat) -> anyhow::Result<()> {
    let plans = members.iter().filter_map(|member| Some((&member.dir, member.source.plan()?)));
    let reports = plans.map(|(dir, plan)| Ok((dir, plan.report()?))).collect::<anyhow::Result<Vec<_>>>()?;
    match format {
        PlanFormat::Toml => {
            let files = reports
                .iter()
                .map(|(dir, report)| format!("# {}\n{report}", dir.join("naru.toml").display()));
            output::say(files.collect::<Vec<_>>().join("\n").trim_end())
        }
        PlanFormat::Json => {
            let members: Vec<_> =
                reports.iter().map(|(dir, report)| json!({ "directory": dir, "plan": report })).collect();
            output::say(format_args!("{:#}", json!({ "members": members })))
        }
    }
}
