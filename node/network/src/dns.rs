//! A DNS server for Linux containers. It resolves cluster names, and forwards all other queries to the host's servers.
//!
//! It serves A, AAAA, SRV and PTR records. Search domains are left to the client's resolver library, which reads them
//! from the container's `/etc/resolv.conf`. Queries for other names are forwarded unchanged, and so are their
//! responses.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use hickory_proto::{
    op::{Message, MessageType, Metadata, OpCode, Query, ResponseCode},
    rr::{
        Name, RData, Record, RecordType,
        rdata::{A, AAAA, PTR, SRV},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
};

use super::{
    Network,
    resolver::{self, Record as Known},
};

/// Seconds for which clients may cache a response, as in cluster DNS.
const TTL: u32 = 5;
/// The maximum number of concurrent queries. Further ones are dropped, and retried by their clients.
const MAX_QUERIES: usize = 1024;
/// The maximum number of concurrent TCP connections.
const MAX_CONNECTIONS: usize = 256;
/// How long a TCP connection may be idle.
const IDLE: Duration = Duration::from_secs(10);
/// How long one of the host's servers has to respond before the next one is queried.
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_DATAGRAM: usize = 4096;
/// The largest UDP response that every client accepts, in bytes.
const SMALL_DATAGRAM: usize = 512;

/// Serves queries on `address` until it is dropped.
///
/// # Errors
/// The address cannot be listened on.
pub async fn serve(network: Network, address: SocketAddr) -> io::Result<()> {
    let udp = Arc::new(UdpSocket::bind(address).await?);
    let tcp = TcpListener::bind(address).await?;
    let upstreams: Arc<[SocketAddr]> = host_servers(address.ip()).into();
    tokio::try_join!(serve_udp(&network, &udp, &upstreams), serve_tcp(&network, &tcp, &upstreams)).map(drop)
}

async fn serve_udp(
    network: &Network,
    socket: &Arc<UdpSocket>,
    upstreams: &Arc<[SocketAddr]>,
) -> io::Result<()> {
    let permits = Arc::new(Semaphore::new(MAX_QUERIES));
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        // The kernel reports here that the client of an earlier response is gone.
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else { continue };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
        let (network, socket, upstreams) = (network.clone(), Arc::clone(socket), Arc::clone(upstreams));
        let query = buffer[..length].to_vec();
        tokio::spawn(async move {
            if let Some(response) = handle(&network, &upstreams, &query, false).await {
                let _ = socket.send_to(&response, client).await;
            }
            drop(permit);
        });
    }
}

async fn serve_tcp(
    network: &Network,
    listener: &TcpListener,
    upstreams: &Arc<[SocketAddr]>,
) -> io::Result<()> {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return Ok(()) };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await; // Out of file descriptors: wait for some to be closed.
            continue;
        };
        let (network, upstreams) = (network.clone(), Arc::clone(upstreams));
        tokio::spawn(async move {
            let _ = converse(&network, &upstreams, stream).await;
            drop(permit);
        });
    }
}

/// Serves a TCP connection, on which queries have a length prefix.
async fn converse(network: &Network, upstreams: &[SocketAddr], mut stream: TcpStream) -> io::Result<()> {
    loop {
        let query = tokio::time::timeout(IDLE, read_framed(&mut stream)).await??;
        let Some(response) = handle(network, upstreams, &query, true).await else { return Ok(()) };
        write_framed(&mut stream, &response).await?;
    }
}

