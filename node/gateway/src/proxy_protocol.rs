//! The PROXY protocol, versions 1 and 2: a load balancer in front sends the client's address.
//!
//! Specification: <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use tokio::io::{AsyncRead, AsyncReadExt as _};

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The maximum size of a version 1 header, in bytes.
const MAX_LINE: usize = 107;
/// The maximum size of a version 2 header after its first 16 bytes. Load balancers add their own fields there.
const MAX_REST: usize = 4096;

/// Reads the header, and returns the client's address. `None` if the connection is the load balancer's own.
///
/// # Errors
/// The connection does not begin with a PROXY protocol header.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut first = [0; SIGNATURE.len()];
    stream.read_exact(&mut first).await?;
    if first == SIGNATURE { read_binary(stream).await } else { read_line(stream, first.to_vec()).await }
}

async fn read_binary(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut head = [0; 4];
    stream.read_exact(&mut head).await?;
    let [version_and_command, family, high, low] = head;
    let length = usize::from(u16::from_be_bytes([high, low]));
    if version_and_command >> 4 != 2 || length > MAX_REST {
        return Err(invalid());
    }
    let mut rest = vec![0; length];
    stream.read_exact(&mut rest).await?;
    let port = |at: usize| rest.get(at..at + 2).map(|port| u16::from_be_bytes([port[0], port[1]]));
    // Source and destination address come first, then their ports.
    let source = match (version_and_command & 0xF, family >> 4) {
        (0, _) => return Ok(None),
        (1, 1) => rest.first_chunk::<4>().map(|ip| IpAddr::V4(Ipv4Addr::from(*ip))).zip(port(8)),
        (1, 2) => rest.first_chunk::<16>().map(|ip| IpAddr::V6(Ipv6Addr::from(*ip))).zip(port(32)),
        (1, _) => return Ok(None),
        _ => None,
    };
    source.map(|(ip, port)| Some(SocketAddr::new(ip, port))).ok_or_else(invalid)
}

async fn read_line(
    stream: &mut (impl AsyncRead + Unpin),
    mut line: Vec<u8>,
) -> io::Result<Option<SocketAddr>> {
    if !line.starts_with(b"PROXY ") {
        return Err(invalid());
    }
    while !line.ends_with(b"\r\n") {
        if line.len() >= MAX_LINE {
            return Err(invalid());
        }
        line.push(stream.read_u8().await?);
    }
    let line = std::str::from_utf8(&line).map_err(|_| invalid())?;
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4" | "TCP6", source, _, port, _] => {
            let source = source.parse().ok().zip(port.parse().ok()).ok_or_else(invalid)?;
            Ok(Some(SocketAddr::new(source.0, source.1)))
        }
        _ => Err(invalid()),
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "no header of the PROXY protocol")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(bytes: &[u8], expected: Result<Option<&str>, ()>) {
        let read = futures::executor::block_on(read(&mut &*bytes));
        let expected = expected.map(|address| address.map(|address| address.parse().unwrap()));
        assert_eq!(read.map_err(drop), expected, "{bytes:?}");
    }

    #[test]
    fn both_versions_name_the_client() {
        check(b"PROXY TCP4 10.0.0.7 10.0.0.1 4711 80\r\n", Ok(Some("10.0.0.7:4711")));
        check(b"PROXY TCP6 fd00::7 fd00::1 4711 80\r\n", Ok(Some("[fd00::7]:4711")));
        check(b"PROXY UNKNOWN\r\n", Ok(None));
        let binary = |head: [u8; 4], rest: &[u8]| [&SIGNATURE[..], &head, rest].concat();
        let rest = [10, 0, 0, 7, 10, 0, 0, 1, 0x12, 0x67, 0, 80];
        check(&binary([0x21, 0x11, 0, 12], &rest), Ok(Some("10.0.0.7:4711")));
        check(&binary([0x20, 0, 0, 0], &[]), Ok(None));
        check(&binary([0x21, 0x11, 0, 3], &rest), Err(()));
        check(b"GET / HTTP/1.1\r\n\r\n", Err(()));
        check(&[b"PROXY TCP4 ", &[b'1'; 200][..]].concat(), Err(()));
    }
}
