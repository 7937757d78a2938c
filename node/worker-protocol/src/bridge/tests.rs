//! Both ends of a bridge on a socket pair, and each of them against a hostile other.

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, channel::mpsc as frames, future::try_join_all};
use http::{HeaderMap, Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, Full, StreamBody};
use naru_tasks::event_loops::{self, EventLoops};
use naru_wasi_shim::{ConnectDeadline, HttpBody, NetworkError};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    sync::{mpsc, oneshot},
};

use super::{
    Client, CutOff,
    channel::{Channel, Kind, MAX_HEAD, MAX_TRAILERS, WINDOW, put_frame},
    head, serve,
};

type Outcome = Result<Response<HttpBody>, NetworkError>;
type BodyWriter = frames::UnboundedSender<Result<Frame<Bytes>, NetworkError>>;
/// A request at the server, and the way for its response.
type Call = (Request<HttpBody>, oneshot::Sender<Outcome>);

/// A client whose requests the test serves.
#[derive(Clone)]
struct Fixture {
    client: Arc<Client>,
    max_requests: usize,
    calls: mpsc::UnboundedSender<Call>,
    lanes: Arc<Mutex<Vec<usize>>>,
}

impl Fixture {
    fn new(max_requests: usize, max_lanes: usize) -> (Self, mpsc::UnboundedReceiver<Call>) {
        let (client, (calls, received)) = (Client::new(max_requests, max_lanes), mpsc::unbounded_channel());
        (Self { client: Arc::new(client), max_requests, calls, lanes: Arc::default() }, received)
    }

    fn start_server(&self) -> UnixStream {
        let ((ours, theirs), calls) = (UnixStream::pair().unwrap(), self.calls.clone());
        tokio::spawn(serve(theirs, self.max_requests, move |(): (), request| {
            let (respond, response) = oneshot::channel();
            let _ = calls.send((request, respond));
            async { response.await.unwrap_or_else(|_| Err(NetworkError::Other("dropped".into()))) }
        }));
        ours
    }

    fn send(&self, request: Request<HttpBody>) -> tokio::task::JoinHandle<Outcome> {
        let this = self.clone();
        tokio::spawn(async move {
            let connect = |lane| {
                this.lanes.lock().push(lane);
                std::future::ready(Ok((this.start_server(), None)))
            };
            this.client.send(connect, (), request).await
        })
    }
}

fn full(content: impl Into<Bytes>) -> HttpBody {
    Full::new(content.into()).map_err(|never| match never {}).boxed_unsync()
}

fn streamed() -> (BodyWriter, HttpBody) {
    let (writer, frames) = frames::unbounded();
    (writer, StreamBody::new(frames).boxed_unsync())
}

fn write(writer: &BodyWriter, text: &'static str) {
    writer.unbounded_send(Ok(Frame::data(text.into()))).unwrap();
}

fn get() -> Request<HttpBody> {
    Request::new(HttpBody::default())
}

fn echo(mut calls: mpsc::UnboundedReceiver<Call>) {
    tokio::spawn(async move {
        while let Some((request, respond)) = calls.recv().await {
            let (parts, body) = request.into_parts();
            let line = format!("{} {}", parts.method, parts.uri);
            let mut response = Response::builder().status(418).header("line", line).body(body).unwrap();
            response.headers_mut().extend(parts.headers);
            let _ = respond.send(Ok(response));
        }
    });
}

async fn content(body: HttpBody) -> Result<Bytes, NetworkError> {
    Ok(body.collect().await?.to_bytes())
}

fn frames_of(id: u64, frames: &[(Kind, &[u8])]) -> Vec<u8> {
    let mut output = Vec::new();
    for (kind, payload) in frames {
        put_frame(&mut output, id, *kind, payload);
    }
    output
}

