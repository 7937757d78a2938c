//! The bytes of static files. Small and compressed files are cached, and others are streamed.
//!
//! **Invariant:** files are read and compressed on the namespace's file threads, and each buffer counts as the container's memory
//! until its last user drops it. No descriptor stays open for a response.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use naru_wasm_engine::{ContainerContext, HeldMemory, HttpBody, NetworkError};
use naru_wasm_settings::AssetFile;
use parking_lot::RwLock;
use rustix::fs::{Mode, OFlags, openat};
use tokio::sync::Semaphore;

use crate::http::exchange::full;

/// The bytes that are read at a time for a large file.
const CHUNK: u64 = 128 << 10;
/// The size in bytes of the largest file that is cached as it is.
const MAX_CACHED_FILE: u64 = 256 << 10;
/// The most bytes of the cache.
const MAX_CACHE: u64 = 32 << 20;
/// The container's memory limit is at least this multiple of its cache.
const CACHE_DIVISOR: u64 = 8;
/// The bytes of a buffer beside its content, with its entry in the cache.
const BUFFER_OVERHEAD: u64 = 256;
/// The sizes in bytes of the files that are compressed.
const COMPRESSED_SIZES: Range<u64> = 1024..16 << 20;
/// The memory of gzip's encoder, in bytes.
const ENCODER_BYTES: u64 = 512 << 10;
/// How long a request waits for its turn to compress. It then gets the file as it is.
const COMPRESSION_WAIT: Duration = Duration::from_secs(1);
/// How long a response waits for memory for its next chunk, and how often it checks.
const MEMORY_WAIT: (Duration, Duration) = (Duration::from_secs(10), Duration::from_millis(50));
const NO_MEMORY: &str =
    "the container's memory limit leaves nothing to send static files; responses are cut off";
const UNREADABLE: &str = "a static file of the image cannot be read; its response is cut off";

/// The hash of a file, and whether its compressed form is meant.
type Key = (Arc<str>, bool);

pub struct Contents {
    context: Arc<ContainerContext>,
    dir: File,
    /// Locked only briefly.
    cache: RwLock<Cache>,
    /// A container compresses one file at a time.
    compressor: Arc<Semaphore>,
}

/// Evicts its oldest entries, so that a hit needs no write.
#[derive(Default)]
struct Cache {
    entries: HashMap<Key, Bytes>,
    order: VecDeque<Key>,
    bytes: u64,
}

struct CountedBuffer {
    content: Vec<u8>,
    _memory: HeldMemory,
}

impl AsRef<[u8]> for CountedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

impl Contents {
    /// `dir` has the files, named by their hashes.
    pub fn new(context: Arc<ContainerContext>, dir: File) -> Self {
        Self { context, dir, cache: RwLock::default(), compressor: Arc::new(Semaphore::new(1)) }
    }

    /// The bytes in `range`, which must be within the file.
    pub async fn body(self: &Arc<Self>, file: AssetFile, range: Range<u64>) -> HttpBody {
        // The slow paths are boxed, so that the future of every request stays small.
        let whole = match self.cached(&file, false) {
            None if file.size <= MAX_CACHED_FILE => Box::pin(self.read_into_cache(&file)).await,
            cached => cached,
        };
        match whole {
            Some(whole) => full(whole.slice(range.start as usize..range.end as usize)),
            None => self.clone().stream(file, range),
        }
    }

    /// The file in gzip's format. `None` if it is too small or too large, or if the container lacks memory or CPU time.
    pub async fn compressed(self: &Arc<Self>, file: &AssetFile) -> Option<Bytes> {
        match self.cached(file, true) {
            // A file that the cache cannot keep would be compressed for each request.
            None if COMPRESSED_SIZES.contains(&file.size) && file.size <= self.capacity() / 2 => {
                Box::pin(self.compress_into_cache(file)).await
            }
            cached => cached,
        }
    }

    fn cached(&self, file: &AssetFile, is_gzip: bool) -> Option<Bytes> {
        self.cache.read().entries.get(&(file.hash.clone(), is_gzip)).cloned()
    }

    fn capacity(&self) -> u64 {
        MAX_CACHE.min(self.context.memory.limit() / CACHE_DIVISOR)
    }

    fn hold(&self, bytes: u64) -> Option<HeldMemory> {
        self.context.memory.hold(bytes + BUFFER_OVERHEAD)
    }

    async fn read_into_cache(self: &Arc<Self>, file: &AssetFile) -> Option<Bytes> {
        let content = self.read(file, 0..file.size, self.hold(file.size)?).await.ok()?;
        self.cache.write().insert((file.hash.clone(), false), content.clone(), self.capacity());
        Some(content)
    }

