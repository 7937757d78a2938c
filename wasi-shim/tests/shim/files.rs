//! Mounts, and limits for open files.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
};

use naru_wasi_shim::{HostDir, LogStream, Mount};
use rustix::fs::{CWD, FileType, Mode, RenameFlags, makedev, mknodat, renameat_with};

use crate::common::{Node, get, mount, within};

/// Creates a directory with the files `one` and `two`, which contain their names.
fn volume(node: &Node) -> PathBuf {
    let volume = node.dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    for name in ["one", "two"] {
        fs::write(volume.join(name), name).unwrap();
    }
    volume
}

fn alone(dir: &Path, file: &str, guest_path: &str) -> Mount {
    Mount { file: Some(file.into()), ..mount(dir, guest_path, true) }
}

#[tokio::test]
async fn a_mounted_directory_stays_the_same_when_its_path_is_replaced() {
    let node = Node::new();
    let volume = volume(&node);
    let dir = HostDir::open(fs::File::open(&volume).unwrap());
    let mounted = Mount { dir, file: None, guest_path: "/m".into(), read_only: false };
    let (container, _) = node
        .start(node.guest("service02").await, |spec| spec.components[0].program.mounts = vec![mounted])
        .await;
    assert_eq!(get(&container, "/read-file/m/one").await, (200, "one".into()));

    let outside = node.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "of the host").unwrap();
    fs::rename(&volume, node.dir.path().join("was")).unwrap();
    symlink(&outside, &volume).unwrap();
    assert_eq!(get(&container, "/read-file/m/one").await, (200, "one".into()));
    assert_eq!(get(&container, "/read-file/m/secret").await.0, 404);
    assert_eq!(get(&container, "/write-file/m/new").await.0, 200);
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
    assert!(node.dir.path().join("was/new").exists());
}

