//! Clients of all members of a control plane write, read and watch a few ConfigMaps, while members are killed, paused and cut
//! off, hosts lose power or fall ill, disks fill up, and logs lose their last write.
//! The history of the clients' requests must be consistent with a single copy of the objects: see
//! `naru_tests::history`. Other clients check the key-value store: see `counter`.
//!
//! The test runs for `NARU_TORTURE_SECONDS`, in rounds, so that a violation is reported soon. `NARU_TORTURE_SEED`
//! repeats the choice of faults and requests of an earlier run.

mod applications;
mod counter;
mod objects;

use std::{
    cell::Cell,
    collections::HashMap,
    time::{Duration, Instant},
};

use counter::Counter;
use futures::future::join_all;
use naru_tests::{
    DEADLINE,
    api::{Api, Reply},
    eventually,
    history::{Event, EventKind, History, Object, Operation, Request, Response, Revision},
    hosts::{Host, Illness, Network},
    is_soak,
    members::leader,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use tokio::time::sleep;

const MEMBERS: usize = 3;
const CLIENTS_PER_MEMBER: usize = 2;
/// The objects' names. There are few, so that clients conflict.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The object that is written last in each round. Watches end with it.
const LAST: &str = "last";
/// How long faults are injected in each round.
const ROUND: Duration = Duration::from_secs(15);
/// The client's request timeout. A request that times out has an unknown outcome.
const TIMEOUT: Duration = Duration::from_secs(5);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The size of a disk that is quickly filled.
const DISK_BYTES: u64 = 320 << 20;
/// Scripts for [`shell`].
const FILL_DISK: &str = r#"dd if=/dev/zero of="$1/server/ballast" bs=64k 2>/dev/null; true"#;
/// Freed blocks are available after the next commit of the journal.
const FREE_DISK: &str = r#"rm "$1/server/ballast" && sync "$1/server""#;

#[tokio::test]
async fn members_respond_like_one_server_whatever_happens_to_them() {
    let length =
        Duration::from_secs(setting("NARU_TORTURE_SECONDS").unwrap_or(if is_soak() { 300 } else { 60 }));
    let seed = setting("NARU_TORTURE_SEED").unwrap_or_else(rand::random);
    println!("NARU_TORTURE_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut network = Network::start();
    let mut hosts = ["amber", "birch", "cedar"].map(|name| network.host_with_disk(name, DISK_BYTES));
    let members = start(&mut hosts).await;

    let mut tested = Duration::ZERO;
    let (mut number, mut checked, mut last_busy) = (0, 0, 0);
    while tested < length {
        let began = Instant::now();
        number += 1;
        println!("round {number}");
        let history = round(number, &members, &network, &mut hosts, &mut rng).await;
        let is_acknowledged =
            |operation: &&Operation| matches!(operation.response, Response::Object(_) | Response::Deleted(_));
        let acknowledged = history.operations.iter().filter(is_acknowledged).count();
        println!("{acknowledged} of {} requests read or wrote an object", history.operations.len());
        // On a slow host, the next fault can come before the members have started again. Such a round is checked like any other,
        // but does not count towards the test's length.
        if acknowledged > 50 {
            tested += began.elapsed();
            last_busy = number;
        }
        assert!(number - last_busy < 5, "the members have done next to nothing since round {last_busy}");
        if history.watches.is_empty() {
            println!("not checked, because no member has kept the history that the watches need");
            continue;
        }
        if let Err(fault) = history.check() {
            panic!("round {number} with NARU_TORTURE_SEED={seed}: {fault}");
        }
        checked += 1;
    }
    assert!(
        2 * checked > number,
        "only {checked} of {number} rounds were checked with NARU_TORTURE_SEED={seed}"
    );
}

#[tokio::test]
async fn a_leader_with_a_full_disk_lets_another_member_lead() {
    let mut network = Network::start();
    let mut hosts = ["amber", "birch", "cedar"].map(|name| network.host(name));
    // Unlike ext4, a tmpfs that is full stays full to the last page.
    for host in &hosts {
        shell(host, r#"mkdir "$1/server" && mount -t tmpfs -o size=256m tmpfs "$1/server""#);
    }
    let members = start(&mut hosts).await;
    let write = async |member: usize, name: &str| {
        let body = config_map(name, 1, None);
        let reply = members[member].try_send("POST", CONFIG_MAPS, body, 2 * TIMEOUT).await;
        reply.map(|reply| (reply.status, reply.json())).expect("a response")
    };
    assert!(leader(&hosts[0], MEMBERS).await.contains(&hosts[0].name));
    // A leader that has just started can write about 1 MB on a full disk.
    shell(&hosts[0], FILL_DISK);
    let write_large = async |number: usize| {
        let text = "x".repeat(200_000);
        let body = json!({ "metadata": { "name": format!("large-{number}") }, "data": { "text": text } });
        let reply = members[1].try_send("POST", CONFIG_MAPS, body.to_string(), 2 * TIMEOUT).await;
        reply.expect("a response")
    };
    for number in 0..10 {
        write_large(number).await.expect(201);
    }
    let (status, body) = write(0, "refused").await;
    assert!(status == 503 && text(&body["message"]).contains("disk of this server is full"), "{body}");

    // With most disks full, nothing can be written, but everything can be deleted.
    shell(&hosts[1], FILL_DISK);
    let mut number = 10;
    while write_large(number).await.status == 201 {
        number += 1;
    }
    let path = format!("{CONFIG_MAPS}/large-0");
    eventually("an object is deleted", async || {
        match members[2].try_send("DELETE", &path, "{}", 2 * TIMEOUT).await {
            // The object may have been deleted by an attempt whose response was lost.
            Some(reply) if matches!(reply.status, 200 | 404) => Ok(()),
            Some(reply) => Err(reply.json().to_string()),
            None => Err("no response".to_owned()),
        }
    })
    .await;

    shell(&hosts[0], FREE_DISK);
    shell(&hosts[1], FREE_DISK);
    eventually("the member takes part again", async || match write(0, "accepted").await {
        (201 | 409, _) => Ok(()),
        (_, body) => Err(body.to_string()),
    })
    .await;
    insist(&members[0], "GET", &format!("{CONFIG_MAPS}/large-9"), "").await;
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Starts a member on each host. Returns their clients.
async fn start(hosts: &mut [Host; MEMBERS]) -> Vec<Api> {
    let [first, others @ ..] = &mut *hosts;
    first.serve(&[]).await;
    for other in others {
        other.join_as_member(&first.url(), &first.token("member")).await;
    }
    let mut members = Vec::new();
    for host in &*hosts {
        // Only the host itself sees the files on a tmpfs.
        shell(host, r#"cp "$1/server/kubeconfig" "$1/kubeconfig""#);
        members.push(Api::with(&host.dir().join("kubeconfig")).await);
    }
    members
}

/// Runs a shell script on a host. `$1` is the host's directory.
fn shell(host: &Host, script: &str) {
    let dir = host.dir().display().to_string();
    host.run("sh", &["-c", script, "sh", &dir]).ok();
}

/// A fault to inject into a member.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    Killed,
    LosesPower,
    /// All hosts lose power together.
    AllLosePower,
    Paused,
    /// The member is partitioned from the others. Clients still reach it.
    CutOff,
    Ill(Illness),
    DiskFull,
    LogCut,
}

impl Trouble {
    /// All but the illnesses.
    const ALL: [Self; 7] = [
        Self::Killed,
        Self::LosesPower,
        Self::AllLosePower,
        Self::Paused,
        Self::CutOff,
        Self::DiskFull,
        Self::LogCut,
    ];

    /// Injects the fault into one of the hosts for some time, and then fixes it.
    async fn happen(self, network: &Network, hosts: &mut [Host], number: usize, time: Duration) {
        match self {
            Self::Killed => {
                hosts[number].kill("server");
                sleep(time).await;
                hosts[number].start_again("server");
            }
            Self::LosesPower => lose_power(&mut hosts[number..=number], time).await,
            Self::AllLosePower => lose_power(hosts, Duration::ZERO).await,
            Self::Paused => {
                hosts[number].pause("server");
                sleep(time).await;
                hosts[number].resume("server");
            }
            Self::CutOff => {
                let (before, rest) = hosts.split_at(number);
                let others: Vec<_> = before.iter().chain(&rest[1..]).collect();
                network.partition(&[&rest[0]], &others);
                sleep(time).await;
                network.heal();
            }
            Self::Ill(illness) => {
                let _guard = illness.inject(&hosts[number], &hosts[(number + 1) % MEMBERS]);
                sleep(time).await;
            }
            Self::DiskFull => {
                let host = &mut hosts[number];
                shell(host, FILL_DISK);
                sleep(time).await;
                shell(host, FREE_DISK);
                // A server that could not write its log has exited.
                host.kill("server");
                host.start_again("server");
            }
            Self::LogCut => cut_log(&mut hosts[number]),
        }
    }
}

/// Cuts the power of these hosts at the same moment, and starts their members again after `time`.
async fn lose_power(hosts: &mut [Host], time: Duration) {
    for host in &mut *hosts {
        host.kill("server");
    }
    for host in &mut *hosts {
        host.crash();
    }
    sleep(time).await;
    for host in &mut *hosts {
        host.boot();
        host.start_again("server");
    }
    // `cut_log` relies on the file `end`, which is outdated until the member has opened its log.
    for host in hosts {
        host.server_is_ready().await;
    }
}

/// Removes the last write from the log of a member, which must notice it: others may rely on this write. Then restores
/// the write, followed by a torn one, as after a crash.
fn cut_log(host: &mut Host) {
    // The file `end` has the number of the last log file, and its length when it was last flushed.
    const FIND: &str =
        r#"cd "$(dirname "$(find "$1/server" -path "*/store/log/end")")" && read -r file length rest < end"#;
    host.kill("server");
    // A member that drops conflicting entries begins a new file. If `end` does not name that yet, nobody relies on it. If it
    // has only its first frame, the last write is the whole file: a part of that frame would be damage, which members heal.
    let cut = r#"rm -f "$(printf %010d "$(expr "$file" + 1)").log" && cp "$file.log" "$1/whole.log" &&
        payload=$(od -An -tu4 -j4 -N4 "$file.log") && header_and_trailer=17 &&
        if [ "$length" -eq $((payload + header_and_trailer)) ]; then rm "$file.log"
        else truncate -s "$(expr "$length" - 5)" "$file.log"; fi"#;
    shell(host, &format!("{FIND} && {cut}"));
    let rejection = host.naru(&host.server_arguments(&[])).refused();
    assert!(rejection.contains("the latest writes are missing"), "{rejection}");
    let fix = r#"truncate -s "$length" "$1/whole.log" && { cat "$1/whole.log"; printf NrF1; } > "$file.log""#;
    shell(host, &format!(r#"{FIND} && {fix} && sync "$file.log" ."#));
    host.start_again("server");
}

/// Has clients work and watch while one fault follows another, and until all are fixed.
async fn round(
    number: u32,
    members: &[Api],
    network: &Network,
    hosts: &mut [Host],
    rng: &mut StdRng,
) -> History {
    let (round, from) = Round::begin(number, members).await;
    let mut clients = Vec::new();
    for client in 0..MEMBERS * CLIENTS_PER_MEMBER {
        clients.push(round.work(client % MEMBERS, StdRng::seed_from_u64(rng.random())));
    }
    let counter = Counter::new(number);
    let counting = join_all(
        members
            .iter()
            .map(|member| counter.work(member, &round.is_fixed, StdRng::seed_from_u64(rng.random()))),
    );
    let troubles = async {
        while round.began.elapsed() < ROUND {
            // The times are part of the test; nothing waits for a state here.
            sleep(Duration::from_millis(rng.random_range(0..1500))).await;
            let trouble = if rng.random_ratio(1, 4) {
                Trouble::Ill(Illness::ALL[rng.random_range(0..Illness::ALL.len())])
            } else {
                Trouble::ALL[rng.random_range(0..Trouble::ALL.len())]
            };
            let (host, time) = (rng.random_range(0..MEMBERS), rng.random_range(100..5000));
            println!("{:9.3} s {trouble:?}: member {host}", round.began.elapsed().as_secs_f64());
            trouble.happen(network, hosts, host, Duration::from_millis(time)).await;
        }
        round.is_fixed.set(true);
    };
    let requests = async {
        let mut operations = join_all(clients).await.concat();
        operations.extend(round.finish().await);
        operations
    };
    let watches = join_all((0..MEMBERS).map(|member| round.watch(member, from)));
    let ((), operations, watches, _) = tokio::join!(troubles, requests, watches, counting);
    println!("{} writes to the key-value store were acknowledged", counter.acknowledged());
    History { operations, watches: watches.into_iter().flatten().collect() }
}

/// The state that the clients of a round share.
struct Round<'a> {
    members: &'a [Api],
    /// The path of the ConfigMaps, which are in a namespace of their own.
    path: String,
    began: Instant,
    /// Whether the last fault is fixed. Clients stop then.
    is_fixed: Cell<bool>,
    /// When the last object had been written. Watches must see it soon.
    finished: Cell<Option<Instant>>,
    last_value: Cell<u64>,
}

impl<'a> Round<'a> {
    /// Creates the namespace. Also returns the revision from which watches see everything in it.
    async fn begin(number: u32, members: &'a [Api]) -> (Self, Revision) {
        let name = format!("round-{number}");
        let path = format!("/api/v1/namespaces/{name}");
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
        insist(&members[0], "POST", "/api/v1/namespaces", &namespace.to_string()).await;
        for member in members {
            insist(member, "GET", &path, "").await;
        }
        let path = format!("{path}/configmaps");
        let from = revision(&insist(&members[0], "GET", &path, "").await);
        let round = Self {
            members,
            path,
            began: Instant::now(),
            is_fixed: Cell::new(false),
            finished: Cell::new(None),
            last_value: Cell::new(0),
        };
        (round, from)
    }

    /// Sends one request after the other to a member.
    async fn work(&self, member: usize, mut rng: StdRng) -> Vec<Operation> {
        // The revisions of objects that this client saw last.
        let mut known = HashMap::new();
        let mut operations = Vec::new();
        while !self.is_fixed.get() {
            let operation = self.send_request(member, self.choose(&mut rng, &known)).await;
            if let Response::Object(object) = &operation.response {
                known.insert(object.name.clone(), object.revision);
            }
            operations.push(operation);
            // The members need the CPU, too.
            sleep(Duration::from_millis(rng.random_range(0..20))).await;
        }
        operations
    }

    fn choose(&self, rng: &mut StdRng, known: &HashMap<String, Revision>) -> Request {
        let name = NAMES[rng.random_range(0..NAMES.len())].to_owned();
        let precondition = known.get(&name).copied().filter(|_| rng.random_bool(0.7));
        match rng.random_range(0..10) {
            0..2 => Request::Create { name, value: self.new_value() },
            2..5 => Request::Update { name, value: self.new_value(), precondition },
            5 => Request::Delete { name, precondition },
            6..9 => Request::Get { name },
            _ => Request::List,
        }
    }

    fn new_value(&self) -> u64 {
        self.last_value.set(self.last_value.get() + 1);
        self.last_value.get()
    }

    async fn send_request(&self, member: usize, request: Request) -> Operation {
        let object = format!("{}/{}", self.path, request.name());
        let (method, path, body) = match &request {
            Request::Create { name, value } => ("POST", &self.path, config_map(name, *value, None)),
            Request::Update { name, value, precondition } => {
                ("PUT", &object, config_map(name, *value, *precondition))
            }
            Request::Delete { precondition: None, .. } => ("DELETE", &object, "{}".into()),
            Request::Delete { precondition: Some(revision), .. } => {
                let options = json!({ "preconditions": { "resourceVersion": revision.to_string() } });
                ("DELETE", &object, options.to_string())
            }
            Request::Get { .. } => ("GET", &object, String::new()),
            Request::List => ("GET", &self.path, String::new()),
        };
        let began = self.began.elapsed();
        let reply = self.members[member].try_send(method, path, body, TIMEOUT).await;
        let ended = self.began.elapsed();
        let response = reply.map_or(Response::Unknown, |reply| parse_response(&request, &reply));
        Operation { member, began, ended, request, response }
    }

    /// When all faults are fixed, every member must serve again. Writes the last object.
    async fn finish(&self) -> Vec<Operation> {
        let mut operations = Vec::new();
        for member in 0..MEMBERS {
            operations.extend(self.request_until_known(member, || Request::List).await);
        }
        let create = || Request::Create { name: LAST.into(), value: self.new_value() };
        operations.extend(self.request_until_known(0, create).await);
        self.finished.set(Some(Instant::now()));
        operations
    }

    /// Repeats a request until its outcome is known.
    async fn request_until_known(&self, member: usize, request: impl Fn() -> Request) -> Vec<Operation> {
        let mut operations = Vec::new();
        eventually(&format!("member {member} serves again"), async || {
            let operation = self.send_request(member, request()).await;
            let is_known = !matches!(operation.response, Response::Unknown | Response::Refused);
            let text = operation.to_string();
            operations.push(operation);
            if is_known { Ok(()) } else { Err(text) }
        })
        .await;
        operations
    }

    /// Collects the events after revision `from`, with short watches that rotate through the members. `None` if that
    /// revision has expired.
    async fn watch(&self, first: usize, mut from: Revision) -> Option<Vec<Event>> {
        let mut events = Vec::new();
        let mut rejections = 0;
        for member in (0..MEMBERS).cycle().skip(first) {
            let is_late = self.finished.get().is_some_and(|finished| finished.elapsed() > DEADLINE);
            assert!(
                !is_late,
                "watch {first} has no events after revision {from}, and should have the last one"
            );
            let path = format!("{}?watch=true&timeoutSeconds=2&resourceVersion={from}", self.path);
            let reply = self.members[member].try_send("GET", &path, "", TIMEOUT).await;
            let Some(reply) = reply.filter(|reply| reply.status == 200) else {
                sleep(Duration::from_millis(100)).await; // Retry delay.
                continue;
            };
            let received = self.began.elapsed();
            for line in reply.bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                let event: Value = serde_json::from_slice(line).expect("an event");
                let kind = match event["type"].as_str() {
                    Some("ADDED") => EventKind::Added,
                    Some("MODIFIED") => EventKind::Modified,
                    Some("DELETED") => EventKind::Deleted,
                    // A member that was behind may have got a snapshot, without the history before it.
                    _ => {
                        assert_eq!(event["object"]["code"], 410, "{event}");
                        rejections += 1;
                        sleep(Duration::from_millis(500)).await; // Retry delay.
                        break;
                    }
                };
                rejections = 0;
                from = revision(&event["object"]);
                let Some(object) = object(&event["object"]) else { continue };
                let is_last = object.name == LAST;
                events.push(Event { received, kind, object });
                if is_last {
                    return Some(events);
                }
            }
            if rejections == 10 * MEMBERS {
                return None;
            }
        }
        unreachable!("there is always a next member")
    }
}

/// Retries a request until it succeeds, or an earlier attempt turns out to have succeeded.
async fn insist(api: &Api, method: &str, path: &str, body: &str) -> Value {
    eventually(&format!("{method} {path}"), async || {
        match api.try_send(method, path, body.to_owned(), TIMEOUT).await {
            Some(reply) if matches!(reply.status, 200 | 201 | 409) => Ok(reply.json()),
            Some(reply) => Err(reply.json().to_string()),
            None => Err("no response".to_owned()),
        }
    })
    .await
}

fn config_map(name: &str, value: u64, precondition: Option<Revision>) -> String {
    let version = precondition.map(|revision| revision.to_string()).unwrap_or_default();
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": name, "resourceVersion": version },
        "data": { "value": value.to_string() },
    })
    .to_string()
}

fn parse_response(request: &Request, reply: &Reply) -> Response {
    let body = reply.json();
    let message = body["message"].as_str().unwrap_or_default();
    match (reply.status, body["reason"].as_str().unwrap_or_default()) {
        (200 | 201, _) => match request {
            Request::Delete { .. } => Response::Deleted(text(&body["details"]["uid"])),
            Request::List => {
                let items = body["items"].as_array().expect("a list");
                Response::List {
                    revision: revision(&body),
                    objects: items.iter().filter_map(object).collect(),
                }
            }
            _ => Response::Object(object(&body).unwrap_or_else(|| panic!("no value in {body}"))),
        },
        // A 404 for an unknown path or namespace does not count.
        (404, _) if body["details"]["name"] == request.name() => Response::NotFound,
        (409, "AlreadyExists") => Response::AlreadyExists,
        (409, "Conflict") => Response::Conflict,
        (429, _) => Response::Refused,
        _ if message.contains("nothing was written") => Response::Refused,
        _ => Response::Unknown,
    }
}

/// Parses a ConfigMap. `None` for the root CA ConfigMap, which every namespace has.
fn object(json: &Value) -> Option<Object> {
    let value = json["data"]["value"].as_str()?.parse().expect("a number");
    let [name, uid] = ["name", "uid"].map(|field| text(&json["metadata"][field]));
    Some(Object { name, uid, revision: revision(json), value })
}

fn revision(json: &Value) -> Revision {
    let text = json["metadata"]["resourceVersion"].as_str();
    text.and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no resourceVersion in {json}"))
}

fn text(json: &Value) -> String {
    json.as_str().unwrap_or_default().to_owned()
}
