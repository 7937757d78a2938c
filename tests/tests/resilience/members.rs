//! Maintenance of a control plane of several members: upgrades, moves, backups, and the loss of hosts.

use std::{
    cell::Cell,
    collections::BTreeSet,
    ffi::OsString,
    net::TcpListener,
    time::{Duration, Instant},
};

use futures::future::join_all;
use naru_tests::{
    api::{Api, JSON, names},
    eventually,
    hosts::{Host, Network},
    members::{CONFIG_MAPS, NAMES, config_map, create, leader, leader_among, members, three_members},
    sample, web,
};
use serde_json::json;
use tokio::time::sleep;

/// The longest time that a request may take, with all attempts, while members are restarted. A leader hands over within
/// milliseconds, and the rest is for slow hosts. If nobody took over, writes would wait for more than three seconds.
const LONGEST_WAIT: Duration = Duration::from_secs(2);

/// Clients that work while members are restarted.
struct Clients {
    members: Vec<Api>,
    /// The member that is stopped or starting. It gets no requests, as behind a load balancer.
    away: Cell<Option<usize>>,
    is_over: Cell<bool>,
}

impl Clients {
    /// Writes objects through one member, and reads each from the next. Returns their names.
    async fn work(&self, member: usize) -> Vec<String> {
        let mut written = Vec::new();
        while !self.is_over.get() {
            let name = format!("by-{member}-{}", written.len());
            self.send_request(member, "POST", CONFIG_MAPS, &config_map(&name).to_string()).await;
            self.send_request((member + 1) % NAMES.len(), "GET", &format!("{CONFIG_MAPS}/{name}"), "").await;
            written.push(name);
            sleep(Duration::from_millis(20)).await; // The members need the CPU, too.
        }
        written
    }

    /// Sends a request, failing over from member to member until it succeeds.
    async fn send_request(&self, first: usize, method: &str, path: &str, body: &str) {
        let began = Instant::now();
        for member in (0..NAMES.len()).cycle().skip(first) {
            if self.away.get() == Some(member) {
                continue;
            }
            let reply = self.members[member].try_send(method, path, body.to_owned(), LONGEST_WAIT).await;
            let (name, time) = (NAMES[member], began.elapsed());
            let status = reply.as_ref().map(|reply| reply.status);
            assert_ne!(status, Some(404), "{name} lacks an acknowledged write: {path}");
            let response = reply.map_or("no response".into(), |reply| reply.json().to_string());
            assert!(time < LONGEST_WAIT, "{method} {path} took {time:?}, until {name} said: {response}");
            // The object exists already if an earlier attempt got no response.
            if matches!(status, Some(200 | 201 | 409)) {
                return;
            }
            sleep(Duration::from_millis(10)).await; // Retry delay.
        }
    }
}

#[tokio::test]
async fn requests_go_on_while_members_are_restarted_one_by_one() {
    let (_network, mut hosts) = three_members().await;
    let mut members = Vec::new();
    for host in &hosts {
        members.push(Api::with(&host.kubeconfig()).await);
    }
    let clients = Clients { members, away: Cell::default(), is_over: Cell::default() };
    let restarts = async {
        for (member, host) in hosts.iter_mut().enumerate() {
            assert_eq!(host.stop("server").await, 0);
            clients.away.set(Some(member));
            let log = host.log("server");
            assert!(!log.contains("no other member has taken over"), "{} has not handed over", host.name);
            host.start_again("server");
            host.server_is_ready().await;
            clients.away.set(None);
        }
        clients.is_over.set(true);
    };
    let (written, ()) = tokio::join!(join_all((0..NAMES.len()).map(|member| clients.work(member))), restarts);

    for (member, name) in clients.members.iter().zip(NAMES) {
        let list = member.get(CONFIG_MAPS).await.expect(200);
        let kept: BTreeSet<_> = names(&list).into_iter().collect();
        let lost: Vec<_> = written.iter().flatten().filter(|name| !kept.contains(name.as_str())).collect();
        assert!(lost.is_empty(), "{name} lacks {lost:?}");
    }
}

