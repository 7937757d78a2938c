//! Receives the content of an image into a temporary file.

use std::path::PathBuf;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;

use super::error::LibraryError;

/// The bytes written between two checks of the disk's free space.
const SPACE_CHECK_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy)]
pub struct UploadLimits {
    max_bytes: u64,
    /// The disk space that must stay free, in bytes.
    reserve_bytes: u64,
}

impl UploadLimits {
    pub const WASM: Self = Self { max_bytes: 512 << 20, reserve_bytes: 0 };
    pub const ARCHIVE: Self = Self { max_bytes: 16 << 30, reserve_bytes: 0 };
    /// The cluster's store is on the same disk, and tenants must not be able to stop it.
    pub const NAMESPACED: Self = Self { max_bytes: 512 << 20, reserve_bytes: 512 << 20 };

    pub fn with_max_bytes(self, max_bytes: u64) -> Self {
        Self { max_bytes, ..self }
    }
}

/// A synced file. Unless it was moved, it is removed on drop, also when its request is cancelled.
pub struct Upload {
    pub path: PathBuf,
    pub digest: String,
    /// In bytes.
    pub size: u64,
    /// Whether it starts as WebAssembly does.
    pub is_wasm: bool,
}

impl Upload {
    pub async fn receive<E: std::fmt::Display>(
        path: PathBuf,
        mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
        limits: UploadLimits,
    ) -> Result<Self, LibraryError> {
        let at = |source| LibraryError::Io { path: path.clone(), source };
        let mut upload = Self { path: path.clone(), digest: String::new(), size: 0, is_wasm: false };
        // Not on another thread, which could create the file after a cancellation has removed it.
        let mut file = tokio::fs::File::from_std(std::fs::File::create(&path).map_err(at)?);
        let (mut hash, mut head, mut next_check) = (Sha256::new(), Vec::<u8>::new(), 0);
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|error| LibraryError::Interrupted(error.to_string()))?;
            upload.size += chunk.len() as u64;
            if upload.size > limits.max_bytes {
                return Err(LibraryError::TooLarge { limit: limits.max_bytes });
            }
            if upload.size >= next_check {
                next_check = upload.size + SPACE_CHECK_BYTES;
                // Some file systems report no size.
                let disk = rustix::fs::statvfs(&path).ok().filter(|disk| disk.f_blocks > 0);
                if disk.is_some_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < limits.reserve_bytes)
                {
                    return Err(LibraryError::DiskFull);
                }
            }
            if head.len() < 4 {
                head.extend(chunk.iter().take(4 - head.len()));
            }
            hash.update(&chunk);
            file.write_all(&chunk).await.map_err(at)?;
        }
        // Only `flush` reports an error of the last write.
        file.flush().await.map_err(at)?;
        file.sync_all().await.map_err(at)?;
        upload.digest = format!("sha256:{}", hex::encode(hash.finalize()));
        upload.is_wasm = head == b"\0asm";
        Ok(upload)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path); // Retried at the next start.
    }
}
