//! `wasi:io` of the release candidate.

use naru_wasm_engine::Guest;
use wasmtime::component::{HasSelf, Linker, Resource, ResourceTable};
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, StreamError, StreamResult,
    bindings::io::{
        error,
        poll::{self, HostPollable as _},
        streams::{self, Host as _, HostInputStream, HostOutputStream as _},
    },
};

use super::interface::interface;

type Table = HasSelf<ResourceTable>;
type Input = Resource<DynInputStream>;
type Output = Resource<DynOutputStream>;

/// Bytes that `forward` reads at once.
const CHUNK: usize = 64 << 10;

/// How much is copied between two streams.
enum Transfer {
    Available(u64),
    Blocking(u64),
    All,
}

pub fn link(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut instance = interface(linker, "io/poll")?;
    poll::add_to_linker_instance::<Guest, Table>(&mut instance, Guest::table)?;
    instance.func_wrap_async("poll-list", |mut store, (pollables,)| {
        Box::new(async move { Ok((poll::Host::poll(store.data_mut().table(), pollables).await?,)) })
    })?;
    instance.func_wrap_async("poll-one", |mut store, (pollable,)| {
        Box::new(async move { store.data_mut().table().block(pollable).await })
    })?;

    let mut instance = interface(linker, "io/streams")?;
    error::add_to_linker_instance::<Guest, Table>(&mut instance, Guest::table)?;
    streams::add_to_linker_instance::<Guest, Table>(&mut instance, Guest::table)?;
    instance.func_wrap_async("[method]output-stream.splice", |mut store, (to, from, bytes)| {
        Box::new(async move { copy(store.data_mut().table(), to, from, Transfer::Available(bytes)).await })
    })?;
    instance.func_wrap_async("[method]output-stream.blocking-splice", |mut store, (to, from, bytes)| {
        Box::new(async move { copy(store.data_mut().table(), to, from, Transfer::Blocking(bytes)).await })
    })?;
    instance.func_wrap_async("[method]output-stream.forward", |mut store, (to, from)| {
        Box::new(async move { copy(store.data_mut().table(), to, from, Transfer::All).await })
    })
}

/// Consumes the input stream, which WASI 0.2 only borrows.
async fn copy(
    table: &mut ResourceTable,
    to: Output,
    from: Input,
    transfer: Transfer,
) -> wasmtime::Result<(Result<u64, streams::StreamError>,)> {
    wasmtime::ensure!(from.owned(), "the input stream is borrowed, and must be owned");
    let borrowed = Resource::new_borrow(from.rep());
    let copied = match transfer {
        Transfer::Available(bytes) => table.splice(to, borrowed, bytes),
        Transfer::Blocking(bytes) => table.blocking_splice(to, borrowed, bytes).await,
        Transfer::All => forward(table, to, borrowed).await,
    };
    HostInputStream::drop(table, from).await?;
    Ok((match copied {
        Ok(bytes) => Ok(bytes),
        Err(error) => Err(table.convert_stream_error(error)?),
    },))
}

async fn forward(table: &mut ResourceTable, to: Output, from: Input) -> StreamResult<u64> {
    let mut total = 0;
    loop {
        let chunk = match table.get_mut(&from)?.blocking_read(CHUNK).await {
            Err(StreamError::Closed) => return Ok(total),
            chunk => chunk?,
        };
        total += chunk.len() as u64;
        table.get_mut(&to)?.blocking_write_and_flush(chunk).await?;
        // Both streams may always be ready, and only guest code is preempted.
        tokio::task::yield_now().await;
    }
}
