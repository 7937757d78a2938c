//! `wasi:blobstore`. The same contract holds in the data store, on a volume and on S3.

use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::Path,
    time::UNIX_EPOCH,
};

use naru_tests::{
    Namespace,
    applications::{Fixture, Guest, Pod, SeaweedFs, assert_matches, guest_bytes},
    eventually,
};
use rustix::fs::{CWD, Mode, mkfifoat};
use serde_json::json;

const SECRET_KEY: &str = SeaweedFs::SECRET_KEY;
const NO_OBJECT: &str = "error: *object not found*";
const NO_CONTAINER: &str = "error: *container not found*";

#[tokio::test]
async fn the_data_store_keeps_the_contract_and_outlives_pods() {
    // Its thousand commits would compete with those of other tests in a shared data store.
    let fixture = Fixture::start(&["wasmcloud"]).await;
    let guest = fixture.run(pod("a").annotation("blobs", "shop")).await;
    check_contract(&guest).await;
    guest
        .check(&[("blob | many | create", "ok"), ("repeat | 1010 | blob | many | put | {} | 1", "ok")])
        .await;
    fixture.delete("a").await;

    let guest = fixture.run(pod("b").annotation("blobs", "shop")).await;
    assert_eq!(guest.call("blob | many | list").await.split(',').count(), 1010);
    guest
        .check(&[
            ("blob | many | destroy", "ok"),
            ("blob | c | get | kept", "old"),
            ("blob | c | copy | large | c | copy", "ok"),
            ("blob | c | get | copy | 5299995 | 5299999", "05299"),
        ])
        .await;
    let neighbour = fixture.run(pod("c").annotation("blobs", "other")).await;
    assert_eq!(neighbour.call("blob | c | exists").await, "false");
}

