//! Stock kubectl, run as a user would run it.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::{eventually, reader, set_up};

/// kubectl of one version, pointed at one cluster.
#[derive(Debug, Clone)]
pub struct Kubectl {
    binary: PathBuf,
    kubeconfig: PathBuf,
    home: PathBuf,
}

/// The result of a command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    pub command: String,
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// The standard output of a command that must have succeeded.
    #[track_caller]
    pub fn ok(self) -> String {
        let Self { command, code, stdout, stderr } = self;
        assert_eq!(code, 0, "the command failed: {command}\nstdout: {stdout}\nstderr: {stderr}");
        stdout
    }

    /// The standard error of a command that must have failed.
    #[track_caller]
    pub fn refused(self) -> String {
        let Self { command, code, stdout, stderr } = self;
        assert_ne!(code, 0, "the command succeeded, though it must not: {command}\nstdout: {stdout}");
        stderr
    }
}

pub(crate) fn tools_dir() -> PathBuf {
    std::env::var_os("NARU_TOOLS").map_or_else(
        || PathBuf::from(std::env::var_os("HOME").expect("HOME is set")).join(".cache/naru/tools"),
        PathBuf::from,
    )
}

/// Skips the test unless `make clients` could install these tools on this host.
pub fn needs_tools(names: &[&str]) {
    for name in names {
        naru_test_needs::file(tools_dir().join(name));
    }
}

/// A program that `make tools` or `make clients` has installed.
pub fn tool(name: &str) -> PathBuf {
    let path = tools_dir().join(name);
    assert!(path.exists(), "{} is missing: run `make tools clients`", path.display());
    path
}

impl Kubectl {
    /// The versions that the tests use.
    pub const VERSIONS: [&str; 2] = ["1.33", "1.34"];

    /// `version` is one of [`Self::VERSIONS`].
    pub fn new(version: &str, kubeconfig: &Path, home: &Path) -> Self {
        let binary = tool(&format!("kubectl-{version}"));
        Self { binary, kubeconfig: kubeconfig.into(), home: home.into() }
    }

    /// The namespace of commands that name none.
    pub fn namespace(&self) -> String {
        let config = kube::config::Kubeconfig::read_from(&self.kubeconfig).expect("a kubeconfig");
        let current =
            config.contexts.into_iter().find(|named| Some(&named.name) == config.current_context.as_ref());
        current.and_then(|named| named.context?.namespace).unwrap_or_else(|| "default".into())
    }

    /// The command, for tests that need the process itself (`-w`, `-f`).
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(args)
            .env("KUBECONFIG", &self.kubeconfig)
            .env("HOME", &self.home)
            // Saves a quarter of the CPU time of a short command.
            .envs([("GOGC", "off"), ("GOMEMLIMIT", "256MiB"), ("GOMAXPROCS", "1")])
            .env_remove("KUBE_EDITOR");
        command
    }

    pub fn run(&self, args: &[&str]) -> CommandOutput {
        finish(&mut self.command(args))
    }

    /// Runs with `input` on standard input: `kubectl.run_with(&["apply", "-f", "-"], yaml)`.
    pub fn run_with(&self, args: &[&str], input: &str) -> CommandOutput {
        let mut command = self.command(args);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("kubectl starts");
        // kubectl may refuse before it has read everything.
        let _ = child.stdin.take().expect("stdin is piped").write_all(input.as_bytes());
        command_output(&command, &child.wait_with_output().expect("kubectl exits"))
    }

    /// Applies `yaml`, which must succeed. New objects are created through the API client, without starting kubectl.
    pub fn apply(&self, yaml: &str) {
        if let Some(rest) = set_up::create_new(&self.kubeconfig, yaml) {
            self.run_apply(&rest);
        }
    }

    /// Runs `kubectl apply` on `yaml`, which must succeed. Returns what it prints.
    pub fn run_apply(&self, yaml: &str) -> String {
        self.run_with(&["apply", "-f", "-"], yaml).ok()
    }

    /// Waits until the CustomResourceDefinition of this name is served.
    pub fn established(&self, name: &str) {
        self.run(&["wait", "--for=condition=Established", &format!("crd/{name}"), "--timeout=60s"]).ok();
    }

    /// A field of a pod: `pod_field("web", ".status.podIP")`.
    pub fn pod_field(&self, pod: &str, path: &str) -> String {
        self.field(&format!("pod/{pod}"), path)
    }

    /// A field of an object that must exist: `field("service/web", ".spec.clusterIP")`.
    #[track_caller]
    pub fn field(&self, object: &str, path: &str) -> String {
        self.try_field(object, path).expect("the object can be read")
    }

    /// A field of an object. Common kinds are read through the API client, without starting kubectl.
    pub fn try_field(&self, object: &str, path: &str) -> Result<String, String> {
        if let Some(url) = reader::url_of(&self.namespace(), object)
            && let Some(text) = reader::select(&reader::get(&self.kubeconfig, &url)?, path)
        {
            return Ok(text);
        }
        let output = self.run(&["get", object, "-o", &format!("jsonpath={{{path}}}")]);
        if output.code == 0 { Ok(output.stdout) } else { Err(output.stderr) }
    }

    /// Waits until an object exists and its field is `expected`. A controller may not have created the object yet.
    pub async fn eventually_is(&self, object: &str, path: &str, expected: &str) {
        eventually(&format!("{path} of {object} is {expected}"), async || {
            let value = self.try_field(object, path)?;
            if value == expected { Ok(()) } else { Err(value) }
        })
        .await;
    }

    /// [`Self::eventually_is`] for a pod.
    pub async fn eventually_field(&self, pod: &str, path: &str, expected: &str) {
        self.eventually_is(&format!("pod/{pod}"), path, expected).await;
    }

    /// The events of a pod, a line each: `REASON: MESSAGE`.
    pub fn events(&self, pod: &str) -> String {
        let namespace = self.namespace();
        let url = format!("/api/v1/namespaces/{namespace}/events?fieldSelector=involvedObject.name%3D{pod}");
        let list = reader::get(&self.kubeconfig, &url).expect("events can be listed");
        let line = |event: &serde_json::Value| {
            ["reason", "message"].map(|key| event[key].as_str().unwrap_or_default()).join(": ") + "\n"
        };
        list["items"].as_array().into_iter().flatten().map(line).collect()
    }

    /// Waits until an event of the pod says `text`.
    pub async fn eventually_event(&self, pod: &str, text: &str) {
        eventually(&format!("an event of {pod} says {text:?}"), async || {
            let events = self.events(pod);
            if events.contains(text) { Ok(()) } else { Err(events) }
        })
        .await;
    }
}

/// Runs a command without input, until it has exited and closed its output.
pub fn finish(command: &mut Command) -> CommandOutput {
    let output = command.stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    command_output(command, &output)
}

fn command_output(command: &Command, output: &std::process::Output) -> CommandOutput {
    CommandOutput {
        command: format!("{command:?}"),
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
