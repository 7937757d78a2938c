//! `naru doctor`: prints the findings about this host.

use anyhow::ensure;
use naru_host::doctor::{self, Finding, Severity};
use serde_json::json;

use crate::{
    args::{DoctorArgs, OutputFormat},
    output, version,
};

pub async fn run(args: DoctorArgs) -> anyhow::Result<()> {
    let findings = doctor::check(args.data_dir, &version::build()).await?;
    match args.output {
        OutputFormat::Table => output::say(table(&findings))?,
        OutputFormat::Json => output::say(format_args!("{:#}", json!(findings)))?,
    }
    let failed = findings.iter().filter(|finding| finding.status == Severity::Failed);
    let failed: Vec<_> = failed.map(|finding| finding.check.as_str()).collect();
    ensure!(failed.is_empty(), "these checks have failed: {}", failed.join(", "));
    Ok(())
}

fn table(findings: &[Finding]) -> String {
    let row = |check: &str, status: &str, text: &str| format!("{check:16}  {status:7}  {text}");
    let mut lines = vec![row("CHECK", "STATUS", "DETAILS")];
    for finding in findings {
        lines.push(row(&finding.check, finding.status.name(), &finding.details));
        lines.extend(finding.advice.iter().map(|advice| row("", "", &format!("-> {advice}"))));
    }
    lines.join("\n")
}
