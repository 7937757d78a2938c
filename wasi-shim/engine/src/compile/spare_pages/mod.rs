//! Declares the memories of a small service larger than it sees them, so that a little growth needs no system call.
//!
//! The guard pages behind a memory are moved when it grows, and again for the next instance. With an instance for each request,
//! those calls of `mprotect` can take half of the CPU time. After this pass, `memory.size` reads a global, and `memory.grow` calls
//! a function that takes spare pages before it really grows the memory.
//!
//! Invariant: a guest that stays within its bounds sees no difference, and its limits count the same (`limits::spare_pages`).
//! An access to a spare page does not trap.
//!
//! Runs only in the compiler's process.

mod core_module; // Rewrites one module.

use wasm_encoder::Encode as _;
use wasmparser::BinaryReader;

use self::core_module::CoreModule;
use super::{
    binary::{Binary, Format},
    module_kind::ModuleKind,
};

/// The largest file that gets spare pages, in bytes. Larger files usually contain an interpreter, which grows by much more.
const MAX_FILE_SIZE: usize = 4 << 20;
/// The deepest nesting of components that is rewritten. Each level is copied.
const MAX_DEPTH: usize = 16;

/// The bytes before the first section of a module or a component.
const HEADER: usize = 8;
const MODULE_SECTION: u8 = 1;
const COMPONENT_SECTION: u8 = 4;

/// The file with spare pages. `None` if it is to be compiled as it is.
pub fn add(binary: &Binary) -> Option<Binary> {
    let (kind, _) = ModuleKind::among(binary.exports()?).next()?;
    if kind.is_command() || binary.format() != Format::Component || binary.wasm().len() > MAX_FILE_SIZE {
        return None;
    }
    // The new function and global could make a damaged file valid, and its error should have the offset in the user's file.
    binary.validate().ok()?;
    Binary::new(rewrite_component(binary.wasm(), 0)?).ok()
}

/// `None` if a module uses the size of a memory that it imports. It could not see the global of the module that defines it.
fn rewrite_component(wasm: &[u8], depth: usize) -> Option<Vec<u8>> {
    if depth > MAX_DEPTH {
        return None;
    }
    let mut rewritten = wasm.get(..HEADER)?.to_vec();
    for (id, content) in sections(wasm).ok()? {
        let changed = match id {
            COMPONENT_SECTION => Some(rewrite_component(content, depth + 1)?),
            MODULE_SECTION => {
                let module = CoreModule::parse(content).ok()?;
                if module.may_size_imported_memory() {
                    return None;
                }
                module.with_spare_pages().ok()?
            }
            _ => None,
        };
        push_section(&mut rewritten, id, changed.as_deref().unwrap_or(content));
    }
    Some(rewritten)
}

/// The id and the content of each section of a module or a component.
fn sections(wasm: &[u8]) -> wasmparser::Result<Vec<(u8, &[u8])>> {
    let (mut reader, mut sections) = (BinaryReader::new(wasm, 0), Vec::new());
    reader.read_bytes(HEADER)?;
    while !reader.eof() {
        let (id, size) = (reader.read_u8()?, reader.read_var_u32()?);
        sections.push((id, reader.read_bytes(size as usize)?));
    }
    Ok(sections)
}

fn push_section(wasm: &mut Vec<u8>, id: u8, content: &[u8]) {
    wasm.push(id);
    content.encode(wasm);
}

#[cfg(test)]
mod tests;
