//! Core modules for WASI 0.1. Calls `_start` once, and returns the code of `proc_exit`.

use wasmtime::{InstancePre, Store};

use crate::guest::Guest;

pub struct Preview1(InstancePre<Guest>);

impl Preview1 {
    pub fn new(linked: InstancePre<Guest>) -> Self {
        Self(linked)
    }

    /// Returns the exit code, unless the guest fails with an error.
    pub async fn run(&self, store: &mut Store<Guest>) -> wasmtime::Result<i32> {
        let instance = self.0.instantiate_async(&mut *store).await?;
        let start = instance.get_typed_func::<(), ()>(&mut *store, "_start")?;
        start.call_async(store, ()).await?;
        Ok(0)
    }
}