/// Starts a server with a copy of the data of each member, the leader among them.
async fn check_copies_are_refused(network: &mut Network, hosts: &mut [Host]) {
    let other = network.host("dogwood");
    let dir = other.dir().join("server").display().to_string();
    for host in &mut *hosts {
        // The copy is of a single point in time, like a disk snapshot.
        host.pause("server");
        other.run("cp", &["-a", &host.dir().join("server").display().to_string(), &dir]).ok();
        host.resume("server");
        let error = other.naru(&other.server_arguments(&[])).refused();
        let expected =
            format!("copy of that of the member {}, which runs at {}:6443", host.name, host.address);
        assert!(error.contains(&expected), "{error}");
        std::fs::remove_dir_all(&dir).expect("the copy can be removed");
    }
    let lines = members(&hosts[0]).expect("a list").join("\n");
    assert!(!lines.contains(&other.address.to_string()), "{lines}");
}

#[tokio::test]
async fn a_member_that_comes_back_with_another_address_is_found_there_but_no_copy_of_it() {
    let (mut network, mut hosts) = three_members().await;
    check_copies_are_refused(&mut network, &mut hosts).await;
    let [amber, _, cedar] = &mut hosts;
    cedar.crash();
    network.give_address(cedar);
    // The others do not elect a member that lacks a write. Otherwise the moved member could become leader, and reach
    // them that way.
    let api = Api::with(&amber.kubeconfig()).await;
    eventually("a write succeeds with two members", async || create(&api, "meanwhile").await).await;

    cedar.boot();
    cedar.start(&cedar.server_arguments(&[]));
    cedar.server_is_ready().await;
    cedar.kubectl().run(&["get", "configmap", "meanwhile"]).ok();
    let address = cedar.address.to_string();
    eventually("the others reach the member at its new address", async || {
        let lines = members(amber)?;
        let is_reached = lines.iter().any(|line| line.contains(&address) && line.ends_with("yes"));
        if is_reached { Ok(()) } else { Err(lines.join("\n")) }
    })
    .await;
}

/// Waits until a server has exited by itself, with the given reason in its last message.
async fn server_exits(host: &mut Host, reason: &str) {
    eventually(&format!("{} exits with {reason:?}", host.name), async || {
        let log = host.log("server");
        let is_said = log.lines().any(|line| line.starts_with("naru: ") && line.contains(reason));
        if is_said { Ok(()) } else { Err(log) }
    })
    .await;
    assert_eq!(host.stop("server").await, 1);
}

/// Starts a server that must exit by itself, with the given reason in its output.
fn check_start_fails(host: &Host, more: &[&str], reason: &str) {
    let response = host.naru(&host.server_arguments(more));
    assert!(response.code == 1 && response.stderr.contains(reason), "{reason:?} is missing: {response:#?}");
}

#[tokio::test]
async fn a_leader_exits_when_a_copy_of_it_has_taken_its_place() {
    let (mut network, hosts) = three_members().await;
    let mut hosts = Vec::from(hosts);
    let mut original = hosts.remove(leader_among(&hosts).await);
    let mut copy = network.host("dogwood");
    original.unplug();
    original.pause("server");
    let [from, to] = [&original, &copy].map(|host| host.dir().join("server").display().to_string());
    copy.run("cp", &["-a", &from, &to]).ok();
    original.resume("server");
    copy.start(&copy.server_arguments(&[]));
    copy.server_is_ready().await;
    hosts.insert(0, copy);
    // Make the copy the leader, so that the original hears of a later leader with its own id.
    for attempt in 0.. {
        let leader = leader_among(&hosts).await;
        if leader == 0 {
            break;
        }
        assert!(attempt < 10, "the copy does not get the lead");
        // A leader hands over to the member with most of its log, and among equals never to the one with the lowest id.
        let third = 3 - leader;
        hosts[third].stop("server").await;
        write_succeeds(&hosts[leader], &format!("before-{attempt}")).await;
        hosts[leader].stop("server").await;
        for index in [leader, third] {
            hosts[index].start_again("server");
            hosts[index].server_is_ready().await;
        }
    }

    original.plug_in();
    let reason = format!("{} has moved to {}:6443 with a copy", original.name, hosts[0].address);
    server_exits(&mut original, &reason).await;
    check_start_fails(&original, &[], &reason);
    write_succeeds(&hosts[1], "afterwards").await;
    hosts[0].kubectl().run(&["get", "configmap", "afterwards"]).ok();
}

const MISTYPED: [&str; 2] = ["--advertise-address", "10.0.0.77"];
const NOT_REACHED: &str = "do not reach this one at 10.0.0.77:6443";
const REMOVED: &str = "this member was removed";