async fn read_framed(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_framed(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// The response to a query; `None` if the message is not a query.
async fn handle(network: &Network, upstreams: &[SocketAddr], bytes: &[u8], is_tcp: bool) -> Option<Vec<u8>> {
    let query = Message::from_vec(bytes).ok()?;
    if query.metadata.message_type != MessageType::Query {
        return None;
    }
    let refuse = |code| respond(&query, code, Vec::new()).to_vec().ok();
    if query.metadata.op_code != OpCode::Query {
        return refuse(ResponseCode::NotImp);
    }
    let [pending] = query.queries.as_slice() else { return refuse(ResponseCode::FormErr) };
    let name = pending.name().to_ascii().to_ascii_lowercase();
    let known = resolver::records(&network.table(), name.trim_end_matches('.'));
    let Some(known) = known else {
        return match forward(upstreams, bytes, is_tcp).await {
            Some(encoded) => Some(encoded),
            None => refuse(ResponseCode::ServFail),
        };
    };
    let mut known = known;
    if let [Known::Alias(outside)] = known.as_slice() {
        // Clients do not follow aliases themselves.
        let addresses = super::query_host(outside).await;
        known.extend(addresses.into_iter().map(Known::Address));
    }
    let code = if known.is_empty() { ResponseCode::NXDomain } else { ResponseCode::NoError };
    let records = known.into_iter().filter_map(|known| record(pending, known)).collect();
    let mut response = respond(&query, code, records);
    response.metadata.authoritative = true;
    let encoded = response.to_vec().ok()?;
    let max_size = usize::from(query.max_payload()).clamp(SMALL_DATAGRAM, MAX_DATAGRAM);
    if is_tcp || encoded.len() <= max_size { Some(encoded) } else { response.truncate().to_vec().ok() }
}

fn respond(query: &Message, code: ResponseCode, answers: Vec<Record>) -> Message {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata = Metadata::response_from_request(&query.metadata);
    response.metadata.response_code = code;
    response.metadata.recursion_available = true;
    response.add_queries(query.queries.clone());
    response.insert_answers(answers);
    response
}

/// The record for a name, if it has the queried type.
fn record(query: &Query, known: Known) -> Option<Record> {
    let data = match (query.query_type(), known) {
        (RecordType::A | RecordType::ANY, Known::Address(IpAddr::V4(address))) => RData::A(A(address)),
        (RecordType::AAAA | RecordType::ANY, Known::Address(IpAddr::V6(address))) => {
            RData::AAAA(AAAA(address))
        }
        (RecordType::SRV | RecordType::ANY, Known::Service { port, target }) => {
            RData::SRV(SRV::new(0, 100, port, Name::from_ascii(target).ok()?))
        }
        (RecordType::PTR | RecordType::ANY, Known::Name(name)) => {
            RData::PTR(PTR(Name::from_ascii(name).ok()?))
        }
        _ => return None,
    };
    Some(Record::from_rdata(query.name().clone(), TTL, data))
}

/// Queries the host's servers in turn, as its resolver library would.
async fn forward(upstreams: &[SocketAddr], query: &[u8], is_tcp: bool) -> Option<Vec<u8>> {
    for upstream in upstreams {
        let pending = async {
            if is_tcp {
                return exchange_framed(&mut TcpStream::connect(upstream).await?, query).await;
            }
            let any = if upstream.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
            let socket = UdpSocket::bind(any).await?;
            socket.connect(upstream).await?;
            exchange_datagrams(&socket, query).await
        };
        match tokio::time::timeout(TIMEOUT, pending).await {
            Ok(Ok(response)) => return Some(response),
            Ok(Err(error)) => {
                tracing::debug!(%upstream, %error, "a name server of the host does not respond");
            }
            Err(_) => tracing::debug!(%upstream, "a name server of the host does not respond in time"),
        }
    }
    None
}

/// Sends a query on a socket that is connected to a server, and waits for the response without a timeout.
pub async fn exchange_datagrams(socket: &UdpSocket, query: &[u8]) -> io::Result<Vec<u8>> {
    socket.send(query).await?;
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // A response has the query's id in its first two bytes.
        if length > 2 && buffer.get(..2) == query.get(..2) {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

/// Sends a query over TCP, and waits for the response without a timeout.
pub async fn exchange_framed(stream: &mut TcpStream, query: &[u8]) -> io::Result<Vec<u8>> {
    write_framed(stream, query).await?;
    read_framed(stream).await
}

/// The name servers in `/etc/resolv.conf`, excluding this server's own address.
fn host_servers(own: IpAddr) -> Vec<SocketAddr> {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let servers = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.trim().parse().ok());
    servers.filter(|server: &IpAddr| *server != own).map(|server| SocketAddr::new(server, 53)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::tests::{endpoint, service, slice};

    async fn lookup(network: &Network, name: &str, of: RecordType) -> (ResponseCode, Vec<String>) {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(name).expect("a name"), of));
        let bytes = query.to_vec().expect("a query");
        let response = handle(network, &[], &bytes, false).await.expect("a response");
        let response = Message::from_vec(&response).expect("a message");
        assert_eq!(response.metadata.id, query.metadata.id);
        (
            response.metadata.response_code,
            response.answers.iter().map(|record| record.data.to_string()).collect(),
        )
    }

    #[tokio::test]
    async fn cluster_names_are_resolved_by_type() {
        let network = Network::new();
        let mut db0 = endpoint("127.65.0.1", "ready");
        db0.hostname = "db-0".to_owned();
        let named = |service: &mut naru_protocol::dataplane::Service| {
            service.ports[0].name = "http".to_owned();
        };
        let changes = vec![
            service("back", "127.64.0.9", named),
            service("db", "", |_| {}),
            slice("db", "db-a", 5432, vec![db0]),
        ];
        network.commit(None, changes);
        let found = |answers: &[&str]| {
            (ResponseCode::NoError, answers.iter().map(|text| (*text).to_owned()).collect())
        };
        let back = "back.shop.svc.cluster.local.";
        assert_eq!(lookup(&network, back, RecordType::A).await, found(&["127.64.0.9"]));
        assert_eq!(
            lookup(&network, "Back.Shop.svc.cluster.local.", RecordType::A).await,
            found(&["127.64.0.9"])
        );
        // A name that exists without such a record: clients must not take it for unknown.
        assert_eq!(lookup(&network, back, RecordType::AAAA).await, found(&[]));
        assert_eq!(
            lookup(&network, "db-0.db.shop.svc.cluster.local.", RecordType::A).await,
            found(&["127.65.0.1"])
        );
        assert_eq!(lookup(&network, "9.0.64.127.in-addr.arpa.", RecordType::PTR).await, found(&[back]));
        let srv = lookup(&network, &format!("_http._tcp.{back}"), RecordType::SRV).await;
        assert_eq!(srv, found(&[&format!("0 100 80 {back}")]));
        let unknown = lookup(&network, "none.shop.svc.cluster.local.", RecordType::A).await;
        assert_eq!(unknown, (ResponseCode::NXDomain, vec![]));
        // There is no upstream server.
        assert_eq!(lookup(&network, "example.com.", RecordType::A).await.0, ResponseCode::ServFail);
    }
}
