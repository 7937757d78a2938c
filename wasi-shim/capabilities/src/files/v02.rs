//! wasi:filesystem 0.2. It has no error code for too many open files; [`ErrorCode::Quota`] is the closest.

use naru_wasm_engine::{Guest, WASI_02};
use wasmtime::{
    StoreContextMut,
    component::{Linker, LinkerInstance, Resource, ResourceType},
};
use wasmtime_wasi::{
    filesystem::{Descriptor, WasiFilesystemView as _},
    p2::{
        FsResult,
        bindings::filesystem::types::{
            DescriptorFlags, DescriptorStat, DirectoryEntryStream, ErrorCode, HostDescriptor,
            HostDirectoryEntryStream, MetadataHashValue, NewTimestamp, OpenFlags, PathFlags,
        },
    },
};

use super::{
    Files, LISTING, handle_to, mounted_file,
    open::{OpenHow, open},
};

type Context<'a> = StoreContextMut<'a, Guest>;
type HostResult<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;

fn to_guest<T>(result: FsResult<T>) -> HostResult<T> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(error.downcast()?),
    },))
}

type Open = (Resource<Descriptor>, PathFlags, String, OpenFlags, DescriptorFlags);

pub fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    replace_file_functions(&mut linker.instance(&format!("wasi:filesystem/types@{WASI_02}"))?)
}

/// `wasi:filesystem/types#descriptor.open-at` of WASI 0.2.
pub async fn open_at(
    guest: &mut Guest,
    (dir, path_flags, path, open_flags, flags): Open,
) -> HostResult<Resource<Descriptor>> {
    let Some(_slot) = guest.reserve_file() else { return Ok((Err(ErrorCode::Quota),)) };
    let path = mounted_file(guest, &dir, path);
    let dir = guest.table().get(&dir)?.clone();
    let how = how(path_flags, open_flags, flags).creating_for(guest.environment().program.owner);
    let opened = open(dir, path, how).await;
    handle_to::<ErrorCode>(guest, opened)
}

/// Replaces those of wasmtime's definitions of `wasi:filesystem/types` 0.2 that lack our checks and limits.
pub fn replace_file_functions(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.func_wrap_async("[method]descriptor.open-at", |mut store: Context<'_>, arguments: Open| {
        Box::new(async move { open_at(store.data_mut(), arguments).await })
    })?;
    types.func_wrap_async(
        "[method]descriptor.create-directory-at",
        |mut store: Context<'_>, (dir, path): (Resource<Descriptor>, String)| {
            Box::new(async move {
                let guest = store.data_mut();
                let parent = guest.table().get(&dir)?.clone();
                let created: FsResult<()> = guest.filesystem().create_directory_at(dir, path.clone()).await;
                if let Some(owner) = guest.environment().program.owner.filter(|_| created.is_ok()) {
                    let _ = open(parent, path, OpenHow::new_dir(owner)).await; // It may be gone again.
                }
                to_guest(created)
            })
        },
    )?;
    type Times = (Resource<Descriptor>, PathFlags, String, NewTimestamp, NewTimestamp);
    types.func_wrap_async(
        "[method]descriptor.set-times-at",
        |mut store: Context<'_>, (dir, path_flags, path, accessed, modified): Times| {
            Box::new(async move {
                let guest = store.data_mut();
                if !path_flags.contains(PathFlags::SYMLINK_FOLLOW) {
                    let mut files = guest.filesystem();
                    let set: HostResult<()> =
                        to_guest(files.set_times_at(dir, path_flags, path, accessed, modified).await);
                    return set;
                }
                // wasmtime would open the file.
                let Some(_slot) = guest.reserve_file() else { return Ok((Err(ErrorCode::Quota),)) };
                let dir = guest.table().get(&dir)?.clone();
                let opened = match open(dir, path, OpenHow { follow: true, ..OpenHow::default() }).await {
                    Ok(opened) => guest.table().push(opened)?,
                    Err(error) => return Ok((Err(error.into()),)),
                };
                let same = Resource::new_borrow(opened.rep());
                let set = HostDescriptor::set_times(&mut guest.filesystem(), same, accessed, modified).await;
                guest.table().delete(opened)?;
                to_guest(set)
            })
        },
    )?;
    type At = (Resource<Descriptor>, PathFlags, String);
    types.func_wrap_async(
        "[method]descriptor.stat-at",
        |mut store: Context<'_>, (dir, flags, path): At| {
            Box::new(async move {
                let path = mounted_file(store.data_mut(), &dir, path);
                let stat: HostResult<DescriptorStat> =
                    to_guest(store.data_mut().filesystem().stat_at(dir, flags, path).await);
                stat
            })
        },
    )?;
    types.func_wrap_async(
        "[method]descriptor.metadata-hash-at",
        |mut store: Context<'_>, (dir, flags, path): At| {
            Box::new(async move {
                let path = mounted_file(store.data_mut(), &dir, path);
                let hash: HostResult<MetadataHashValue> =
                    to_guest(store.data_mut().filesystem().metadata_hash_at(dir, flags, path).await);
                hash
            })
        },
    )?;
    types.func_wrap_async(
        "[method]descriptor.read-directory",
        |mut store: Context<'_>, (dir,): (Resource<Descriptor>,)| {
            Box::new(async move {
                let guest = store.data_mut();
                let same = Resource::new_borrow(dir.rep());
                let size = match HostDescriptor::stat(&mut guest.filesystem(), same).await {
                    Ok(stat) => stat.size.saturating_mul(LISTING),
                    Err(error) => return to_guest(Err(error)),
                };
                let Some(held) = guest.environment().memory.hold(size) else {
                    return Ok((Err(ErrorCode::InsufficientMemory),));
                };
                let listing: FsResult<Resource<DirectoryEntryStream>> =
                    guest.filesystem().read_directory(dir).await;
                if let Ok(listing) = &listing {
                    guest.state::<Files>().listings.insert(listing.rep(), held);
                }
                to_guest(listing)
            })
        },
    )?;
    types.resource(
        "directory-entry-stream",
        ResourceType::host::<DirectoryEntryStream>(),
        |mut store, handle| {
            let guest: &mut Guest = store.data_mut();
            guest.state::<Files>().listings.remove(&handle);
            HostDirectoryEntryStream::drop(&mut guest.filesystem(), Resource::new_own(handle))
        },
    )
}

define_how!();
