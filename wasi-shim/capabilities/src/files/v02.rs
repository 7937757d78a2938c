//! wasi:filesystem 0.2. It has no error code for too many open files; [`ErrorCode::Quota`] is the closest.

use futures::future::BoxFuture;
use naru_wasm_engine::{Guest, WASI_02};
use wasmtime::{
    StoreContextMut,
    component::{ComponentNamedList, Lift, Linker, LinkerInstance, Lower, Resource, ResourceType},
};
use wasmtime_wasi::{
    filesystem::{Descriptor, WasiFilesystemView as _},
    p2::{
        DynInputStream, DynOutputStream, FsResult,
        bindings::filesystem::types::{
            DescriptorFlags, DirectoryEntryStream, ErrorCode, HostDescriptor, HostDirectoryEntryStream,
            NewTimestamp, OpenFlags, PathFlags,
        },
    },
};

use super::{
    Files, LISTING, entries, handle_to,
    open::{OpenHow, open},
    paths::GuestPath,
    v02_streams::FileStream,
};

type Context<'a> = StoreContextMut<'a, Guest>;
type HostResult<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;
type Open = (Resource<Descriptor>, PathFlags, String, OpenFlags, DescriptorFlags);
type Stat = (Resource<Descriptor>, PathFlags, String);
type Times = (Resource<Descriptor>, PathFlags, String, NewTimestamp, NewTimestamp);

/// Awaits `$call`, a method of wasmtime's, with `$dir` and `$path` replaced by those that the path resolves to.
macro_rules! call_resolved {
    ($guest:ident, $dir:ident, $flags:ident, $path:ident, $call:expr) => {{
        let given = GuestPath::at($guest, &$dir, $path)?;
        let target = match given.resolve(follows($flags)).await {
            Ok(target) => target,
            Err(error) => return Ok((Err(error_code(error)),)),
        };
        let handle = $guest.table().push(Descriptor::Dir(target.dir))?;
        let ($dir, $path) = (Resource::new_borrow(handle.rep()), target.path);
        let result = $call.await;
        $guest.table().delete(handle)?;
        to_guest(result)
    }};
}

fn to_guest<T>(result: FsResult<T>) -> HostResult<T> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(error.downcast()?),
    },))
}

pub fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    replace_file_functions(&mut linker.instance(&format!("wasi:filesystem/types@{WASI_02}"))?)
}

/// Replaces those of wasmtime's definitions of `wasi:filesystem/types` 0.2 that lack our checks and limits.
pub fn replace_file_functions(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    macro_rules! forward {
        ($($method:ident($($argument:ident),*)),*) => {$(
            define(types, &stringify!($method).replace('_', "-"), |guest, ($($argument,)*)| {
                Box::pin(async move { to_guest(HostDescriptor::$method(&mut guest.filesystem(), $($argument),*).await) })
            })?;
        )*};
    }
    macro_rules! define_entry_methods {
        ($($method:ident($($argument:ident),*) $([$dir:ident, $path:ident])* => $call:expr),*) => {$(
            define(types, &stringify!($method).replace('_', "-"), |guest, ($($argument,)*)| {
                Box::pin(async move {
                    $(let $path = GuestPath::at(guest, &$dir, $path)?;)*
                    Ok(($call.await.map_err(error_code),))
                })
            })?;
        )*};
    }
    with_entry_methods!(define_entry_methods);
    with_forwarded_methods!(forward);
    forward!(read(file, length, offset), write(file, bytes, offset));
    define(types, "is-same-object", |guest, (one, other)| {
        Box::pin(async move { Ok((guest.filesystem().is_same_object(one, other).await?,)) })
    })?;
    define(types, "stat-at", |guest, (dir, flags, path): Stat| {
        Box::pin(async move {
            call_resolved!(guest, dir, flags, path, guest.filesystem().stat_at(dir, flags, path))
        })
    })?;
    define(types, "metadata-hash-at", |guest, (dir, flags, path): Stat| {
        Box::pin(async move {
            call_resolved!(guest, dir, flags, path, guest.filesystem().metadata_hash_at(dir, flags, path))
        })
    })?;
    define(types, "open-at", |guest, arguments| Box::pin(open_at(guest, arguments)))?;
    define(types, "set-times-at", |guest, arguments| Box::pin(set_times_at(guest, arguments)))?;
    define(types, "read-directory", |guest, (dir,)| Box::pin(read_directory(guest, dir)))?;
    types.func_wrap("[method]descriptor.read-via-stream", |mut store: Context<'_>, (file, offset)| {
        let stream = store.data_mut().filesystem().read_via_stream(file, offset);
        wrap::<DynInputStream>(store.data_mut(), stream, |stream| Box::new(stream))
    })?;
    types.func_wrap("[method]descriptor.write-via-stream", |mut store: Context<'_>, (file, offset)| {
        let stream = store.data_mut().filesystem().write_via_stream(file, offset);
        wrap::<DynOutputStream>(store.data_mut(), stream, |stream| Box::new(stream))
    })?;
    types.func_wrap("[method]descriptor.append-via-stream", |mut store: Context<'_>, (file,)| {
        let stream = store.data_mut().filesystem().append_via_stream(file);
        wrap::<DynOutputStream>(store.data_mut(), stream, |stream| Box::new(stream))
    })?;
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

