//! A DNS server for Linux containers. It resolves cluster names, and forwards all other queries to the servers of their
//! stub domain, or to the host's.
//!
//! It serves A, AAAA, CNAME, SRV, PTR and SOA records. Search domains are left to the client's resolver library, which
//! reads them from the container's `/etc/resolv.conf`. Queries for other names are forwarded unchanged, and so are their
//! responses.
//!
//! Specifications:
//! - <https://www.rfc-editor.org/rfc/rfc1035>
//! - <https://github.com/kubernetes/dns/blob/master/docs/specification.md>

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
        rdata::{A, AAAA, CNAME, PTR, SOA, SRV},
    },
};
use naru_routing::default_gateway::{NAMESPACE, SERVICE};
use naru_shares::Pool;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
};

use super::{
    Network,
    resolver::{self, MAX_ALIASES, MAX_RECORDS, Record as Known, Records},
};

/// Seconds for which clients may cache a response, as in cluster DNS.
const TTL: u32 = 5;
/// The maximum number of concurrent queries. Those beyond a namespace's share are dropped, and retried by their clients.
const MAX_QUERIES: u64 = 1024;
/// The maximum number of concurrent TCP connections. Those beyond a namespace's share are closed.
const MAX_CONNECTIONS: u64 = 256;
/// How long a TCP connection may be idle.
const IDLE: Duration = Duration::from_secs(10);
/// How long an upstream server has to respond before the next one is queried.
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
    tokio::try_join!(serve_udp(&network, &udp), serve_tcp(&network, &tcp)).map(drop)
}

async fn serve_udp(network: &Network, socket: &Arc<UdpSocket>) -> io::Result<()> {
    let queries = Pool::new("DNS queries", MAX_QUERIES);
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        // The kernel reports here that the client of an earlier response is gone.
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else { continue };
        let Ok(permit) = network.share_of(&queries, client.ip(), None).try_take(1) else { continue };
        let (network, socket) = (network.clone(), Arc::clone(socket));
        let query = buffer[..length].to_vec();
        // Detached, because a `JoinSet` costs each query an allocation. Permits and timeouts bound these tasks.
        tokio::spawn(async move {
            if let Some(response) = handle(&network, client.ip(), &query, false).await {
                let _ = socket.send_to(&response, client).await;
            }
            drop(permit);
        });
    }
}

async fn serve_tcp(network: &Network, listener: &TcpListener) -> io::Result<()> {
    let connections = Pool::new("DNS connections", MAX_CONNECTIONS);
    let mut tasks = JoinSet::new();
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await; // Out of file descriptors: wait for some to be closed.
            continue;
        };
        let Ok(permit) = network.share_of(&connections, client.ip(), None).try_take(1) else { continue };
        let network = network.clone();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            let _ = converse(&network, client.ip(), stream).await;
            drop(permit);
        });
    }
}