#[tokio::test]
async fn heads_bodies_and_trailers_arrive_as_they_were_sent() {
    let (fixture, calls) = Fixture::new(4, 1);
    echo(calls);
    let (large, long) = (Bytes::from(vec![7; 1 << 20]), "x".repeat(MAX_HEAD - 1024));
    let request = Request::head("/a?b").header("connection", "close").header("long", &long);
    let response = fixture.send(request.body(full(large.clone())).unwrap()).await.unwrap().unwrap();
    let (parts, body) = response.into_parts();
    assert_eq!((parts.status.as_u16(), body.size_hint().exact()), (418, Some(1 << 20)));
    assert_eq!(
        ["line", "connection", "long"].map(|name| &parts.headers[name]),
        ["HEAD /a?b", "close", &long]
    );
    assert_eq!(content(body).await.unwrap(), large);

    assert!(fixture.send(get()).await.unwrap().unwrap().body().is_end_stream());

    for (length, arrives) in [(10, true), (MAX_TRAILERS, false)] {
        let (writer, body) = streamed();
        let trailers = HeaderMap::from_iter([(http::header::ETAG, "x".repeat(length).parse().unwrap())]);
        write(&writer, "data");
        writer.unbounded_send(Ok(Frame::trailers(trailers.clone()))).unwrap();
        let collected = fixture.send(Request::new(body)).await.unwrap().unwrap().into_body().collect().await;
        assert_eq!(collected.ok().and_then(|all| all.trailers().cloned()), arrives.then_some(trailers));
    }
}

#[tokio::test]
async fn an_error_says_whether_the_request_can_go_elsewhere() {
    let (fixture, mut calls) = Fixture::new(4, 1);
    let sent = fixture.send(get());
    let _ = calls.recv().await.unwrap().1.send(Err(NetworkError::Refused("exited".into())));
    assert!(matches!(sent.await.unwrap(), Err(NetworkError::Refused(text)) if text == "exited"));

    let (ours, _) = UnixStream::pair().unwrap();
    let error = Client::new(1, 1).send(|_| async { Ok((ours, None)) }, (), get()).await.err();
    assert!(matches!(error, Some(NetworkError::Refused(_))), "to a process that has exited: {error:?}");

    let (ours, mut theirs) = UnixStream::pair().unwrap();
    tokio::spawn(async move {
        theirs.write_all(&frames_of(0, &[(Kind::Stop, &[])])).await.unwrap();
        theirs.read_u8().await.unwrap();
    });
    let error = Client::new(1, 1).send(|_| async { Ok((ours, None)) }, (), get()).await.err();
    assert!(
        matches!(error, Some(NetworkError::Other(_))),
        "to a process that it may have crashed: {error:?}"
    );
}

#[tokio::test]
async fn a_body_that_fails_does_not_look_complete() {
    let (fixture, calls) = Fixture::new(4, 1);
    echo(calls);
    let (writer, body) = streamed();
    write(&writer, "begun");
    writer.unbounded_send(Err(NetworkError::Other("failed".into()))).unwrap();
    let (head, mut body) = fixture.send(Request::new(body)).await.unwrap().unwrap().into_parts();
    assert!(head.extensions.get::<CutOff>().is_some());
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "begun");
    assert!(!body.is_end_stream() && body.frame().await.unwrap().is_err());
}

#[tokio::test]
async fn a_caller_that_gives_up_cancels_its_request_and_frees_its_place() {
    let (fixture, mut calls) = Fixture::new(1, 1);
    let (_writer, body) = streamed();
    let sent = fixture.send(Request::new(body));
    let (request, mut respond) = calls.recv().await.unwrap();
    let waiting = fixture.send(get());
    sent.abort();
    respond.closed().await;
    assert!(content(request.into_body()).await.is_err());

    let (writer, body) = streamed();
    let _ = calls.recv().await.unwrap().1.send(Ok(Response::new(body)));
    drop(waiting.await.unwrap().unwrap());
    while !writer.is_closed() {
        tokio::task::yield_now().await;
    }
    assert!(!fixture.client.is_in_use());
}

