//! An object that a guest writes: the WIT resource `outgoing-value`, and its stream.
//!
//! Guests name the object before or after they write its content. Until they do, the content stays in memory. After
//! that, a task passes it to the backend chunk by chunk. Many guests finish a value while its stream is still open.

use std::{mem, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};

use super::{
    backend::{BlobError, CHUNK_BYTES, Chunks, ContainerName, ObjectPath, Precondition},
    store::{Blobs, call},
};
use crate::memory::Buffer;

pub struct Upload {
    body: UploadBody,
    is_body_taken: bool,
    /// Writes the object to this container.
    task: Option<(ContainerName, AbortOnDropHandle<()>)>,
}

#[derive(Clone)]
pub struct UploadBody {
    blobs: Arc<Blobs>,
    pipe: watch::Sender<Pipe>,
}

#[derive(Default)]
struct Pipe {
    buffer: Buffer,
    phase: Phase,
    is_stream_closed: bool,
}

#[derive(Default, Clone, PartialEq)]
enum Phase {
    #[default]
    Unnamed,
    Streaming,
    /// The buffer has the rest of the content.
    Finished,
    /// The value was dropped.
    Closed,
    Failed(String),
}

impl Upload {
    pub fn new(blobs: Arc<Blobs>) -> Self {
        let body = UploadBody { blobs, pipe: watch::Sender::default() };
        Self { body, is_body_taken: false, task: None }
    }

    /// The stream, for the first call only.
    pub fn take_body(&mut self) -> Option<UploadBody> {
        (!mem::replace(&mut self.is_body_taken, true)).then(|| self.body.clone())
    }

    pub fn start(&mut self, path: ObjectPath, precondition: Option<Precondition>) -> Result<(), BlobError> {
        if self.task.is_some() {
            return Err(BlobError::Rejected("an outgoing-value can be written to one object only".into()));
        }
        let reserved = self.body.blobs.reserve_transfer()?;
        self.body.enter(Phase::Streaming).map_err(BlobError::Rejected)?;
        let body = self.body.clone();
        let container = path.container.clone();
        let task = tokio::spawn(async move {
            let written = match precondition {
                Some(precondition) => body.blobs.backend.put_if(&path, body.chunks(), precondition).await,
                None => body.blobs.backend.put(&path, body.chunks()).await,
            };
            if let Err(error) = written {
                let _ = body.enter(Phase::Failed(body.blobs.report(error)));
            }
            drop(reserved);
        });
        self.task = Some((container, AbortOnDropHandle::new(task)));
        Ok(())
    }

    /// Whether the guest has named the object, and closed its stream.
    pub fn is_named_and_written(&self) -> bool {
        self.task.is_some() && self.body.pipe.borrow().is_stream_closed
    }

    /// Waits until the object is durable.
    pub async fn finish(mut self) -> Result<(), String> {
        let task = self.task.take();
        self.body.enter(Phase::Finished)?;
        let unnamed = || BlobError::Rejected("an outgoing-value was finished without write-data".into());
        let (container, task) = task.ok_or_else(|| self.body.blobs.report(unnamed()))?;
        let written = async {
            task.await.map_err(|error| error.to_string())?;
            self.body.enter(Phase::Closed)
        };
        self.body.blobs.context.trace(call("put", container.as_str()), written).await
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.body.enter(Phase::Closed).is_ok() && self.task.is_some() {
            let message =
                "an object was not written: its outgoing-value was dropped without a call of finish";
            self.body.blobs.report(BlobError::Rejected(message.into()));
        }
    }
}

impl UploadBody {
    /// Changes the phase, or returns the error of an upload that has failed.
    fn enter(&self, phase: Phase) -> Result<(), String> {
        let mut result = Ok(());
        self.pipe.send_modify(|pipe| match &pipe.phase {
            Phase::Failed(error) => result = Err(error.clone()),
            _ => pipe.phase = phase,
        });
        result
    }

    /// The content. It ends only if the guest finishes the value.
    fn chunks(&self) -> Chunks {
        let next = |pipe: Option<watch::Sender<Pipe>>| async move {
            let pipe = pipe?;
            wait_until(&pipe, |pipe| pipe.is_full() || pipe.phase == Phase::Finished).await;
            let (mut chunk, mut is_last) = (Buffer::default(), false);
            pipe.send_modify(|pipe| {
                (chunk, is_last) = (mem::take(&mut pipe.buffer), pipe.phase == Phase::Finished);
            });
            Some((Ok(Bytes::from_owner(chunk)), (!is_last).then_some(pipe)))
        };
        stream::unfold(Some(self.pipe.clone()), next).boxed()
    }
}

impl Pipe {
    fn is_full(&self) -> bool {
        self.phase == Phase::Streaming && self.buffer.len() >= CHUNK_BYTES
    }
}

async fn wait_until(pipe: &watch::Sender<Pipe>, condition: fn(&Pipe) -> bool) {
    pipe.subscribe().wait_for(condition).await.expect("the sender is borrowed");
}

#[async_trait::async_trait]
impl Pollable for UploadBody {
    async fn ready(&mut self) {
        wait_until(&self.pipe, |pipe| !pipe.is_full()).await;
    }
}

#[async_trait::async_trait]
impl OutputStream for UploadBody {
    /// Called when the guest drops the stream.
    async fn cancel(&mut self) {
        self.pipe.send_modify(|pipe| pipe.is_stream_closed = true);
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        let pipe = self.pipe.borrow();
        match &pipe.phase {
            Phase::Unnamed => Ok(CHUNK_BYTES),
            Phase::Streaming => Ok(CHUNK_BYTES.saturating_sub(pipe.buffer.len())),
            Phase::Finished | Phase::Closed => Err(StreamError::Closed),
            Phase::Failed(error) => {
                Err(StreamError::LastOperationFailed(wasmtime::Error::msg(error.clone())))
            }
        }
    }

    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.check_write()?;
        self.pipe.send_if_modified(|pipe| {
            if let Err(error) = pipe.buffer.append(&self.blobs.context.memory, &bytes) {
                pipe.phase = Phase::Failed(self.blobs.report(error.into()));
            }
            pipe.is_full()
        });
        self.check_write().map(drop)
    }

    /// Only reports errors: no part of an object is visible before `finish`.
    fn flush(&mut self) -> StreamResult<()> {
        self.check_write().map(drop)
    }
}
