//! `wasi:blobstore`, in the cluster's data store, in a directory or on S3. In this module, a container is a set of objects.
//!
//! Invariant: an object is replaced as a whole or not at all, and is durable when `finish` returns.

mod backend;
mod cluster;
mod directory;
mod download;
mod listing;
mod s3;
mod s3_transport;
mod store; // Names, memory and events.
mod upload;
mod wasi;

use std::sync::Arc;

use naru_wasm_engine::{Capability, ContainerContext, Environment, Linkers, SettingsError};
use naru_wasm_settings::BlobStore;

use self::{
    backend::Backend, cluster::ClusterBackend, directory::DirectoryBackend, s3::S3Backend, store::Blobs,
};

pub use s3::{s3_marker_key, s3_object_key};

pub struct Blobstore;

impl Capability for Blobstore {
    type Container = Blobs;
    type Instance = Arc<Blobs>;

    const IMPORTS: &'static [&'static str] = &["wasi:blobstore/", "naru:blobstore/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        wasi::link::<Self>(&mut linkers.components)
    }

    fn configure(context: &Arc<ContainerContext>) -> Result<Blobs, SettingsError> {
        let invalid = |error| SettingsError(format!("blob store: {error}"));
        let backend: Box<dyn Backend> = match &context.settings.blob_store {
            BlobStore::Directory(dir) => {
                Box::new(DirectoryBackend::new(dir, &context.namespace).map_err(invalid)?)
            }
            BlobStore::Cluster { name } => Box::new(ClusterBackend::new(name, context)),
            BlobStore::S3(settings) => Box::new(S3Backend::new(settings, context).map_err(invalid)?),
        };
        Ok(Blobs::new(backend, context))
    }

    fn instantiate(blobs: &Arc<Blobs>, _: &Arc<Environment>) -> Arc<Blobs> {
        blobs.clone()
    }
}
