//! Runs Naru on this host: a whole cluster, a member of the control plane, a node, or a container runtime.
//!
//! Each public module with a `run` is one subcommand. It takes [`options`], prepares the data directory and the host's network, starts
//! the parts from `control/` and `node/`, and stops them at a signal. Runtimes are child processes, which run this program's
//! [`BINARY`] as `naru runtime`.
//!
//! **Invariant:** one server or node agent at a time uses a data directory, whose format is checked before anything is written there.
//! Not here: flags and their parsing (`cli`), and anything about projects (`project`).

// Its `eprintln!` and `eprint!` replace the standard ones, and escape what they print.
#[macro_use]
extern crate naru_terminal;

// The subcommands, and what they take.
pub mod doctor;
pub mod down;
pub mod node;
pub mod options;
pub mod runtime;
pub mod server;
pub mod settings; // The settings file of a data directory.
pub mod up;

// The control plane.
mod contact; // A member's name and address.
mod entrance; // `--domain` and `--acme-email`.
mod inherited; // Settings that new members get.
mod plane_member; // Starts a member.
mod snapshot_schedule;
mod store_repair;

// Joining a cluster.
mod distribution; // Refuses a cluster that is not Naru.
mod join; // Checks a cluster before this host joins it.
mod node_credentials;
mod tokens;

// Processes.
mod children; // Starts runtimes, and keeps them running.
mod leftovers; // Removes what a node has left on its host.
mod log_file; // Rotates a process's own log.
mod own_runtime; // Keeps the runtime's sockets, and compares its build.
mod pod_shutdown;
mod systemd;

// Addresses and ports.
mod api_port;
mod gateway_address; // `--gateway-address`.
mod gateway_port;
mod host_addresses;
mod loopback; // A cluster's block of addresses, and its network mode.
mod other_clusters;
mod routes; // Other networks with addresses of a cluster.

// Data directories.
mod data_lock;
mod formats;
mod identity_files; // Small files with a copy.
mod kubelet_dir;
mod node_dir;
mod state_file;

pub use children::BINARY;
pub use host_addresses::remote_url;
pub use snapshot_schedule::DEFAULT_START_DELAY;
pub use store_repair::repair_stores;
pub use tokens::Tokens;