async fn restart_exits_as_removed(host: &mut Host) {
    std::fs::write(host.dir().join("server.log"), "").expect("the log can be emptied");
    host.start_again("server");
    server_exits(host, REMOVED).await;
    let log = host.log("server");
    assert!(!log.contains("--force-new-cluster"), "{log}");
}

/// Lets two hosts join, each after a start that has registered it with an address that does not work.
async fn join_after_mistakes(first: &Host, mistyped: &mut Host, busy: &mut Host) {
    let (url, token) = (first.url(), first.token("member"));
    let join = ["--join", &url, "--token", &token];
    let wrong = [&join[..], &MISTYPED].concat();
    check_start_fails(mistyped, &wrong, NOT_REACHED);
    first.naru(&["member", "rm", &mistyped.name]).ok();
    check_start_fails(mistyped, &join, REMOVED);
    std::fs::remove_dir_all(mistyped.dir().join("server/server")).expect("it is there");
    check_start_fails(mistyped, &wrong, NOT_REACHED);
    mistyped.join_as_member(&url, &token).await;

    let address = busy.address;
    let _other_program = busy.inside(|| TcpListener::bind((address, 6443))).expect("the port is free");
    check_start_fails(busy, &join, "choose another address with --listen");
    let mut arguments = busy.server_arguments(&join);
    arguments[2] = format!("{address}:6444");
    busy.start(&arguments);
    busy.server_is_ready().await;
    leader(first, 3).await;
}

/// Lets a new member take the address of a dead voter, and removes both.
async fn check_removed_members_exit(first: &Host, host: &mut Host) {
    host.stop("server").await;
    let (dir, kept) = (host.dir().join("server"), host.dir().join("kept"));
    std::fs::rename(&dir, &kept).expect("it is there");
    let (url, token) = (first.url(), first.token("member"));
    let mut arguments = host.server_arguments(&["--join", &url, "--token", &token, "--name", "heir"]);
    arguments[2] = format!("{}:6444", host.address);
    host.start(&arguments);
    host.server_is_ready().await;
    eventually("only the new member counts as reachable at the address", async || {
        let lines = members(first)?;
        let has =
            |name: &str, end: &str| lines.iter().any(|line| line.starts_with(name) && line.ends_with(end));
        if has("heir", "yes") && has(&host.name, "no") { Ok(()) } else { Err(lines.join("\n")) }
    })
    .await;

    first.naru(&["member", "rm", "heir"]).ok();
    server_exits(host, REMOVED).await;
    restart_exits_as_removed(host).await;

    first.naru(&["member", "rm", &host.name]).ok();
    std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&kept, &dir)).expect("both are there");
    restart_exits_as_removed(host).await;
}

#[tokio::test]
async fn wrong_addresses_can_be_corrected_and_removed_members_exit() {
    let mut network = Network::start();
    let [mut amber, mut birch, mut cedar] = NAMES.map(|name| network.host(name));
    amber.serve(&[]).await;
    join_after_mistakes(&amber, &mut birch, &mut cedar).await;
    check_removed_members_exit(&amber, &mut cedar).await;

    // Both of two voters are needed to change an address.
    birch.stop("server").await;
    check_start_fails(&birch, &MISTYPED, NOT_REACHED);
    birch.start_again("server");
    birch.server_is_ready().await;
    write_succeeds(&amber, "with-two").await;

    birch.crash();
    eventually("nobody leads", async || {
        let listed = amber.naru(&["member", "ls"]).stderr;
        if listed.contains("no leader") { Ok(()) } else { Err(listed) }
    })
    .await;
    let error = amber.naru(&["image", "import", &sample("hello").display().to_string()]).refused();
    assert!(error.contains("has no leader"), "{error}");
}

