//! TLS at Gateways: their certificates, those of their clients, and those of their backends.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use naru_tests::{
    Echo, Kubectl, Namespace, eventually,
    https::{HttpsServer, tls_secret},
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use rustls::{HandshakeKind, RootCertStore, pki_types::PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

type Identity = rcgen::CertifiedKey<KeyPair>;

struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

impl CertificateAuthority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// A certificate for a hostname or a URI.
    fn issue(&self, name: &str) -> Identity {
        let is_uri = name.contains("://");
        let name = name.try_into().unwrap();
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![if is_uri { SanType::URI(name) } else { SanType::DnsName(name) }];
        let signing_key = KeyPair::generate().unwrap();
        Identity { cert: params.signed_by(&signing_key, &self.0).unwrap(), signing_key }
    }
}

/// A client that trusts one CA, and resumes its sessions where it can.
struct Client(TlsConnector);

/// A connection with HTTP/2.
struct Connection {
    sender: SendRequest<Empty<Bytes>>,
    is_resumed: bool,
}

impl Client {
    fn new(trusted: &CertificateAuthority, own: Option<&Identity>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(trusted.0.der().clone()).unwrap();
        let builder = naru_trust::tls_builder().with_root_certificates(roots);
        let config = match own {
            None => builder.with_no_client_auth(),
            Some(own) => {
                let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
                builder.with_client_auth_cert(vec![own.cert.der().clone()], key).unwrap()
            }
        };
        Self(Arc::new(config).into())
    }

    async fn connect(&self, port: u16, name: &str) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        let stream = self.0.connect(name.to_owned().try_into()?, stream).await?;
        let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Connection { sender, is_resumed })
    }

    /// The status of a request on a new connection. `None` if that is refused.
    async fn status(&self, port: u16, host: &str) -> Option<u16> {
        self.connect(port, host).await.ok()?.status(host).await
    }

    async fn eventually_gets(&self, expected: Option<u16>, port: u16, host: &str) {
        eventually(&format!("{host} responds with {expected:?}"), async || {
            match self.status(port, host).await {
                status if status == expected => Ok(()),
                status => Err(format!("{status:?}")),
            }
        })
        .await;
    }
}

impl Connection {
    async fn status(&mut self, host: &str) -> Option<u16> {
        let request = Request::get(format!("https://{host}/")).body(Empty::new()).unwrap();
        let (head, body) = self.sender.send_request(request).await.ok()?.into_parts();
        body.collect().await.ok()?;
        Some(head.status.as_u16())
    }
}

/// A namespace with the Service `echo`, and with the Secret `any` for all names below `tls.example`.
struct Site {
    kubectl: Kubectl,
    /// The CA that signs the certificates of servers.
    ca: CertificateAuthority,
}

impl Site {
    fn apply(&self, kind: &str, name: &str, spec: Value) {
        let version = "gateway.networking.k8s.io/v1";
        let object =
            json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec });
        self.kubectl.apply(&object.to_string());
    }

    fn gateway(&self, name: &str, listeners: Value, tls: Value) {
        self.apply(
            "Gateway",
            name,
            json!({ "gatewayClassName": "naru", "listeners": listeners, "tls": tls }),
        );
    }

    fn route(&self, kind: &str, gateways: &[&str], host: &str, service: &str) {
        let parents: Vec<_> = gateways.iter().map(|name| json!({ "name": name })).collect();
        let rules = json!([{ "backendRefs": [{ "name": service, "port": 80 }] }]);
        let name = format!("{}-{}", gateways[0], host.replace('*', "all"));
        self.apply(kind, &name, json!({ "parentRefs": parents, "hostnames": [host], "rules": rules }));
    }

    fn certificate(&self, secret: &str, name: &str) {
        self.kubectl.apply(&tls_secret(secret, &self.ca.issue(name)));
    }

    fn ca_certs(&self, namespace: &str, name: &str, all: &[&CertificateAuthority]) {
        let pem: String = all.iter().map(|ca| ca.0.pem()).collect();
        let metadata = json!({ "namespace": namespace, "name": name });
        let object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "ca.crt": pem } });
        self.kubectl.apply(&object.to_string());
    }

    /// The node port that forwards to a port of the Gateway.
    async fn port(&self, gateway: &str, port: u16) -> u16 {
        let path = format!("jsonpath={{.spec.ports[?(@.port=={port})].nodePort}}");
        let get = ["get", "service", &format!("{gateway}-naru"), "-o", &path];
        eventually("the Gateway has a port", async || self.kubectl.run(&get).stdout.parse::<u16>()).await
    }

    /// Waits for the reason of a condition of the Gateway, or of one of its listeners. "" stands for no such condition.
    async fn eventually_reason(&self, gateway: &str, listener: Option<&str>, kind: &str, expected: &str) {
        let listener = listener.map(|name| format!(".listeners[?(@.name==\"{name}\")]")).unwrap_or_default();
        let path = format!("jsonpath={{.status{listener}.conditions[?(@.type==\"{kind}\")].reason}}");
        eventually(&format!("{kind} of {gateway}{listener} is {expected:?}"), async || {
            let reason = self.kubectl.run(&["get", "gateway", gateway, "-o", &path]).ok();
            if reason == expected { Ok(()) } else { Err(reason) }
        })
        .await;
    }

    fn node_may_read(&self, namespace: &str, object: &str) -> bool {
        let node = ["--as=system:node:naru", "--as-group=system:nodes"];
        self.kubectl.run(&[&["auth", "can-i", "get", object, "-n", namespace][..], &node].concat()).code == 0
    }
}

