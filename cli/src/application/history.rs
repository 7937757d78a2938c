//! `naru history`: the versions of an application.
//!
//! Not here: their states and differences, which the API serves, too (`naru-health`).

use naru_health::versions::{SHORT_DIGITS, VersionSummary, summaries};

use super::api::ApplicationApi;
use crate::{
    args::{HistoryArgs, OutputFormat},
    output,
};

pub async fn history(args: HistoryArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    let application = api.existing().await?;
    let rows = summaries(&application);
    if let OutputFormat::Json = args.output {
        return output::say(serde_json::to_string_pretty(&rows)?);
    }
    if rows.is_empty() {
        eprintln!("naru: {} has no history yet: see `naru status`", api.application.name);
        return Ok(());
    }
    let header = ["VERSION", "TIME", "AUTHOR", "COMMIT", "STATE", "CHANGES"];
    output::say(output::table(header, rows.iter().map(cells)))?;
    for row in &rows {
        if let Some(problem) = row.problem {
            output::say(format_args!("version {}: {}", row.version, output::printable(problem, &[])))?;
        }
    }
    Ok(())
}

/// Shortens a commit's hash, and keeps a suffix such as `-dirty`.
fn short_commit(commit: &str) -> String {
    let end = commit.find(|letter: char| !letter.is_ascii_hexdigit()).unwrap_or(commit.len());
    format!("{}{}", &commit[..end.min(SHORT_DIGITS)], &commit[end..])
}

fn cells(row: &VersionSummary<'_>) -> [String; 6] {
    let cells = [
        row.version.to_string(),
        row.time.clone().unwrap_or_default(),
        row.author.map(crate::access::short_name).unwrap_or_default(),
        row.commit.map(short_commit).unwrap_or_default(),
        row.state.to_owned(),
        row.changes.join(", "),
    ];
    cells.map(|cell| if cell.is_empty() { "-".into() } else { output::printable(&cell, &[]) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_name_variables_without_their_values() {
        let image = |digit: &str| format!("registry/shop/web@sha256:{}", digit.repeat(64));
        let first =
            json!({ "image": image("a"), "env": { "GONE": "hidden", "KEY": "hidden", "SAME": "hidden" } });
        let second = json!({
            "image": image("b"), "env": { "KEY": "hidden too", "NEW": "hidden", "SAME": "hidden" },
            "limits": { "memory": "64Mi" }, "commit": format!("{}-dirty", "c".repeat(40)),
        });
        let history = json!([
            { "number": 1, "state": "Good", "version": first },
            { "number": 2, "state": "Failed", "author": "kim", "time": "2026-01-02T03:04:05Z", "version": second },
        ]);
        let application =
            serde_json::from_value(json!({ "status": { "version": 1, "history": history } })).unwrap();
        let rows = summaries(&application);
        assert_eq!(cells(&rows[0]).join("|"), "1|-|-|-|serving|image web@aaaaaaaaaaaa");
        assert_eq!(
            cells(&rows[1]).join("|"),
            "2|2026-01-02T03:04:05Z|kim|cccccccccccc-dirty|failed|\
             image web@bbbbbbbbbbbb, removed GONE, changed KEY, added NEW, memory limit"
        );
        assert!(!json!(rows).to_string().contains("hidden"));
    }
}
