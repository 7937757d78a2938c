//! `wasi:cli/command` 0.2. Calls `run` once. The exit code is 0 or 1, because the interface has no others.

use wasmtime::{Store, component::InstancePre};
use wasmtime_wasi::p2::bindings::CommandPre;

use super::without_budget;
use crate::guest::Guest;

pub struct Command02(CommandPre<Guest>);

impl Command02 {
    pub fn new(linked: InstancePre<Guest>) -> wasmtime::Result<Self> {
        CommandPre::new(linked).map(Self)
    }

    /// Returns the exit code, unless the guest fails with an error.
    pub async fn run(&self, store: &mut Store<Guest>) -> wasmtime::Result<i32> {
        let command = self.0.instantiate_async(&mut *store).await?;
        let result = without_budget(command.wasi_cli_run().call_run(store)).await?;
        Ok(i32::from(result.is_err()))
    }
}