#[tokio::test]
async fn a_volume_keeps_the_contract_and_is_never_left() {
    let fixture = Fixture::shared(&["wasmcloud"]);
    let volume = fixture.cluster.temp_dir().join("blobs");
    fs::create_dir(&volume).unwrap();
    let on_volume = |name| pod(name).mount("/.naru/blobs", json!({"hostPath": {"path": volume}}));
    let guest = fixture.run(on_volume("a")).await;
    check_contract(&guest).await;
    assert_matches(&fixture.event("a", "BlobStoreRejected").await, "*invalid range*");
    let uploads = || fs::read_dir(volume.join(".uploads")).unwrap().count();
    eventually(
        "unfinished uploads are removed",
        async || if uploads() == 0 { Ok(()) } else { Err(uploads()) },
    )
    .await;

    // The next pod finds the objects, and removes the remains of a crash, but no upload in progress.
    fixture.delete("a").await;
    File::create(volume.join(".uploads/stale")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    File::create(volume.join(".uploads/recent")).unwrap();
    let guest = fixture.run(on_volume("b")).await;
    assert_eq!(guest.call("blob | c | get | kept").await, "old");
    assert!(uploads() == 1 && volume.join(".uploads/recent").exists());

    // A listing of several pages.
    fs::create_dir(volume.join("many")).unwrap();
    for name in many_names() {
        File::create(volume.join("many").join(name)).unwrap();
    }
    guest.check(&[("blob | many | list", &many_names().join(",")), ("blob | many | destroy", "ok")]).await;

    check_hostile_volume(&guest, &volume).await;

    // A guest that does not import `finish` writes an object by dropping it. This one has no volume.
    import_without_finish(&fixture, "no-finish:v1");
    let guest = fixture.run(Pod::new("temporary", "no-finish:v1")).await;
    guest
        .check(&[
            ("blob | c | exists", "false"),
            ("blob | c | create", "ok"),
            ("blob | c | put-unfinished | a | 1", "ok"),
            ("blob | c | get | a", "1"),
        ])
        .await;
    assert_matches(&fixture.event("temporary", "TemporaryBlobStore").await, "*/.naru/blobs*");
    assert_matches(&guest.try_call("blob | c | put-unfinished | @256 | 1").await.unwrap_err(), "500 *");
}

/// Imports the guest `wasmcloud` with another name in place of its import `finish`.
fn import_without_finish(fixture: &Fixture<Namespace>, image: &str) {
    let (mut wasm, renamed) = (guest_bytes("wasmcloud"), b"outgoing-value.unused");
    while let Some(start) = memchr::memmem::find(&wasm, b"outgoing-value.finish") {
        wasm[start..][..renamed.len()].copy_from_slice(renamed);
    }
    let file = fixture.cluster.temp_dir().join("no-finish.wasm");
    fs::write(&file, wasm).unwrap();
    fixture.cluster.import(&file, image);
}

async fn check_hostile_volume(guest: &Guest, volume: &Path) {
    let outside = tempfile::tempdir().unwrap();
    let secret = outside.path().join("secret");
    fs::write(&secret, "secret").unwrap();
    fs::create_dir(volume.join("traps")).unwrap();
    symlink(&outside, volume.join("link")).unwrap();
    symlink(&outside, volume.join("traps/dir")).unwrap();
    symlink(&secret, volume.join("traps/link")).unwrap();
    for fifo in ["fifo", "traps/fifo"] {
        mkfifoat(CWD, volume.join(fifo), Mode::RWXU).unwrap();
    }
    guest
        .check(&[
            ("list | /.naru/blobs", "error: *"),
            ("blob | link | get | secret", "error: *not a directory*"),
            ("blob | link | destroy", "error: *not a directory*"),
            ("blob | fifo | list", "error: *not a directory*"),
            ("blob | c | move | kept | link | secret", "error: *not a directory*"),
            ("blob | traps | list", ""),
            ("blob | traps | get | link", "error: *not a regular file*"),
            ("blob | traps | get | fifo", "error: *not a regular file*"),
            ("blob | traps | copy | link | c | stolen", "error: *not a regular file*"),
            ("blob | traps | get | dir/secret", NO_OBJECT),
            ("blob | traps | put | link | replaced", "ok"),
            ("blob | traps | put | fifo | replaced", "ok"),
            ("blob | traps | put | @256 | 1", "error: *too long*"),
        ])
        .await;
    fs::rename(volume.join(".uploads"), volume.join(".moved")).unwrap();
    symlink(&outside, volume.join(".uploads")).unwrap();
    assert_matches(&guest.call("blob | c | put | a | 1").await, "error: *");
    assert_eq!(fs::read_to_string(secret).unwrap(), "secret");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
}

#[tokio::test]
async fn s3_keeps_the_contract_and_its_failures_are_reported() {
    let mut s3 = SeaweedFs::start().await;
    let fixture = Fixture::shared(&["wasmcloud"]);
    fixture.apply(&s3.server.service("s3", 8333));
    let (http, bucket) = (fixture.cluster.http(), s3.bucket_url());
    http.post(format!("{bucket}/")).send().await.unwrap().error_for_status().unwrap();
    let config = format!(
        "[blob_store]\ntype = 's3'\nendpoint = 'http://s3:8333'\nbucket = 'data'\nprefix = 'apps/shop'\n\
         access_key = 'app'\nsecret_key = '{SECRET_KEY}'\n"
    );
    let guest = fixture.run(pod("a").runtime_config(&config)).await;
    guest.eventually("blob | first | create\nblob | first | put | a | 1", "ok\nok").await;
    check_contract(&guest).await;

    let read = async |path: &str| {
        let request = http.get(format!("{bucket}/{path}")).header("accept", "application/json");
        request.send().await.unwrap().text().await.unwrap()
    };
    assert_eq!(read("apps/shop/c/kept").await, "old");
    eventually("unfinished uploads are aborted", async || {
        let uploads = read(".uploads/").await;
        if uploads.contains("FullPath") { Err(uploads) } else { Ok(()) }
    })
    .await;

    // A listing of several pages, of a container that another client has filled.
    for name in many_names() {
        http.put(format!("{bucket}/apps/shop/many/{name}")).send().await.unwrap().error_for_status().unwrap();
    }
    assert_eq!(guest.call("blob | many | list").await, many_names().join(","));

    let limited =
        pod("limited").runtime_config(&config).annotation("allowed-outbound-hosts", "https://example.com");
    assert_matches(
        &fixture.run(limited).await.call("blob | c | exists").await,
        "error: *allowed outbound hosts*",
    );
    let stranger = fixture.run(pod("stranger").runtime_config(&config.replace(SECRET_KEY, "hunter3"))).await;
    assert_matches(&stranger.call("blob | c | exists").await, "error: *403*");
    assert!(!fixture.event("stranger", "BlobStoreFailed").await.contains("hunter"));

    s3.server.kill();
    assert_matches(&guest.call("blob | c | exists").await, "error: *S3*");
    assert!(!fixture.cluster.log().contains("hunter"));
}

fn pod(name: &str) -> Pod {
    Pod::new(name, "wasmcloud:v1").container(json!({"resources": {"limits": {"memory": "48Mi"}}}))
}

fn many_names() -> Vec<String> {
    (0..1010).map(|index| format!("{index:04}")).collect()
}

/// Leaves the object `kept` in the container `c`.
async fn check_contract(guest: &Guest) {
    guest
        .check(&[
            ("blob | c | exists", "false"),
            ("blob | c | list", NO_CONTAINER),
            ("blob | c | destroy", "ok"),
            ("blob | c | create", "ok"),
            ("blob | c | exists", "true"),
            ("blob | c | info", "c"),
            ("blob | c | list", ""),
            ("blob | c | has | a", "false"),
            ("blob | c | get | a", NO_OBJECT),
            ("blob | c | size | a", NO_OBJECT),
            ("blob | c | put | a | a longer text", "ok"),
            ("blob | c | put-early | a | 0123456789", "ok"),
            ("blob | c | put | empty | @0", "ok"),
            ("blob | c | put | x/ü ?#+& | slash", "ok"),
            ("blob | c | put | x%2Fü ?#+& | percent", "ok"),
            ("blob | c | create", "ok"),
            ("blob | c | list", "a,empty,x%2Fü ?#+&,x/ü ?#+&"),
            ("blob | c | get | x/ü ?#+&", "slash"),
            ("blob | c | has | a", "true"),
            ("blob | c | size | a", "10"),
            // Ranges.
            ("blob | c | stream | a", "0123456789"),
            ("blob | c | get | a | 0 | 0", "0"),
            ("blob | c | stream | a | 2 | 4", "234"),
            ("blob | c | get | a | 8 | 10", "89"),
            ("blob | c | get | a | 8 | 18446744073709551615", "89"),
            ("blob | c | get | a | 10 | 20", ""),
            ("blob | c | get | empty | 0 | 0", ""),
            ("blob | c | stream | empty", ""),
            ("blob | c | get | a | 4 | 2", "error: *invalid range*"),
            // Copying and moving.
            ("blob | c | move | a | c2 | b", NO_CONTAINER),
            ("blob | c2 | create", "ok"),
            ("blob | c | copy | missing | c2 | b", NO_OBJECT),
            ("blob | c | move | a | c | a", "ok"),
            ("blob | c | copy | a | c2 | b", "ok"),
            ("blob | c2 | get | b", "0123456789"),
            ("blob | c | move | x/ü ?#+& | c2 | b", "ok"),
            ("blob | c | list", "a,empty,x%2Fü ?#+&"),
            // Names.
            ("blob | .. | create", "error: *invalid container name*"),
            ("blob | c/x | create", "error: *invalid container name*"),
            ("blob | c | get | ../c2/b", "error: *invalid object name*"),
            ("blob | c | put | /etc/x | 1", "error: *invalid object name*"),
            ("blob | c | put | a\0b | 1", "error: *invalid object name*"),
            ("blob | c | has | @1025", "error: *invalid object name*"),
            // Deleting.
            ("blob | c | delete | missing", "ok"),
            ("blob | c | delete | a | missing | x%2Fü ?#+&", "ok"),
            ("blob | c | list", "empty"),
            ("blob | c | clear", "ok"),
            ("blob | c | list", ""),
            ("blob | c2 | get | b", "slash"),
            ("blob | c2 | destroy", "ok"),
            ("blob | c2 | exists", "false"),
            // An unfinished value replaces nothing.
            ("blob | c | put | kept | old", "ok"),
            ("blob | c | put-unfinished | kept | @6000000", "ok"),
            ("blob | c | get | kept", "old"),
        ])
        .await;

    // The host's copy does not fit into the memory limit beside the guest's, so the object must be streamed.
    guest
        .check(&[
            ("blob | c | put | large | @26000000", "ok"),
            ("blob | c | size | large", "26000000"),
            ("blob | c | get | large", "error: *memory limit*"),
            ("blob | c | put-early | kept | @26000000", "error: *"),
            ("blob | c | stream | large | 1 | 1000000", "@1000000"),
        ])
        .await;

    // Chunks and parts keep their order.
    let content = (0..5300).map(|index| format!("{index:05}").repeat(200)).collect::<Vec<_>>().concat();
    assert_eq!(guest.call(&format!("blob | c | put | large | {content}")).await, "ok");
    for boundary in [256 << 10, 5 << 20] {
        let (first, last) = (boundary - 1000, boundary + 1000);
        assert_eq!(
            guest.call(&format!("blob | c | get | large | {first} | {last}")).await,
            content[first..=last]
        );
    }
}
