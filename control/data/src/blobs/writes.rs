//! The batches for the writes of a blob store. Each expects the rows that it was made from to be unchanged.

use naru_data_client::{
    Error, Id, Payload, UnixMillis,
    blobs::{BlobOperation, BlobResponse, CHUNK_BYTES, MAX_NAMES, ObjectHead, ObjectName},
};
use naru_store::{Condition, DataBatch, DataView};

use super::layout::{Content, Layout, chunk_key, object_key};
use crate::{
    rows::{decode, encode, unavailable},
    tenant::Tenant,
};

/// Makes one batch from one view.
pub struct Writer<'a> {
    layout: &'a Layout,
    view: &'a DataView,
    now: UnixMillis,
    batch: DataBatch,
}

impl<'a> Writer<'a> {
    pub fn new(layout: &'a Layout, view: &'a DataView, tenant: &Tenant, now: UnixMillis) -> Self {
        Self { layout, view, now, batch: tenant.batch() }
    }

    /// The batch, which is empty if nothing has to change, and the response once it is applied.
    pub fn plan(mut self, operation: &BlobOperation) -> Result<(DataBatch, BlobResponse), Error> {
        match operation {
            BlobOperation::CreateContainer { container, created } => {
                self.create_container(container, *created)?;
            }
            BlobOperation::DeleteContainer(container) => self.delete_container(container)?,
            BlobOperation::Append { content, index, chunk } => self.append(*content, *index, chunk)?,
            BlobOperation::Finish { content, index, chunk, name, created } => {
                self.finish(name, *content, *index, chunk, *created)?;
            }
            BlobOperation::FinishIf { content, index, chunk, name, replaces } => {
                self.finish(name, *content, *index, chunk, None)?;
                let current = self.layout.find_object(self.view, name)?.map(|head| head.content);
                // The batch of a repeated request is empty: its condition held the first time.
                if !self.batch.ops.is_empty() && current != *replaces {
                    return Err(Error::Conflict("another client has changed the object".into()));
                }
            }
            BlobOperation::Delete { container, objects } => self.delete(container, objects)?,
            BlobOperation::Rename { from, to } => self.rename(from, to)?,
            BlobOperation::Abort(content) => self.abort(*content)?,
            BlobOperation::Clear => {
                let count = self.clear()?;
                return Ok((self.batch, BlobResponse::Count(count)));
            }
            _ => unreachable!("the operation is a write"),
        }
        Ok((self.batch, BlobResponse::Done))
    }

    fn create_container(&mut self, container: &str, created: Option<UnixMillis>) -> Result<(), Error> {
        match self.layout.container(self.view, container) {
            Err(Error::NotFound(_)) => {}
            found => return found.map(drop),
        }
        self.batch.expect(&self.layout.containers, container.to_owned(), Condition::Absent);
        self.batch.put(&self.layout.containers, container.to_owned(), encode(&created.unwrap_or(self.now)));
        Ok(())
    }

    fn delete_container(&mut self, container: &str) -> Result<(), Error> {
        let (layout, prefix) = (self.layout, object_key(container, ""));
        layout.container(self.view, container)?;
        if self
            .view
            .prefix(&layout.namespace, &layout.objects, &prefix)
            .map_err(unavailable)?
            .next()
            .is_some()
        {
            return Err(Error::Conflict("the container is not empty: another client writes to it".into()));
        }
        self.batch.quota = None;
        self.batch.expect(&layout.objects, prefix, Condition::NoneWithPrefix);
        self.batch.delete(&layout.containers, container.to_owned());
        Ok(())
    }

    fn append(&mut self, content: Id, index: u32, chunk: &Payload) -> Result<(), Error> {
        let state = self.layout.content(self.view, content)?;
        // A repeated request.
        if matches!(state, Some(Content::Uploading { chunks, .. }) if index < chunks) {
            return Ok(());
        }
        check_is_next(state, index)?;
        let uploading = Content::Uploading { chunks: index + 1, written: self.now };
        self.layout.change_content(&mut self.batch, content, state, uploading);
        self.batch.put(&self.layout.chunks, chunk_key(content, index), chunk.0.clone());
        Ok(())
    }

