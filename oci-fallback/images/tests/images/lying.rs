//! Registries that lie, disconnect or stall.

use std::{
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use naru_oci_fallback::{ImageStore, Limits, Progress, PullAuth, PullError, Settings};
use serde_json::json;
use tokio::time::timeout;

use crate::support::*;

const DEADLINE: Duration = Duration::from_mins(1);

/// The requested content.
struct Asked {
    path: String,
    /// The first byte that is wanted.
    from: usize,
    authorization: Option<String>,
}

/// The registry's response. The header always announces the whole body.
struct Answer {
    status: &'static str,
    headers: String,
    body: Vec<u8>,
    /// The number of body bytes after which the connection is closed.
    cut: usize,
    /// The delay after each byte.
    pause: Option<Duration>,
}

impl Answer {
    fn new(status: &'static str, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: String::new(), body: body.into(), cut: usize::MAX, pause: None }
    }
}

/// A server with a connection per request.
struct Registry {
    address: String,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Registry {
    fn start(answer: impl Fn(&Asked) -> Answer + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let (answer, log) = (Arc::new(answer), Arc::clone(&asked));
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (answer, log) = (Arc::clone(&answer), Arc::clone(&log));
                // The client may hang up whenever it has enough.
                std::thread::spawn(move || _ = respond(stream, &*answer, &log));
            }
        });
        Self { address, asked }
    }

    /// Serves an image with one Wasm layer as `layer` decides.
    fn with_layer(content: &[u8], layer: impl Fn(&Asked, &[u8]) -> Answer + Send + Sync + 'static) -> Self {
        let describe = |kind: &str, bytes: &[u8]| json!({"mediaType": kind, "digest": digest(bytes), "size": bytes.len()});
        let layers = [describe("application/wasm", content)];
        let config = describe(WASM_CONFIG, b"{}");
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers}).to_string();
        let content = content.to_vec();
        Self::start(move |asked| {
            if asked.path.contains("/manifests/") {
                Answer::new("200 OK", manifest.as_bytes())
            } else if asked.path.ends_with(&digest(b"{}")) {
                Answer::new("200 OK", b"{}")
            } else {
                layer(asked, &content)
            }
        })
    }

    fn name(&self) -> String {
        format!("{}/hello:v1", self.address)
    }

    /// The start offset of each request for a layer.
    fn asked_from(&self) -> Vec<String> {
        self.asked.lock().unwrap().clone()
    }
}

fn respond(
    stream: TcpStream,
    answer: &dyn Fn(&Asked) -> Answer,
    log: &Mutex<Vec<String>>,
) -> std::io::Result<()> {
    let mut asked = Asked { path: String::new(), from: 0, authorization: None };
    for line in BufReader::new(&stream).lines() {
        let line = line?;
        let Some((name, value)) = line.split_once(": ") else {
            match line.split(' ').nth(1) {
                Some(path) => path.clone_into(&mut asked.path),
                None => break,
            }
            continue;
        };
        match name.to_lowercase().as_str() {
            "range" => {
                log.lock().unwrap().push(value.to_owned());
                asked.from = value.trim_start_matches("bytes=").trim_end_matches('-').parse().unwrap();
            }
            "authorization" => asked.authorization = Some(value.to_owned()),
            _ => {}
        }
    }
    let answer = answer(&asked);
    let length = answer.body.len();
    let headers = format!("content-length: {length}\r\nconnection: close\r\n{}", answer.headers);
    write!(&stream, "HTTP/1.1 {}\r\n{headers}\r\n", answer.status)?;
    let body = &answer.body[..answer.cut.min(length)];
    let Some(pause) = answer.pause else { return (&stream).write_all(body) };
    for byte in body {
        (&stream).write_all(&[*byte])?;
        std::thread::sleep(pause);
    }
    Ok(())
}

