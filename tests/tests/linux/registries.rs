//! How nodes and `naru image` reach registries: tokens, private CAs, mirrors, and interrupted downloads.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    thread,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header::AUTHORIZATION};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use naru_tests::{
    Cluster, Kubectl, eventually,
    https::{HttpsServer, signed_token},
    linux::{LinuxCluster, PRIVATE_REGISTRY, REGISTRY, image, own_mounts, run},
    naru_binary,
};
use nix::mount::MsFlags;
use parking_lot::{Condvar, Mutex};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, CertifiedKey, DnType, IsCa, KeyPair};
use serde_json::json;

use crate::{create_pod, in_pod, ready, start_pod};

/// A registry that has a certificate from a private CA, and requires tokens.
const SECURE_REGISTRY: &str = "registry.test:5443";

/// Gives the test an `/etc` of its own, in which the registries' names resolve to loopback.
fn own_etc(cluster: &Cluster) {
    own_mounts(MsFlags::MS_PRIVATE);
    let [upper, work] = ["etc", "etc-work"].map(|name| cluster.temp_dir().join(name).display().to_string());
    run("mkdir", &[&upper, &work]);
    run(
        "mount",
        &["-t", "overlay", "-o", &format!("lowerdir=/etc,upperdir={upper},workdir={work}"), "etc", "/etc"],
    );
    fs::write("/etc/hosts", "127.0.0.1 localhost registry.test mirror.test\n").expect("it is the test's own");
}

/// Writes a configuration file for a registry. Call [`own_etc`] first.
fn configure(registry: &str, file: &str, text: &str) {
    let dir = Path::new("/etc/naru/certs.d").join(registry);
    fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(file), text)).expect("it is the test's own");
}

fn copy(from: &str, to: &str) {
    let [from, to] = [from, to].map(|name| format!("docker://{REGISTRY}/{name}"));
    run("skopeo", &["copy", "--quiet", "--src-tls-verify=false", "--dest-tls-verify=false", &from, &to]);
}

async fn is_refused(kubectl: &Kubectl, pod: &str, image: &str, reason: &str) {
    create_pod(kubectl, pod, &json!({}), &json!({"image": image}));
    kubectl.eventually_event(pod, "ErrImagePull").await;
    kubectl.eventually_event(pod, reason).await;
}

/// Starts [`SECURE_REGISTRY`] and its token server. Returns the certificate of their CA, as PEM.
async fn start_secure_registry(linux: &mut LinuxCluster) -> String {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "authority");
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().expect("a key")).expect("a certificate");
    let signing_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let names = CertificateParams::new(["registry.test".to_owned()]).expect("a name");
    let cert = names.signed_by(&signing_key, &ca).expect("a certificate");
    let identity = Arc::new(CertifiedKey { cert, signing_key });

    let signer = identity.clone();
    let response = move |request| give_token(request, signer.clone());
    let port = HttpsServer::start_as(&identity, None, response).await.port;
    let write = |name: &str, text: String| {
        let file = linux.cluster.temp_dir().join(name);
        fs::write(&file, text).expect("a file");
        file.display().to_string()
    };
    let certificate = write("registry.crt", identity.cert.pem());
    let key = write("registry.key", identity.signing_key.serialize_pem());
    let roots = write("authority.crt", ca.pem());
    let tls = format!(", tls: {{certificate: {certificate}, key: {key}}}");
    let realm = format!("https://registry.test:{port}/token");
    let auth = format!(
        "auth: {{token: {{realm: '{realm}', service: images, issuer: tokens, rootcertbundle: {roots}}}}}\n"
    );
    linux.start_registry(SECURE_REGISTRY, &tls, &auth).await;
    ca.pem()
}