fn https(name: &str, port: u16, hostname: &str, secrets: &[&str]) -> Value {
    let references: Vec<_> = secrets.iter().map(|name| json!({ "name": name })).collect();
    let tls = json!({ "certificateRefs": references });
    json!({ "name": name, "port": port, "protocol": "HTTPS", "hostname": hostname, "tls": tls })
}

const WEB: &str = "web.tls.example";
const ALL: &str = "*.tls.example";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateways_show_and_check_certificates() {
    let namespace = Namespace::create();
    let site = Site { kubectl: namespace.kubectl(), ca: CertificateAuthority::new("servers") };
    let echo = Echo::start("echo").await;
    site.kubectl.apply(&echo.service("echo"));
    site.certificate("any", ALL);
    the_name_chooses_listener_and_certificate(&site).await;
    tls_routes_are_terminated_here_or_passed_on(&site).await;
    clients_need_a_certificate_of_the_present_ca_certs(&site).await;
    ca_certs_of_another_namespace_need_a_grant(&site).await;
    backends_and_gateways_check_each_other(&site).await;
    let features = ["get", "gatewayclass", "naru", "-o", "jsonpath={.status.supportedFeatures[*].name}"];
    assert!(site.kubectl.run(&features).ok().contains(" GatewayBackendClientCertificate "));
}

async fn the_name_chooses_listener_and_certificate(site: &Site) {
    site.certificate("a", "a.tls.example");
    site.certificate("b", "b.tls.example");
    let unfit = Identity { signing_key: KeyPair::generate().unwrap(), ..site.ca.issue("unfit.org") };
    site.kubectl.apply(&tls_secret("unfit", &unfit));
    let listeners = json!([
        https("many", 443, ALL, &["a", "b"]),
        https("web", 443, WEB, &["any"]),
        https("unfit", 443, "unfit.org", &["unfit"]),
    ]);
    site.gateway("names", listeners, json!({}));
    site.route("HTTPRoute", &["names"], ALL, "echo");
    site.route("HTTPRoute", &["names"], "unfit.org", "echo");
    let (client, port) = (Client::new(&site.ca, None), site.port("names", 443).await);
    for host in ["a.tls.example", "b.tls.example", WEB] {
        client.eventually_gets(Some(200), port, host).await;
    }
    let mut connection = client.connect(port, "a.tls.example").await.unwrap();
    assert!(connection.is_resumed);
    assert_eq!(connection.status(WEB).await, Some(421));
    assert_eq!(connection.status("b.tls.example").await, Some(200));
    site.eventually_reason("names", Some("web"), "OverlappingTLSConfig", "OverlappingHostnames").await;

    site.eventually_reason("names", Some("unfit"), "ResolvedRefs", "InvalidCertificateRef").await;
    site.eventually_reason("names", None, "Programmed", "Programmed").await;
    for name in ["unfit.org", "unknown.org", "127.0.0.1"] {
        let error = client.connect(port, name).await.err().expect(name).to_string();
        assert!(error.contains("UnrecognisedName"), "{name}: {error}");
    }
    site.certificate("unfit", "unfit.org");
    client.eventually_gets(Some(200), port, "unfit.org").await;
}

