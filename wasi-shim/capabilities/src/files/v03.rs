//! wasi:filesystem 0.3.

use std::{
    fs, io,
    os::fd::AsRawFd as _,
    pin::Pin,
    task::{Context as TaskContext, Poll, ready},
    vec,
};

use naru_wasm_engine::{Guest, HeldMemory};
use tokio::{
    sync::oneshot,
    task::{JoinHandle, spawn_blocking},
};
use wasmtime::{
    StoreContextMut,
    component::{
        Accessor, Destination, FutureReader, Linker, Resource, StreamProducer, StreamReader, StreamResult,
    },
};
use wasmtime_wasi::{
    filesystem::{Descriptor, WasiFilesystem, WasiFilesystemView},
    p3::{
        bindings::filesystem::types::{
            DescriptorFlags, DescriptorStat, DescriptorType, DirectoryEntry, ErrorCode,
            HostDescriptorWithStore, MetadataHashValue, NewTimestamp, OpenFlags, PathFlags,
        },
        filesystem::FilesystemResult,
    },
};

use super::{
    LISTING, handle_to, mounted_file,
    open::{OpenHow, open},
};

type Context<'a> = StoreContextMut<'a, Guest>;
type HostResult<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;

fn to_guest<T>(result: FilesystemResult<T>) -> HostResult<T> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(error.downcast()?),
    },))
}

pub fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut types = linker.instance("wasi:filesystem/types@0.3.0")?;
    type Open = (Resource<Descriptor>, PathFlags, String, OpenFlags, DescriptorFlags);
    types.func_wrap_concurrent(
        "[method]descriptor.open-at",
        |accessor: &Accessor<Guest>, (dir, path_flags, path, open_flags, flags): Open| {
            Box::pin(async move {
                let slot = accessor.with(|mut guest| guest.get().reserve_file());
                let Some(_slot) = slot else { return Ok((Err(ErrorCode::Quota),)) };
                let path = accessor.with(|mut guest| mounted_file(guest.get(), &dir, path));
                let dir = accessor.with(|mut guest| guest.get().table().get(&dir).cloned())?;
                let owner = accessor.with(|mut guest| guest.get().environment().program.owner);
                let opened = open(dir, path, how(path_flags, open_flags, flags).creating_for(owner)).await;
                accessor.with(|mut guest| handle_to::<ErrorCode>(guest.get(), opened))
            })
        },
    )?;
    types.func_wrap_concurrent(
        "[method]descriptor.create-directory-at",
        |accessor: &Accessor<Guest>, (dir, path): (Resource<Descriptor>, String)| {
            Box::pin(async move {
                let owner = accessor.with(|mut guest| guest.get().environment().program.owner);
                let parent = accessor.with(|mut guest| guest.get().table().get(&dir).cloned())?;
                let files = accessor.with_getter::<WasiFilesystem>(Guest::filesystem);
                let created: FilesystemResult<()> =
                    <WasiFilesystem as HostDescriptorWithStore<Guest>>::create_directory_at(
                        &files,
                        dir,
                        path.clone(),
                    )
                    .await;
                if let Some(owner) = owner.filter(|_| created.is_ok()) {
                    let _ = open(parent, path, OpenHow::new_dir(owner)).await; // It may be gone again.
                }
                to_guest(created)
            })
        },
    )?;
    type Times = (Resource<Descriptor>, PathFlags, String, NewTimestamp, NewTimestamp);
    types.func_wrap_concurrent(
        "[method]descriptor.set-times-at",
        |accessor: &Accessor<Guest>, (dir, path_flags, path, accessed, modified): Times| {
            Box::pin(async move {
                let files = accessor.with_getter::<WasiFilesystem>(Guest::filesystem);
                if !path_flags.contains(PathFlags::SYMLINK_FOLLOW) {
                    let set: FilesystemResult<()> =
                        <WasiFilesystem as HostDescriptorWithStore<Guest>>::set_times_at(
                            &files, dir, path_flags, path, accessed, modified,
                        )
                        .await;
                    return to_guest(set);
                }
                // wasmtime would open the file.
                let slot = accessor.with(|mut guest| guest.get().reserve_file());
                let Some(_slot) = slot else { return Ok((Err(ErrorCode::Quota),)) };
                let dir = accessor.with(|mut guest| guest.get().table().get(&dir).cloned())?;
                let opened = match open(dir, path, OpenHow { follow: true, ..OpenHow::default() }).await {
                    Ok(opened) => accessor.with(|mut guest| guest.get().table().push(opened))?,
                    Err(error) => return Ok((Err(error.into()),)),
                };
                let same = Resource::new_borrow(opened.rep());
                let set: FilesystemResult<()> =
                    <WasiFilesystem as HostDescriptorWithStore<Guest>>::set_times(
                        &files, same, accessed, modified,
                    )
                    .await;
                accessor.with(|mut guest| guest.get().table().delete(opened))?;
                to_guest(set)
            })
        },
    )?;
    type At = (Resource<Descriptor>, PathFlags, String);
    types.func_wrap_concurrent(
        "[method]descriptor.stat-at",
        |accessor: &Accessor<Guest>, (dir, flags, path): At| {
            Box::pin(async move {
                let path = accessor.with(|mut guest| mounted_file(guest.get(), &dir, path));
                let files = accessor.with_getter::<WasiFilesystem>(Guest::filesystem);
                let stat: FilesystemResult<DescriptorStat> =
                    <WasiFilesystem as HostDescriptorWithStore<Guest>>::stat_at(&files, dir, flags, path)
                        .await;
                to_guest(stat)
            })
        },
    )?;
    types.func_wrap_concurrent(
        "[method]descriptor.metadata-hash-at",
        |accessor: &Accessor<Guest>, (dir, flags, path): At| {
            Box::pin(async move {
                let path = accessor.with(|mut guest| mounted_file(guest.get(), &dir, path));
                let files = accessor.with_getter::<WasiFilesystem>(Guest::filesystem);
                let hash: FilesystemResult<MetadataHashValue> =
                    <WasiFilesystem as HostDescriptorWithStore<Guest>>::metadata_hash_at(
                        &files, dir, flags, path,
                    )
                    .await;
                to_guest(hash)
            })
        },
    )?;
    type Entries = (StreamReader<DirectoryEntry>, FutureReader<Result<(), ErrorCode>>);
    types.func_wrap(
        "[method]descriptor.read-directory",
        |mut store: Context<'_>, (dir,): (Resource<Descriptor>,)| -> wasmtime::Result<(Entries,)> {
            let (done, result) = oneshot::channel();
            let entries = match Listing::begin(store.data_mut(), &dir)? {
                Ok(state) => StreamReader::new(&mut store, Listing { state, done: Some(done) })?,
                Err(error) => {
                    let _ = done.send(Err(error));
                    StreamReader::new(&mut store, Vec::new())?
                }
            };
            Ok(((entries, FutureReader::new(&mut store, result)?),))
        },
    )
}