#[tokio::test]
async fn a_request_behind_open_streams_gives_up_and_connect_timeouts_reach_the_server() {
    let (fixture, mut calls) = Fixture::new(1, 1);
    let send = |connect_seconds| {
        let mut request = get();
        request.extensions_mut().insert(ConnectDeadline::after(Duration::from_secs(connect_seconds)));
        fixture.send(request)
    };
    let (stream, (_writer, body)) = (send(3600), streamed());
    let (request, respond) = calls.recv().await.unwrap();
    let remaining = request.extensions().get::<ConnectDeadline>().unwrap().remaining();
    assert!((1800..=3600).contains(&remaining.as_secs()));
    let _ = respond.send(Ok(Response::new(body)));
    let stream = stream.await.unwrap().unwrap();

    tokio::time::pause();
    assert!(fixture.client.is_full());
    assert!(matches!(send(9).await.unwrap(), Err(NetworkError::TimedOut(_))));
    assert!(matches!(send(11).await.unwrap(), Err(NetworkError::TooManyRequests { limit: 1, .. })));
    drop(stream);
    assert!(!fixture.client.is_full());
}

#[tokio::test]
async fn an_upload_outlasts_its_response_and_the_closing_of_the_bridge() {
    let (fixture, mut calls) = Fixture::new(4, 1);
    let large = Bytes::from(vec![7; 1 << 20]);
    let sent = fixture.send(Request::new(full(large.clone())));
    let (request, respond) = calls.recv().await.unwrap();
    let _ = respond.send(Ok(Response::new(full("early"))));
    assert_eq!(content(sent.await.unwrap().unwrap().into_body()).await.unwrap(), "early");
    fixture.client.close();
    assert_eq!(content(request.into_body()).await.unwrap(), large);
}

#[tokio::test]
async fn bodies_that_nobody_reads_hold_up_no_others() {
    let (fixture, calls) = Fixture::new(64, 1);
    echo(calls);
    let request = || Request::new(full(vec![7; 4 * WINDOW]));
    let _unread = try_join_all((0..63).map(|_| fixture.send(request()))).await.unwrap();
    let response = fixture.send(request()).await.unwrap().unwrap();
    assert_eq!(content(response.into_body()).await.unwrap().len(), 4 * WINDOW);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_get_their_own_responses_while_others_are_cancelled() {
    let (fixture, calls) = Fixture::new(16, 3);
    echo(calls);
    let exchanges = futures::stream::iter(0..3000_usize).map(async |number| {
        let text = number.to_string().repeat(if number % 50 == 0 { WINDOW } else { number % 7 });
        let sent = fixture.send(Request::new(full(text.clone())));
        match number % 5 {
            1 => sent.abort(),
            2 => drop(sent.await.unwrap().unwrap()),
            _ => assert_eq!(content(sent.await.unwrap().unwrap().into_body()).await.unwrap(), text),
        }
    });
    exchanges.buffer_unordered(64).collect::<()>().await;
}

#[tokio::test]
async fn a_further_lane_is_opened_only_when_all_are_busy() {
    let (fixture, calls) = Fixture::new(16, 2);
    echo(calls);
    for _ in 0..3 {
        fixture.send(get()).await.unwrap().unwrap();
    }
    assert_eq!(*fixture.lanes.lock(), [0]);
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(fixture.send(get()).await.unwrap().unwrap());
    }
    assert_eq!(*fixture.lanes.lock(), [0, 1]);
}

#[tokio::test]
async fn requests_stay_on_the_lane_of_their_event_loop_unless_they_are_http2() {
    event_loops::set_count(2);
    let (loops, (fixture, calls)) = (EventLoops::default(), Fixture::new(16, 4));
    echo(calls);
    fixture.send(get()).await.unwrap().unwrap(); // The first event loop replaces this lane.
    let (http1, http2, mut held) = (http::Version::HTTP_11, http::Version::HTTP_2, Vec::new());
    for (event_loop, version, lanes) in
        [(0, http1, 2), (0, http1, 2), (1, http1, 3), (1, http1, 3), (1, http2, 4)]
    {
        let (sender, (respond, response), mut request) = (fixture.clone(), oneshot::channel(), get());
        *request.version_mut() = version;
        loops.spawn(event_loop, async move { drop(respond.send(sender.send(request).await)) }).unwrap();
        held.push(response.await.unwrap().unwrap().unwrap());
        assert_eq!(fixture.lanes.lock().len(), lanes, "after {} requests", held.len());
    }
}

