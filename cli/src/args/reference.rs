//! Generates `docs/reference/commands.md` from the definitions of the commands.

use std::{collections::BTreeMap, path::Path};

use clap::{Arg, Command, CommandFactory as _};

use super::{Cli, groups::groups};

const HEADER: &str = "\
# Commands

<!-- Generated from cli/src/args. To update it: NARU_UPDATE_DOCS=1 make test -->

All commands and their flags, as `naru COMMAND --help` prints them. [Configuration](configuration.md) explains the settings file, the
files that flags name, and environment variables. All commands take `-v` for debug messages, and `-vv` for more.";

fn page() -> String {
    let mut cli = Cli::command();
    cli.build();
    let row = |command: &Command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        format!("| [`naru {0}`](#naru-{0}) | {1} |", command.get_name(), cell(&about))
    };
    let mut blocks = vec![HEADER.to_owned()];
    for (heading, commands) in groups(&cli) {
        let rows: Vec<_> = commands.into_iter().map(row).collect();
        blocks.push(format!("| {heading} | |\n| --- | --- |\n{}", rows.join("\n")));
    }
    let mut described = BTreeMap::new();
    for command in groups(&cli).flat_map(|(_, commands)| commands) {
        describe(command, "naru", &mut blocks, &mut described);
    }
    blocks.join("\n\n") + "\n"
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Adds the sections of `command` and of its subcommands. `parent` is the command line before it.
///
/// Each flag is described once. `described` has the first command for each row so far, to which later ones link.
fn describe(
    command: &Command,
    parent: &str,
    blocks: &mut Vec<String>,
    described: &mut BTreeMap<String, String>,
) {
    let name = format!("{parent} {}", command.get_name());
    blocks.push(format!("{} {name}", if parent == "naru" { "##" } else { "###" }));
    blocks.extend(command.get_long_about().or(command.get_about()).map(ToString::to_string));
    let usage = command.clone().render_usage().to_string();
    blocks.push(format!("```text\n{}\n```", usage.trim_start_matches("Usage: ")));
    let is_shown =
        |flag: &&Arg| !flag.is_hide_set() && !matches!(flag.get_long(), Some("help" | "version" | "verbose"));
    let flags: Vec<_> = command.get_arguments().filter(is_shown).collect();
    for group in flags.chunk_by(|one, other| one.get_help_heading() == other.get_help_heading()) {
        blocks.extend(group[0].get_help_heading().map(|heading| format!("**{heading}**")));
        let (mut rows, mut repeated) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
        for flag in group {
            let row = flag_row(flag);
            if let (Some(long), Some(first)) = (flag.get_long(), described.get(&row)) {
                repeated.entry(first.clone()).or_default().push(format!("`--{long}`"));
            } else {
                described.insert(row.clone(), name.clone());
                rows.push(row);
            }
        }
        if !rows.is_empty() {
            blocks.push(format!("| argument | meaning |\n| --- | --- |\n{}", rows.join("\n")));
        }
        for (first, flags) in repeated {
            blocks.push(format!("As for [`{first}`](#{}): {}.", first.replace(' ', "-"), flags.join(", ")));
        }
    }
    for subcommand in subcommands(command) {
        describe(subcommand, &name, blocks, described);
    }
}

fn flag_row(flag: &Arg) -> String {
    let short = flag.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let help = flag.get_long_help().or(flag.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut sentences =
        Vec::from_iter((!help.is_empty()).then(|| format!("{}.", help.trim_end_matches('.'))));
    if flag.get_action().takes_values() {
        let values: Vec<_> =
            flag.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        sentences.extend((!values.is_empty()).then(|| format!("One of {}.", values.join(", "))));
        let default = flag.get_default_values().first().filter(|default| !default.is_empty());
        sentences.extend(default.map(|default| format!("Default: `{}`.", default.display())));
    }
    sentences.extend(flag.get_env().map(|variable| format!("Variable: `{}`.", variable.display())));
    format!("| `{}` | {} |", cell(&format!("{short}{flag}")), cell(&sentences.join(" ")))
}

fn cell(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

#[test]
fn the_page_of_all_commands_is_current() {
    // Read at run time: checkouts that share a build directory may run each other's binaries.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let (path, page) = (Path::new(&package).join("../docs/reference/commands.md"), page());
    assert!(page.contains("\n### naru token create\n") && page.contains("| `-d, --detach` |"), "{page}");
    if std::env::var_os("NARU_UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(&path).unwrap() == page;
    assert!(is_current, "{} is outdated: run this test with NARU_UPDATE_DOCS=1", path.display());
}
