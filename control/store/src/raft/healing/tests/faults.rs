//! The ways in which a disk returns wrong data.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::Path,
};

use rand::{Rng as _, rngs::StdRng, seq::IteratorRandom as _};

use super::cluster::KEY_PREFIX;

const BLOCK: usize = 4096;

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Bit,
    /// The row then seems to be missing. Each copy of the key is hit, since only one of them is in use.
    BitOfKey,
    ZeroedBlock,
    /// A block keeps its earlier content.
    LostWrite,
    Cut,
}

impl Fault {
    pub const ALL: [Self; 5] = [Self::Bit, Self::BitOfKey, Self::ZeroedBlock, Self::LostWrite, Self::Cut];

    /// Damages a file in place, which had the content `earlier` before the latest writes.
    pub fn inject(self, path: &Path, earlier: &[u8], random: &mut StdRng) {
        let (content, file) = (fs::read(path).unwrap(), File::options().write(true).open(path).unwrap());
        let write = |at: usize, bytes: &[u8]| file.write_all_at(bytes, at as u64).unwrap();
        let mut replacement =
            if matches!(self, Self::LostWrite) && earlier != content { earlier.to_vec() } else { Vec::new() };
        replacement.extend_from_slice(&vec![0; content.len()]);
        let blocks = (0..content.len()).step_by(BLOCK).map(|start| start..content.len().min(start + BLOCK));
        let block = blocks
            .filter(|block| content[block.clone()] != replacement[block.clone()])
            .choose(random)
            .unwrap();
        let at = random.random_range(block.clone());
        match self {
            Self::Bit => write(at, &[content[at] ^ (1 << random.random_range(0..8))]),
            Self::BitOfKey => {
                for at in memchr::memmem::find_iter(&content, &format!("{KEY_PREFIX}00")) {
                    write(at, &[content[at] ^ 2]);
                }
            }
            Self::ZeroedBlock | Self::LostWrite => write(block.start, &replacement[block]),
            Self::Cut => file.set_len(at as u64).unwrap(),
        }
    }
}
