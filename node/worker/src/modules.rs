//! The machine code that a worker has loaded. Replicas share it.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use naru_wasi_shim::{Engine, EngineKind, MachineCode, Module};
use parking_lot::Mutex;

pub struct Modules {
    engine: Engine,
    /// By digest. Locked only briefly.
    loaded: Mutex<HashMap<(String, EngineKind), Weak<Module>>>,
}

impl Modules {
    pub fn new(engine: Engine) -> Self {
        Self { engine, loaded: Mutex::default() }
    }

    /// # Errors
    /// A user-facing message.
    pub async fn load(&self, digest: String, code: MachineCode) -> Result<Arc<Module>, String> {
        let key = (digest.clone(), code.engine);
        let known = self.loaded.lock().get(&key).and_then(Weak::upgrade);
        match known {
            Some(module) if module.code().machine_code().is_intact() => return Ok(module),
            Some(_) => _ = self.loaded.lock().remove(&key),
            None => {}
        }
        let engine = self.engine.clone();
        let module = tokio::task::spawn_blocking(move || engine.load_machine_code(code, digest)).await;
        let module = Arc::new(module.map_err(|panic| panic.to_string())?.map_err(|error| error.to_string())?);
        let mut loaded = self.loaded.lock();
        loaded.retain(|_, module| module.strong_count() > 0);
        // A replica may have been faster.
        Ok(loaded.entry(key).or_insert_with(|| Arc::downgrade(&module)).upgrade().unwrap_or(module))
    }
}