/// The token endpoint. Anybody may pull `busybox`. The user `ada` has full access, with the password `secret` or the
/// refresh token `a+b`.
async fn give_token(request: Request<Incoming>, signer: Arc<CertifiedKey<KeyPair>>) -> Response<Full<Bytes>> {
    let (head, body) = request.into_parts();
    let form = body.collect().await.expect("a body").to_bytes();
    let fields = head.uri.query().unwrap_or(str::from_utf8(&form).expect("a form"));
    let url = reqwest::Url::parse(&format!("https://registry.test?{fields}")).expect("a URL");
    let parameter =
        |name: &str| url.query_pairs().filter(|(key, _)| key == name).last().expect("it is given").1;
    let login = if head.method == Method::POST {
        Some(parameter("grant_type") == "refresh_token" && parameter("refresh_token") == "a+b")
    } else {
        head.headers
            .get(AUTHORIZATION)
            .map(|login| *login == format!("Basic {}", BASE64.encode("ada:secret")))
    };
    if login == Some(false) {
        let rejection = Response::builder().status(StatusCode::UNAUTHORIZED);
        return rejection.body("wrong password".into()).expect("a response");
    }
    let scope = parameter("scope");
    let scope = scope.rsplit(' ').next().unwrap_or_default();
    let [kind, name, actions] = scope.split(':').collect::<Vec<_>>()[..] else {
        panic!("the scope is {scope}")
    };
    let is_allowed = |action: &&str| login.is_some() || (name, *action) == ("busybox", "pull");
    let actions: Vec<_> = actions.split(',').filter(is_allowed).collect();
    let claims = json!({
        "iss": "tokens", "aud": parameter("service"), "exp": 4_000_000_000_u32,
        "access": [{"type": kind, "name": name, "actions": actions}],
    });
    let token =
        signed_token(&signer.signing_key, json!({"x5c": [BASE64.encode(signer.cert.der())]}), &claims);
    Response::new(json!({"token": token}).to_string().into())
}

// The token server needs a thread of its own while kubectl runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_registry_with_a_private_ca_and_tokens_serves_those_who_trust_it_and_may() {
    let mut linux = LinuxCluster::start_with(&[], own_etc).await;
    let ca = start_secure_registry(&mut linux).await;
    let (cluster, kubectl) = (&linux.cluster, linux.cluster.kubectl());
    let secure = |name: &str| format!("{SECURE_REGISTRY}/{name}:v1");

    is_refused(&kubectl, "distrustful", &secure("busybox"), "invalid peer certificate").await;
    configure(SECURE_REGISTRY, "ca.crt", &ca);
    start_pod(&kubectl, "public", &json!({}), &json!({"image": secure("busybox")}));

    is_refused(&kubectl, "stranger", &secure("nginx"), "unauthorized").await;
    let server = format!("--docker-server={SECURE_REGISTRY}");
    for password in ["wrong", "secret"] {
        let login = ["--docker-username=ada", &format!("--docker-password={password}")];
        kubectl.run(&[&["create", "secret", "docker-registry", password, &server][..], &login].concat()).ok();
        let secrets = json!({"imagePullSecrets": [{"name": password}]});
        create_pod(&kubectl, password, &secrets, &json!({"image": secure("nginx")}));
    }
    kubectl.eventually_event("wrong", "wrong password").await;
    ready(&kubectl, "secret");

    // `naru image` takes the same settings, and what `docker login` has stored.
    cluster.import_samples(&["hello"]);
    let push = || cluster.naru(&["image", "push", "hello:v1", &secure("hello")]);
    assert!(push().refused().contains("unauthorized"));
    let docker = cluster.temp_dir().join(".docker");
    let logins = json!({"auths": {SECURE_REGISTRY: {"auth": BASE64.encode("ada:"), "identitytoken": "a+b"}}});
    fs::create_dir(&docker)
        .and_then(|()| fs::write(docker.join("config.json"), logins.to_string()))
        .expect("a file");
    push().ok();
    cluster.naru(&["image", "pull", &secure("hello")]).ok();
    let stored = format!("--from-literal=.dockerconfigjson={logins}");
    kubectl
        .run(&["create", "secret", "generic", "stored", "--type=kubernetes.io/dockerconfigjson", &stored])
        .ok();
    start_pod(
        &kubectl,
        "stored",
        &json!({"imagePullSecrets": [{"name": "stored"}]}),
        &json!({"image": secure("redis")}),
    );

    // The registry is also the mirror of another, whose settings name the CA.
    configure("elsewhere.test", "mirror.pem", &ca);
    configure(
        "elsewhere.test",
        "hosts.toml",
        &format!("[host.'https://{SECURE_REGISTRY}']\nca = 'mirror.pem'"),
    );
    start_pod(&kubectl, "mirrored", &json!({}), &json!({"image": "elsewhere.test/busybox:v1"}));
}

