//! The worker process (`naru worker`): runs the WebAssembly containers of one trust group.
//!
//! WebAssembly's sandbox is the first wall around a guest, and this process is the second. [`run_worker`] confines it, and
//! then starts the containers that the runtime sends. The engine and the capabilities do not know where they run: a pod's
//! network, host and log are messages to the runtime (`pod`). So the runtime resolves names, checks connections, sends
//! outgoing HTTP requests, and keeps logs and records. `docs/concepts/decisions/workers.md` has the reasons.
//!
//! **Invariant:** a worker has only what the runtime passes to it: descriptors of code, directories and sockets, for the
//! containers of its own group. It compiles nothing, and has no table of Services or policies. The exception is the
//! unconfined worker of a host without seccomp, which has the runtime's privileges.
//!
//! **Boundary:** it knows the runtime only through `naru-worker-protocol`, and nothing of Kubernetes or CRI. Not here:
//! which pods share a worker, its cgroup, and its restart (`naru-runtime`).

mod confinement;
mod deleted_files; // Disk space that only descriptors hold.
mod exec; // The streams of further programs in a container.
mod inbox; // Messages from the runtime.
mod log_queue; // Flow control for output.
mod modules; // Loaded machine code.
mod outbox; // Messages to the runtime.
mod pod; // The services of a pod, as calls to the runtime.
mod shortcuts; // Calls within the worker.
mod sockets; // Sockets that the runtime creates.
mod worker; // The main function.

pub use worker::run_worker;
