//! Writes the records of a snapshot through a [`DataService`], for a new cluster and for a running one.

use std::mem;

use futures::future::try_join_all;

use crate::{
    DataService, Error, Id, Record, Request, UnixMillis,
    blobs::{BlobOperation, ObjectName, ObjectWriter},
    databases::{Commit, DatabaseName, DatabaseOperation, Page},
    queues::QueueOperation,
};

/// The messages that are imported at once. Concurrent writes share one fsync.
const CONCURRENT_MESSAGES: usize = 16;

/// Replays the records of one namespace, in their order.
///
/// A database or an object replaces the one of its name as a whole, at its [`Record::End`]. The replaced head of a database
/// becomes a restore point. A message is added unless its queue has it. Nothing is deleted.
pub struct Replay<'a> {
    service: &'a dyn DataService,
    open: Option<OpenItem<'a>>,
    /// Imports that have not been sent yet.
    messages: Vec<Request>,
}

/// The item whose [`Record::End`] is still to come.
enum OpenItem<'a> {
    /// `commit` has the latest pages, so that a small database takes one request.
    Database {
        name: DatabaseName,
        commit: Commit,
    },
    Object {
        name: ObjectName,
        created: UnixMillis,
        writer: ObjectWriter<'a>,
    },
}

impl<'a> Replay<'a> {
    pub fn new(service: &'a dyn DataService) -> Self {
        Self { service, open: None, messages: Vec::new() }
    }

    /// Applies the next record. After an error, the replay must be dropped.
    ///
    /// # Errors
    /// Those of the service, and [`Error::Invalid`] for a record that is out of order.
    pub async fn apply(&mut self, record: Record) -> Result<(), Error> {
        self.open = match (self.open.take(), record) {
            (None, Record::Database { name, page_count }) => {
                let commit = Commit {
                    id: Id::random(),
                    parent: None,
                    parts: 0,
                    pages: Vec::new(),
                    page_count,
                    holder: Id::random(),
                    keeps_lock: false,
                };
                Some(OpenItem::Database { name, commit })
            }
            (Some(OpenItem::Database { name, mut commit }), Record::Pages(pages)) => {
                self.add_pages(&name, &mut commit, pages).await?;
                Some(OpenItem::Database { name, commit })
            }
            (Some(OpenItem::Database { name, commit }), Record::End) => {
                self.service.database(&name, DatabaseOperation::Commit(commit)).await?;
                None
            }
            (None, Record::Container { store, container, created }) => {
                let create = BlobOperation::CreateContainer { container, created: Some(created) };
                self.service.blob(&store, create).await?;
                None
            }
            (None, Record::Object { store, name, created }) => {
                Some(OpenItem::Object { name, created, writer: ObjectWriter::new(self.service, &store) })
            }
            (Some(OpenItem::Object { name, created, mut writer }), Record::Chunk(chunk)) => {
                writer.write(chunk.0).await?;
                Some(OpenItem::Object { name, created, writer })
            }
            (Some(OpenItem::Object { name, created, writer }), Record::End) => {
                writer.finish(name, Some(created)).await?;
                None
            }
            (None, Record::Message { queue, message }) => {
                self.messages.push(Request::Queue(queue, QueueOperation::Import(message)));
                if self.messages.len() == CONCURRENT_MESSAGES {
                    self.import_messages().await?;
                }
                None
            }
            _ => return Err(out_of_order()),
        };
        Ok(())
    }

    /// Writes the remaining records.
    ///
    /// # Errors
    /// As [`Replay::apply`]; [`Error::Invalid`] also if the last database or object has no end.
    pub async fn finish(mut self) -> Result<(), Error> {
        if self.open.is_some() {
            return Err(out_of_order());
        }
        self.import_messages().await
    }

    /// Gives `commit` the next pages, and stages those that it had.
    async fn add_pages(
        &self,
        name: &DatabaseName,
        commit: &mut Commit,
        pages: Vec<Page>,
    ) -> Result<(), Error> {
        let pages = mem::replace(&mut commit.pages, pages);
        if !pages.is_empty() {
            let (holder, part) = (commit.holder, commit.parts);
            let stage = DatabaseOperation::Stage { commit: commit.id, parent: None, holder, part, pages };
            self.service.database(name, stage).await?;
            commit.parts += 1;
        }
        Ok(())
    }

    async fn import_messages(&mut self) -> Result<(), Error> {
        let imports: Vec<_> = self.messages.drain(..).map(|import| self.service.call(import)).collect();
        try_join_all(imports).await.map(drop)
    }
}

fn out_of_order() -> Error {
    Error::Invalid("the snapshot's records are out of order".into())
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::BoxFuture};

    use super::*;
    use crate::Response;

    /// Fails every request.
    struct NoService;

    impl DataService for NoService {
        fn call(&self, _: Request) -> BoxFuture<'_, Result<Response, Error>> {
            Box::pin(std::future::ready(Err(Error::OutcomeUnknown)))
        }
    }

    #[test]
    fn an_item_without_its_beginning_or_end_is_never_written() {
        let name = DatabaseName { owner: "shop".into(), label: "default".into() };
        let database = Record::Database { name, page_count: 1 };
        let pages = Record::Pages(vec![Page { number: 1, data: vec![0].into() }]);
        for records in [
            vec![Record::End],
            vec![pages.clone()],
            vec![database.clone(), pages],
            vec![database.clone(), Record::Chunk(vec![0].into()), Record::End],
            vec![database.clone(), database, Record::End],
        ] {
            let replaying = async {
                let mut replay = Replay::new(&NoService);
                for record in records {
                    replay.apply(record).await?;
                }
                replay.finish().await
            };
            assert_eq!(replaying.now_or_never(), Some(Err(out_of_order())));
        }
    }
}