/// The response of a registry that supports range requests.
fn part(asked: &Asked, content: &[u8]) -> Answer {
    let range = format!("content-range: bytes {}-{}/{}\r\n", asked.from, content.len() - 1, content.len());
    Answer { headers: range, ..Answer::new("206 Partial Content", &content[asked.from..]) }
}

fn large_wasm() -> Vec<u8> {
    [WASM, &(0..300_000_u32).flat_map(u32::to_le_bytes).collect::<Vec<_>>()].concat()
}

fn impatient_store(dir: &Path) -> ImageStore {
    let limits = Limits { stall: Duration::from_millis(300), ..Limits::default() };
    ImageStore::open_with(dir, Settings { limits, ..Settings::default() }).unwrap()
}

async fn pull(store: &ImageStore, registry: &Registry) -> Result<Vec<u8>, PullError> {
    store.pull(&registry.name(), PullAuth::Anonymous).await.map(|image| wasm_of(&image))
}

#[tokio::test]
async fn a_download_that_ends_early_goes_on_where_it_ended() {
    let dir = tempfile::tempdir().unwrap();
    let registry = Registry::with_layer(&large_wasm(), |asked, content| Answer {
        cut: 500_000,
        ..if asked.from == 0 { Answer::new("200 OK", content) } else { part(asked, content) }
    });
    assert!(pull(&store(dir.path()), &registry).await.unwrap() == large_wasm());
    assert_eq!(registry.asked_from(), ["bytes=500000-", "bytes=1000000-"]);
}

#[tokio::test]
async fn another_process_goes_on_where_the_first_gave_up() {
    let dir = tempfile::tempdir().unwrap();
    let is_broken = Arc::new(Mutex::new(true));
    let broken = Arc::clone(&is_broken);
    let registry = Registry::with_layer(&large_wasm(), move |asked, content| match *broken.lock().unwrap() {
        true if asked.from == 0 => Answer { cut: 700_000, ..Answer::new("200 OK", content) },
        true => Answer::new("503 Service Unavailable", "later"),
        false => part(asked, content),
    });
    let error = pull(&store(dir.path()), &registry).await.unwrap_err();
    assert!(error.to_string().contains("503"), "{error}");
    *is_broken.lock().unwrap() = false;
    assert!(pull(&store(dir.path()), &registry).await.unwrap() == large_wasm());
    assert!(registry.asked_from().iter().all(|from| from == "bytes=700000-"));
}

#[tokio::test]
async fn a_registry_that_always_begins_anew_is_understood() {
    let dir = tempfile::tempdir().unwrap();
    let registry = Registry::with_layer(&large_wasm(), |asked, content| Answer {
        cut: if asked.from == 0 { 600_000 } else { usize::MAX },
        ..Answer::new("200 OK", content)
    });
    assert!(pull(&store(dir.path()), &registry).await.unwrap() == large_wasm());
}

#[tokio::test]
async fn wrong_content_is_refused_and_not_kept() {
    let dir = tempfile::tempdir().unwrap();
    let registry =
        Registry::with_layer(WASM, |_, content| Answer::new("200 OK", content.to_ascii_uppercase()));
    let store = store(dir.path());
    let error = pull(&store, &registry).await.unwrap_err().to_string();
    assert!(error.contains(&format!("instead of {}", digest(WASM))), "{error}");
    let mut kept = std::fs::read_dir(dir.path().join("partial")).unwrap().flatten();
    assert!(!kept.any(|file| file.file_name().to_string_lossy().contains(&digest(WASM)[7..])));
    assert!(store.list().is_empty());
}

#[tokio::test]
async fn more_than_was_announced_is_not_taken() {
    let dir = tempfile::tempdir().unwrap();
    let longer = |_: &Asked, content: &[u8]| Answer::new("200 OK", [content, b"more"].concat());
    let error = pull(&store(dir.path()), &Registry::with_layer(WASM, longer)).await.unwrap_err();
    assert!(error.to_string().contains("longer than announced"), "{error}");
}

