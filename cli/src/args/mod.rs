//! The command line: the subcommands here, and their flags with their defaults in a file for each.

mod admin;
mod api;
mod application;
mod blob;
mod console;
mod db;
mod deploy;
mod entrance;
mod groups;
mod host;
mod image;
mod inspect;
mod key_value;
mod node;
mod plan;
mod queue;
#[cfg(test)]
mod reference; // Generates the page of all commands.
mod run;
mod secret;
mod server;
mod target;
mod task;
mod team;
mod up;
mod values;
mod variables;
mod volume;

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::PathBuf,
};

use clap::{CommandFactory as _, Parser, Subcommand};

pub use admin::*;
pub use api::*;
pub use application::*;
pub use blob::*;
pub use console::*;
pub use db::*;
pub use deploy::*;
pub use entrance::*;
pub use groups::parse_command_line;
pub use host::*;
pub use image::*;
pub use inspect::*;
pub use key_value::*;
pub use node::*;
pub use plan::*;
pub use queue::*;
pub use run::*;
pub use secret::*;
pub use server::*;
pub use target::*;
pub use task::*;
pub use team::*;
pub use up::*;
pub use values::*;
pub use variables::*;
pub use volume::*;

/// Naru: the WebAssembly-first Kubernetes, in one binary.
#[derive(Debug, Parser)]
#[command(name = "naru", version = naru_version(), propagate_version = true, disable_help_subcommand = true)]
pub struct Cli {
    /// Log more: -v for debug, -vv for trace. `RUST_LOG` takes precedence.
    #[arg(short, long, action = clap::ArgAction::Count, global = true)]
    pub verbose: u8,
    #[command(subcommand)]
    pub command: Command,
}

/// The flags of a command line's subcommand with their values, including defaults.
pub fn flags_of(line: impl IntoIterator<Item = OsString>) -> BTreeMap<String, String> {
    let mut command = Cli::command();
    let Ok(matches) = command.try_get_matches_from_mut(line) else { return BTreeMap::new() };
    let Some((name, given)) = matches.subcommand() else { return BTreeMap::new() };
    let arguments = command.find_subcommand(name).into_iter().flat_map(clap::Command::get_arguments);
    let value = |argument: &clap::Arg| {
        let values = given.try_get_raw(argument.get_id().as_str()).ok().flatten()?;
        let values: Vec<_> = values.map(OsStr::to_string_lossy).collect();
        Some((argument.get_long()?.to_owned(), values.join(",")))
    };
    // Permission to read flags must not reveal secrets, such as the join token.
    arguments.filter(|argument| !argument.is_hide_env_values_set()).filter_map(value).collect()
}

