//! The test fixture: a state directory, a small image, and a check that nothing is leaked.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use naru_linux_containers::{Cgroups, Container, ContainerSpec, Containers, RootFs, Settings};

pub struct World {
    pub containers: Containers,
    pub dir: PathBuf,
}

pub fn settings(dir: &Path) -> Settings {
    let mut settings = Settings::new(dir.join("state"));
    settings.monitor = vec![env!("CARGO_BIN_EXE_container-monitor").into()];
    settings.cgroup_parent = cgroup(dir);
    settings
}

/// The test's own cgroup, named after its directory.
fn cgroup(dir: &Path) -> PathBuf {
    Path::new("/")
        .join(format!("naru-{}", dir.file_name().unwrap().to_str().unwrap().trim_start_matches('.')))
}

impl World {
    pub async fn open() -> Self {
        Self::open_with(|_| ()).await
    }

    pub async fn open_with(change: impl FnOnce(&mut Settings)) -> Self {
        naru_test_needs::root();
        naru_test_needs::programs(&["runc", "busybox"]);
        let dir = tempfile::tempdir().unwrap().keep();
        make_image(&dir);
        let mut settings = settings(&dir);
        change(&mut settings);
        let containers = Containers::open(settings).await.unwrap();
        Self { containers, dir }
    }

    /// A container that runs a shell script.
    pub fn script(&self, id: &str, script: &str) -> ContainerSpec {
        script_in(&self.dir, id, script)
    }

    pub async fn run(&self, spec: ContainerSpec) -> Container {
        let container = self.containers.create(spec).await.unwrap();
        container.start().await.unwrap();
        container
    }

    /// The container's log, without timestamps.
    pub fn log(&self, id: &str) -> String {
        let text = fs::read_to_string(self.dir.join(format!("{id}.log"))).unwrap();
        text.lines().map(|line| line.split_once(' ').unwrap().1.to_owned() + "\n").collect()
    }

    /// Waits until the log has this text.
    pub async fn logged(&self, id: &str, text: &str) {
        eventually(&format!("{text:?} in the log of {id}"), || self.log(id).contains(text)).await;
    }

    /// Removes what the containers left, which must be only empty directories.
    pub async fn close(self) {
        let (containers, namespaces) = self.containers.adopt().await.unwrap();
        for container in containers {
            container.remove().await.unwrap();
        }
        for namespaces in namespaces {
            namespaces.remove().await.unwrap();
        }
        let dir = self.dir.to_str().unwrap();
        eventually("no process of a container", || processes_with(dir).is_empty()).await;
        assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(dir), "a mount is left");
        for subdir in ["containers", "namespaces"] {
            assert_eq!(fs::read_dir(self.dir.join("state").join(subdir)).unwrap().count(), 0, "{subdir}");
        }
        let cgroup = cgroup(&self.dir);
        for hierarchy in ["memory", "pids", "unified", "."] {
            let path = Path::new("/sys/fs/cgroup").join(hierarchy).join(cgroup.strip_prefix("/").unwrap());
            let dirs =
                fs::read_dir(path).into_iter().flatten().flatten().filter(|entry| entry.path().is_dir());
            assert_eq!(dirs.count(), 0, "a cgroup is left in {hierarchy}");
        }
        Cgroups::find().unwrap().cgroup(&cgroup).remove().unwrap();
        fs::remove_dir_all(&self.dir).unwrap();
    }
}

pub fn script_in(dir: &Path, id: &str, script: &str) -> ContainerSpec {
    let layers = vec![dir.join("base"), dir.join("top")];
    let mut spec = ContainerSpec::new(id, RootFs::Layers(layers));
    spec.args = ["sh", "-c", script].map(str::to_owned).into();
    spec.log = Some(dir.join(format!("{id}.log")));
    spec
}

/// Two layers: busybox, and users.
fn make_image(dir: &Path) {
    let bin = dir.join("base/bin");
    fs::create_dir_all(&bin).unwrap();
    fs::copy("/usr/bin/busybox", bin.join("busybox")).expect("busybox-static is installed");
    let applets = Command::new("/usr/bin/busybox").arg("--list").output().unwrap();
    for applet in String::from_utf8(applets.stdout).unwrap().lines().filter(|applet| *applet != "busybox") {
        symlink("busybox", bin.join(applet)).unwrap();
    }
    fs::create_dir_all(dir.join("top/etc")).unwrap();
    fs::write(dir.join("top/etc/passwd"), "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:/bin/sh\n").unwrap();
    fs::write(dir.join("top/etc/group"), "root:x:0:\nweb:x:34:\nlogs:x:50:web\n").unwrap();
}

/// The ids of processes whose command line has this text.
pub fn processes_with(text: &str) -> Vec<i32> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse::<i32>().ok());
    let has_text = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(text)
    };
    pids.filter(|pid| *pid != std::process::id() as i32 && has_text(pid)).collect()
}

pub async fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if is_so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("not within 30 s: {what}");
}