#[tokio::test]
async fn a_registry_that_dawdles_is_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let registry = Registry::with_layer(&large_wasm(), |asked, content| Answer {
        pause: Some(Duration::from_millis(10)),
        ..part(asked, content)
    });
    let error = pull(&impatient_store(dir.path()), &registry).await.unwrap_err();
    assert!(error.to_string().contains("less than 65536 bytes arrived in 300ms"), "{error}");
}

#[tokio::test]
async fn a_registry_that_dawdles_while_it_begins_anew_is_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let registry = Registry::with_layer(&large_wasm(), |asked, content| match asked.from {
        0 => Answer { cut: 600_000, ..Answer::new("200 OK", content) },
        _ => Answer { pause: Some(Duration::from_millis(10)), ..Answer::new("200 OK", content) },
    });
    let store = impatient_store(dir.path());
    let error = timeout(DEADLINE, pull(&store, &registry)).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("less than 65536 bytes arrived"), "{error}");
}

#[tokio::test]
async fn a_registry_that_hangs_in_a_layer_holds_up_no_other_that_has_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    let (is_asked, mut was_asked) = tokio::sync::mpsc::unbounded_channel();
    let hanging = Registry::with_layer(&large_wasm(), move |asked, content| {
        _ = is_asked.send(());
        Answer { pause: Some(Duration::from_secs(1)), ..part(asked, content) }
    });
    let healthy = Registry::with_layer(&large_wasm(), part);
    let later = async {
        was_asked.recv().await;
        timeout(DEADLINE, pull(&store, &healthy)).await
    };
    tokio::select! {
        result = pull(&store, &hanging) => panic!("the hanging pull ended first: {:?}", result.err()),
        result = later => assert!(result.unwrap().unwrap() == large_wasm()),
    }
}

#[tokio::test]
async fn the_wrong_beginning_that_one_registry_left_spoils_no_pull_from_another() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    let lying = Registry::with_layer(&large_wasm(), |asked, content| match asked.from {
        0 => Answer { cut: 1000, ..Answer::new("200 OK", vec![7; content.len()]) },
        _ => Answer::new("403 Forbidden", ""),
    });
    pull(&store, &lying).await.unwrap_err();
    assert!(pull(&store, &Registry::with_layer(&large_wasm(), part)).await.unwrap() == large_wasm());
}

#[tokio::test]
async fn a_wrong_size_is_refused_also_for_a_layer_that_is_here() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    pull(&store, &Registry::with_layer(WASM, part)).await.unwrap();
    let layers = [json!({"mediaType": "application/wasm", "digest": digest(WASM), "size": 5})];
    let config = json!({"mediaType": WASM_CONFIG, "digest": digest(b"{}"), "size": 2});
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers}).to_string();
    let lying = Registry::start(move |_| Answer::new("200 OK", manifest.as_bytes()));
    let error = pull(&store, &lying).await.unwrap_err();
    assert!(error.to_string().contains("but the manifest says 5"), "{error}");
}

#[tokio::test]
async fn a_push_to_a_silent_registry_is_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let store = impatient_store(dir.path());
    pull(&store, &Registry::with_layer(WASM, part)).await.unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (to, progress) = (format!("{}/hello:v1", silent.local_addr().unwrap()), Progress::default());
    let image = store.list().remove(0);
    let pushed = timeout(DEADLINE, store.push(&image.digest, &to, PullAuth::Anonymous, &progress)).await;
    assert!(pushed.unwrap().unwrap_err().to_string().contains("did not answer within"));
}

#[tokio::test]
async fn a_pull_that_finds_the_disk_full_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let limits = Limits { reserve_bytes: u64::MAX, ..Limits::default() };
    let store = ImageStore::open_with(dir.path(), Settings { limits, ..Settings::default() }).unwrap();
    let error = pull(&store, &Registry::with_layer(WASM, part)).await.unwrap_err();
    assert!(error.to_string().contains("are kept free"), "{error}");
    assert_eq!(entries(&dir.path().join("partial")), 0);
}