/// Serves a TCP connection, on which queries have a length prefix.
async fn converse(network: &Network, client: IpAddr, mut stream: TcpStream) -> io::Result<()> {
    loop {
        let query = tokio::time::timeout(IDLE, read_framed(&mut stream)).await??;
        let Some(response) = handle(network, client, &query, true).await else { return Ok(()) };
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
async fn handle(network: &Network, client: IpAddr, bytes: &[u8], is_tcp: bool) -> Option<Vec<u8>> {
    let query = Message::from_vec(bytes).ok()?;
    if query.metadata.message_type != MessageType::Query {
        return None;
    }
    let refuse = |code| respond(&query, code).to_vec().ok();
    if query.metadata.op_code != OpCode::Query {
        return refuse(ResponseCode::NotImp);
    }
    let [pending] = query.queries.as_slice() else { return refuse(ResponseCode::FormErr) };
    let name = pending.name().to_ascii().to_ascii_lowercase();
    let records = network.with_zone(Some(client), |zone| {
        let name = name.trim_end_matches('.');
        // Such names lead to the default Gateway, so that a server can call the URL that `naru deploy` has printed.
        if name.ends_with(".localhost") {
            return resolver::records(zone, &format!("{SERVICE}.{NAMESPACE}.svc.{}", zone.domain()));
        }
        if name == "queue.naru.internal" {
            // Without Naru's listener, the pod's own server would get the message, and might respond with 200.
            if !network.shared.queue_senders.lock().contains(&client) {
                return Records::NoSuchName;
            }
            return Records::Found(vec![Known::Address(naru_host_network::QUEUE_ADDRESS.into())]);
        }
        resolver::records(zone, name)
    });
    if records == Records::External {
        return match forward(&upstreams(network, &name), bytes, is_tcp).await {
            Some(encoded) => Some(encoded),
            None => refuse(ResponseCode::ServFail),
        };
    }
    let mut response = respond(&query, ResponseCode::NoError);
    response.metadata.authoritative = true;
    add_records(network, client, &mut response, pending.clone(), records).await?;
    let encoded = response.to_vec().ok()?;
    let max_size = usize::from(query.max_payload()).clamp(SMALL_DATAGRAM, MAX_DATAGRAM);
    if is_tcp || encoded.len() <= max_size { Some(encoded) } else { response.truncate().to_vec().ok() }
}

fn respond(query: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata = Metadata::response_from_request(&query.metadata);
    response.metadata.response_code = code;
    response.metadata.recursion_available = true;
    response.add_queries(query.queries.clone());
    response
}

/// Completes the response for a cluster name that has `records`. It follows CNAME records, as clients do not.
async fn add_records(
    network: &Network,
    client: IpAddr,
    response: &mut Message,
    mut query: Query,
    mut records: Records,
) -> Option<()> {
    let (domain, wanted) = (network.cluster_domain(), query.query_type());
    for _ in 0..MAX_ALIASES {
        let known = match records {
            Records::Found(known) => known,
            Records::NoSuchName => {
                response.metadata.response_code = ResponseCode::NXDomain;
                Vec::new()
            }
            Records::External => {
                let servers = upstreams(network, &query.name().to_ascii());
                if let Some(upstream) = query_upstream(&servers, query).await {
                    response.metadata.response_code = upstream.metadata.response_code;
                    response.answers.extend(upstream.answers);
                    response.authorities = upstream.authorities;
                } else {
                    response.metadata.response_code = ResponseCode::ServFail;
                }
                return Some(());
            }
        };
        let alias = if let [Known::Alias(target)] = known.as_slice() { Some(target.clone()) } else { None };
        let answers: Vec<_> =
            known.into_iter().filter_map(|known| record(&query, known, &domain)).take(MAX_RECORDS).collect();
        if answers.is_empty() {
            // The SOA record lets clients cache the absence (RFC 2308).
            let name = query.name().to_ascii().to_ascii_lowercase();
            let zone = ["in-addr.arpa.", "ip6.arpa."].into_iter().find(|zone| name.ends_with(zone));
            let zone = absolute(zone.unwrap_or(&domain))?;
            response.authorities.push(Record::from_rdata(zone, TTL, start_of_authority(&domain)?));
        }
        response.answers.extend(answers);
        let Some(target) = alias.filter(|_| !matches!(wanted, RecordType::CNAME | RecordType::ANY)) else {
            return Some(());
        };
        records = network.with_zone(Some(client), |zone| resolver::records(zone, &target));
        query = Query::query(absolute(&target)?, wanted);
    }
    response.metadata.response_code = ResponseCode::ServFail;
    Some(())
}

fn absolute(name: &str) -> Option<Name> {
    Name::from_ascii(format!("{}.", name.trim_end_matches('.'))).ok()
}

/// The zone has no secondary servers, so only the last number matters: the TTL of negative responses.
fn start_of_authority(domain: &str) -> Option<RData> {
    let server = absolute(&format!("kube-dns.kube-system.svc.{domain}"))?;
    Some(RData::SOA(SOA::new(server, absolute(&format!("hostmaster.{domain}"))?, 1, 7200, 1800, 86_400, TTL)))
}

/// The record for a name, if it has the queried type or is a CNAME record.
fn record(query: &Query, known: Known, domain: &str) -> Option<Record> {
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
        (RecordType::SOA | RecordType::ANY, Known::StartOfAuthority) => start_of_authority(domain)?,
        (_, Known::Alias(target)) => RData::CNAME(CNAME(absolute(&target)?)),
        _ => return None,
    };
    Some(Record::from_rdata(query.name().clone(), TTL, data))
}

/// The servers for a name outside the cluster, in lower case. This server is never among them.
fn upstreams(network: &Network, name: &str) -> Vec<SocketAddr> {
    let (upstream, own) = (&network.shared.upstream_dns, network.table().settings.dns_server);
    let servers = upstream.stub_servers(name).unwrap_or_else(|| upstream.host_servers());
    servers.iter().copied().filter(|server| Some(*server) != own).collect()
}

/// The addresses that `servers` have for a name, those of IPv4 first.
pub(super) async fn query_addresses(servers: &[SocketAddr], name: &str) -> Vec<IpAddr> {
    let Some(name) = absolute(name) else { return Vec::new() };
    let [four, six] =
        [RecordType::A, RecordType::AAAA].map(|record_type| Query::query(name.clone(), record_type));
    let (four, six) = tokio::join!(query_upstream(servers, four), query_upstream(servers, six));
    four.iter().chain(&six).flat_map(|response| &response.answers).filter_map(address).collect()
}

/// The address in an A or AAAA record.
pub fn address(record: &Record) -> Option<IpAddr> {
    match &record.data {
        RData::A(address) => Some(address.0.into()),
        RData::AAAA(address) => Some(address.0.into()),
        _ => None,
    }
}

/// Sends a query over UDP, and again over TCP if the response is truncated.
async fn query_upstream(servers: &[SocketAddr], query: Query) -> Option<Message> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(query);
    let bytes = message.to_vec().ok()?;
    let response = Message::from_vec(&forward(servers, &bytes, false).await?).ok()?;
    if !response.metadata.truncation {
        return Some(response);
    }
    Message::from_vec(&forward(servers, &bytes, true).await?).ok()
}