#[tokio::test]
async fn a_file_is_mounted_by_itself_also_inside_of_another_mount() {
    let node = Node::new();
    let volume = volume(&node);
    let data = node.dir.path().join("data");
    fs::create_dir(&data).unwrap();
    let mounts = vec![mount(&data, "/data", false), alone(&volume, "one", "/data/one")];

    let (container, log) = node
        .start(node.guest("command02").await, |spec| {
            spec.components[0].program.args =
                ["program", "/data/one", "/data/two"].map(str::to_owned).to_vec();
            spec.components[0].program.mounts = mounts.clone();
        })
        .await;
    assert_eq!(within(container.wait()).await.code, 0);
    let out = log.stream(LogStream::Stdout);
    assert!(out.contains("/data/one: one\n") && out.contains("cannot read /data/two: "), "{out}");
    assert!(data.join("new").exists(), "the other mount can be written to");

    let (service, _) = node
        .start(node.guest("service02").await, |spec| spec.components[0].program.mounts = mounts.clone())
        .await;
    assert_eq!(get(&service, "/write-file/data/one").await.0, 404);

    // With no mount around it, the guest has a handle to the file's mount.
    let mounts = vec![alone(&volume, "one", "/data/one")];
    let (service, _) = node
        .start(node.guest("service03").await, |spec| spec.components[0].program.mounts = mounts.clone())
        .await;
    assert_eq!(get(&service, "/mounted").await, (200, "3 one".into()));

    // WASI 0.1, with the mount as directory descriptor 3. Prints the file and exits with its size.
    let text = r#"(module
        (import "wasi_snapshot_preview1" "path_open"
            (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_filestat_get"
            (func $stat (param i32 i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) ".")
        (data (i32.const 8) "\00\02\00\00\03\00\00\00")
        (func (export "_start")
            (call $open (i32.const 3) (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 0) (i64.const 2) (i64.const 0)
                (i32.const 0) (i32.const 16))
            (if (then (unreachable)))
            (drop (call $read (i32.load (i32.const 16)) (i32.const 8) (i32.const 1) (i32.const 20)))
            (drop (call $write (i32.const 1) (i32.const 8) (i32.const 1) (i32.const 20)))
            (drop (call $stat (i32.const 3) (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 64)))
            (call $exit (i32.load (i32.const 96)))))"#;
    let (status, log) = node.run(text, |spec| spec.components[0].program.mounts = mounts).await;
    assert_eq!((status.code, log.as_str()), (3, "one"), "{}", status.message);
}

#[tokio::test]
async fn a_path_leads_out_of_a_mount_only_to_another_mount() {
    let node = Node::new();
    let (volume, data) = (volume(&node), node.dir.path().join("data"));
    fs::create_dir(&data).unwrap();
    fs::write(node.dir.path().join("secret"), "of the host").unwrap();
    let mounts = vec![mount(&volume, "/", true), mount(&data, "/data", false)];

    let (service, _) = node
        .start(node.guest("service02").await, |spec| spec.components[0].program.mounts = mounts.clone())
        .await;
    assert_eq!(get(&service, "/read-file/data/../one").await, (200, "one".into()));
    for refused in [
        "/read-file/data/../secret",
        "/read-file/data/../../secret",
        "/write-file/data/../one",
        "/remove-file/data/../one",
    ] {
        assert_eq!(get(&service, refused).await.0, 404, "{refused}");
    }
    assert_eq!(get(&service, "/write-file/tmp/../data/new").await.0, 200);
    assert!(data.join("new").exists());
    assert_eq!(get(&service, "/remove-file/tmp/../data/new").await.0, 200);

    let (service, _) =
        node.start(node.guest("service03").await, |spec| spec.components[0].program.mounts = mounts).await;
    assert_eq!(get(&service, "/open/..").await, (200, "Ok(())".into()));
}

/// A root directory, a volume at `/var/lib/x`, and the file `one` of another volume at `/f`. Returns the mounts, and the
/// directories of the two volumes.
fn nested_mounts(node: &Node) -> (Vec<Mount>, PathBuf, PathBuf) {
    let (files, root, data) = (volume(node), node.dir.path().join("root"), node.dir.path().join("data"));
    for dir in [root.join("var/lib/x"), root.join("tmp"), root.join("dev"), data.clone()] {
        fs::create_dir_all(dir).unwrap();
    }
    fs::write(root.join("f"), "").unwrap();
    for (link, target) in
        [("link", "var/lib"), ("absolute", "/var/lib/x"), ("log", "dev/stdout"), ("loop", "loop")]
    {
        symlink(target, root.join(link)).unwrap();
    }
    let file = Mount { read_only: false, ..alone(&files, "one", "/f") };
    (vec![mount(root, "/", false), file, mount(&data, "/var/lib/x", false)], data, files)
}

fn listing(dir: &Path) -> String {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names.join(" ")
}

/// Runs a module that makes these calls of WASI 0.1, and checks their error numbers. A call is an operation, a directory's
/// descriptor, and one or two paths. The descriptor `last` is the one that was opened last.
async fn check_calls(node: &Node, mounts: Vec<Mount>, rows: &[(&str, u8)]) {
    let (mut data, mut calls) = (Vec::new(), Vec::new());
    for (index, (row, _)) in rows.iter().enumerate() {
        let words: Vec<_> = row.split(' ').collect();
        let dir = match words[1] {
            "last" => "(i32.load (i32.const 16))".to_owned(),
            number => format!("(i32.const {number})"),
        };
        let [path, other] = [2, 3].map(|word| {
            let (text, address) = (words.get(word).copied().unwrap_or_default(), 1024 + 64 * data.len());
            data.push(format!(r#"(data (i32.const {address}) "{text}")"#));
            format!("(i32.const {address}) (i32.const {})", text.len())
        });
        let open = |flags: u8, rights: u8| {
            format!(
                "$open {dir} (i32.const 1) {path} (i32.const {flags}) (i64.const {rights}) (i64.const 0) (i32.const 0) \
                 (i32.const 16)"
            )
        };
        let call = match words[0] {
            "create" => open(1, 64),
            "truncate" => open(8, 64),
            "open-dir" => open(2, 2),
            "close" => format!("$close {dir}"),
            "stat" => format!("$stat {dir} (i32.const 1) {path} (i32.const 64)"),
            "rename" => format!("$rename {dir} {path} {dir} {other}"),
            "link" => format!("$link {dir} (i32.const 0) {path} {dir} {other}"),
            function => format!("${function} {dir} {path}"),
        };
        // Printed as one character.
        calls
            .push(format!("(i32.store8 (i32.const {}) (i32.add (i32.const 48) (call {call})))", 256 + index));
    }
    let (data, calls, count) = (data.concat(), calls.concat(), rows.len());
    let text = format!(
        r#"(module
        (import "wasi_snapshot_preview1" "path_open"
            (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_filestat_get" (func $stat (param i32 i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_rename" (func $rename (param i32 i32 i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_link" (func $link (param i32 i32 i32 i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_create_directory" (func $mkdir (param i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_remove_directory" (func $rmdir (param i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_unlink_file" (func $unlink (param i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (memory (export "memory") 1)
        {data}
        (func (export "_start")
            {calls}
            (i32.store (i32.const 0) (i32.const 256))
            (i32.store (i32.const 4) (i32.const {count}))
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))"#
    );
    let (status, log) = node.run(&text, |spec| spec.components[0].program.mounts = mounts).await;
    assert_eq!(status.code, 0, "{}", status.message);
    let results: Vec<_> =
        rows.iter().zip(log.bytes()).map(|((row, _), printed)| (*row, printed - 48)).collect();
    assert_eq!(results, rows);
}

#[tokio::test]
async fn every_path_to_a_volume_reaches_it() {
    const BADF: u8 = 8;
    const LOOP: u8 = 32;
    const PERM: u8 = 63;
    let node = Node::new();
    let (mounts, data, _) = nested_mounts(&node);
    let rows = [
        ("create 3 var//lib/x/a", 0),
        ("create 3 ./var/lib/./x/b", 0),
        ("create 3 tmp/../var/lib/x/c", 0),
        ("create 3 link/x/d", 0),
        ("create 3 absolute/e", 0),
        ("create 4 ../x/f", 0),
        ("mkdir 3 link/x/old/", 0),
        ("rename 3 link/x/old absolute/g", 0),
        ("link 3 link/x/a link/x/h", 0),
        ("unlink 3 link/x/a", 0),
        ("stat 3 link/x/h", 0),
        ("stat 4 ../../../f", 0),
        ("stat 3 loop", LOOP),
        ("open-dir 3 link", 0),
        ("mkdir last x/i", 0),
        ("mkdir last ../outside", PERM),
        ("close last", 0),
        ("mkdir last x/closed", BADF),
        ("open-dir 3 absolute", 0),
        ("mkdir last j", 0),
    ];
    check_calls(&node, mounts.clone(), &rows).await;
    let (service, _) =
        node.start(node.guest("service02").await, |spec| spec.components[0].program.mounts = mounts).await;
    assert_eq!(get(&service, "/write-file/link/x/k").await, (200, String::new()));
    assert_eq!(listing(&data), "b c d e f g h i j k");
    assert_eq!(listing(&node.dir.path().join("root/var/lib/x")), "");
}

#[tokio::test]
async fn mount_points_and_devices_are_not_replaced_by_ordinary_files() {
    const BUSY: u8 = 10;
    const NOTDIR: u8 = 54;
    const NOTSUP: u8 = 58;
    const PERM: u8 = 63;
    const XDEV: u8 = 75;
    let node = Node::new();
    let (mut mounts, _, files) = nested_mounts(&node);
    // Another file system.
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    mounts.extend([mount(memory.path(), "/memory", false), mount(&files, "/read-only", true)]);
    let rows = [
        ("create 3 f.tmp", 0),
        ("rename 3 f.tmp f", BUSY),
        ("rename 3 f f.old", BUSY),
        ("unlink 3 f", BUSY),
        ("unlink 3 tmp/../f", BUSY),
        ("create 3 f/inside", NOTDIR),
        ("truncate 3 f", 0),
        ("rmdir 3 link/x", BUSY),
        ("rmdir 4 .", BUSY),
        ("rename 3 var/lib/x moved", BUSY),
        ("rename 3 tmp var/lib/x", BUSY),
        ("rename 3 var moved", BUSY),
        ("rename 3 link moved", 0),
        ("rename 3 f.tmp memory/f", XDEV),
        ("link 3 f.tmp memory/f", XDEV),
        ("link 3 read-only/two two", PERM),
        ("rename 3 read-only/two two", PERM),
        ("unlink 3 read-only/two", PERM),
        ("mkdir 3 read-only/new", PERM),
        ("create 3 dev/null", NOTSUP),
        ("create 3 log", NOTSUP),
        ("create 3 tmp/null", 0),
    ];
    check_calls(&node, mounts.clone(), &rows).await;
    assert_eq!(fs::read_to_string(files.join("one")).unwrap(), "");
    let (service, _) =
        node.start(node.guest("service02").await, |spec| spec.components[0].program.mounts = mounts).await;
    for (path, status) in [("/remove-file/f", 404), ("/write-file/dev/stderr", 404), ("/write-file/f", 200)] {
        let (actual, text) = get(&service, path).await;
        assert_eq!(actual, status, "{path}: {text}");
    }
    assert_eq!(fs::read_to_string(files.join("one")).unwrap(), "written");
    assert_eq!(listing(&node.dir.path().join("root/dev")), "");
}

#[tokio::test]
async fn a_container_has_a_limit_of_open_files_and_its_log_says_so() {
    let node = Node::new();
    let mounts = vec![mount(volume(&node), "/data", false)];
    for name in ["service02", "service03"] {
        let (service, log) = node
            .start(node.guest(name).await, |spec| spec.components[0].program.mounts = mounts.clone())
            .await;
        // The files of an instance are closed when it exits.
        for _ in 0..2 {
            let (status, response) = get(&service, "/files").await;
            let (open, error) = response.split_once(' ').unwrap();
            let open: u32 = open.parse().unwrap();
            assert!(
                status == 200 && (1000..=1024).contains(&open) && error.to_lowercase().contains("quota"),
                "{name}: {response}"
            );
        }
        let logged = log.text();
        assert_eq!(logged.matches("as many files and sockets open as it may").count(), 1, "{logged}");
    }
    let text = r#"(module
        (import "wasi_snapshot_preview1" "path_open"
            (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) "one")
        (func (export "_start") (local $error i32)
            (loop $more
                (local.set $error (call $open (i32.const 3) (i32.const 0) (i32.const 0) (i32.const 3) (i32.const 0)
                    (i64.const 2) (i64.const 0) (i32.const 0) (i32.const 16)))
                (br_if $more (i32.eqz (local.get $error))))
            (call $exit (local.get $error))))"#;
    const MFILE: i32 = 33;
    let (status, _) = node.run(text, |spec| spec.components[0].program.mounts = mounts).await;
    assert_eq!(status.code, MFILE, "{}", status.message);
}

#[tokio::test]
async fn unfinished_directory_reads_block_no_threads() {
    let node = Node::new();
    let mounts = vec![mount(volume(&node), "/data", false)];
    let (service, _) =
        node.start(node.guest("service03").await, |spec| spec.components[0].program.mounts = mounts).await;
    let all = "[\"one\", \"two\"] Ok(())";
    assert_eq!(get(&service, "/list").await, (200, all.into()));
    assert_eq!(get(&service, "/listings").await, (200, all.into()));
}

#[test]
fn every_file_operation_blocks_on_the_threads_of_its_namespace() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.unwrap().block_on(async {
        let node = Node::new();
        let mounts = vec![mount(volume(&node), "/data", false)];
        let guest_threads = node.engine.guest_threads();
        let mut services = Vec::new();
        for name in ["service02", "service03"] {
            let module = node.guest(name).await;
            services
                .push(node.start(module, |spec| spec.components[0].program.mounts = mounts.clone()).await.0);
        }
        let command = node.wat(&OPENS_ANOTHER.replace("NAME", "fifo")).await;
        mknodat(CWD, node.dir.path().join("volume/fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();

        // Occupies all blocking threads that namespaces share, of which tokio has 512 by default.
        let release = tokio_util::sync::CancellationToken::new();
        let _released = release.clone().drop_guard();
        let occupy = |runtime: &tokio::runtime::Handle| {
            let (release, own) = (release.clone(), runtime.clone());
            drop(runtime.spawn_blocking(move || own.block_on(release.cancelled())));
        };
        (0..512).for_each(|_| occupy(guest_threads));
        let (command, _) = node.start(command, |spec| spec.components[0].program.mounts = mounts).await;
        occupy(&tokio::runtime::Handle::current());

        assert_eq!(within(command.wait()).await.code, 58);
        for service in &services {
            assert_eq!(get(service, "/file-calls").await, (200, "Ok(\"one two three\")".into()));
        }
    });
}

#[tokio::test]
async fn a_stream_does_not_write_to_a_file_that_is_open_for_reading() {
    let node = Node::new();
    let (volume, module) = (volume(&node), node.guest("service03").await);
    for (read_only, error) in [(true, "NotPermitted"), (false, "BadDescriptor")] {
        let mounts = vec![mount(&volume, "/data", read_only)];
        let (service, _) =
            node.start(module.clone(), |spec| spec.components[0].program.mounts = mounts).await;
        let (_, result) = get(&service, "/write/one").await;
        assert!(result.contains(error), "{result}");
    }
    assert_eq!(fs::read_to_string(volume.join("one")).unwrap(), "one");
}

/// Opens `/data/one`, changes the timestamps of `/data/NAME`, opens that file, and exits with the resulting error code.
/// `NAME` has four letters.
const OPENS_ANOTHER: &str = r#"(module
    (import "wasi_snapshot_preview1" "path_open"
        (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "path_filestat_set_times"
        (func $touch (param i32 i32 i32 i32 i64 i64 i32) (result i32)))
    (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
    (memory (export "memory") 1)
    (data (i32.const 0) "NAMEone")
    (func $open-at (param i32 i32) (result i32)
        (call $open (i32.const 3) (i32.const 0) (local.get 0) (local.get 1) (i32.const 0) (i64.const 2) (i64.const 0)
            (i32.const 0) (i32.const 16)))
    (func $touch-at (param i32 i32) (result i32)
        (call $touch (i32.const 3) (i32.const 1) (local.get 0) (local.get 1) (i64.const 0) (i64.const 0) (i32.const 5)))
    (func (export "_start")
        (if (call $open-at (i32.const 4) (i32.const 3)) (then (unreachable)))
        (if (i32.ne (i32.load (i32.const 16)) (i32.const 4)) (then (unreachable)))
        (if (call $touch-at (i32.const 4) (i32.const 3)) (then (unreachable)))
        (if (i32.ne (call $touch-at (i32.const 0) (i32.const 4)) (i32.const 58)) (then (unreachable)))
        (call $exit (call $open-at (i32.const 0) (i32.const 4)))))"#;

#[tokio::test]
async fn guests_open_no_fifos_and_devices() {
    naru_test_needs::system_tier("root for devices");
    let node = Node::new();
    let volume = volume(&node);
    let make = |name: &str, kind, device| mknodat(CWD, volume.join(name), kind, Mode::RUSR, device);
    make("pipe", FileType::Fifo, 0).unwrap();
    make("sock", FileType::Socket, 0).unwrap();
    let mut names = vec!["pipe", "sock"];
    if rustix::process::geteuid().is_root() {
        make("null", FileType::CharacterDevice, makedev(1, 3)).unwrap();
        make("loop", FileType::BlockDevice, makedev(7, 0)).unwrap();
        fs::hard_link(volume.join("null"), volume.join("hard")).unwrap();
        names.extend(["null", "loop", "hard"]);
    } else {
        naru_test_needs::skip_checks("root");
    }
    let mounts = vec![mount(&volume, "/data", false)];
    let (service02, _) = node
        .start(node.guest("service02").await, |spec| spec.components[0].program.mounts = mounts.clone())
        .await;
    let (service03, _) = node
        .start(node.guest("service03").await, |spec| spec.components[0].program.mounts = mounts.clone())
        .await;
    const NOTSUP: i32 = 58;
    for name in names {
        let text = OPENS_ANOTHER.replace("NAME", name);
        let (status, _) = node.run(&text, |spec| spec.components[0].program.mounts = mounts.clone()).await;
        assert_eq!(status.code, NOTSUP, "{name}: {}", status.message);
        for task in ["read", "write", "touch"] {
            assert_eq!(get(&service02, &format!("/{task}-file/data/{name}")).await.0, 404, "{task} {name}");
        }
        for task in ["open", "touch"] {
            let (_, response) = get(&service03, &format!("/{task}/{name}")).await;
            let is_refused = response.starts_with("Err(") && response.to_lowercase().contains("unsupported");
            assert!(is_refused, "{task} {name}: {response}");
        }
    }
    assert_eq!(get(&service02, "/touch-file/data/one").await.0, 200);
    assert_eq!(get(&service02, "/read-file/data/one").await, (200, "one".into()));
    for task in ["open", "touch"] {
        assert_eq!(get(&service03, &format!("/{task}/one")).await, (200, "Ok(())".into()));
    }
}

#[tokio::test]
async fn a_file_that_becomes_a_fifo_while_it_is_opened_blocks_nothing() {
    let node = Node::new();
    let volume = volume(&node);
    mknodat(CWD, volume.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let mounts = vec![mount(&volume, "/data", false)];
    let is_over = Arc::new(AtomicBool::new(false));
    let swapping = thread::spawn({
        let is_over = is_over.clone();
        move || {
            while !is_over.load(Relaxed) {
                let (one, other) = (volume.join("one"), volume.join("pipe"));
                renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).unwrap();
            }
        }
    });
    let text = r#"(module
        (import "wasi_snapshot_preview1" "path_open"
            (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) "one")
        (func (export "_start") (local $round i32)
            (loop $more
                (if (i32.eqz (call $open (i32.const 3) (i32.const 0) (i32.const 0) (i32.const 3) (i32.const 0)
                        (i64.const 2) (i64.const 0) (i32.const 0) (i32.const 16)))
                    (then (drop (call $close (i32.load (i32.const 16))))))
                (local.set $round (i32.add (local.get $round) (i32.const 1)))
                (br_if $more (i32.lt_u (local.get $round) (i32.const 1000))))))"#;
    let (status, _) = node.run(text, |spec| spec.components[0].program.mounts = mounts.clone()).await;
    assert_eq!(status.code, 0, "{}", status.message);
    let (service, _) = node
        .start(node.guest("service02").await, |spec| spec.components[0].program.mounts = mounts.clone())
        .await;
    for _ in 0..200 {
        get(&service, "/read-file/data/one").await;
    }
    is_over.store(true, Relaxed);
    swapping.join().unwrap();
}

#[tokio::test]
async fn files_are_created_also_through_links() {
    let node = Node::new();
    let volume = volume(&node);
    fs::create_dir(volume.join("inner")).unwrap();
    symlink("inner/new", volume.join("link")).unwrap();
    symlink("../../outside", volume.join("inner/out")).unwrap();
    let mounts = vec![mount(&volume, "/data", false)];
    let (service, _) =
        node.start(node.guest("service02").await, |spec| spec.components[0].program.mounts = mounts).await;
    let status = async |path: &str| get(&service, &format!("/write-file/data/{path}")).await.0;
    assert_eq!((status("link").await, status("one").await, status("inner/out").await), (200, 200, 404));
    assert_eq!(fs::read_to_string(volume.join("inner/new")).unwrap(), "written");
    assert_eq!(fs::read_to_string(volume.join("one")).unwrap(), "written");
    assert!(!node.dir.path().join("outside").exists());
}