/// A Service that speaks TLS, and responds with 202. Given a CA, it only serves clients with certificates from that CA.
async fn secure_service(
    site: &Site,
    name: &str,
    identity: &Identity,
    clients: Option<&CertificateAuthority>,
) {
    let response = |_| async { Response::builder().status(202).body(Full::default()).unwrap() };
    let clients = clients.map(|ca| ca.0.pem());
    let server = HttpsServer::start_as(identity, clients.as_deref(), response).await;
    server.behind_service(&site.kubectl, &site.kubectl.namespace(), name, 80);
}

async fn tls_routes_are_terminated_here_or_passed_on(site: &Site) {
    secure_service(site, "passed", &site.ca.issue("passed.org"), None).await;
    let listener = |host: &str, tls: Value| json!({ "name": host, "port": 443, "protocol": "TLS", "hostname": host, "tls": tls });
    let terminating = listener(WEB, json!({ "mode": "Terminate", "certificateRefs": [{ "name": "any" }] }));
    site.gateway(
        "streams",
        json!([terminating, listener("passed.org", json!({ "mode": "Passthrough" }))]),
        json!({}),
    );
    site.route("TLSRoute", &["streams"], WEB, "echo");
    site.route("TLSRoute", &["streams"], "passed.org", "passed");
    let (client, port) = (Client::new(&site.ca, None), site.port("streams", 443).await);
    client.eventually_gets(Some(200), port, WEB).await;
    client.eventually_gets(Some(202), port, "passed.org").await;
    let error = client.connect(port, "unknown.org").await.err().unwrap().to_string();
    assert!(error.contains("eof"), "{error}");
}

fn validation(namespace: &str, config_map: &str, mode: &str) -> Value {
    let reference = json!({ "group": "", "kind": "ConfigMap", "namespace": namespace, "name": config_map });
    json!({ "validation": { "caCertificateRefs": [reference], "mode": mode } })
}

async fn clients_need_a_certificate_of_the_present_ca_certs(site: &Site) {
    let (staff, guests) = (CertificateAuthority::new("staff"), CertificateAuthority::new("guests"));
    let of = |ca: &CertificateAuthority| Client::new(&site.ca, Some(&ca.issue("somebody")));
    let (nobody, member, guest) = (Client::new(&site.ca, None), of(&staff), of(&guests));
    site.ca_certs(&site.kubectl.namespace(), "staff", &[&staff]);
    site.ca_certs(&site.kubectl.namespace(), "guests", &[&guests]);
    let listeners = json!([443, 444, 445, 446].map(|port| https(&format!("p{port}"), port, WEB, &["any"])));
    site.gateway("mutual", listeners.clone(), json!({}));
    site.route("HTTPRoute", &["mutual"], WEB, "echo");
    let port = site.port("mutual", 443).await;
    nobody.eventually_gets(Some(200), port, WEB).await;
    let mut early = nobody.connect(port, WEB).await.unwrap();
    assert!(early.is_resumed);

    let frontend = json!({
        "default": validation(&site.kubectl.namespace(), "staff", "AllowValidOnly"),
        "perPort": [
            { "port": 444, "tls": validation(&site.kubectl.namespace(), "guests", "AllowValidOnly") },
            { "port": 445, "tls": validation(&site.kubectl.namespace(), "staff", "AllowInsecureFallback") },
            { "port": 446, "tls": {} },
        ],
    });
    site.gateway("mutual", listeners.clone(), json!({ "frontend": frontend }));
    nobody.eventually_gets(None, port, WEB).await;
    member.eventually_gets(Some(200), port, WEB).await;
    // The open ports come first, so that clients have sessions to resume at the others.
    for (number, expected) in
        [(446, [true; 3]), (445, [true; 3]), (444, [false, false, true]), (443, [false, true, false])]
    {
        let port = site.port("mutual", number).await;
        for (client, is_served) in [&nobody, &member, &guest].into_iter().zip(expected) {
            assert_eq!(client.status(port, WEB).await, is_served.then_some(200), "{number}: {expected:?}");
        }
    }
    assert_eq!(early.status(WEB).await, Some(421));
    eventually("the old connection ends", async || early.sender.is_closed().then_some(()).ok_or("open"))
        .await;
    site.eventually_reason("mutual", None, "InsecureFrontendValidationMode", "ConfigurationChanged").await;

    // A connection survives the addition of a CA, but not the removal of its own.
    let mut kept = member.connect(port, WEB).await.unwrap();
    assert!(!kept.is_resumed);
    site.ca_certs(&site.kubectl.namespace(), "staff", &[&staff, &guests]);
    guest.eventually_gets(Some(200), port, WEB).await;
    assert_eq!(kept.status(WEB).await, Some(200));
    site.ca_certs(&site.kubectl.namespace(), "staff", &[&guests]);
    member.eventually_gets(None, port, WEB).await;
    assert_eq!(kept.status(WEB).await, Some(421));

    site.kubectl.run(&["delete", "configmap", "staff"]).ok();
    guest.eventually_gets(None, port, WEB).await;
    assert_eq!(nobody.status(port, WEB).await, None);
    site.eventually_reason("mutual", Some("p443"), "Accepted", "NoValidCACertificate").await;
    site.gateway("mutual", listeners, json!({}));
    site.eventually_reason("mutual", None, "InsecureFrontendValidationMode", "").await;
}

