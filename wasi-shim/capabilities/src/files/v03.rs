//! wasi:filesystem 0.3.

use futures::future::BoxFuture;
use naru_wasm_engine::Guest;
use wasmtime::component::{Accessor, ComponentNamedList, Lift, Linker, LinkerInstance, Lower, Resource};
use wasmtime_wasi::{
    filesystem::{Descriptor, WasiFilesystem, WasiFilesystemView},
    p3::{
        bindings::filesystem::types::{
            DescriptorFlags, ErrorCode, HostDescriptorWithStore as _, NewTimestamp, OpenFlags, PathFlags,
        },
        filesystem::FilesystemResult,
    },
};

use super::{
    entries, handle_to,
    open::{OpenHow, open},
    paths::GuestPath,
    v03_streams,
};

type HostResult<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;
type Open = (Resource<Descriptor>, PathFlags, String, OpenFlags, DescriptorFlags);
type Stat = (Resource<Descriptor>, PathFlags, String);
type Times = (Resource<Descriptor>, PathFlags, String, NewTimestamp, NewTimestamp);

/// Awaits `$call`, a method of wasmtime's, with `$dir` and `$path` replaced by those that the path resolves to.
macro_rules! call_resolved {
    ($accessor:ident, $dir:ident, $flags:ident, $path:ident, $call:expr) => {{
        let given = guest_path($accessor, &$dir, $path)?;
        let target = match given.resolve(follows($flags)).await {
            Ok(target) => target,
            Err(error) => return Ok((Err(error_code(error)),)),
        };
        let descriptor = Descriptor::Dir(target.dir);
        let handle = $accessor.with(|mut guest| guest.get().table().push(descriptor))?;
        let ($dir, $path) = (Resource::new_borrow(handle.rep()), target.path);
        let result = $call.await;
        $accessor.with(|mut guest| guest.get().table().delete(handle))?;
        to_guest(result)
    }};
}

fn to_guest<T>(result: FilesystemResult<T>) -> HostResult<T> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(error.downcast()?),
    },))
}

pub fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let types = &mut linker.instance("wasi:filesystem/types@0.3.0")?;
    macro_rules! forward {
        ($($method:ident($($argument:ident),*)),*) => {$(
            define(types, &stringify!($method).replace('_', "-"), |accessor, ($($argument,)*)| {
                Box::pin(async move { to_guest(WasiFilesystem::$method(&files(accessor), $($argument),*).await) })
            })?;
        )*};
    }
    macro_rules! define_entry_methods {
        ($($method:ident($($argument:ident),*) $([$dir:ident, $path:ident])* => $call:expr),*) => {$(
            define(types, &stringify!($method).replace('_', "-"), |accessor, ($($argument,)*)| {
                Box::pin(async move {
                    $(let $path = guest_path(accessor, &$dir, $path)?;)*
                    Ok(($call.await.map_err(error_code),))
                })
            })?;
        )*};
    }
    with_entry_methods!(define_entry_methods);
    with_forwarded_methods!(forward);
    define(types, "is-same-object", |accessor, (one, other)| {
        Box::pin(async move { Ok((WasiFilesystem::is_same_object(&files(accessor), one, other).await?,)) })
    })?;
    define(types, "stat-at", |accessor, (dir, flags, path): Stat| {
        Box::pin(async move {
            let files = files(accessor);
            call_resolved!(accessor, dir, flags, path, WasiFilesystem::stat_at(&files, dir, flags, path))
        })
    })?;
    define(types, "metadata-hash-at", |accessor, (dir, flags, path): Stat| {
        Box::pin(async move {
            let files = files(accessor);
            call_resolved!(
                accessor,
                dir,
                flags,
                path,
                WasiFilesystem::metadata_hash_at(&files, dir, flags, path)
            )
        })
    })?;
    define(types, "open-at", |accessor, arguments| Box::pin(open_at(accessor, arguments)))?;
    define(types, "set-times-at", |accessor, arguments| Box::pin(set_times_at(accessor, arguments)))?;
    v03_streams::add_to_linker(types)
}

/// Defines a method of `descriptor` that blocks on the guest's file threads.
fn define<P, R>(
    types: &mut LinkerInstance<'_, Guest>,
    name: &str,
    method: for<'a> fn(&'a Accessor<Guest>, P) -> BoxFuture<'a, wasmtime::Result<R>>,
) -> wasmtime::Result<()>
where
    P: ComponentNamedList + Lift + Send + 'static,
    R: ComponentNamedList + Lower + Send + 'static,
{
    let name = format!("[method]descriptor.{name}");
    types.func_wrap_concurrent(&name, move |accessor: &Accessor<Guest>, arguments: P| {
        Box::pin(async move {
            let threads = accessor.with(|mut guest| guest.get().environment().file_threads());
            threads.scope(method(accessor, arguments)).await
        })
    })
}

fn files(accessor: &Accessor<Guest>) -> Accessor<Guest, WasiFilesystem> {
    accessor.with_getter::<WasiFilesystem>(Guest::filesystem)
}

fn guest_path(
    accessor: &Accessor<Guest>,
    dir: &Resource<Descriptor>,
    path: String,
) -> wasmtime::Result<GuestPath> {
    accessor.with(|mut guest| GuestPath::at(guest.get(), dir, path))
}

async fn open_at(
    accessor: &Accessor<Guest>,
    (dir, path_flags, path, open_flags, flags): Open,
) -> HostResult<Resource<Descriptor>> {
    let slot = accessor.with(|mut guest| guest.get().reserve_file());
    let Some(_slot) = slot else { return Ok((Err(ErrorCode::Quota),)) };
    let path = guest_path(accessor, &dir, path)?;
    let opened = open(path, how(path_flags, open_flags, flags)).await;
    accessor.with(|mut guest| handle_to::<ErrorCode>(guest.get(), opened))
}

async fn set_times_at(
    accessor: &Accessor<Guest>,
    (dir, flags, path, accessed, modified): Times,
) -> HostResult<()> {
    let files = files(accessor);
    if !follows(flags) {
        return call_resolved!(
            accessor,
            dir,
            flags,
            path,
            WasiFilesystem::set_times_at(&files, dir, flags, path, accessed, modified)
        );
    }
    // wasmtime would open the file.
    let slot = accessor.with(|mut guest| guest.get().reserve_file());
    let Some(_slot) = slot else { return Ok((Err(ErrorCode::Quota),)) };
    let path = guest_path(accessor, &dir, path)?;
    let opened = match open(path, OpenHow { follow: true, ..OpenHow::default() }).await {
        Ok(opened) => accessor.with(|mut guest| guest.get().table().push(opened.descriptor))?,
        Err(error) => return Ok((Err(error.into()),)),
    };
    let same = Resource::new_borrow(opened.rep());
    let set = WasiFilesystem::set_times(&files, same, accessed, modified).await;
    accessor.with(|mut guest| guest.get().table().delete(opened))?;
    to_guest(set)
}

define_conversions!();
