//! The streams of files in WASI 0.2.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use naru_wasm_engine::FileThreads;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamResult};

/// A stream of wasmtime's, whose operations block on `threads`.
pub struct FileStream<S> {
    pub stream: S,
    pub threads: Arc<FileThreads>,
}

#[async_trait]
impl<S: Pollable> Pollable for FileStream<S> {
    async fn ready(&mut self) {
        self.threads.scope(self.stream.ready()).await;
    }
}

#[async_trait]
impl InputStream for FileStream<DynInputStream> {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        let _entered = self.threads.handle().enter();
        self.stream.read(size)
    }

    async fn blocking_read(&mut self, size: usize) -> StreamResult<Bytes> {
        self.threads.scope(self.stream.blocking_read(size)).await
    }

    async fn cancel(&mut self) {
        self.stream.cancel().await;
    }
}

#[async_trait]
impl OutputStream for FileStream<DynOutputStream> {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        let _entered = self.threads.handle().enter();
        self.stream.write(bytes)
    }

    async fn blocking_write_and_flush(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.threads.scope(self.stream.blocking_write_and_flush(bytes)).await
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.stream.flush()
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.stream.check_write()
    }

    async fn cancel(&mut self) {
        self.stream.cancel().await;
    }
}
