//! Charges compiled code to the quota for a tenant's images. Code can be many times as large as its WebAssembly file.

use std::sync::Arc;

use naru_model::tenant::{DEFAULT_IMAGE_BYTES, IMAGE_BYTES};
use naru_oci_fallback::ImageStore;
use naru_wasi_shim::{Engine, Module};

use super::blocking::blocking;
use crate::backend::CreateRequest;

/// The quota that pays for the code of one container.
#[derive(Clone)]
pub struct CodeQuota {
    images: ImageStore,
    /// The digest of the container's image.
    image: String,
    namespace: String,
    max_bytes: u64,
}

impl CodeQuota {
    /// `None` unless the container is a tenant's.
    pub(super) fn of(request: CreateRequest<'_>, images: &ImageStore) -> Option<Self> {
        let max_bytes = request.config.annotations.get(IMAGE_BYTES).and_then(|bytes| bytes.parse().ok());
        request.sandbox.is_tenant().then(|| Self {
            images: images.clone(),
            image: request.image.digest.clone(),
            namespace: request.sandbox.metadata().namespace,
            max_bytes: max_bytes.unwrap_or(DEFAULT_IMAGE_BYTES),
        })
    }

    /// Charges a module's code. If the quota refuses it, it is deleted, unless another image pays for it.
    ///
    /// # Errors
    /// A user-facing message.
    pub(super) async fn charge(self, engine: &Engine, module: &Module) -> Result<(), String> {
        let (engine, code) = (engine.clone(), Arc::clone(module.code()));
        blocking(move || {
            let key = format!("{} {:?}", code.digest(), code.machine_code().engine);
            let bytes = code.machine_code().file.metadata()?.len();
            let charged =
                self.images.charge_code(&self.image, (&key, bytes), &self.namespace, self.max_bytes);
            if charged.is_err() && !self.images.has_code(&key) {
                engine.discard(&code);
            }
            charged
        })
        .await
    }
}