#[tokio::test]
async fn a_member_goes_on_alone_when_all_others_are_lost() {
    let (mut network, mut hosts) = three_members().await;
    let [amber, birch, cedar] = &mut hosts;
    birch.kubectl().run(&["create", "configmap", "early"]).ok();
    amber.crash();
    cedar.crash();
    birch.stop("server").await;
    let data = birch.dir().join("server");
    let hidden = ["server", "--listen", "127.0.0.1:6443", "--data-dir", data.to_str().unwrap()];
    let refused = birch.naru(&hidden).refused();
    assert!(refused.contains("do not reach this one at 127.0.0.1:6443"), "{refused}");
    birch.start(&birch.server_arguments(&["--force-new-cluster"]));
    birch.server_is_ready().await;
    let kubectl = birch.kubectl();
    kubectl.run(&["get", "configmap", "early"]).ok();
    kubectl.run(&["create", "configmap", "late"]).ok();

    let mut new = network.host("dogwood");
    new.join_as_member(&birch.url(), &birch.token("member")).await;
    new.kubectl().run(&["get", "configmap", "early", "late"]).ok();

    // One of the lost hosts comes back, and searches for its old cluster.
    let waits = |host: &Host| host.log("server").matches("waiting for the other members").count();
    let before = waits(cedar);
    cedar.boot();
    cedar.start_again("server");
    eventually("the old member waits for others, and says that they go on without it", async || {
        let log = cedar.log("server");
        let is_reported = waits(cedar) > before && log.contains("goes on without this server");
        if is_reported { Ok(()) } else { Err(log) }
    })
    .await;
    let lines = members(birch).expect("a list");
    let is_new = |line: &String| line.starts_with("birch ") || line.starts_with("dogwood ");
    assert!(lines.len() == 2 && lines.iter().all(is_new), "{lines:#?}");
    kubectl.run(&["create", "configmap", "later"]).ok();
}

/// The stored objects of a few kinds that a member has in its own memory: `PATH NAME UID`.
async fn objects(member: &Api) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for path in ["/api/v1/configmaps", "/api/v1/secrets", "/apis/rbac.authorization.k8s.io/v1/clusterroles"] {
        let list = member.get(&format!("{path}?resourceVersion=0")).await.expect(200);
        let items = list["items"].as_array().expect("a list").iter();
        found.extend(
            items.map(|item| format!("{path} {} {}", item["metadata"]["name"], item["metadata"]["uid"])),
        );
    }
    found
}

#[tokio::test]
async fn new_members_of_a_restored_cluster_have_all_objects() {
    let (mut network, mut hosts) = three_members().await;
    let birch = &hosts[1];
    let api = Api::with(&birch.kubeconfig()).await;
    create(&api, "early").await.expect("it is written");
    let before = objects(&api).await;
    let file = birch.dir().join("snapshot").display().to_string();
    birch.naru(&["snapshot", "save", &file]).ok();
    for host in &mut hosts {
        host.crash();
    }

    let mut first = network.host("dogwood");
    let dir = first.dir().join("server").display().to_string();
    first.naru(&["snapshot", "restore", &file, "--data-dir", &dir]).ok();
    first.start(&first.server_arguments(&[]));
    first.server_is_ready().await;
    let (url, token) = (first.url(), first.token("member"));
    let mut others = ["elm", "fir"].map(|name| network.host(name));
    for host in &mut others {
        host.join_as_member(&url, &token).await;
        let after = objects(&Api::with(&host.kubeconfig()).await).await;
        let missing: Vec<_> = before.difference(&after).collect();
        assert!(missing.is_empty(), "{} lacks {missing:#?}", host.name);
    }
}

/// The file names of a member's image blobs.
fn image_files(member: &Host) -> BTreeSet<OsString> {
    let files = std::fs::read_dir(member.dir().join("server/server/images/blobs/sha256"));
    files.into_iter().flatten().flatten().map(|file| file.file_name()).collect()
}

/// Imports a sample as `NAME:v1`. Returns true if there was no warning of too few copies.
fn is_import_copied(member: &Host, name: &str) -> bool {
    let (file, image) = (sample(name).display().to_string(), format!("{name}:v1"));
    let imported = member.naru(&["image", "import", &file, "--name", &image]);
    assert_eq!(imported.code, 0, "{imported:?}");
    !imported.stderr.contains("have not copied this image yet")
}

/// Only `holder` has the content of `guest-front:v1`.
fn check_only_copy_is_kept(holder: &Host, other: &Host) {
    for queried in [holder, other] {
        let error = queried.naru(&["member", "rm", &holder.name]).refused();
        assert!(error.contains("has the content of the image guest-front:v1"), "{error}");
    }
    let [blobs, hidden] = ["server/server/images/blobs", "hidden"].map(|path| holder.dir().join(path));
    std::fs::rename(&blobs, &hidden).expect("it is there");
    let saved = other.naru(&["snapshot", "save", &other.dir().join("snapshot").display().to_string()]);
    assert!(
        saved.code == 0 && saved.stderr.contains("lacks the content of the image guest-front:v1"),
        "{saved:?}"
    );
    std::fs::rename(&hidden, &blobs).expect("it is there");
}

