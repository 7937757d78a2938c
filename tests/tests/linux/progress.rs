//! `naru image push` and `save` with a slow or full destination.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Read as _},
    process::{Child, ChildStdout, Command, Stdio},
};

use naru_tests::{
    DEADLINE, Namespace,
    linux::{SlowRegistry, SmallDisk, image, run},
    naru_binary,
};

/// `naru` on a terminal.
struct Terminal {
    process: Child,
    screen: BufReader<ChildStdout>,
}

impl Terminal {
    fn start(namespace: &Namespace, args: &str) -> Self {
        let line = format!("{} {args}", naru_binary().display());
        let mut command = Command::new("timeout");
        command.args([&DEADLINE.as_secs().to_string(), "script", "-qec", &line, "/dev/null"]);
        command.env("KUBECONFIG", namespace.kubeconfig()).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("script is installed");
        Self { screen: BufReader::new(process.stdout.take().expect("it is piped")), process }
    }

    /// Waits for a line `WHAT: 1.5 MB of 30.0 MB` with more than `least` MB done. Returns both numbers.
    fn progress(&mut self, what: &str, least: f64) -> (f64, f64) {
        let numbers = |line: &str| {
            let sizes = line.strip_prefix(&format!("\x1b[K{what}: "))?.strip_suffix(" MB")?;
            let (done, total) = sizes.split_once(" MB of ")?;
            Some((done.parse().ok()?, total.parse().ok()?))
        };
        let mut seen = Vec::new();
        for line in (&mut self.screen).split(b'\r').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            match numbers(&line) {
                Some((done, total)) if done > least => return (done, total),
                _ => seen.push(line),
            }
        }
        panic!("no progress of {what}: {seen:#?}")
    }

    /// The last line of a command that must succeed.
    fn end(mut self) -> String {
        let rest = std::io::read_to_string(self.screen).expect("text");
        assert!(self.process.wait().expect("it ends").success(), "{rest}");
        rest.rsplit("\x1b[K").next().unwrap_or_default().trim().to_owned()
    }
}

#[tokio::test]
async fn push_and_save_show_their_progress_and_a_failed_save_loses_nothing() {
    let namespace = Namespace::create_with_linux();
    let path = |name: &str| namespace.temp_dir().join(name).display().to_string();
    // Larger than the buffers of a socket.
    namespace.build(
        "large",
        &format!("FROM {}\nRUN head -c 20000000 /dev/urandom > /a", image("busybox")),
        &[],
    );
    namespace.buildah(&["push", "--quiet", "large", &format!("oci:{}", path("layout"))]);
    namespace.import(path("layout").as_ref(), "large:v1");

    let (registry, name) = (SlowRegistry::start(500_000), format!("{}/large:v1", SlowRegistry::ADDRESS));
    let mut push = Terminal::start(&namespace, &format!("image push large:v1 {name}"));
    let (earlier, _) = push.progress(&format!("pushing {name}"), 0.0);
    let (later, total) = push.progress(&format!("pushing {name}"), earlier);
    assert!(later < total && (20.0..23.0).contains(&total), "{later} of {total}");
    registry.remove_limit();
    assert!(push.end().starts_with(&format!("pushed large:v1 to {name} (sha256:")));
    run("skopeo", &["inspect", "--tls-verify=false", &format!("docker://{}", image("large"))]);

    // A pipe takes as much as the test reads.
    let pipe = path("pipe");
    run("mkfifo", &[&pipe]);
    let mut save = Terminal::start(&namespace, &format!("image save large:v1 {pipe}"));
    let (mut reader, mut archive) = (File::open(&pipe).expect("a pipe"), Vec::new());
    for read in [3.0, 6.0] {
        (&mut reader).take(3_000_000).read_to_end(&mut archive).expect("a part");
        let (done, total) = save.progress(&format!("writing {pipe}"), read - 0.1);
        assert!(done < read + 1.5 && (20.0..23.0).contains(&total), "{done} of {total}");
    }
    reader.read_to_end(&mut archive).expect("the rest");
    assert_eq!(save.end(), format!("saved large:v1 as {pipe}"));
    run("install", &["-m", "0666", "-o", "7", "/dev/null", &path("saved.tar")]);
    namespace.naru(&["image", "save", "large:v1", &path("saved.tar")]).ok();
    assert_eq!(run("stat", &["-c", "%u %a", &path("saved.tar")]), "7 666\n");
    assert!(archive == fs::read(path("saved.tar")).expect("an archive"));
    let script = format!(
        "KUBECONFIG={} {} image save large:v1 $0 > $1",
        namespace.kubeconfig().display(),
        naru_binary().display()
    );
    for stdout in ["-", "/dev/stdout", "/dev/fd/1"] {
        run("sh", &["-c", &script, stdout, &path("output.tar")]);
        assert!(archive == fs::read(path("output.tar")).expect("an archive"));
    }

    let small = path("small");
    fs::create_dir(&small).expect("a directory");
    let _disk = SmallDisk::mount(small.as_ref(), "size=5m");
    fs::write(path("small/earlier.tar"), "earlier").expect("a file");
    run("mknod", &[&path("small/full"), "c", "1", "7"]);
    for file in ["small/new.tar", "small/earlier.tar", "small/full"].map(path) {
        let error = namespace.naru(&["image", "save", "large:v1", &file]).refused();
        assert!(error.contains(&file) && error.contains("No space left on device"), "{error}");
    }
    assert_eq!(run("ls", &["-A", &small]), "earlier.tar\nfull\n");
    assert_eq!(fs::read_to_string(path("small/earlier.tar")).expect("a file"), "earlier");

    assert!(namespace.naru(&["image", "rm", "missing", "large:v1"]).refused().contains("missing"));
    assert!(!namespace.naru(&["image", "ls"]).ok().contains("large"));
}