/// Queries the servers in turn, as a resolver library would.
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
                tracing::debug!(%upstream, %error, "an upstream name server does not respond");
            }
            Err(_) => tracing::debug!(%upstream, "an upstream name server does not respond in time"),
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

#[cfg(test)]
mod tests {
    use naru_protocol::dataplane::{StubDomain, StubDomains};

    use super::*;
    use crate::table::tests::{endpoint, service, slice};

    async fn exchange(network: &Network, name: &str, record_type: RecordType) -> Message {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(name).expect("a name"), record_type));
        let bytes = query.to_vec().expect("a query");
        let response = handle(network, [127, 0, 0, 1].into(), &bytes, false).await.expect("a response");
        let response = Message::from_vec(&response).expect("a message");
        assert_eq!(response.metadata.id, query.metadata.id);
        response
    }

    /// Forwards `domain` to a server that has the address 192.0.2.7 for every name.
    async fn add_stub_domain(network: &Network, domain: &str) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let domain =
            StubDomain { name: domain.into(), servers: vec![socket.local_addr().unwrap().to_string()] };
        let root = StubDomain { name: String::new(), servers: Vec::new() };
        network.shared.upstream_dns.set_stub_domains(StubDomains { domains: vec![domain, root] });
        tokio::spawn(async move {
            let mut bytes = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut bytes).await {
                let query = Message::from_vec(&bytes[..length]).unwrap();
                let mut response = respond(&query, ResponseCode::NoError);
                response.answers.extend(record(&query.queries[0], Known::Address([192, 0, 2, 7].into()), ""));
                socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
            }
        });
    }

    /// Compares the response code, the answer section and, after `|`, the authority section.
    async fn check(network: &Network, name: &str, record_type: RecordType, expected: &str) {
        let response = exchange(network, &name.replace('@', "cluster.local."), record_type).await;
        let answers = response.answers.iter().map(|record| format!("{}={}", record.name, record.data));
        let zones =
            response.authorities.iter().map(|record| format!("| {} {}", record.record_type(), record.name));
        let words =
            [format!("{:?}", response.metadata.response_code)].into_iter().chain(answers).chain(zones);
        assert_eq!(
            words.collect::<Vec<_>>().join(" ").replace("cluster.local.", "@"),
            expected,
            "{name} {record_type}"
        );
    }

    #[tokio::test]
    async fn negative_responses_have_an_soa_record_and_names_with_children_exist() {
        let network = Network::new();
        network.commit(None, vec![service("back", "127.64.0.9", |back| back.ports[0].name = "http".into())]);
        for name in
            ["@", "svc.@", "shop.svc.@", "pod.@", "shop.pod.@", "back.shop.svc.@", "_tcp.back.shop.svc.@"]
        {
            check(&network, name, RecordType::AAAA, "NoError | SOA @").await;
        }
        for name in ["x.@", "x.svc.@", "x.shop.svc.@", "_udp.back.shop.svc.@", "_x._tcp.back.shop.svc.@"] {
            check(&network, name, RecordType::A, "NXDomain | SOA @").await;
        }
        check(&network, "9.0.64.127.in-addr.arpa.", RecordType::A, "NoError | SOA in-addr.arpa.").await;
        let soa = "NoError @=kube-dns.kube-system.svc.@ hostmaster.@ 1 7200 1800 86400 5";
        check(&network, "@", RecordType::SOA, soa).await;
    }

    #[tokio::test]
    async fn external_names_are_cname_records_and_stub_domains_have_their_own_servers() {
        let network = Network::new();
        let alias = |name, target: &str| {
            service(name, "", |alias| {
                (alias.r#type, alias.external_name) = ("ExternalName".into(), target.into());
            })
        };
        let [inside, lost, circle] = [("in", "back"), ("lost", "none"), ("circle", "circle")]
            .map(|(name, target)| alias(name, &format!("{target}.shop.svc.cluster.local")));
        let back = service("back", "127.64.0.9", |_| {});
        network.commit(None, vec![back, inside, lost, circle, alias("out", "db.corp")]);
        add_stub_domain(&network, "corp").await;
        for (name, record_type, expected) in [
            ("out.shop.svc.@", RecordType::CNAME, "NoError out.shop.svc.@=db.corp."),
            ("out.shop.svc.@", RecordType::A, "NoError out.shop.svc.@=db.corp. db.corp.=192.0.2.7"),
            (
                "in.shop.svc.@",
                RecordType::A,
                "NoError in.shop.svc.@=back.shop.svc.@ back.shop.svc.@=127.64.0.9",
            ),
            ("lost.shop.svc.@", RecordType::A, "NXDomain lost.shop.svc.@=none.shop.svc.@ | SOA @"),
            ("wiki.corp.", RecordType::A, "NoError wiki.corp.=192.0.2.7"),
            // No server is left for other names.
            ("example.com.", RecordType::A, "ServFail"),
        ] {
            check(&network, name, record_type, expected).await;
        }
        assert_eq!(
            lookup(&network, "circle.shop.svc.cluster.local.", RecordType::A).await.0,
            ResponseCode::ServFail
        );
        let view = crate::DnsView::cluster_first("shop", "cluster.local");
        for name in ["wiki.corp", "out"] {
            assert_eq!(network.resolve(&view, name).await, Ok(vec![[192, 0, 2, 7].into()]), "{name}");
        }
    }

    async fn lookup(network: &Network, name: &str, record_type: RecordType) -> (ResponseCode, Vec<String>) {
        let response = exchange(network, name, record_type).await;
        (
            response.metadata.response_code,
            response.answers.iter().map(|record| record.data.to_string()).collect(),
        )
    }

    #[tokio::test]
    async fn names_under_localhost_lead_to_the_default_gateway() {
        let network = Network::new();
        let key = naru_protocol::dataplane::ServiceKey { namespace: NAMESPACE.into(), name: SERVICE.into() };
        network.commit(None, vec![service(SERVICE, "127.64.0.9", |service| service.key = Some(key))]);
        check(&network, "shop.localhost.", RecordType::A, "NoError shop.localhost.=127.64.0.9").await;
        assert_eq!(
            lookup(&network, "a.b.localhost.", RecordType::AAAA).await,
            (ResponseCode::NoError, vec![])
        );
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
    }

    #[tokio::test]
    async fn a_namespace_cannot_take_all_connections() {
        let network = Network::new();
        let (greedy, neighbour) = (IpAddr::from([127, 0, 0, 2]), IpAddr::from([127, 0, 0, 3]));
        for (pod, namespace) in [(greedy, "a"), (neighbour, "b")] {
            network.traffic(pod).set_recorder(&network.telemetry().pod(namespace, "web", "web-0"));
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        tokio::spawn(async move { serve_tcp(&network, &listener).await });
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii("cluster.local.").unwrap(), RecordType::SOA));
        let query = query.to_vec().unwrap();
        let connect = async |pod: IpAddr| {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind((pod, 0).into()).unwrap();
            let mut stream = socket.connect(server).await.unwrap();
            exchange_framed(&mut stream, &query).await.ok().map(|_| stream)
        };
        let mut held = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            held.extend(connect(greedy).await);
        }
        assert_eq!(held.len() as u64, MAX_CONNECTIONS / 8 * 7);
        assert!(connect(neighbour).await.is_some());
    }
}