#[tokio::test]
async fn an_image_outlives_the_host_through_which_it_was_imported() {
    let (_network, mut hosts) = three_members().await;
    let [amber, birch, cedar] = &mut hosts;
    // A file in the place of a directory keeps the other members from copying.
    let uploads = [&*amber, &*birch].map(|member| member.dir().join("server/server/images/uploads"));
    for path in &uploads {
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
        std::fs::write(path, "").expect("nothing was uploaded yet");
    }
    assert!(!is_import_copied(cedar, "guest-front"));
    check_only_copy_is_kept(cedar, amber);
    for path in &uploads {
        std::fs::remove_file(path).expect("it is there");
    }
    for member in [&*amber, &*birch] {
        eventually(&format!("{} has copied the image later", member.name), async || {
            let copied = image_files(member);
            if copied == image_files(cedar) { Ok(()) } else { Err(format!("{copied:?}")) }
        })
        .await;
    }

    // The member that hangs is the first in everybody's list.
    amber.pause("server");
    let api = Api::with(&cedar.kubeconfig()).await;
    eventually("a write succeeds with two members", async || create(&api, "meanwhile").await).await;
    assert!(is_import_copied(cedar, "hello"));
    cedar.crash();
    assert_eq!(image_files(birch).len(), 2, "the import was acknowledged before a majority had the content");
    amber.resume("server");
    let api = Api::with(&birch.kubeconfig()).await;
    eventually("a write succeeds with the other two", async || create(&api, "afterwards").await).await;

    birch.join_as_node(&birch.url(), &birch.token("node"));
    let kubectl = birch.kubectl();
    kubectl.apply(&web(1));
    kubectl.run(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();
}

#[tokio::test]
async fn controllers_of_a_leader_that_was_paused_write_nothing_afterwards() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    const REPLICAS: usize = 1000;
    let (_network, mut hosts) = three_members().await;
    let old = leader_among(&hosts).await;
    let (old_config, other_config) = (hosts[old].kubeconfig(), hosts[(old + 1) % NAMES.len()].kubeconfig());
    let (old_api, other_api) = (Api::with(&old_config).await, Api::with(&other_config).await);
    let spec = json!({ "containers": [{ "name": "web", "image": "hello:v1" }] });
    let labels = json!({ "app": "web" });
    let template = json!({ "metadata": { "labels": labels }, "spec": spec });
    let set = json!({
        "metadata": { "name": "web" },
        "spec": { "replicas": REPLICAS, "selector": { "matchLabels": labels }, "template": template },
    });

    // The leader is suspended while it creates pods: writes without a precondition, which nothing else would reject.
    let mut events = old_api.watch(&format!("{PODS}?watch=1"), JSON).await;
    other_api.post("/apis/apps/v1/namespaces/default/replicasets", &set).await.expect(201);
    events.event().await;
    hosts[old].pause("server");
    let so_far = other_api.get(&format!("{PODS}?resourceVersion=0")).await.expect(200);
    println!("the leader was paused after {} of {REPLICAS} pods", names(&so_far).len());
    let version = eventually("another leader has created the other pods", async || {
        let path = "/apis/apps/v1/namespaces/default/replicasets/web";
        let set = other_api.get(path).await.json();
        if set["status"]["replicas"] != REPLICAS {
            return Err(set["status"].to_string());
        }
        Ok(set["metadata"]["resourceVersion"].as_str().expect("a version").to_owned())
    })
    .await;

    let mut events = other_api.watch(&format!("{PODS}?watch=1&resourceVersion={version}"), JSON).await;
    hosts[old].resume("server");
    eventually("the old leader passes writes on", async || create(&old_api, "resumed").await).await;
    old_api.post(PODS, &json!({ "metadata": { "name": "last" }, "spec": spec })).await.expect(201);
    loop {
        let line = events.line().await;
        if line == "ADDED last" {
            return;
        }
        assert!(line.starts_with("MODIFIED"), "{line}");
    }
}