#[tokio::test]
async fn a_registry_may_sign_its_own_certificate_and_require_one_or_a_header() {
    let mut linux = LinuxCluster::start_with(&[], own_etc).await;
    let kubectl = linux.cluster.kubectl();
    // The usual recipe, which marks each certificate as a CA.
    let dir = linux.cluster.temp_dir().display().to_string();
    for name in ["server", "client"] {
        let request = format!(
            "cd {dir}; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt \
             -addext subjectAltName=DNS:localhost,DNS:mirror.test"
        );
        run("sh", &["-c", &request]);
    }
    let read = |name: &str| fs::read_to_string(format!("{dir}/{name}")).expect("a file");
    let tls = format!(
        ", tls: {{certificate: {dir}/server.crt, key: {dir}/server.key, clientcas: [{dir}/client.crt]}}"
    );
    linux.start_registry("localhost:5443", &tls, "").await;
    configure("localhost:5443", "ca.crt", &read("server.crt"));
    configure("localhost:5443", "client.cert", &read("client.crt"));
    configure("localhost:5443", "client.key", &read("client.key"));
    start_pod(&kubectl, "as-docker", &json!({}), &json!({"image": "localhost:5443/busybox:v1"}));

    let mirror =
        format!("[host.'https://mirror.test:5443']\nclient = [['{dir}/client.crt', '{dir}/client.key']]\n");
    configure("one.test", "hosts.toml", &mirror);
    is_refused(&kubectl, "distrustful", "one.test/redis:v1", "the mirror https://mirror.test:5443 failed")
        .await;
    configure("one.test", "hosts.toml", &(mirror + "skip_verify = true"));
    start_pod(&kubectl, "careless", &json!({}), &json!({"image": "one.test/nginx:v1"}));

    linux.start_private_registry().await;
    let login = format!(
        "[host.'http://{PRIVATE_REGISTRY}'.header]\nauthorization = 'Basic {}'",
        BASE64.encode("ada:secret")
    );
    configure("two.test", "hosts.toml", &login);
    start_pod(&kubectl, "signed-in", &json!({}), &json!({"image": "two.test/busybox:v1"}));
}

#[tokio::test]
async fn mirrors_are_tried_in_their_order_and_plain_http_needs_loopback_or_a_setting() {
    let linux = LinuxCluster::start_with(&[], own_etc).await;
    let kubectl = linux.cluster.kubectl();
    // As in every tutorial. Nobody listens at the first mirror, and the test's network has no route to Docker Hub.
    copy("nginx:v1", "library/nginx:latest");
    configure("docker.io", "hosts.toml", "[host.'http://mirror.test:1']\n[host.'http://mirror.test:5000']");
    start_pod(&kubectl, "web", &json!({}), &json!({"image": "nginx"}));
    in_pod(&kubectl, "web", "test -e /usr/sbin/nginx");
    let id = kubectl.pod_field("web", ".status.containerStatuses[0].imageID");
    assert!(!id.contains("mirror"), "{id}");

    let plain = |name: &str| format!("registry.test:5000/{name}:v1");
    is_refused(&kubectl, "plain", &plain("busybox"), "the registry seems to speak plain HTTP").await;
    // This mirror has another image under the name `busybox`, and none under `redis`.
    copy("nginx:v1", "cache/busybox:v1");
    let hosts = "server = 'http://registry.test:5000'\n[host.'http://mirror.test:5000/v2/cache']\noverride_path = true";
    configure("registry.test:5000", "hosts.toml", hosts);
    start_pod(&kubectl, "from-mirror", &json!({}), &json!({"image": plain("busybox")}));
    in_pod(&kubectl, "from-mirror", "test -e /usr/sbin/nginx");
    start_pod(&kubectl, "from-registry", &json!({}), &json!({"image": plain("redis")}));
    in_pod(&kubectl, "from-registry", "test -e /usr/bin/redis-server");
}

/// Forwards requests to the test's registry, but only [`Self::PIECE`] bytes of each response.
struct UnreliableProxy {
    state: Mutex<Downloads>,
    changed: Condvar,
}