/// The version that `naru --version` prints.
pub fn naru_version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a whole cluster on this host.
    ///
    /// Its flags are saved in settings.toml in the data directory, and count for later starts, too. To unset one, delete its line.
    Up(UpArgs),
    /// Stop a cluster on this host, and wait for it. Its data stays.
    ///
    /// Also stops `naru server` and `naru node`, and removes containers, mounts, routes and firewall rules that a crash has left.
    Down(DownArgs),
    /// Check whether this host suits a cluster, and say what to do where it does not.
    ///
    /// If the cluster is stopped, this also verifies its stores, keys and settings. It changes nothing.
    Doctor(DoctorArgs),
    /// Save all that is readable from the damaged stores of a stopped single server, and list what is lost.
    ///
    /// The damaged files are kept. A server that has lost nothing repairs itself when it starts.
    Repair(RepairArgs),
    /// Start a member of the control plane.
    ///
    /// Its flags are saved in settings.toml in the data directory, and count for later starts, too. To unset one, delete its line.
    Server(ServerArgs),
    /// Start a node agent, and a container runtime if none is running.
    ///
    /// Its flags are saved in settings.toml, and count for later starts, too. To unset one, delete its line.
    Node(NodeArgs),
    /// List the hosts of the cluster, and remove one.
    Host(HostArgs),
    /// Manage the members of the control plane.
    Member(MemberArgs),
    /// Manage the tokens with which other hosts join the cluster.
    Token(TokenArgs),
    /// Create, list, suspend and delete confined namespaces for teams that share the cluster.
    Tenant(TenantArgs),
    /// Give people and pipelines access to a namespace, and take it away again.
    Access(AccessArgs),
    /// Start only the container runtime: a CRI server on a Unix socket.
    Runtime(RuntimeArgs),
    /// Manage the images in the cluster's store.
    Image(ImageArgs),
    /// Show the world and the imports of a WebAssembly file, and which of them Naru provides.
    Inspect(InspectArgs),
    /// Read and write the key-value store of WebAssembly applications.
    Kv(KeyValueArgs),
    /// Save the state of a running cluster in a file, or restore the cluster or one application from a snapshot.
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Create a small project: an HTTP service with key-value state, a test and a README.
    New(NewArgs),
    /// Build a project, serve it on localhost, and replace it whenever a file is saved.
    ///
    /// Uses a Naru cluster that is running, or else a temporary one.
    Dev(DevArgs),
    /// Run a WebAssembly file, a Spin application or an image on localhost, and follow its log. Ctrl-C removes it again.
    ///
    /// Uses a Naru cluster that is running, or else a temporary one.
    Run(RunArgs),
    /// Show what a project is and how it would be built, with the origin of each value.
    ///
    /// The output is a valid naru.toml, in which you can change any decision. This needs no cluster, and runs no tool.
    Plan(PlanArgs),
    /// Build a project once, into a file that `naru deploy` takes for each environment.
    ///
    /// The file has the program, its settings, its migrations and its commit, and no secret. This needs no cluster.
    Build(BuildArgs),
    /// Deploy a project, a WebAssembly file or an image as an application, and print its URL.
    ///
    /// A new version replaces the old one once it is ready, and keeps the settings that neither naru.toml nor a flag
    /// changes. If it fails, the old one keeps serving.
    Deploy(Box<DeployArgs>),
    /// Make an application's canary its stable version.
    Promote(PromoteArgs),
    /// Return an application to the last good version, or remove its canary. Secrets, hosts, scaling and data stay.
    Rollback(RollbackArgs),
    /// List an application's versions, with their time, author, commit and changes.
    History(HistoryArgs),
    /// Run a command once, with an application's image, variables, secrets and data.
    ///
    /// Its output and its exit code are the command's. It is never retried, and gets no traffic. Ctrl-C stops it.
    Task(TaskArgs),
    /// Run a command or a shell in a running Linux container of an application.
    ///
    /// Its input, output and exit code are the command's, which gets a terminal if you have one. A sleeping application is woken.
    Exec(ExecArgs),
    /// Replace the pods of an application. Its version and image stay the same.
    Restart(StopArgs),
    /// Stop an application until `naru start`. Its data, secrets and hosts stay.
    ///
    /// No request, schedule or message wakes it. The command returns when its last pod has exited.
    Stop(StopArgs),
    /// Start an application that is stopped, and print its URL.
    Start(LifecycleArgs),
    /// Show the variables and limits of an application, or change variables without its project.
    Env(EnvArgs),
    /// Manage the secrets of an application. They are environment variables of all its versions.
    Secret {
        #[command(subcommand)]
        command: SecretCommand,
    },
    /// Query, import, export and restore the SQLite databases of applications.
    Db {
        #[command(subcommand)]
        command: DbCommand,
    },
    /// Export the blobs of applications.
    Blob {
        #[command(subcommand)]
        command: BlobCommand,
    },
    /// Export, import and move the volumes of applications, and restore their backups.
    Volume {
        #[command(subcommand)]
        command: VolumeCommand,
    },
    /// Show queues and schedules, send messages, and handle those that have failed.
    ///
    /// With an application, a name is that in its naru.toml. Without one, it is the name of a Queue.
    Queue {
        #[command(subcommand)]
        command: QueueCommand,
    },
    /// List the applications, with their state, recent traffic and URL.
    Status(StatusArgs),
    /// Print the latest log lines of an application, also if it has no pods.
    Logs(LogsArgs),
    /// Delete an application. Its data and secrets are kept unless --data is given.
    Delete(DeleteArgs),
    /// Show workloads, their traffic and the nodes in a browser. Prints the page's URL, and serves it until Ctrl-C.
    Console(ConsoleArgs),
    /// Print the kubeconfig of this host's cluster, or add it to that of kubectl.
    ///
    /// While the cluster runs, and listens on an address that other hosts reach, the printed one works there, too.
    Kubeconfig(KubeconfigArgs),
    /// Print the version.
    Version(VersionArgs),
    /// Print a completion script for a shell.
    Completion { shell: clap_complete::Shell },
    /// Monitor a Linux container. Started by the runtime, once per container.
    #[command(hide = true)]
    ContainerMonitor { dir: PathBuf },
    /// Compile a WebAssembly file. Started by the runtime, once per file.
    #[command(hide = true, name = "wasm-compiler")]
    Compiler {
        /// Set no seccomp filter.
        #[arg(long)]
        unconfined: bool,
    },
    /// Run SQLite on a database or a file. Started by `naru db`.
    #[command(hide = true)]
    SqliteProcess,
    /// Run the WebAssembly containers of one trust group. Started by the runtime.
    #[command(hide = true)]
    Worker { settings: String },
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn flags_are_shown_with_their_defaults() {
        let line = ["naru", "server", "--listen", "127.0.0.1:0", "--oidc-signing-algs", "RS256,ES256"];
        let flags = flags_of(line.map(OsString::from));
        assert_eq!(flags["listen"], "127.0.0.1:0");
        assert_eq!(flags["oidc-signing-algs"], "RS256,ES256");
        assert_eq!(flags["anonymous-auth"], "true");
        assert!(!flags.contains_key("token-auth-file"), "{flags:?}");
        assert!(flags_of(["naru"].map(OsString::from)).is_empty());
    }

    #[test]
    fn a_file_of_providers_excludes_the_flags_for_one() {
        let file = ["naru", "server", "--authentication-config", "a.yaml"];
        assert!(Cli::try_parse_from(file).is_ok());
        for flag in ["--oidc-username-claim=email", "--oidc-signing-algs=ES256"] {
            let error = Cli::try_parse_from(file.into_iter().chain([flag])).expect_err("refused");
            assert_eq!(error.kind(), ErrorKind::ArgumentConflict, "{flag}");
        }
    }

    #[test]
    fn a_node_joins_with_a_kubeconfig_or_a_token() {
        let parse = |flags: &[&str]| {
            let line = ["naru", "node"].iter().chain(flags);
            Cli::try_parse_from(line).map(drop).map_err(|error| error.kind())
        };
        let url = "https://10.0.0.1:6443";
        assert_eq!(parse(&["--kubeconfig", "a"]), Ok(()));
        assert_eq!(parse(&["--join", url]), Ok(()));
        assert_eq!(parse(&["--bootstrap-kubeconfig", "a"]), Ok(()));
        assert_eq!(parse(&["--bootstrap-kubeconfig", "a", "--join", url]), Ok(()));
        assert_eq!(parse(&["--join", url, "--token", "t"]), Ok(()));
        assert_eq!(parse(&[]), Err(ErrorKind::MissingRequiredArgument));
        assert_eq!(parse(&["--token", "t"]), Err(ErrorKind::MissingRequiredArgument));
        assert_eq!(parse(&["--kubeconfig", "a", "--token", "t"]), Err(ErrorKind::ArgumentConflict));
        assert_eq!(parse(&["--join", url, "--kubeconfig", "a"]), Err(ErrorKind::ArgumentConflict));
    }

    #[test]
    fn several_nodes_cannot_have_the_same_kubelet_directory() {
        let check = |nodes: &str| {
            let line = ["naru", "up", "--kubelet-dir", "/kubelet", "--nodes", nodes];
            match Cli::parse_from(line).command {
                Command::Up(args) => args.check(),
                _ => unreachable!("the line says up"),
            }
        };
        assert!(check("1").is_ok());
        assert_eq!(check("2").expect_err("refused").kind(), ErrorKind::ArgumentConflict);
    }

    /// End-to-end tests shorten these timeouts, so they would not notice a changed default.
    #[test]
    fn timeouts_have_their_documented_defaults() {
        let defaults = |command| flags_of(["naru", command].map(OsString::from));
        assert_eq!(defaults("server")["request-timeout"], "1m0s");
        assert_eq!(defaults("runtime")["image-pull-progress-timeout"], "30s");
    }
}
