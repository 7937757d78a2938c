use std::{
    alloc::{GlobalAlloc, Layout, System},
    fs,
    os::unix::fs::symlink,
};

use tempfile::TempDir;

use super::*;

const PAGE: (&str, &str) = ("index.html", "Hello");
const SPIN: &str = "spin_manifest_version = 2\napplication.name = 'a'\n[[trigger.http]]\nroute = '/'\ncomponent = 'a'\n[component.a]";

/// The project is in `shop`, and the operator's files are beside it.
fn project(files: &[(&str, &str)]) -> TempDir {
    let parent = tempfile::tempdir().unwrap();
    let own = [("../private/index.html", "hunter2"), ("../private/1.sql", "hunter2")];
    fs::create_dir(parent.path().join("shop")).unwrap();
    for (name, text) in files.iter().chain(&own) {
        let path = parent.path().join("shop").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.replace("PARENT", parent.path().to_str().unwrap())).unwrap();
    }
    parent
}

async fn open(parent: &TempDir) -> Result<Source, String> {
    let dir = parent.path().join("shop");
    Source::open_untrusted(dir.to_str().unwrap(), None, None).await.map_err(|error| format!("{error:#}"))
}

#[tokio::test]
async fn a_site_is_packed_and_its_directory_stays_as_it_is() {
    let parent = project(&[PAGE]);
    symlink("index.html", parent.path().join("shop/home.html")).unwrap();
    let source = open(&parent).await.unwrap();
    assert!(source.plan().is_none() && source.project_name().as_deref() == Some("shop"));
    assert_eq!(fs::read_dir(parent.path().join("shop")).unwrap().count(), 2);

    symlink("../private/index.html", parent.path().join("shop/key.html")).unwrap();
    assert!(open(&parent).await.err().unwrap().contains("key.html is neither a file nor a link"));
}

#[tokio::test]
async fn nothing_is_read_through_a_linked_source_or_beside_a_file() {
    let parent = project(&[("app.wasm", ""), ("../12345/index.html", "Hello")]);
    symlink("private", parent.path().join("link")).unwrap();
    symlink("../private/1.sql", parent.path().join("shop/naru.toml")).unwrap();
    let open = async |path: &str, name| {
        let opened = Source::open_untrusted(parent.path().join(path).to_str().unwrap(), None, name).await;
        opened.map(drop).map_err(|error| format!("{error:#}"))
    };
    for (path, expected) in [
        ("link", "it is a link"),
        ("link/", "it is a link"),
        ("shop/app.wasm", "naru.toml may have settings"),
        ("12345", "cannot be an application's name"),
    ] {
        let error = open(path, None).await.unwrap_err();
        assert!(error.contains(expected), "{path}: {error}");
    }
    open("12345", Some("site")).await.unwrap();
}

#[test]
fn a_link_leads_to_the_same_file_in_the_copy() {
    let parent = project(&[("a/b/file", ""), ("private/1.sql", "own")]);
    let [dir, copied] = ["shop", "copy"].map(|name| parent.path().canonicalize().unwrap().join(name));
    symlink("a/b", dir.join(".git")).unwrap();
    symlink(".git/../../private/1.sql", dir.join("link")).unwrap();
    copy::project(&dir, &copied).unwrap();
    assert_eq!(fs::read_to_string(copied.join("link")).unwrap(), "own");
}

