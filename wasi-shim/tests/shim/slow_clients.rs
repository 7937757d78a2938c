//! Clients that send their requests, or read their responses, slowly.

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    channel::mpsc::{UnboundedSender, unbounded},
    stream::FuturesUnordered,
};
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use naru_wasi_shim::{Container, ContainerSpec, HttpBody, NetworkError, Reuse};

use crate::common::{MIB, Node, body, get, within};

/// A container has a quarter of the node's instances.
const INSTANCES: u32 = 8;

/// An upload to the guest's echo, without a declared length. It ends when the sender is dropped.
fn upload(first: Bytes) -> (UnboundedSender<Bytes>, Request<HttpBody>) {
    let (sender, chunks) = unbounded();
    sender.unbounded_send(first).unwrap();
    let frames = chunks.map(|chunk| Ok::<_, NetworkError>(Frame::data(chunk)));
    (sender, Request::post("http://shop/echo/copy").body(StreamBody::new(frames).boxed_unsync()).unwrap())
}

async fn accepted(container: &Container, request: Request<HttpBody>) -> HttpBody {
    let response = within(container.handle(request)).await.unwrap();
    assert_eq!(response.status(), 200);
    response.into_body()
}

#[tokio::test]
async fn unfinished_uploads_hold_half_of_the_instances_and_make_way_for_a_fast_one() {
    let node = Node::with_instances(4 * INSTANCES);
    let check = async |name: &str, per_instance: u32| {
        let configure = |spec: &mut ContainerSpec| spec.reuse = Reuse::ByVersion;
        let (container, _) = node.start(node.guest(name).await, configure).await;
        let mut streams = Vec::new();
        for _ in 0..INSTANCES / 2 * per_instance {
            let (sender, request) = upload("first".into());
            streams.push((sender, tokio::spawn(accepted(&container, request).await.collect())));
        }
        assert_eq!(container.stats().instances, u64::from(INSTANCES / 2), "{name}");

        // Their buffers would need more than an eighth of the container's 64 MiB.
        let before = container.stats().memory_bytes;
        let (_senders, requests): (Vec<_>, Vec<_>) = (0..200).map(|_| upload(vec![0; 60_000].into())).unzip();
        let mut waiting: FuturesUnordered<_> =
            requests.into_iter().map(|request| container.handle(request)).collect();
        let refused = within(waiting.next()).await.unwrap().unwrap();
        assert_eq!((refused.status().as_u16(), refused.headers().contains_key("retry-after")), (429, true));
        assert!((7 * MIB..10 * MIB).contains(&(container.stats().memory_bytes - before)), "{name}");
        assert_eq!(get(&container, "/").await.0, 200);
        for length in [10, 1 << 20] {
            let (_, request) = upload(vec![0; length].into());
            let echoed = within(accepted(&container, request).await.collect()).await.unwrap();
            assert_eq!(echoed.to_bytes().len(), length, "{name}");
        }

        drop(waiting);
        let mut complete = 0;
        for (sender, echoed) in streams {
            let _ = sender.unbounded_send(" last".into());
            drop(sender);
            complete +=
                u32::from(within(echoed).await.unwrap().is_ok_and(|all| all.to_bytes() == "first last"));
        }
        assert!((3 * per_instance..4 * per_instance).contains(&complete), "{name}: {complete}");
        container
    };
    let (_, container) = tokio::join!(check("service02", 1), check("service03", 16));

    // A body that the guest passes on as its response needs no instance.
    let mut passed_on = Vec::new();
    for _ in 0..INSTANCES {
        let (sender, mut request) = upload("first".into());
        *request.uri_mut() = "http://shop/echo".parse().unwrap();
        passed_on.push((sender, accepted(&container, request).await));
    }
}

#[tokio::test]
async fn readers_that_stall_make_way_for_other_requests() {
    let node = Node::with_instances(4 * INSTANCES);
    let (container, log) = node.start(node.guest("service02").await, |_| {}).await;
    let mut responses = Vec::new();
    for _ in 0..INSTANCES {
        let mut response =
            accepted(&container, Request::get("http://shop/outlive").body(body("")).unwrap()).await;
        for _ in 0..16 {
            within(response.frame()).await.unwrap().unwrap();
        }
        responses.push(response);
    }
    assert_eq!(get(&container, "/").await.0, 200);
    assert!(log.text().contains("responses were cut off"), "{}", log.text());
    assert!(within(responses[0].frame()).await.unwrap().is_ok(), "the oldest are spared");
    assert!(matches!(responses[2].frame().now_or_never(), Some(Some(Err(_)))));
}
