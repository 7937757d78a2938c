//! `spin:key-value/key-value@3.0.0`, whose functions do not block the instance.

use std::{
    future::ready,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use naru_wasm_engine::{Guest, HeldMemory, RequestScope};
use tokio_util::task::AbortOnDropHandle;
use wasmtime::{
    StoreContextMut,
    component::{
        Accessor, Destination, FutureReader, Linker, Resource, StreamProducer, StreamReader, StreamResult,
        VecBuffer,
    },
};

use super::{
    bucket::{self, Bucket, OpenBucket, store_of},
    spin::SpinError,
    store::{Store, StoreError},
};
use crate::host_functions::define_resource;

pub fn link<O: OpenBucket>(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let interface = &mut linker.instance("spin:key-value/key-value@3.0.0")?;
    define_resource::<Bucket>(interface, "store")?;
    interface.func_wrap_concurrent("[static]store.open", |guest, (label,): (String,)| {
        Box::pin(
            async move { Ok((guest.with(|mut guest| bucket::open::<O, SpinError>(guest.get(), &label)),)) },
        )
    })?;
    interface.func_wrap_concurrent("[method]store.get", |guest, (bucket, key): (_, String)| {
        call(guest, bucket, |store| async move { store.get(key).await }.boxed()).boxed()
    })?;
    interface.func_wrap_concurrent(
        "[method]store.set",
        |guest, (bucket, key, value): (_, String, Bytes)| {
            call(guest, bucket, |store| async move { store.set(vec![(key, value)]).await }.boxed()).boxed()
        },
    )?;
    interface.func_wrap_concurrent("[method]store.delete", |guest, (bucket, key): (_, String)| {
        call(guest, bucket, |store| async move { store.delete(vec![key]).await }.boxed()).boxed()
    })?;
    interface.func_wrap_concurrent("[method]store.exists", |guest, (bucket, key): (_, String)| {
        call(guest, bucket, |store| async move { store.exists(key).await }.boxed()).boxed()
    })?;
    interface.func_wrap_concurrent("[method]store.get-keys", |guest, (bucket,)| {
        Box::pin(async move { Ok((get_keys(guest, bucket).await?,)) })
    })
}

/// Runs an operation in a task of its own. wasmtime does not poll an instance's calls while it is in a blocking one,
/// which may be waiting for the same connection.
async fn call<T: Send + 'static>(
    guest: &Accessor<Guest>,
    bucket: Resource<Bucket>,
    operation: impl FnOnce(Arc<Store>) -> BoxFuture<'static, Result<T, StoreError>>,
) -> wasmtime::Result<(Result<T, SpinError>,)> {
    let operation = operation(guest.with(|mut guest| store_of(guest.get(), &bucket).cloned())?);
    let mut operation = guest.with(|mut guest| RequestScope::of(&mut guest)).run(operation).boxed();
    // The first poll checks and counts the arguments, before the guest can make another call.
    let result = match (&mut operation).now_or_never() {
        Some(result) => result,
        None => AbortOnDropHandle::new(tokio::spawn(operation)).await?,
    };
    guest.with(|mut guest| guest.get().record_input());
    Ok((result.map_err(Into::into),))
}

async fn get_keys(
    guest: &Accessor<Guest>,
    bucket: Resource<Bucket>,
) -> wasmtime::Result<(StreamReader<String>, FutureReader<Result<(), SpinError>>)> {
    let (listed,) = call(guest, bucket, |store| async move { store.keys().await }.boxed()).await?;
    let (keys, result) = match listed {
        Ok((keys, held)) => (KeyStream { keys, _held: held }, Ok(())),
        Err(error) => (KeyStream::default(), Err(error)),
    };
    let result = ready(Ok::<_, wasmtime::Error>(result));
    guest.with(|mut guest| Ok((StreamReader::new(&mut guest, keys)?, FutureReader::new(&mut guest, result)?)))
}

/// Keys that count towards the container's memory until their stream is closed.
#[derive(Default)]
struct KeyStream {
    keys: Vec<String>,
    _held: Vec<HeldMemory>,
}

impl StreamProducer<Guest> for KeyStream {
    type Item = String;
    type Buffer = VecBuffer<String>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        store: StoreContextMut<'a, Guest>,
        destination: Destination<'a, String, Self::Buffer>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        Pin::new(&mut self.keys).poll_produce(context, store, destination, finish)
    }
}