/// Lets `new` join with a token of `naru member add`, after a rejection and an interruption. Nobody else can use the
/// token afterwards.
async fn join_with_token_for_one(first: &Host, new: &mut Host, next: &Host) {
    let command = first.naru(&["member", "add"]).ok();
    let join: Vec<_> = command.split_whitespace().skip(2).collect();
    let error = next.naru(&next.server_arguments(&[&join[..], &["--name", &first.name]].concat())).refused();
    assert!(error.contains("already"), "{error}");

    // The host has received the keys, and cannot store them.
    let blocking_path = new.dir().join("server/server");
    std::fs::create_dir(new.dir().join("server"))
        .and_then(|()| std::fs::write(&blocking_path, ""))
        .expect("a file");
    let error = new.naru(&new.server_arguments(&join)).refused();
    assert!(error.contains("cannot use the data directory"), "{error}");
    std::fs::remove_file(blocking_path).expect("it is there");
    new.start(&new.server_arguments(&join));
    new.server_is_ready().await;

    let error = next.naru(&next.server_arguments(&join)).refused();
    assert!(error.contains(&format!("for one member, and {} has used it", new.name)), "{error}");
    let (tokens, id) = (first.naru(&["token", "ls"]).ok(), &join[3][..6]);
    let is_listed = |line: &str| line.starts_with(id) && line.ends_with(&format!("used by {}", new.name));
    assert!(tokens.lines().any(is_listed), "{tokens}");
}

async fn write_succeeds(member: &Host, name: &str) {
    let api = Api::with(&member.kubeconfig()).await;
    eventually(&format!("{name} is written"), async || create(&api, name).await).await;
}

/// With pod ranges of size /16, there are only enough for three nodes.
async fn check_fourth_node_gets_no_range(member: &Host) {
    let (api, kubectl) = (Api::with(&member.kubeconfig()).await, member.kubectl());
    for name in ["one", "two", "three", "four"] {
        api.post("/api/v1/nodes", &json!({ "metadata": { "name": name } })).await.expect(201);
    }
    eventually("a warning names the flag", async || {
        let events =
            kubectl.run(&["get", "events", "--field-selector=type=Warning,reason=CIDRNotAvailable"]).ok();
        if events.contains("--node-cidr-mask-size") { Ok(()) } else { Err(events) }
    })
    .await;
    let ranges = kubectl.run(&["get", "nodes", "-o", "jsonpath={.items[*].spec.podCIDR}"]).ok();
    assert_eq!(ranges.matches("/16").count(), 3, "{ranges}");
}

#[tokio::test]
async fn a_control_plane_grows_to_five_members_and_shrinks_to_one() {
    let mut network = Network::start();
    let mut hosts = ["amber", "birch", "cedar", "dogwood", "elm"].map(|name| network.host(name));
    let [amber, birch, cedar, dogwood, elm] = &mut hosts;
    amber.serve(&["--node-cidr-mask-size", "16"]).await;
    join_with_token_for_one(amber, birch, cedar).await;
    let (url, token) = (amber.url(), amber.token("member"));
    cedar.join_as_member(&url, &token).await;
    leader(amber, 3).await;
    dogwood.join_as_member(&url, &token).await;
    write_succeeds(dogwood, "with-four").await;
    let lines = members(amber).expect("a list");
    let learners: Vec<_> = lines.iter().filter(|line| line.contains("learner")).collect();
    assert!(learners.len() == 1 && learners[0].starts_with("dogwood "), "{lines:#?}");
    elm.join_as_member(&url, &token).await;
    leader(amber, 5).await;

    amber.crash();
    birch.crash();
    write_succeeds(cedar, "with-three-of-five").await;
    // The flag was given to a member that is dead now.
    check_fourth_node_gets_no_range(cedar).await;
    let error = cedar.naru(&["member", "rm", "elm"]).refused();
    assert!(error.contains("no majority") && error.contains("do not respond: amber, birch"), "{error}");
    for dead in ["amber", "birch"] {
        cedar.naru(&["member", "rm", dead]).ok();
    }

    let mut left: Vec<_> = hosts.into_iter().skip(2).collect();
    while left.len() > 1 {
        let mut old = left.remove(leader_among(&left).await);
        let removed = left[0].naru(&["member", "rm", &old.name]);
        assert!(removed.code == 0 && removed.stderr.contains("survives no failure"), "{removed:?}");
        write_succeeds(&left[0], &format!("without-{}", old.name)).await;
        server_exits(&mut old, REMOVED).await;
        restart_exits_as_removed(&mut old).await;
    }
    assert!(leader(&left[0], 1).await.starts_with(&left[0].name));
}
