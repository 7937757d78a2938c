//! A client for load generators, which share two cores with what they measure: it sends a request in one write, and
//! parses only the status and the end of a response. An HTTP library took half of both cores.

use std::{io::Write as _, str::from_utf8};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::client::TlsStream;

use crate::raw_client::Target;

/// The maximum payload of a TLS record, in bytes. The buffer always has this much free space.
const RECORD: usize = 16 << 10;

/// Enough bytes for the head of a response, and the metadata of a list.
const BEGINNING: usize = 2 << 10;
/// The end of a chunked response.
const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

/// One keep-alive connection, for one request at a time.
pub struct LoadConnection {
    stream: TlsStream<TcpStream>,
    authority: String,
    request: Vec<u8>,
    response: Vec<u8>,
}

/// A response: its status, and its body as it was sent.
#[derive(Debug, PartialEq, Eq)]
pub struct RawResponse<'a> {
    pub status: u16,
    pub body: &'a [u8],
}

/// Where the body of a response begins, and how its end is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Head {
    status: u16,
    body: usize,
    /// The length of the body. `None` for a chunked response, whose last chunk is empty.
    length: Option<usize>,
}

impl Target {
    pub async fn connect_for_load(&self) -> LoadConnection {
        let stream = self.tls(&[b"http/1.1"]).await;
        LoadConnection {
            stream,
            authority: self.authority().to_owned(),
            request: Vec::new(),
            response: Vec::new(),
        }
    }
}

impl LoadConnection {
    /// Sends a request and waits for the whole response.
    pub async fn send_request(
        &mut self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &[u8],
    ) -> RawResponse<'_> {
        self.send(method, path, content_type, body).await;
        let mut head = None;
        loop {
            self.receive().await;
            head = head.or_else(|| Head::of(&self.response));
            if let Some(head) = head
                && head.is_complete(&self.response)
            {
                return RawResponse { status: head.status, body: &self.response[head.body..] };
            }
        }
    }

    /// Gets `path` and drops each chunk when it arrives, because processing is up to clients. Returns the number of
    /// bytes including headers, and the first of them.
    pub async fn take(&mut self, path: &str) -> (usize, Vec<u8>) {
        self.send("GET", path, "application/json", &[]).await;
        while self.response.len() < BEGINNING
            && !Head::of(&self.response).is_some_and(|head| head.is_complete(&self.response))
        {
            self.receive().await;
        }
        let head = Head::of(&self.response).expect("a head is not as long");
        assert_eq!(head.status, 200);
        let beginning = self.response.clone();
        let mut taken = self.response.len();
        while !head.ends(taken, &self.response) {
            // The terminator may span two reads.
            let kept = self.response.len().saturating_sub(LAST_CHUNK.len());
            self.response.drain(..kept);
            let before = self.response.len();
            self.receive().await;
            taken += self.response.len() - before;
        }
        (taken, beginning)
    }

    async fn send(&mut self, method: &str, path: &str, content_type: &str, body: &[u8]) {
        self.request.clear();
        write!(
            self.request,
            "{method} {path} HTTP/1.1\r\nhost: {}\r\ncontent-type: {content_type}\r\ncontent-length: {}\r\n\r\n",
            self.authority,
            body.len()
        )
        .expect("memory takes it");
        self.request.extend_from_slice(body);
        self.stream.write_all(&self.request).await.expect("the connection stands");
        self.stream.flush().await.expect("the connection stands");
        self.response.clear();
    }

    /// Reads the next data from the connection.
    async fn receive(&mut self) {
        self.response.reserve(RECORD);
        let read = self.stream.read_buf(&mut self.response).await.expect("a response");
        assert!(read > 0, "the server closed the connection");
    }
}

impl Head {
    /// Parses the head of a response. None while it is incomplete.
    fn of(response: &[u8]) -> Option<Self> {
        let end = response.windows(4).position(|window| window == b"\r\n\r\n")?;
        let text = from_utf8(&response[..end]).expect("headers are text");
        let mut lines = text.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|code| code.parse().ok());
        let length = lines.find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse().expect("a length"))
        });
        Some(Self { status: status.expect("a status"), body: end + 4, length })
    }

    fn is_complete(self, response: &[u8]) -> bool {
        self.ends(response.len(), &response[self.body.min(response.len())..])
    }

    /// Whether the response ends after `taken` bytes, of which the last ones are `end`.
    fn ends(self, taken: usize, end: &[u8]) -> bool {
        match self.length {
            Some(length) => taken >= self.body + length,
            None => end.ends_with(LAST_CHUNK),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_response_is_found_from_its_head() {
        let response = b"HTTP/1.1 201 Created\r\nContent-Type: x\r\ncontent-length: 3\r\n\r\nabc";
        assert_eq!(Head::of(&response[..40]), None);
        let head = Head::of(response).expect("a head");
        assert_eq!((head.status, head.length, &response[head.body..]), (201, Some(3), &b"abc"[..]));
        assert!(head.is_complete(response) && !head.is_complete(&response[..response.len() - 1]));

        let chunked = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
        let head = Head::of(chunked).expect("a head");
        assert!(head.is_complete(chunked) && !head.is_complete(&chunked[..chunked.len() - 5]));
    }
}
