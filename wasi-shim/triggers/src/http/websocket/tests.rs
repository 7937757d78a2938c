//! The pump between a client and a guest that both speak raw frames. The clock is paused, so no test waits.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, channel::mpsc};
use http_body_util::{BodyExt as _, StreamBody};
use naru_wasm_engine::{HttpBody, MemoryAccount};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    time::{Instant, sleep, timeout},
};

use super::{budget::BufferBudget, link::LinkOwner, pump::Pump};

const TEXT: u8 = 0x81;
const BINARY: u8 = 0x82;
const CLOSE: u8 = 0x88;
const PING: u8 = 0x89;
const PONG: u8 = 0x8a;
const MIB: usize = 1 << 20;

struct Fixture {
    client: DuplexStream,
    request: HttpBody,
    response: mpsc::UnboundedSender<Vec<u8>>,
    memory: Arc<MemoryAccount>,
}

impl Fixture {
    fn new() -> Self {
        Self::with_memory(256 * MIB)
    }

    fn with_memory(limit: usize) -> Self {
        let memory = Arc::new(MemoryAccount::new(limit as u64));
        let budget = BufferBudget::new(memory.clone());
        let link = LinkOwner::new(budget.charge());
        assert!(link.0.decide(true));
        let ((client, server), (response, chunks)) =
            (tokio::io::duplex(64 << 10), mpsc::unbounded::<Vec<u8>>());
        let body = StreamBody::new(chunks.map(|chunk| Ok(http_body::Frame::data(Bytes::from(chunk)))));
        let request = link.0.clone().into_body();
        let mut pump = Pump::new(server, body.boxed_unsync(), link.0.clone(), &budget, None);
        tokio::spawn(async move {
            let closing = pump.serve().await;
            pump.close(closing).await;
            drop(link);
        });
        Self { client, request, response, memory }
    }

    async fn client_sends(&mut self, first_byte: u8, payload: &[u8]) {
        self.client.write_all(&masked(first_byte, payload)).await.unwrap();
    }

    fn guest_sends(&self, first_byte: u8, payload: &[u8]) {
        self.response.unbounded_send(frame(first_byte, payload)).unwrap();
    }

    async fn client_expects(&mut self, first_byte: u8, payload: &[u8]) {
        let expected = frame(first_byte, payload);
        let mut read = vec![0; expected.len()];
        self.client.read_exact(&mut read).await.unwrap();
        assert!(read == expected, "{:?}", &read[..read.len().min(40)]);
    }

    /// All that the client and the guest still get. The buffers must be released then.
    async fn remaining(mut self) -> (Vec<u8>, Vec<u8>) {
        let mut to_client = Vec::new();
        let (read, to_guest) = tokio::join!(self.client.read_to_end(&mut to_client), self.request.collect());
        read.unwrap();
        assert_eq!(self.memory.used(), 0);
        (to_client, to_guest.unwrap().to_bytes().to_vec())
    }

    async fn both_expect_close(self, code: u16) {
        let (to_client, to_guest) = self.remaining().await;
        assert_eq!(to_client, close(code, &to_client[4..]));
        assert_eq!(to_guest, to_client);
    }
}

fn header(first_byte: u8, mask_bit: u8, length: usize) -> Vec<u8> {
    match length {
        0..126 => vec![first_byte, mask_bit | length as u8],
        126..65536 => [&[first_byte, mask_bit | 0x7e][..], &(length as u16).to_be_bytes()].concat(),
        _ => [&[first_byte, mask_bit | 0x7f][..], &(length as u64).to_be_bytes()].concat(),
    }
}

fn frame(first_byte: u8, payload: &[u8]) -> Vec<u8> {
    [&header(first_byte, 0, payload.len())[..], payload].concat()
}

fn masked(first_byte: u8, payload: &[u8]) -> Vec<u8> {
    [&header(first_byte, 0x80, payload.len())[..], &[0; 4], payload].concat()
}

fn close(code: u16, reason: &[u8]) -> Vec<u8> {
    frame(CLOSE, &[&code.to_be_bytes()[..], reason].concat())
}

/// Lets the pump do all that it can.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn the_guest_gets_whole_messages_and_may_have_the_last_word() {
    let mut socket = Fixture::new();
    socket.client.write_all(&[0x01, 0x82, 1, 2, 3, 4, b'a' ^ 1, 0xc3 ^ 2]).await.unwrap();
    socket.client_sends(PING, b"between").await;
    socket.client_sends(0x80, &[0xa4]).await;
    socket.client_sends(CLOSE, b"").await;
    socket.client_sends(TEXT, b"too late").await;
    socket.client_expects(PONG, b"between").await;
    settle().await;
    let last_words = [frame(BINARY, b"bye"), close(4000, b"done")].concat();
    for byte in &last_words {
        socket.response.unbounded_send(vec![*byte]).unwrap();
    }
    let to_guest = [frame(TEXT, "aä".as_bytes()), frame(CLOSE, b"")].concat();
    assert_eq!(socket.remaining().await, (last_words, to_guest));
}

#[tokio::test(start_paused = true)]
async fn the_host_replies_for_a_silent_guest_and_gives_up_on_a_silent_client() {
    let (mut socket, began) = (Fixture::new(), Instant::now());
    socket.client_sends(CLOSE, &4001_u16.to_be_bytes()).await;
    socket.both_expect_close(4001).await;
    assert_eq!(began.elapsed().as_secs(), 1);

    let socket = Fixture::new();
    socket.guest_sends(CLOSE, &1000_u16.to_be_bytes());
    assert_eq!(socket.remaining().await, (close(1000, b""), close(1006, b"")));
}

