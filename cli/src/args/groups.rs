//! The groups in which `naru --help` lists the commands. clap itself has one heading for all subcommands.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _, FromArgMatches as _};

use super::Cli;

/// The heading and the commands of each group, in the order in which a new user needs them.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Develop an application", &["new", "dev", "run", "inspect"]),
    (
        "Deploy and watch it",
        &["plan", "build", "deploy", "status", "logs", "console", "history", "promote", "rollback", "delete"],
    ),
    ("Operate it", &["exec", "task", "env", "restart", "stop", "start"]),
    ("Manage its secrets and data", &["secret", "db", "kv", "blob", "volume", "queue"]),
    ("Run a cluster", &["up", "down", "doctor", "repair", "server", "node", "runtime"]),
    (
        "Administer a cluster",
        &["kubeconfig", "access", "tenant", "token", "host", "member", "snapshot", "image"],
    ),
    ("Other commands", &["version", "completion"]),
];

/// Parses this process's command line. In the error for `--help`, the commands are grouped.
pub fn parse_command_line() -> Result<Cli, clap::Error> {
    Cli::from_arg_matches(&with_grouped_help(Cli::command()).try_get_matches()?)
}

/// The heading of each group, with its subcommands of `cli`.
pub(super) fn groups(cli: &Command) -> impl Iterator<Item = (&'static str, Vec<&Command>)> {
    GROUPS.into_iter().map(move |(heading, names)| {
        (heading, names.iter().filter_map(|name| cli.find_subcommand(name)).collect())
    })
}

fn with_grouped_help(cli: Command) -> Command {
    let (header, literal) = (cli.get_styles().get_header(), cli.get_styles().get_literal());
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, commands) in groups(&cli) {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in commands {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {literal}{:<10}{literal:#}  {about}", command.get_name());
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}");
    cli.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_visible_command_is_in_one_group() {
        let cli = Cli::command();
        let mut visible: Vec<_> =
            cli.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_help_lists_the_commands_for_applications_first() {
        let help = with_grouped_help(Cli::command()).render_help().to_string();
        let parts = ["Usage: naru", "Develop an application:\n  new ", "\n  deploy ", "\n  up ", "--verbose"];
        let positions = parts.map(|part| help.find(part).unwrap_or_else(|| panic!("no {part:?} in {help}")));
        assert!(positions.is_sorted(), "{help}");
    }
}
