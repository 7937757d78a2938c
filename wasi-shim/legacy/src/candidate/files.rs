//! `wasi:filesystem` of the release candidate.

use naru_wasm_capabilities::{directories, open_at, replace_file_functions};
use naru_wasm_engine::Guest;
use wasmtime::component::{ComponentNamedList, ComponentType, Lift, Linker, LinkerInstance, Resource};
use wasmtime_wasi::{
    filesystem::{WasiFilesystem, WasiFilesystemView as _},
    p2::bindings::filesystem::types::{self, Descriptor, ErrorCode, PathFlags},
};

use super::interface::interface;

#[derive(ComponentType, Lift)]
#[component(variant)]
enum AccessType {
    #[component(name = "access")]
    Access(#[allow(dead_code, reason = "only the type is needed")] Modes),
    #[component(name = "exists")]
    Exists,
}

wasmtime::component::flags! {
    Modes {
        #[component(name = "readable")]
        const READABLE;
        #[component(name = "writable")]
        const WRITABLE;
        #[component(name = "executable")]
        const EXECUTABLE;
    }
}

pub fn link(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    interface(linker, "filesystem/preopens")?
        .func_wrap("get-directories", |mut store, ()| Ok((directories(store.data_mut())?,)))?;

    let mut instance = interface(linker, "filesystem/types")?;
    types::add_to_linker_instance::<Guest, WasiFilesystem>(&mut instance, Guest::filesystem)?;
    replace_file_functions(&mut instance)?;
    instance.func_wrap_async(
        "[method]descriptor.open-at",
        |mut store, (dir, path_flags, path, open_flags, flags, _): (_, _, _, _, _, Modes)| {
            let threads = store.data().environment().file_threads();
            let arguments = (dir, path_flags, path, open_flags, flags);
            Box::new(async move { threads.scope(open_at(store.data_mut(), arguments)).await })
        },
    )?;
    type At<T> = (Resource<Descriptor>, PathFlags, String, T);
    unsupported::<At<AccessType>>(&mut instance, &["access-at"])?;
    unsupported::<At<Modes>>(
        &mut instance,
        &["change-directory-permissions-at", "change-file-permissions-at"],
    )?;
    let locks = ["lock-exclusive", "lock-shared", "try-lock-exclusive", "try-lock-shared", "unlock"];
    unsupported::<(Resource<Descriptor>,)>(&mut instance, &locks)
}

/// Defines methods that WASI dropped before 0.2.
fn unsupported<Parameters: ComponentNamedList + Lift + 'static>(
    types: &mut LinkerInstance<'_, Guest>,
    methods: &[&str],
) -> wasmtime::Result<()> {
    methods.iter().try_for_each(|method| {
        types.func_wrap(&format!("[method]descriptor.{method}"), |_, _: Parameters| {
            Ok((Err::<(), _>(ErrorCode::Unsupported),))
        })
    })
}