define_how!();

/// A directory that a guest is reading. wasmtime's implementation would block a thread until the guest has read all
/// names.
struct Listing {
    state: ReadDirState,
    done: Option<oneshot::Sender<Result<(), ErrorCode>>>,
}

enum ReadDirState {
    Reading(JoinHandle<io::Result<Vec<DirectoryEntry>>>, Option<HeldMemory>),
    Read(
        vec::IntoIter<DirectoryEntry>,
        #[allow(dead_code, reason = "held as long as the names")] Option<HeldMemory>,
    ),
}

impl Listing {
    fn begin(
        guest: &mut Guest,
        dir: &Resource<Descriptor>,
    ) -> wasmtime::Result<Result<ReadDirState, ErrorCode>> {
        let Descriptor::Dir(dir) = guest.table().get(dir)? else {
            return Ok(Err(ErrorCode::NotDirectory));
        };
        let dir = dir.dir.clone();
        let size = dir.metadata().map_or(0, |dir| dir.len()).saturating_mul(LISTING);
        let Some(held) = guest.environment().memory.hold(size) else {
            return Ok(Err(ErrorCode::InsufficientMemory));
        };
        let read = spawn_blocking(move || {
            let entries = fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
            entries.map(|found| entry(&found?)).collect()
        });
        Ok(Ok(ReadDirState::Reading(read, Some(held))))
    }

    fn end(&mut self, result: Result<(), ErrorCode>) -> Poll<wasmtime::Result<StreamResult>> {
        if let Some(done) = self.done.take() {
            let _ = done.send(result); // The receiver may have been dropped.
        }
        Poll::Ready(Ok(StreamResult::Dropped))
    }
}

fn entry(found: &fs::DirEntry) -> io::Result<DirectoryEntry> {
    let kind = found.file_type()?;
    let type_ = if kind.is_dir() {
        DescriptorType::Directory
    } else if kind.is_symlink() {
        DescriptorType::SymbolicLink
    } else if kind.is_file() {
        DescriptorType::RegularFile
    } else {
        DescriptorType::Other(None)
    };
    let name = found.file_name().into_string().map_err(|_| rustix::io::Errno::ILSEQ)?;
    Ok(DirectoryEntry { type_, name })
}

impl StreamProducer<Guest> for Listing {
    type Item = DirectoryEntry;
    type Buffer = Option<DirectoryEntry>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
        mut store: StoreContextMut<'a, Guest>,
        mut destination: Destination<'a, Self::Item, Self::Buffer>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        if let ReadDirState::Reading(reading, held) = &mut self.state {
            let read = match Pin::new(reading).poll(context) {
                Poll::Pending if finish => return Poll::Ready(Ok(StreamResult::Cancelled)),
                read => ready!(read),
            };
            let held = held.take();
            match read.unwrap_or_else(|panic| Err(panic.into())) {
                Ok(entries) => self.state = ReadDirState::Read(entries.into_iter(), held),
                Err(error) => return self.end(Err(error.into())),
            }
        }
        // The guest only checks whether there is something to read.
        if destination.remaining(&mut store) == Some(0) {
            return Poll::Ready(Ok(StreamResult::Completed));
        }
        let ReadDirState::Read(entries, _) = &mut self.state else { unreachable!("read above") };
        match entries.next() {
            Some(entry) => {
                destination.set_buffer(Some(entry));
                Poll::Ready(Ok(StreamResult::Completed))
            }
            None => self.end(Ok(())),
        }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let _ = self.end(Ok(()));
    }
}
