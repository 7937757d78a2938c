//! Linux containers through an OCI runtime (`runc`, `crun` and others). Knows containers, not Kubernetes.
//!
//! [`Containers`] is a state directory and an OCI runtime. Each [`Container`] has a monitor: a small process of its own
//! that holds the container's streams, writes its log and records its exit code. Containers therefore survive the
//! process that created them; its successor finds them with [`Containers::adopt`].
//!
//! # What the program must do
//! The monitor is this same program, started as `PROGRAM container-monitor DIR` (see [`Settings::monitor`]). It must
//! call [`monitor::run`] with that directory before it starts any thread.
//!
//! # From an image to a running container
//! ```no_run
//! # use naru_linux_containers::*;
//! # async fn example() -> Result<(), Error> {
//! let containers = Containers::open(Settings::new("/var/lib/naru/linux")).await?;
//! let mut spec = ContainerSpec::new("web-1", RootFs::Layers(vec!["/layers/base".into(), "/layers/nginx".into()]));
//! spec.args = vec!["nginx".into(), "-g".into(), "daemon off;".into()];
//! spec.log = Some("/var/log/pods/web/0.log".into());
//! let container = containers.create(spec).await?;
//! container.start().await?;
//! let exit = container.wait().await?;
//! println!("exited with {}", exit.code);
//! container.remove().await
//! # }
//! ```
//!
//! Not here: images (`naru-oci-fallback`), the network of a sandbox, restarts, probes.
//!
//! # Design
//!
//! - The OCI runtime's `state` does not report the exit status. It is called only where the monitor cannot respond: when a signal is
//!   refused before the monitor has recorded the exit, and when the monitor is gone.
//! - The default is `runc`, not youki's `libcontainer`, which would need no installation: youki 0.7 applies no seccomp profile to
//!   `kubectl exec`, probes and hooks.
//! - gVisor runs each container in a sandbox of its own, on the kernel's network stack. With its own stack, no WebAssembly container
//!   could share the pod's address.

mod bundle; // Translates a spec into the OCI runtime's configuration.
mod cgroup; // Limits and usage.
mod checkpoint; // Saves a running container to an archive.
mod container; // One container, as its user sees it.
mod containers; // All containers of a state directory.
mod dir; // The files that a container has on disk.
mod disk_io; // Reads and writes of a cgroup.
mod error;
mod exec; // Additional processes in a container.
mod image_volumes; // The `VOLUME`s of an image.
mod implicit_dirs; // Owners of directories that a layer does not list.
pub mod monitor; // The process beside each container.
mod namespaces; // Namespaces that the containers of a sandbox share.
mod oci_runtime; // The command line of OCI runtimes.
mod project_volume; // A volume in place of the directory with a program's own files.
mod protocol; // Messages between a container's clients and its monitor.
mod rootfs; // Root file systems, and files in them that are not to be trusted.
mod seccomp; // The default system call filter.
mod seed; // Copies an image's files into new volumes.
mod spec; // The description of a container.
mod streams; // Pipes and terminals for async code.
mod system; // System calls that no safe crate in our tree has.
mod user; // User names of an image.

pub use bundle::is_in_user_namespace;
pub use cgroup::{Cgroup, Cgroups, Usage};
pub use checkpoint::CheckpointSpec;
pub use container::{Container, ContainerState, ExitStatus, Status};
pub use containers::{Containers, Settings, find_runtime};
pub use disk_io::DiskIo;
pub use error::Error;
pub use exec::{ExecOutput, ExecProcess, ExecSpec};
pub use namespaces::{Namespaces, NamespacesSpec};
pub use spec::{
    Capabilities, ContainerSpec, Device, Mount, MountSource, Namespace, ProjectMounts, Propagation,
    Resources, Rlimit, RootFs, Seccomp, Stdin, TerminalSize, User,
};
pub use streams::{Attached, Reader, Terminal, Writer};
pub use user::Identity;