/// Defines a method of `descriptor` that blocks on the guest's file threads.
fn define<P, R>(
    types: &mut LinkerInstance<'_, Guest>,
    name: &str,
    method: for<'a> fn(&'a mut Guest, P) -> BoxFuture<'a, wasmtime::Result<R>>,
) -> wasmtime::Result<()>
where
    P: ComponentNamedList + Lift + Send + 'static,
    R: ComponentNamedList + Lower + Send + 'static,
{
    types.func_wrap_async(
        &format!("[method]descriptor.{name}"),
        move |mut store: Context<'_>, arguments: P| {
            let threads = store.data().environment().file_threads();
            Box::new(async move { threads.scope(method(store.data_mut(), arguments)).await })
        },
    )
}

/// Puts a new stream into a [`FileStream`].
fn wrap<S: Send + 'static>(
    guest: &mut Guest,
    handle: FsResult<Resource<S>>,
    boxed: fn(FileStream<S>) -> S,
) -> HostResult<Resource<S>> {
    let threads = guest.environment().file_threads();
    let table = guest.table();
    to_guest(handle.and_then(|handle| {
        let stream = table.delete(handle)?;
        Ok(table.push(boxed(FileStream { stream, threads }))?)
    }))
}

/// `wasi:filesystem/types#descriptor.open-at` of WASI 0.2. To be called in the scope of the guest's file threads.
pub async fn open_at(
    guest: &mut Guest,
    (dir, path_flags, path, open_flags, flags): Open,
) -> HostResult<Resource<Descriptor>> {
    let Some(_slot) = guest.reserve_file() else { return Ok((Err(ErrorCode::Quota),)) };
    let path = GuestPath::at(guest, &dir, path)?;
    let opened = open(path, how(path_flags, open_flags, flags)).await;
    handle_to::<ErrorCode>(guest, opened)
}

async fn set_times_at(guest: &mut Guest, (dir, flags, path, accessed, modified): Times) -> HostResult<()> {
    if !follows(flags) {
        return call_resolved!(
            guest,
            dir,
            flags,
            path,
            guest.filesystem().set_times_at(dir, flags, path, accessed, modified)
        );
    }
    // wasmtime would open the file.
    let Some(_slot) = guest.reserve_file() else { return Ok((Err(ErrorCode::Quota),)) };
    let path = GuestPath::at(guest, &dir, path)?;
    let opened = match open(path, OpenHow { follow: true, ..OpenHow::default() }).await {
        Ok(opened) => guest.table().push(opened.descriptor)?,
        Err(error) => return Ok((Err(error.into()),)),
    };
    let same = Resource::new_borrow(opened.rep());
    let set = HostDescriptor::set_times(&mut guest.filesystem(), same, accessed, modified).await;
    guest.table().delete(opened)?;
    to_guest(set)
}

async fn read_directory(
    guest: &mut Guest,
    dir: Resource<Descriptor>,
) -> HostResult<Resource<DirectoryEntryStream>> {
    let same = Resource::new_borrow(dir.rep());
    let size = match HostDescriptor::stat(&mut guest.filesystem(), same).await {
        Ok(stat) => stat.size.saturating_mul(LISTING),
        Err(error) => return to_guest(Err(error)),
    };
    let Some(held) = guest.environment().memory.hold(size) else {
        return Ok((Err(ErrorCode::InsufficientMemory),));
    };
    let listing = guest.filesystem().read_directory(dir).await;
    if let Ok(listing) = &listing {
        guest.state::<Files>().listings.insert(listing.rep(), held);
    }
    to_guest(listing)
}

define_conversions!();