    /// Only makes the upload impossible to finish. Deleting its chunks may take several batches.
    fn abort(&mut self, content: Id) -> Result<(), Error> {
        let state = self.layout.content(self.view, content)?;
        if matches!(state, Some(Content::Uploading { .. })) {
            self.batch.quota = None;
            self.layout.change_content(&mut self.batch, content, state, Content::Collected);
        }
        Ok(())
    }

    fn finish(
        &mut self,
        name: &ObjectName,
        content: Id,
        index: u32,
        chunk: &Payload,
        created: Option<UnixMillis>,
    ) -> Result<(), Error> {
        let size = u64::from(index) * CHUNK_BYTES as u64 + chunk.len() as u64;
        let head = ObjectHead { content, size, created: created.unwrap_or(self.now) };
        let (layout, state) = (self.layout, self.layout.content(self.view, head.content)?);
        // A repeated request must not undo a later write.
        if matches!(state, Some(Content::Live | Content::Replaced(_))) {
            return Ok(());
        }
        check_is_next(state, index)?;
        if index > 0 && chunk.is_empty() {
            return Err(Error::Invalid("only an empty object has an empty chunk".into()));
        }
        layout.container(self.view, &name.container)?;
        layout.expect_container(&mut self.batch, &name.container);
        layout.change_content(&mut self.batch, head.content, state, Content::Live);
        self.batch.put(&layout.chunks, chunk_key(head.content, index), chunk.0.clone());
        self.replace(name, Some(head))
    }

    fn delete(&mut self, container: &str, objects: &[String]) -> Result<(), Error> {
        let mut objects: Vec<_> = objects.iter().collect();
        // The condition on a name's second occurrence would never hold.
        objects.sort_unstable();
        objects.dedup();
        self.batch.quota = None;
        for object in objects {
            self.replace(&ObjectName { container: container.into(), object: object.clone() }, None)?;
        }
        Ok(())
    }

    fn rename(&mut self, from: &ObjectName, to: &ObjectName) -> Result<(), Error> {
        let (layout, head) = (self.layout, self.layout.object(self.view, from)?);
        layout.container(self.view, &to.container)?;
        if from == to {
            return Ok(());
        }
        layout.expect_container(&mut self.batch, &to.container);
        layout.change_object(&mut self.batch, object_key(&from.container, &from.object), Some(head), None);
        self.replace(to, Some(head))
    }

    /// Deletes objects, or containers once no object is left. Returns their number.
    fn clear(&mut self) -> Result<u64, Error> {
        let (layout, mut count) = (self.layout, 0);
        self.batch.quota = None;
        for row in self
            .view
            .prefix(&layout.namespace, &layout.objects, &[])
            .map_err(unavailable)?
            .take(MAX_NAMES / 2)
        {
            let row = row.map_err(unavailable)?;
            let head = decode(&row.value().map_err(unavailable)?)?;
            layout.change_object(&mut self.batch, row.key().to_vec().into(), Some(head), None);
            layout.release(&mut self.batch, head, self.now);
            count += 1;
        }
        if count > 0 {
            return Ok(count);
        }
        for row in
            self.view.prefix(&layout.namespace, &layout.containers, &[]).map_err(unavailable)?.take(MAX_NAMES)
        {
            self.delete_container(&String::from_utf8_lossy(row.map_err(unavailable)?.key()))?;
            count += 1;
        }
        Ok(count)
    }

    /// Gives a name another head, or none.
    fn replace(&mut self, name: &ObjectName, new: Option<ObjectHead>) -> Result<(), Error> {
        let old = self.layout.find_object(self.view, name)?;
        if old.is_some() || new.is_some() {
            self.layout.change_object(&mut self.batch, object_key(&name.container, &name.object), old, new);
        }
        if let Some(old) = old {
            self.layout.release(&mut self.batch, old, self.now);
        }
        Ok(())
    }
}

/// Checks that the chunk with this index continues the upload.
fn check_is_next(state: Option<Content>, index: u32) -> Result<(), Error> {
    match state {
        None if index == 0 => Ok(()),
        Some(Content::Uploading { chunks, .. }) if index == chunks => Ok(()),
        None | Some(Content::Collected) => {
            Err(Error::Expired("the upload has paused for too long; begin it again".into()))
        }
        Some(_) => Err(Error::Invalid(format!("chunk {index} does not continue the upload"))),
    }
}
