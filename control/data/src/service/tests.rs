//! The service on one member, and on the connection from another.

use std::{io, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use naru_connections::Connections;
use naru_data_client::{
    Error, Request, Response,
    blobs::{BlobOperation, BlobResponse},
    wire::encode_request,
};
use naru_guest_store::serve;
use naru_store::{
    Change, DataBatch, DataStore, Draft, Key, MemberStream, Op, Precondition, Store, Transport,
};
use naru_tasks::Supervisor;
use serde_json::json;

use super::{
    Data, DataServer, DataSettings, forwarder::Forwarder, orphans::delete_orphans, received::Received,
};
use crate::{
    rows::{Clock, Rows},
    tenant::Tenant,
};

struct NoOthers;

impl Transport for NoOthers {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        unreachable!("there is one member")
    }
}

/// Leads to a member's server for other members, without a network.
struct ToMember(Data);

impl Transport for ToMember {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        let ((near, far), server) = (tokio::io::duplex(4096), DataServer::for_members(self.0.clone()));
        let connection = Connections::with_limit(1).open().0.unwrap();
        tokio::spawn(async move { serve(&server, far, &connection, std::future::pending().boxed()).await });
        let near: Box<dyn MemberStream> = Box::new(near);
        std::future::ready(Ok(near)).boxed()
    }
}

/// Creates an object whose uid is its name.
async fn create(objects: &Store, resource: &str, namespace: &str, name: &str) {
    let change = Change::Put(Draft::from_value(&json!({ "metadata": { "uid": name } })).unwrap());
    let op = Op { key: Key::new(resource, namespace, name), precondition: Precondition::Any, change };
    objects.transact(vec![op]).await.unwrap();
}

/// A member with the namespace `shop`.
async fn start(objects: Store) -> (Data, Tenant) {
    create(&objects, "namespaces", "", "shop").await;
    let (replication, forwarding) = (Arc::new(NoOthers), Arc::new(NoOthers));
    let data = Data::new(objects, DataSettings { replication, forwarding, max_bytes: u64::MAX, dir: None });
    data.start(&Supervisor::default()).await.unwrap();
    let tenant = data.tenant("shop").unwrap();
    (data, tenant)
}

fn blob(operation: BlobOperation) -> Request {
    Request::Blob("web".into(), operation)
}

fn create_container() -> Request {
    blob(BlobOperation::CreateContainer { container: "photos".into(), created: Some(7) })
}

fn container_info() -> Request {
    blob(BlobOperation::ContainerInfo("photos".into()))
}

#[tokio::test]
async fn only_a_request_that_adds_data_starts_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let (data, shop) = start(Store::open(dir.path()).await.unwrap()).await;
    assert_eq!(data.call(&shop, Request::ListDatabases(None)).await, Ok(Response::Databases(Vec::new())));
    assert_eq!(
        data.call(&shop, blob(BlobOperation::Clear)).await,
        Ok(Response::Blob(BlobResponse::Count(0)))
    );
    assert!(matches!(data.call(&shop, container_info()).await, Err(Error::NotFound(_))));
    assert!(data.store().is_none() && data.view_for_backup(false).await.unwrap().is_none());

    data.call(&shop, create_container()).await.unwrap();
    assert_eq!(data.call(&shop, container_info()).await, Ok(Response::Blob(BlobResponse::Created(7))));
    assert_eq!(data.view_for_backup(false).await.unwrap().unwrap().namespaces().unwrap().len(), 1);
}

#[tokio::test]
async fn a_forwarded_request_reaches_its_namespace_and_never_a_recreated_one() {
    let dir = tempfile::tempdir().unwrap();
    let (data, shop) = start(Store::open(dir.path()).await.unwrap()).await;
    data.call(&shop, create_container()).await.unwrap();
    let forwarder = Forwarder::new(Arc::new(ToMember(data)), String::new());
    let received = Received::new(container_info(), encode_request(&container_info()));

    let (connection, permit) = forwarder.prepare(&shop, &received).await.unwrap();
    let response = connection.call(received.payload.clone(), permit).await;
    assert_eq!(response, Ok(Response::Blob(BlobResponse::Created(7))));
    let (again, _) = forwarder.prepare(&shop, &received).await.unwrap();
    assert!(again.is_same(&connection));

    let earlier = Tenant::unlimited("shop", "another-uid");
    assert!(matches!(forwarder.prepare(&earlier, &received).await, Err(Error::Unauthorized(_))));
}

#[tokio::test]
async fn only_the_rows_of_deleted_namespaces_and_owners_are_deleted() {
    let (objects, rows) =
        (Store::in_memory(), Rows { store: DataStore::in_memory(), clock: Clock::system() });
    let kept = ["blobs/naru-owned.live/index", "blobs/naru-owned/index", "blobs/web/naru-owned.gone"];
    let orphaned = ["blobs/naru-owned.gone/index", "queues/naru-owned.gone.mail/due"];
    for namespace in ["shop", "deleted"] {
        let mut batch = DataBatch::new(&Arc::from(namespace), None);
        for space in kept.into_iter().chain(orphaned).map(Arc::<str>::from) {
            for key in 0..600_u16 {
                batch.put(&space, key.to_be_bytes().to_vec(), "");
            }
        }
        assert_eq!(rows.write(batch).await, Ok(true));
    }
    let spaces = |namespace: &str| {
        let spaces = rows.local().unwrap().spaces(namespace, "").unwrap();
        spaces.into_iter().map(|(space, _)| space.to_string()).collect::<Vec<_>>()
    };
    delete_orphans(&rows, &objects).await.unwrap();
    assert_eq!(spaces("deleted").len(), 5, "a cluster without any namespace is not set up yet");

    create(&objects, "namespaces", "", "shop").await;
    create(&objects, "configmaps", "shop", "live").await;
    create(&objects, "configmaps", "other", "gone").await;
    delete_orphans(&rows, &objects).await.unwrap();
    assert_eq!(spaces("shop"), kept);
    assert!(spaces("deleted").is_empty());
}