#[tokio::test]
async fn a_server_that_breaks_the_rules_is_disconnected() {
    let ok = head::encode_response(&Response::new(full("ab")));
    let (window, trailers) = (vec![0; WINDOW], vec![0; MAX_TRAILERS + 1]);
    let cases: [&[(Kind, &[u8])]; 7] = [
        &[(Kind::Data, b"before the head")],
        &[(Kind::Head, &ok), (Kind::Head, &ok)],
        &[(Kind::LastHead, &ok), (Kind::Data, b"after the end")],
        &[(Kind::Head, &ok), (Kind::Data, &window), (Kind::Data, b"beyond the window")],
        &[(Kind::Head, &ok), (Kind::Trailers, &trailers)],
        &[(Kind::Head, &vec![0; MAX_HEAD + 1])],
        &[(Kind::Credit, b"")],
    ];
    for (index, frames) in cases.into_iter().enumerate() {
        let channel = Channel::of_client();
        let _response = channel.open(channel.reserve(0).await.unwrap(), &[], false);
        assert!(channel.receive(&frames_of(1, frames), &mut Vec::new()).is_err(), "case {index}");
    }
    for (data, is_valid) in [("a", false), ("ab", true), ("abc", false)] {
        let channel = Channel::of_client();
        let (mut body, _) = channel.open(channel.reserve(0).await.unwrap(), &[], false).unwrap();
        let input = frames_of(1, &[(Kind::Head, &ok), (Kind::LastData, data.as_bytes())]);
        channel.receive(&input, &mut Vec::new()).unwrap();
        body.length = Some(2);
        assert_eq!(content(body.boxed_unsync()).await.is_ok(), is_valid, "{data}");
    }
}

#[test]
fn a_client_that_breaks_the_rules_is_disconnected() {
    let requests = |ids: &[u64]| {
        let input: Vec<_> = ids.iter().flat_map(|id| frames_of(*id, &[(Kind::LastHead, &[])])).collect();
        Channel::of_server(2).receive(&input, &mut Vec::new()).is_ok()
    };
    assert_eq!([&[1, 5][..], &[1, 2, 3], &[2, 2], &[2, 1]].map(requests), [true, false, false, false]);
}

#[test]
fn a_client_that_never_reads_cannot_pile_up_output() {
    let channel = Channel::of_server(1);
    // Each request is dropped at once, which leaves two frames for the client.
    let is_refused = |id| channel.receive(&frames_of(id, &[(Kind::Head, &[])]), &mut Vec::new()).is_err();
    assert!((1..200_000).any(is_refused));
}

#[tokio::test]
async fn a_server_that_never_reads_gets_no_more_data_for_its_credit() {
    let channel = Channel::of_client();
    let (_response, upload) = channel.open(channel.reserve(0).await.unwrap(), &[], true).unwrap();
    let (mut upload, credit) = (upload.unwrap(), frames_of(1, &[(Kind::Credit, &[255; 4])]));
    let mut sending = Box::pin(upload.send_body(full(vec![0; 16 << 20])));
    for _ in 0..1000 {
        assert!((&mut sending).now_or_never().is_none());
        channel.receive(&credit, &mut Vec::new()).expect("the output stays small");
    }
}

#[tokio::test]
async fn requests_end_when_their_server_is_dropped() {
    let ((ours, theirs), (started, mut handlers)) = (UnixStream::pair().unwrap(), mpsc::unbounded_channel());
    let server = tokio::spawn(serve(theirs, 1, move |(): (), _| {
        let (alive, dropped) = oneshot::channel::<()>();
        let _ = started.send(dropped);
        async move {
            let _alive = alive;
            pending().await
        }
    }));
    let client = Client::new(1, 1);
    let (outcome, ()) = tokio::join!(client.send(|_| async { Ok((ours, None)) }, (), get()), async {
        let dropped = handlers.recv().await.unwrap();
        server.abort();
        assert!(dropped.await.is_err());
    });
    assert!(outcome.is_err());
}
