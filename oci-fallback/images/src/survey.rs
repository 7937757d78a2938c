//! Finds out whether an image whose layers are archives is WebAssembly, and what its own program is.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use rustix::fs::ResolveFlags;

use crate::{
    FileEntry, FileTree, ImageStore, Limits, ProgramFile, PullError, WasmLayout,
    entries::invalid,
    images::copy,
    manifest::{Descriptor, RunConfig},
    pending_file::{MAGIC, VerifiedFile},
    program::resolve,
    unpack::{SPACE_CHECK, check_space, describe, open_in},
};

/// The maximum size in bytes of a Wasm file, and of an archive that has one.
pub(crate) const MAX_WASM: u64 = 512 << 20;
/// The maximum size in bytes of all archives of a Wasm image. An image may name one archive many times.
const MAX_ARCHIVES: u64 = 2 << 30;
const SPIN_MANIFEST: &str = "spin.toml";

/// The archives of an image that is being added.
pub(crate) struct Archives<'a> {
    pub store: &'a ImageStore,
    /// The image's name in error messages.
    pub name: &'a str,
    pub layers: Vec<&'a Descriptor>,
}

/// The result of reading an image's archives.
pub(crate) struct Survey {
    pub layout: WasmLayout,
    /// The WebAssembly file that runs if a container has no command line of its own.
    pub program: Option<ProgramFile>,
}

impl Survey {
    /// Whether the content makes the image WebAssembly, although its platform is Linux.
    pub(crate) fn overrides_platform(&self, run: &RunConfig) -> bool {
        match run.program() {
            Some(_) => self.program.is_some(),
            None => self.layout == WasmLayout::SpinSources || run.has_assets(),
        }
    }
}

impl Archives<'_> {
    /// Reads all archives, and stores nothing.
    pub(crate) fn survey(&self, run: &RunConfig) -> Result<Survey, PullError> {
        // In this tree, the content of a WebAssembly file is its number. That of other files is empty.
        let root =
            self.merge(|number, file| Ok(if is_wasm(file)? { number.to_string() } else { String::new() }))?;
        let search = run.program();
        // The only `.wasm` file of a static site is for browsers.
        let unnamed = || root.only_module().filter(|_| !run.has_assets());
        let program = search.map_or_else(unnamed, |search| search.find(&root));
        let program = program.filter(|program| !program.content.is_empty());
        let names_module = search.is_some_and(|search| program.is_some() || search.word.ends_with(".wasm"));
        if root.get(SPIN_MANIFEST).is_some() && !names_module {
            return Ok(Survey { layout: WasmLayout::SpinSources, program: None });
        }
        let Some(program) = program else { return Ok(Survey { layout: WasmLayout::Files, program: None }) };
        let leads_to_program = |(path, entry): (&str, &FileEntry)| {
            matches!(entry, FileEntry::Symlink(_)) || Path::new(&program.path).starts_with(path)
        };
        let is_alone = root.entries().all(leads_to_program);
        let layout = if is_alone { WasmLayout::Program } else { WasmLayout::ProgramWithFiles };
        Ok(Survey { layout, program: Some(program) })
    }

    /// Extracts the program of a [`Survey`].
    pub(crate) fn extract(&self, program: &ProgramFile) -> Result<VerifiedFile, PullError> {
        let mut pending = self.store.receive()?;
        self.merge(|number, mut file| {
            if number.to_string() == program.content {
                copy(&mut file, |bytes| {
                    if pending.size() / SPACE_CHECK != (pending.size() + bytes.len() as u64) / SPACE_CHECK {
                        check_space(pending.path(), &self.store.settings().limits)?;
                    }
                    pending.write(bytes)
                })?;
            }
            Ok(String::new())
        })?;
        pending.verify(self.name, None)
    }

    /// The root file system. `name_content` gets each regular file with its position among all of them.
    fn merge(
        &self,
        mut name_content: impl FnMut(u64, &mut dyn Read) -> io::Result<String>,
    ) -> Result<FileTree, PullError> {
        let limits = Limits { unpacked_bytes: MAX_WASM, ..self.store.settings().limits.clone() };
        let (mut root, mut number, mut total) = (FileTree::default(), 0, 0);
        for layer in &self.layers {
            let archive = self.store.dirs().open(&layer.digest)?;
            let applied = root.apply_archive(
                archive,
                &limits,
                |_| Ok(()),
                |file| {
                    number += 1;
                    name_content(number, file)
                },
            );
            let failed = |error| describe(self.name, &layer.digest, error);
            total += applied.map_err(failed)?;
            if total > MAX_ARCHIVES {
                return Err(failed(invalid(format!(
                    "with it, the layers have more than {MAX_ARCHIVES} bytes"
                ))));
            }
        }
        Ok(root)
    }
}

/// Whether a Linux image may be WebAssembly, judged by its unpacked layers, the lowest first. This saves almost all
/// Linux images a [`Survey`], which decompresses their layers again.
///
/// It ignores opaque directories, and so may see files that are hidden. It misses no visible one.
pub(crate) fn may_be_wasm(layers: &[PathBuf], run: &RunConfig) -> bool {
    let entry_at = |path: &str| layers.iter().rev().find_map(|layer| unpacked_entry(layer, path));
    let Some(search) = run.program() else { return run.has_assets() || entry_at(SPIN_MANIFEST).is_some() };
    let mut files = search.candidates().filter_map(|path| resolve(&path, entry_at));
    files.any(|file| File::open(file.content).and_then(|mut file| is_wasm(&mut file)).unwrap_or(false))
}

/// An entry of an unpacked layer. The content of a file is its path on the host.
fn unpacked_entry(layer: &Path, path: &str) -> Option<FileEntry> {
    // Where an upper layer has a directory, this one may have a link to a directory of the host.
    let parent = path.rsplit_once('/').map_or(".", |(parent, _)| parent);
    open_in(&OwnedFd::from(File::open(layer).ok()?), parent.as_bytes(), ResolveFlags::NO_SYMLINKS).ok()?;
    let path = layer.join(path);
    let kind = path.symlink_metadata().ok()?.file_type();
    if kind.is_symlink() {
        Some(FileEntry::Symlink(fs::read_link(path).ok()?.display().to_string()))
    } else if kind.is_file() {
        Some(FileEntry::File(path.display().to_string()))
    } else {
        kind.is_dir().then_some(FileEntry::Dir)
    }
}

/// Whether a file begins with WebAssembly's magic number.
pub(crate) fn is_wasm(file: &mut dyn Read) -> io::Result<bool> {
    let mut head = Vec::new();
    file.take(MAGIC.len() as u64).read_to_end(&mut head)?;
    Ok(head == MAGIC)
}