/// Tracks downloads that are longer than a chunk, and the requests that resume them.
#[derive(Default)]
struct Downloads {
    /// The path and start offset of each request.
    requests: Vec<(String, u64)>,
    /// Whether connections stall after a chunk. Otherwise they are closed.
    hang: bool,
}

impl UnreliableProxy {
    const ADDRESS: &str = "127.0.0.1:5001";
    const PIECE: u64 = 2_000_000;

    fn start() -> Arc<Self> {
        let state = Mutex::new(Downloads { hang: true, ..Downloads::default() });
        let (proxy, listener) =
            (Arc::new(Self { state, changed: Condvar::new() }), TcpListener::bind(Self::ADDRESS));
        let (shared, listener) = (proxy.clone(), listener.expect("a port of this test's own"));
        // Separate threads, since the test's own is blocked while kubectl runs. They exit with the process.
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = shared.clone();
                thread::spawn(move || proxy.serve(&client));
            }
        });
        proxy
    }

    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let lines = BufReader::new(client).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let mut registry = TcpStream::connect(REGISTRY)?;
        write!(registry, "{}\r\nconnection: close\r\n\r\n", head.join("\r\n"))?;
        let is_cut = io::copy(&mut (&registry).take(Self::PIECE), &mut client)? == Self::PIECE;
        let from =
            head.iter().find_map(|line| line.strip_prefix("range: bytes=")?.strip_suffix('-')?.parse().ok());
        if is_cut || from.is_some() {
            let mut state = self.state.lock();
            state.requests.push((head[0].clone(), from.unwrap_or(0)));
            self.changed.wait_while(&mut state, |state| state.hang);
        }
        Ok(())
    }

    fn hang(&self, hang: bool) {
        self.state.lock().hang = hang;
        self.changed.notify_all();
    }

    fn requests(&self) -> Vec<(String, u64)> {
        self.state.lock().requests.clone()
    }
}

#[tokio::test]
async fn layers_come_in_parallel_and_go_on_where_they_broke_off_also_after_a_restart() {
    let mut linux = LinuxCluster::start().await;
    let steps = ["a", "b", "c"].map(|name| format!("RUN head -c 7000000 /dev/urandom > /{name}\n")).concat();
    linux.build("large", &format!("FROM {}\n{steps}RUN md5sum /a /b /c > /sums", image("busybox")), &[]);
    linux.push_built("large", &[]);
    let (proxy, large) = (UnreliableProxy::start(), format!("{}/large:v1", UnreliableProxy::ADDRESS));

    create_pod(&linux.cluster.kubectl(), "large", &json!({}), &json!({"image": large}));
    let partial = linux.cluster.data_dir().join("nodes/naru/runtime/images/partial");
    eventually("the beginnings of three layers are on the disk", async || {
        let files = fs::read_dir(&partial).expect("a directory").flatten();
        let sizes: Vec<_> = files.filter_map(|file| Some(file.metadata().ok()?.len())).collect();
        let begun = sizes.iter().filter(|size| **size > UnreliableProxy::PIECE * 9 / 10).count();
        if begun == 3 { Ok(()) } else { Err(format!("{sizes:?}")) }
    })
    .await;
    linux.reboot();
    proxy.hang(false);
    let kubectl = linux.cluster.kubectl();
    ready(&kubectl, "large");
    in_pod(&kubectl, "large", "md5sum -c /sums");
    // A layer takes four chunks, if none is sent twice.
    let requests = proxy.requests();
    let beginnings = requests.iter().filter(|(_, from)| *from == 0).count();
    assert_eq!((beginnings, requests.len()), (3, 12), "{requests:#?}");

    proxy.hang(true);
    let mut pull = Command::new(naru_binary());
    pull.args(["image", "pull", &large]).env("KUBECONFIG", linux.cluster.kubeconfig());
    let mut pull = pull.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("naru starts");
    let mut progress = BufReader::new(pull.stderr.take().expect("it is piped")).lines().map_while(Result::ok);
    let line = progress.next().unwrap_or_default();
    proxy.hang(false);
    assert!(pull.wait().expect("it ends").success());
    assert!(line.starts_with(&format!("pulling {large}: 7.")) && line.contains(" MB of 22."), "{line}");
}