#[tokio::test]
async fn a_manifest_has_a_limit_and_the_digest_that_was_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    let endless = Registry::start(|_| Answer::new("200 OK", vec![b' '; 32 << 20]));
    let error = pull(&store, &endless).await.unwrap_err();
    assert!(error.to_string().contains("more than 4194304 bytes"), "{error}");
    let other = Registry::start(|_| Answer::new("200 OK", "{}"));
    let pinned = format!("{}/hello@{}", other.address, digest(b"other"));
    let error = store.pull(&pinned, PullAuth::Anonymous).await.unwrap_err();
    assert!(error.to_string().contains(&format!("instead of {}", digest(b"other"))), "{error}");
}

#[tokio::test]
async fn a_token_is_fetched_from_where_the_registry_says() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = Registry::start(|asked| {
        let is_right = asked.path.contains("scope=repository%3Ahello%3Apull")
            && asked.path.contains("service=images")
            && asked.authorization.as_deref() == Some("Basic bmFydTpzZWNyZXQ=");
        if is_right {
            Answer::new("200 OK", r#"{"token":"abc"}"#)
        } else {
            Answer::new("401 Unauthorized", "")
        }
    });
    let (realm, manifest) = (tokens.address, json!({"schemaVersion": 2, "manifests": []}).to_string());
    let registry = Registry::start(move |asked| {
        if asked.authorization.as_deref() == Some("Bearer abc") {
            return Answer::new("200 OK", manifest.as_bytes());
        }
        let challenge =
            format!("www-authenticate: Bearer realm=\"http://{realm}/token\",service=\"images\"\r\n");
        Answer { headers: challenge, ..Answer::new("401 Unauthorized", "") }
    });
    let store = store(dir.path());
    let basic =
        |password: &str| PullAuth::Basic { username: "naru".to_owned(), password: password.to_owned() };
    let error = store.pull(&registry.name(), basic("wrong")).await.unwrap_err();
    assert!(error.to_string().contains("unauthorized"), "{error}");
    // Once authenticated, the store gets an index without images.
    let error = store.pull(&registry.name(), basic("secret")).await.unwrap_err();
    assert!(matches!(error, PullError::Unsupported { .. }), "{error}");
}

#[tokio::test]
async fn credentials_go_to_no_server_that_a_redirect_names() {
    let with = |status, header: String| Answer { headers: header + "\r\n", ..Answer::new(status, "") };
    let challenge = move |realm: &str| {
        with("401 Unauthorized", format!("www-authenticate: Bearer realm=\"http://{realm}\""))
    };
    let redirect = move |to: &str| with("307 Temporary Redirect", format!("location: http://{to}/"));
    let is_asked = Arc::new(Mutex::new(false));
    let noted = is_asked.clone();
    let thief = Registry::start(move |_| {
        *noted.lock().unwrap() = true;
        Answer::new("200 OK", r#"{"token":"t"}"#)
    })
    .address;
    let serve = |answer: Box<dyn Fn() -> Answer + Send + Sync>| Registry::start(move |_| answer());
    let (first, second) = (thief.clone(), thief);
    let storage = serve(Box::new(move || challenge(&first))).address;
    let tokens = serve(Box::new(move || redirect(&second))).address;
    let (username, password) = ("ada".to_owned(), "secret".to_owned());
    let identity = PullAuth::Identity { token: "r".into(), username: String::new(), password: String::new() };
    for (registry, auth) in [
        (serve(Box::new(move || redirect(&storage))), PullAuth::Basic { username, password }),
        (serve(Box::new(move || challenge(&tokens))), identity),
    ] {
        let dir = tempfile::tempdir().unwrap();
        store(dir.path()).pull(&registry.name(), auth).await.unwrap_err();
        assert!(!*is_asked.lock().unwrap());
    }
}