#[tokio::test]
async fn commands_and_the_operators_settings_are_refused() {
    let built = format!("{SPIN}\nsource = 'a.wasm'\nbuild.command = 'touch PARENT/ran'");
    let remote = format!("{SPIN}\nsource = {{ url = 'http://127.0.0.1:1/a.wasm', digest = 'sha256:00' }}");
    let cases: &[(&[(&str, &str)], &str)] = &[
        (&[("naru.toml", "build.command = 'touch PARENT/ran'")], "would run `touch "),
        (&[("spin.toml", &built)], "would run `touch "),
        (
            &[PAGE, ("package.json", r#"{"scripts": {"build": "touch PARENT/ran"}}"#)],
            "would run `npm run build`",
        ),
        (
            &[("wrangler.toml", "main = 'a.js'\nbuild.command = 'touch PARENT/ran'"), ("a.js", "")],
            "would run `touch ",
        ),
        (&[("spin.toml", &remote)], "from a URL or a registry"),
        (&[("naru.toml", "members = ['a']")], "it has members"),
        (&[("Dockerfile", "FROM scratch\nRUN true")], "would run `docker build`"),
        (&[("Dockerfile", "FROM scratch")], "`naru build -o FILE.naru`"),
        (&[("app.py", "app = Flask()")], "`naru build -o FILE.naru`"),
        (&[("naru.toml", "image = 'registry.example.com/private:1'")], "names an image"),
        (
            &[PAGE, ("naru.toml", "pod-template-patch.spec.serviceAccountName = 'root'")],
            "`pod-template-patch`",
        ),
        (&[PAGE, ("naru.toml", "[environments.qa]\ntls-secret = 'theirs'")], "`tls-secret`"),
    ];
    for (files, expected) in cases {
        let parent = project(files);
        let error = open(&parent).await.err().unwrap_or_else(|| panic!("{files:?} is packed"));
        assert!(error.contains(expected) && !error.contains("hunter2"), "{files:?}: {error}");
        assert!(!parent.path().join("ran").exists());
    }
}

#[tokio::test]
async fn a_path_outside_the_project_is_refused_like_one_that_does_not_exist() {
    let spin = format!("{SPIN}\nsource = 'PARENT/private/1.sql'");
    let cases: &[&[(&str, &str)]] = &[
        &[("naru.toml", "assets = 'PARENT/private'")],
        &[("naru.toml", "assets = '../../../../../../../..PARENT/private'")],
        &[("spin.toml", &spin)],
        &[PAGE, ("naru.toml", "migrations = 'PARENT/private/1.sql'")],
    ];
    for files in cases {
        let parent = project(files);
        let error = open(&parent).await.err().unwrap_or_else(|| panic!("{files:?} is packed"));
        assert!(error.contains("private") && !error.contains("hunter2"), "{files:?}: {error}");
        fs::remove_dir_all(parent.path().join("private")).unwrap();
        assert_eq!(open(&parent).await.err(), Some(error));
    }
}

#[tokio::test]
async fn a_confined_thread_cannot_tell_which_other_files_exist() {
    let parent = project(&[PAGE, ("sub/file", "")]);
    let dir = parent.path().join("shop");
    let paths = ["index.html", "sub/../index.html", "..", "index.html/x", "new"]
        .into_iter()
        .chain(["../private", "../private/1.sql/x", "../private/../shop/index.html", "/etc"])
        .map(|path| dir.join(path));
    let paths: Vec<_> = paths.collect();
    let errors = Confinement::to(&dir)
        .run(async move || {
            Ok(paths.iter().map(|path| path.metadata().err()?.raw_os_error()).collect::<Vec<_>>())
        })
        .await;
    let missing = Some(libc::ENOENT);
    assert_eq!(
        errors.unwrap(),
        [None, None, None, Some(libc::ENOTDIR), missing, missing, missing, missing, missing]
    );
}

#[tokio::test]
async fn a_confined_thread_has_no_other_file_no_program_and_no_socket() {
    let parent = project(&[PAGE]);
    let dir = parent.path().join("shop");
    let confinement = Confinement::to(&dir);
    let allowed = confinement.run(async move || {
        let read = async |name: &str| tokio::fs::read(dir.join(name)).await.is_ok();
        Ok([
            read("index.html").await,
            read("../private/1.sql").await,
            std::process::Command::new("/bin/true").status().is_ok(),
            std::net::UdpSocket::bind("127.0.0.1:0").is_ok(),
        ])
    });
    assert_eq!(allowed.await.unwrap(), [true, false, false, false]);
    assert!(fs::read(parent.path().join("private/1.sql")).is_ok());
}

/// Stands for the lock that the C library holds in `free`.
#[allow(clippy::disallowed_types, reason = "parking_lot allocates while it waits")]
static HEAP: std::sync::RwLock<()> = std::sync::RwLock::new(());

struct LockedHeap;

#[global_allocator]
static ALLOCATOR: LockedHeap = LockedHeap;

#[allow(unsafe_code, reason = "an allocator")]
// SAFETY: it passes each call on.
unsafe impl GlobalAlloc for LockedHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        drop(HEAP.read());
        // SAFETY: the caller's promise.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        drop(HEAP.read());
        // SAFETY: the caller's promise.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[tokio::test]
async fn a_lookup_is_answered_while_its_caller_has_locked_the_heap() {
    let parent = project(&[PAGE, ("sub/file", "")]);
    let dir = parent.path().join("shop");
    let confinement = Confinement::to(&dir);
    let found = confinement.run(async move || {
        let dir = fs::File::open(dir)?;
        let paths =
            [c"index.html", c"sub/../index.html", c"../private/none", c"/proc/sys/vm/overcommit_memory"];
        let _locked = HEAP.write();
        Ok(paths.map(|path| rustix::fs::statat(&dir, path, rustix::fs::AtFlags::empty()).is_ok()))
    });
    assert_eq!(found.await.unwrap(), [true, true, false, false]);
}