#[tokio::test(start_paused = true)]
async fn a_quiet_socket_lasts_as_long_as_its_client_responds_to_pings() {
    let (mut socket, began) = (Fixture::new(), Instant::now());
    for _ in 0..10 {
        socket.client_expects(PING, b"").await;
        settle().await;
        socket.client_sends(PONG, b"").await;
    }
    assert_eq!(socket.remaining().await, (frame(PING, b""), close(1006, b"")));
    assert_eq!(began.elapsed().as_secs(), 12 * 30);
}

#[tokio::test(start_paused = true)]
async fn bad_input_closes_both_sides_with_its_code() {
    let half = vec![0; 8 * MIB + 1];
    for (input, code) in [
        (frame(TEXT, b"no mask"), 1002),
        (masked(0xc1, b"reserved bit"), 1002),
        (masked(0x83, b"reserved opcode"), 1002),
        (masked(0x80, b"continues nothing"), 1002),
        ([masked(0x01, b"a"), masked(TEXT, b"interrupts")].concat(), 1002),
        (masked(PING, &[0; 126]), 1002),
        (masked(CLOSE, &1006_u16.to_be_bytes()), 1002),
        (masked(TEXT, &[0xff]), 1007),
        ([header(BINARY, 0x80, usize::MAX), vec![0; 4]].concat(), 1009),
        ([masked(0x02, &half), masked(0x80, &half)].concat(), 1009),
    ] {
        let mut socket = Fixture::new();
        socket.client.write_all(&input).await.unwrap();
        socket.both_expect_close(code).await;
    }
    for output in [masked(TEXT, b"mask"), frame(TEXT, &[0xff]), header(BINARY, 0, 17 * MIB), close(1006, b"")]
    {
        let socket = Fixture::new();
        socket.response.unbounded_send(output).unwrap();
        socket.both_expect_close(1011).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_closed_behind_its_messages() {
    let (mut socket, message) = (Fixture::new(), vec![7; MIB]);
    for _ in 0..20 {
        socket.guest_sends(BINARY, &message);
    }
    settle().await;
    assert!((4 * MIB..6 * MIB).contains(&(socket.memory.used() as usize)));
    for _ in 0..5 {
        socket.client_expects(BINARY, &message).await;
    }
    socket.both_expect_close(1008).await;
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_does_not_read_makes_its_client_wait() {
    let (mut socket, mut sent) = (Fixture::new(), 0);
    while timeout(Duration::from_secs(100), socket.client_sends(BINARY, &[0; 1000])).await.is_ok() {
        sent += 1;
        assert!(sent < 200);
    }
    socket.client.shutdown().await.unwrap();
    let expected = [frame(BINARY, &[0; 1000]).repeat(sent), close(1006, b"")].concat();
    assert_eq!(socket.remaining().await.1, expected);
}

#[tokio::test(start_paused = true)]
async fn a_message_takes_memory_as_it_arrives_and_at_most_a_quarter() {
    let (mut socket, message) = (Fixture::with_memory(4 * MIB), masked(BINARY, &vec![0; 2 * MIB]));
    socket.client.write_all(&message[..MIB / 2]).await.unwrap();
    settle().await;
    assert!((MIB / 4..MIB / 2).contains(&(socket.memory.used() as usize)));
    socket.client.write_all(&message[MIB / 2..]).await.unwrap();
    socket.both_expect_close(1013).await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_message_keeps_its_memory_only_while_others_have_enough() {
    for (size, is_closed) in [(MIB / 2, false), (MIB * 7 / 8, true)] {
        let mut socket = Fixture::with_memory(4 * MIB);
        socket.client.write_all(&masked(BINARY, &vec![0; MIB])[..size]).await.unwrap();
        sleep(Duration::from_secs(11)).await;
        assert_eq!(socket.memory.used() == 0, is_closed);
        if is_closed {
            socket.both_expect_close(1013).await;
        }

        let unread = Fixture::with_memory(4 * MIB);
        unread.guest_sends(BINARY, &vec![0; size]);
        sleep(Duration::from_secs(9)).await;
        assert_ne!(unread.memory.used(), 0);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(unread.memory.used() == 0, is_closed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_waits_for_the_body_before_it_responds_gets_an_empty_one() {
    let link = LinkOwner::new(BufferBudget::new(Arc::new(MemoryAccount::new(0))).charge());
    assert!(link.0.clone().into_body().frame().await.is_none());
    assert!(!link.0.decide(true));
}

#[tokio::test(start_paused = true)]
async fn a_guest_waits_for_a_slow_server_which_gets_masked_frames() {
    const COUNT: usize = 8;
    let budget = BufferBudget::new(Arc::new(MemoryAccount::new(256 * MIB as u64)));
    let link = LinkOwner::new(budget.charge());
    let ((mut server, stream), (guest, chunks)) = (tokio::io::duplex(64 << 10), mpsc::unbounded::<Vec<u8>>());
    let body = StreamBody::new(chunks.map(|chunk| Ok(http_body::Frame::data(Bytes::from(chunk)))));
    let mut pump = Pump::outgoing(stream, body.boxed_unsync(), link.0.clone(), &budget);
    tokio::spawn(async move { pump.serve().await });
    // This is more than a client may leave unread.
    for _ in 0..COUNT {
        guest.unbounded_send(frame(BINARY, &vec![7; MIB])).unwrap();
    }
    settle().await;
    assert_eq!(guest.len(), COUNT - 1);

    let header = header(BINARY, 0x80, MIB);
    let mut read = vec![0; header.len() + 4 + MIB];
    for _ in 0..COUNT {
        server.read_exact(&mut read).await.unwrap();
        let (mask, payload) = read.strip_prefix(&header[..]).unwrap().split_at(4);
        assert_eq!(payload[..4], mask.iter().map(|byte| byte ^ 7).collect::<Vec<_>>());
    }
}
