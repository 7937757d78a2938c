//! The end-to-end tests of `make test`: the README's promises, and a story for each top-level directory.
//!
//! They need no root, and no programs but the samples and the guest `spin5`. Corner cases belong in the other test binaries.

mod applications;
mod console;
mod detached;
mod first_request;
mod gateway_tls;
mod helm;
mod images;
mod kubectl_rollouts;
mod links;
mod project_file;
mod queues;
mod readme;
mod sites;