async fn ca_certs_of_another_namespace_need_a_grant(site: &Site) {
    let (namespace, other) = (site.kubectl.namespace(), Namespace::create());
    let partners = CertificateAuthority::new("partners");
    site.ca_certs(&other.name, "partners", &[&partners]);
    let frontend = json!({ "default": validation(&other.name, "partners", "AllowValidOnly") });
    site.gateway("granted", json!([https("web", 443, WEB, &["any"])]), json!({ "frontend": frontend }));
    site.route("HTTPRoute", &["granted"], WEB, "echo");
    site.eventually_reason("granted", Some("web"), "ResolvedRefs", "RefNotPermitted").await;
    assert!(!site.node_may_read(&other.name, "configmap/partners"));
    site.kubectl.apply(
        &format!("{{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {{name: partners, namespace: {other}}}, \
         spec: {{from: [{{group: gateway.networking.k8s.io, kind: Gateway, namespace: {namespace}}}], to: [{{group: '', kind: ConfigMap}}]}}}}"),
    );
    assert!(site.node_may_read(&other.name, "configmap/partners"));
    let partner = Client::new(&site.ca, Some(&partners.issue("partner")));
    partner.eventually_gets(Some(200), site.port("granted", 443).await, WEB).await;
}

async fn backends_and_gateways_check_each_other(site: &Site) {
    const URI: &str = "spiffe://tls.example/bank";
    let gateways = CertificateAuthority::new("gateways");
    secure_service(site, "bank", &site.ca.issue(URI), Some(&gateways)).await;
    site.ca_certs(&site.kubectl.namespace(), "servers", &[&site.ca]);
    site.ca_certs(&site.kubectl.namespace(), "gateways", &[&gateways]);
    let expect = |uri: &str, ca_certs: &str| {
        let validation = json!({
            "hostname": "bank.tls.example",
            "caCertificateRefs": [{ "group": "", "kind": "ConfigMap", "name": ca_certs }],
            "subjectAltNames": [{ "type": "Hostname", "hostname": ALL }, { "type": "URI", "uri": uri }],
        });
        let targets = json!([{ "group": "", "kind": "Service", "name": "bank" }]);
        site.apply("BackendTLSPolicy", "bank", json!({ "targetRefs": targets, "validation": validation }));
    };
    expect(URI, "servers");
    let listeners = json!([https("web", 443, WEB, &["any"])]);
    site.gateway(
        "known",
        listeners.clone(),
        json!({ "backend": { "clientCertificateRef": { "name": "own" } } }),
    );
    site.gateway("unknown", listeners, json!({}));
    site.route("HTTPRoute", &["known", "unknown"], WEB, "bank");
    site.eventually_reason("known", None, "ResolvedRefs", "InvalidClientCertificateRef").await;
    site.kubectl.apply(&tls_secret("own", &gateways.issue("gateway")));
    assert!(site.node_may_read(&site.kubectl.namespace(), "secret/own"));
    let (client, port) = (Client::new(&site.ca, None), site.port("known", 443).await);
    client.eventually_gets(Some(202), port, WEB).await;

    // The other Gateway has the same route, and gets none of the first one's connections.
    let is_refused = async |port: u16| match client.status(port, WEB).await {
        Some(502 | 503) => Ok(()),
        status => Err(format!("{status:?}")),
    };
    let other = site.port("unknown", 443).await;
    eventually("the other Gateway is refused", async || is_refused(other).await).await;
    for (uri, ca_certs) in [("spiffe://tls.example/ban", "servers"), (URI, "gateways")] {
        expect(uri, ca_certs);
        eventually("the backend is refused", async || is_refused(port).await).await;
        expect(URI, "servers");
        client.eventually_gets(Some(202), port, WEB).await;
    }
}
