//! `wasi:blobstore@0.2.0-draft`, and `naru:blobstore`, which adds conditional writes and sorted listings for the JavaScript interpreter.
//!
//! Specification: <https://github.com/WebAssembly/wasi-blobstore>

use std::sync::Arc;

use bytes::Bytes;
use naru_wasm_engine::{Capability, Guest, HeldMemory};
use wasmtime::component::{ComponentType, Lift, Linker, Lower, Resource, ResourceType};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};

use super::{
    backend::{BlobError, ContainerName, ObjectInfo, ObjectPath, Precondition},
    download::Download,
    listing::Listing,
    store::Blobs,
    upload::Upload,
};
use crate::{
    host_functions::{HostResult, define_functions, define_resource},
    memory,
};

const TYPES: &str = "wasi:blobstore/types@0.2.0-draft";
const FINISH: &str = "[static]outgoing-value.finish";
const MAX_PREFIX_BYTES: usize = 1024;

/// The capability whose state is the blob store.
pub trait HasBlobs: Capability<Instance = Arc<Blobs>> {}

impl<C: Capability<Instance = Arc<Blobs>>> HasBlobs for C {}

type BlobResult<T> = HostResult<T, String>;
type Handle = Resource<BlobContainer>;

struct BlobContainer {
    blobs: Arc<Blobs>,
    name: ContainerName,
    _name_memory: HeldMemory,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct ContainerMetadata {
    name: String,
    #[component(name = "created-at")]
    created_at: u64,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct ObjectMetadata {
    name: String,
    container: String,
    #[component(name = "created-at")]
    created_at: u64,
    size: u64,
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct ObjectId {
    container: String,
    object: String,
}

impl BlobContainer {
    fn new(blobs: &Arc<Blobs>, name: String) -> Result<Self, BlobError> {
        let name = ContainerName::new(name)?;
        let held = memory::hold(&blobs.context.memory, name.as_str().len())?;
        Ok(Self { blobs: blobs.clone(), name, _name_memory: held })
    }
}

impl ObjectId {
    fn path(self) -> Result<ObjectPath, BlobError> {
        ContainerName::new(self.container)?.object(self.object)
    }
}

pub fn link<C: HasBlobs>(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let types = &mut linker.instance(TYPES)?;
    types.resource_async("outgoing-value", ResourceType::host::<Upload>(), |mut store, index| {
        Box::new(async move { drop_outgoing_value(store.data_mut(), Resource::new_own(index)).await })
    })?;
    define_resource::<Download>(types, "incoming-value")?;
    define_functions!(types, {
        "[static]outgoing-value.new-outgoing-value" => new_outgoing_value::<C>,
        "[method]outgoing-value.outgoing-value-write-body" => write_body,
        FINISH => finish,
        "[static]incoming-value.incoming-value-consume-sync" => consume_sync,
        "[static]incoming-value.incoming-value-consume-async" => consume_async,
        "[method]incoming-value.size" => size,
    });
    let container = &mut linker.instance("wasi:blobstore/container@0.2.0-draft")?;
    define_resource::<BlobContainer>(container, "container")?;
    define_resource::<Listing>(container, "stream-object-names")?;
    define_functions!(container, {
        "[method]container.name" => container_name,
        "[method]container.info" => container_info,
        "[method]container.get-data" => get_data,
        "[method]container.write-data" => write_data,
        "[method]container.list-objects" => list_objects,
        "[method]container.delete-object" => delete_object,
        "[method]container.delete-objects" => delete_objects,
        "[method]container.has-object" => has_object,
        "[method]container.object-info" => object_info,
        "[method]container.clear" => clear,
        "[method]stream-object-names.read-stream-object-names" => read_names,
        "[method]stream-object-names.skip-stream-object-names" => skip_names,
    });
    define_functions!(&mut linker.instance("wasi:blobstore/blobstore@0.2.0-draft")?, {
        "create-container" => create_container::<C>,
        "get-container" => get_container::<C>,
        "delete-container" => delete_container::<C>,
        "container-exists" => container_exists::<C>,
        "copy-object" => copy_object::<C>,
        "move-object" => move_object::<C>,
    });
    define_functions!(&mut linker.instance("naru:blobstore/conditions@0.1.0")?, {
        "write-data-if" => write_data_if,
    });
    define_functions!(&mut linker.instance("naru:blobstore/listing@0.1.0")?, {
        "names-after" => names_after,
    });
    Ok(())
}

async fn new_outgoing_value<C: HasBlobs>(guest: &mut Guest, (): ()) -> wasmtime::Result<Resource<Upload>> {
    let (blobs, table) = guest.state_and_table::<C>();
    Ok(table.push(Upload::new(blobs.clone()))?)
}

async fn write_body(
    guest: &mut Guest,
    (value,): (Resource<Upload>,),
) -> HostResult<Resource<DynOutputStream>, ()> {
    let body = guest.table().get_mut(&value)?.take_body();
    new_handle(guest, body.map(|body| Box::new(body) as DynOutputStream).ok_or(()))
}

async fn finish(guest: &mut Guest, (value,): (Resource<Upload>,)) -> BlobResult<()> {
    Ok(guest.table().delete(value)?.finish().await)
}

/// Discards the value, as the interface specifies. But some guests, such as wasmCloud's example `blobby`, never call
/// `finish`, and expect this to write the object. Only a trap can notify them of a failure.
async fn drop_outgoing_value(guest: &mut Guest, value: Resource<Upload>) -> wasmtime::Result<()> {
    let upload = guest.table().delete(value)?;
    if upload.is_named_and_written() && !guest.has_import(TYPES, FINISH) {
        upload.finish().await.map_err(|error| wasmtime::format_err!("cannot write a blob: {error}"))?;
    }
    Ok(())
}

async fn consume_sync(guest: &mut Guest, (value,): (Resource<Download>,)) -> BlobResult<Bytes> {
    Ok(guest.table().delete(value)?.read_all().await)
}

async fn consume_async(
    guest: &mut Guest,
    (value,): (Resource<Download>,),
) -> BlobResult<Resource<DynInputStream>> {
    let stream: DynInputStream = Box::new(guest.table().delete(value)?);
    new_handle(guest, Ok(stream))
}

async fn size(guest: &mut Guest, (value,): (Resource<Download>,)) -> wasmtime::Result<u64> {
    Ok(guest.table().get(&value)?.size)
}

async fn container_name(guest: &mut Guest, (handle,): (Handle,)) -> BlobResult<String> {
    Ok(Ok(guest.table().get(&handle)?.name.as_str().into()))
}

async fn container_info(guest: &mut Guest, (handle,): (Handle,)) -> BlobResult<ContainerMetadata> {
    let (blobs, container) = resolve(guest, &handle)?;
    let created_at =
        blobs.traced("info", container.as_str(), blobs.backend.container_created_at(&container)).await;
    Ok(created_at.map(|created_at| ContainerMetadata { name: container.as_str().into(), created_at }))
}

async fn get_data(
    guest: &mut Guest,
    (handle, name, first, last): (Handle, String, u64, u64),
) -> BlobResult<Resource<Download>> {
    let (blobs, container) = resolve(guest, &handle)?;
    let content = blobs
        .traced("get", container.as_str(), async { blobs.get(&container.object(name)?, first, last).await })
        .await;
    new_handle(guest, content.map(|content| Download::new(blobs, content)))
}

async fn write_data(
    guest: &mut Guest,
    (handle, name, value): (Handle, String, Resource<Upload>),
) -> BlobResult<()> {
    let (blobs, container) = resolve(guest, &handle)?;
    let upload = guest.table().get_mut(&value)?;
    Ok(container.object(name).and_then(|path| upload.start(path, None)).map_err(|error| blobs.report(error)))
}

/// As [`write_data`], if the object's content begins with `prefix`, or without one, if the object does not exist.
async fn write_data_if(
    guest: &mut Guest,
    (handle, name, value, prefix): (Handle, String, Resource<Upload>, Option<Vec<u8>>),
) -> BlobResult<()> {
    if prefix.as_ref().is_some_and(|prefix| prefix.len() > MAX_PREFIX_BYTES) {
        return Ok(Err(format!("the prefix of a precondition can have at most {MAX_PREFIX_BYTES} bytes")));
    }
    let precondition = prefix.map_or(Precondition::Absent, Precondition::BeginsWith);
    let (blobs, container) = resolve(guest, &handle)?;
    let upload = guest.table().get_mut(&value)?;
    let started = container.object(name).and_then(|path| upload.start(path, Some(precondition)));
    Ok(started.map_err(|error| blobs.report(error)))
}

async fn list_objects(guest: &mut Guest, (handle,): (Handle,)) -> BlobResult<Resource<Listing>> {
    let (blobs, container) = resolve(guest, &handle)?;
    let pages = blobs.traced("list", container.as_str(), blobs.list(&container)).await;
    new_handle(guest, pages.map(|pages| Listing::new(blobs, pages)))
}

async fn names_after(guest: &mut Guest, (handle, after): (Handle, String)) -> BlobResult<Vec<String>> {
    if after.len() > 2 * MAX_PREFIX_BYTES {
        return Ok(Err("the start of a listing is longer than any name".into()));
    }
    let (blobs, container) = resolve(guest, &handle)?;
    Ok(blobs.traced("list", container.as_str(), blobs.backend.names_after(&container, after)).await)
}

async fn delete_object(guest: &mut Guest, (handle, name): (Handle, String)) -> BlobResult<()> {
    delete_objects(guest, (handle, vec![name])).await
}

async fn delete_objects(guest: &mut Guest, (handle, names): (Handle, Vec<String>)) -> BlobResult<()> {
    let (blobs, container) = resolve(guest, &handle)?;
    Ok(blobs.traced("delete", container.as_str(), blobs.delete(&container, names)).await)
}

async fn has_object(guest: &mut Guest, (handle, name): (Handle, String)) -> BlobResult<bool> {
    let (blobs, container) = resolve(guest, &handle)?;
    Ok(blobs
        .traced("exists", container.as_str(), async {
            was_found(blobs.backend.info(&container.object(name)?).await)
        })
        .await)
}

async fn object_info(guest: &mut Guest, (handle, name): (Handle, String)) -> BlobResult<ObjectMetadata> {
    let (blobs, container) = resolve(guest, &handle)?;
    let metadata = async {
        let path = container.object(name)?;
        let ObjectInfo { size, created_at } = blobs.backend.info(&path).await?;
        Ok(ObjectMetadata {
            name: path.name().into(),
            container: container.as_str().into(),
            created_at,
            size,
        })
    };
    Ok(blobs.traced("info", container.as_str(), metadata).await)
}

async fn clear(guest: &mut Guest, (handle,): (Handle,)) -> BlobResult<()> {
    let (blobs, container) = resolve(guest, &handle)?;
    Ok(blobs.traced("clear", container.as_str(), blobs.clear(&container)).await)
}

async fn read_names(
    guest: &mut Guest,
    (listing, count): (Resource<Listing>, u64),
) -> BlobResult<(Vec<String>, bool)> {
    Ok(guest.table().get_mut(&listing)?.read(count).await)
}

async fn skip_names(
    guest: &mut Guest,
    (listing, count): (Resource<Listing>, u64),
) -> BlobResult<(u64, bool)> {
    Ok(guest.table().get_mut(&listing)?.skip(count).await)
}

async fn create_container<C: HasBlobs>(guest: &mut Guest, (name,): (String,)) -> BlobResult<Handle> {
    let blobs = guest.state::<C>().clone();
    let container = async {
        let container = BlobContainer::new(&blobs, name.clone())?;
        blobs.create_container(&container.name).await?;
        Ok(container)
    };
    new_handle(guest, blobs.traced("create-container", &name, container).await)
}

async fn get_container<C: HasBlobs>(guest: &mut Guest, (name,): (String,)) -> BlobResult<Handle> {
    let blobs = guest.state::<C>().clone();
    let container = async {
        let container = BlobContainer::new(&blobs, name.clone())?;
        blobs.backend.container_created_at(&container.name).await?;
        Ok(container)
    };
    new_handle(guest, blobs.traced("get-container", &name, container).await)
}

async fn delete_container<C: HasBlobs>(guest: &mut Guest, (name,): (String,)) -> BlobResult<()> {
    let blobs = guest.state::<C>();
    let deleted = async { was_found(blobs.delete_container(&ContainerName::new(name.clone())?).await) };
    Ok(blobs.traced("delete-container", &name, deleted).await.map(drop))
}

async fn container_exists<C: HasBlobs>(guest: &mut Guest, (name,): (String,)) -> BlobResult<bool> {
    let blobs = guest.state::<C>();
    let exists =
        async { was_found(blobs.backend.container_created_at(&ContainerName::new(name.clone())?).await) };
    Ok(blobs.traced("container-exists", &name, exists).await)
}

async fn copy_object<C: HasBlobs>(guest: &mut Guest, (from, to): (ObjectId, ObjectId)) -> BlobResult<()> {
    let blobs = guest.state::<C>();
    let container = to.container.clone();
    Ok(blobs.traced("copy", &container, async { blobs.copy(&from.path()?, &to.path()?).await }).await)
}

async fn move_object<C: HasBlobs>(guest: &mut Guest, (from, to): (ObjectId, ObjectId)) -> BlobResult<()> {
    let blobs = guest.state::<C>();
    let container = to.container.clone();
    Ok(blobs.traced("move", &container, async { blobs.rename(&from.path()?, &to.path()?).await }).await)
}

fn resolve(guest: &mut Guest, handle: &Handle) -> wasmtime::Result<(Arc<Blobs>, ContainerName)> {
    let container = guest.table().get(handle)?;
    Ok((container.blobs.clone(), container.name.clone()))
}

fn new_handle<T: Send + 'static, E>(guest: &mut Guest, value: Result<T, E>) -> HostResult<Resource<T>, E> {
    Ok(match value {
        Ok(value) => Ok(guest.table().push(value)?),
        Err(error) => Err(error),
    })
}

fn was_found<T>(result: Result<T, BlobError>) -> Result<bool, BlobError> {
    match result {
        Err(BlobError::NoSuchContainer | BlobError::NoSuchObject) => Ok(false),
        result => result.map(|_| true),
    }
}