    async fn compress_into_cache(self: &Arc<Self>, file: &AssetFile) -> Option<Bytes> {
        let turn = async {
            self.context.cpu.wait_for_quota().await;
            self.compressor.clone().acquire_owned().await
        };
        let turn = tokio::time::timeout(COMPRESSION_WAIT, turn).await.ok()?.ok()?;
        if let Some(content) = self.cached(file, true) {
            return Some(content);
        }
        // For the input and the output.
        let working_memory = self.hold(2 * file.size + ENCODER_BYTES)?;
        let (this, file) = (self.clone(), file.clone());
        // The thread keeps the turn and fills the cache, since the client may leave meanwhile.
        let compress = move || {
            let (_turn, began) = (turn, Instant::now());
            let content = this.read_now(&file.hash, 0..file.size).and_then(|plain| gzip(&plain));
            this.context.cpu.charge(began.elapsed().as_nanos() as u64);
            drop(working_memory);
            let content = content.ok()?;
            let memory = this.hold(content.len() as u64)?;
            let content = Bytes::from_owner(CountedBuffer { content, _memory: memory });
            this.cache.write().insert((file.hash, true), content.clone(), this.capacity());
            Some(content)
        };
        let threads = self.context.file_threads();
        let compressed = threads.handle().spawn_blocking(compress);
        compressed.await.ok()?
    }

    fn stream(self: Arc<Self>, file: AssetFile, Range { start, end }: Range<u64>) -> HttpBody {
        let chunks = stream::try_unfold(start, move |start| {
            let (this, file) = (self.clone(), file.clone());
            async move {
                if start == end {
                    return Ok(None);
                }
                let next = end.min(start + CHUNK);
                let chunk = this.read_chunk(&file, start..next).await?;
                Ok::<_, NetworkError>(Some((Frame::data(chunk), next)))
            }
        });
        StreamBody::new(chunks).boxed_unsync()
    }

    async fn read_chunk(
        self: &Arc<Self>,
        file: &AssetFile,
        range: Range<u64>,
    ) -> Result<Bytes, NetworkError> {
        let failed = |text: &'static str| {
            self.context.log_once(text);
            NetworkError::Other(text.into())
        };
        let (began, (timeout, interval)) = (Instant::now(), MEMORY_WAIT);
        while began.elapsed() < timeout {
            if self.context.killed.is_cancelled() {
                return Err(NetworkError::Other("the container was stopped".into()));
            }
            if let Some(memory) = self.hold(range.end - range.start) {
                return self.read(file, range, memory).await.map_err(|_| failed(UNREADABLE));
            }
            *self.cache.write() = Cache::default();
            tokio::time::sleep(interval).await;
        }
        Err(failed(NO_MEMORY))
    }

    async fn read(
        self: &Arc<Self>,
        file: &AssetFile,
        range: Range<u64>,
        memory: HeldMemory,
    ) -> io::Result<Bytes> {
        let (this, hash, threads) = (self.clone(), file.hash.clone(), self.context.file_threads());
        let read = threads.handle().spawn_blocking(move || {
            let content = this.read_now(&hash, range);
            content.map(|content| Bytes::from_owner(CountedBuffer { content, _memory: memory }))
        });
        read.await.map_err(io::Error::other)?
    }

    /// Blocks.
    fn read_now(&self, hash: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(openat(&self.dir, hash, flags, Mode::empty())?);
        let mut content = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut content, range.start)?;
        Ok(content)
    }
}

impl Cache {
    /// `capacity` is in bytes.
    fn insert(&mut self, key: Key, content: Bytes, capacity: u64) {
        let weight = |content: &Bytes| content.len() as u64 + BUFFER_OVERHEAD;
        if weight(&content) > capacity || self.entries.contains_key(&key) {
            return;
        }
        self.bytes += weight(&content);
        while self.bytes > capacity
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.entries.remove(&oldest).as_ref().map_or(0, weight);
        }
        self.order.push_back(key.clone());
        self.entries.insert(key, content);
    }
}

fn gzip(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(plain)?;
    let mut compressed = encoder.finish()?;
    compressed.shrink_to_fit();
    Ok(compressed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_evicts_its_oldest_entries_but_not_for_one_that_cannot_fit() {
        let (mut cache, capacity) = (Cache::default(), 2 * (100 + BUFFER_OVERHEAD));
        for (hash, size) in [("a", 100), ("b", 100), ("b", 100), ("c", 100), ("large", 1000)] {
            cache.insert((hash.into(), false), vec![0_u8; size].into(), capacity);
        }
        assert_eq!(cache.order.iter().map(|(hash, _)| &**hash).collect::<Vec<_>>(), ["b", "c"]);
        assert_eq!((cache.entries.len(), cache.bytes), (2, capacity));
    }
}
