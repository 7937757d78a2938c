//! Calls plugins: each is a program, with the operation in its environment and its configuration as input.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::Duration,
};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::{io::AsyncWriteExt as _, process::Command};

use crate::{
    Attachment, CniError, NetworkConfig,
    config::{Version, plugin_name},
};

/// The name of a pod's interface, which Kubernetes' tools expect.
const INTERFACE: &str = "eth0";
/// The timeout of a plugin call. Some plugins wait for an IPAM server.
const LIMIT: Duration = Duration::from_mins(1);

/// The network plugins of this host.
#[derive(Debug, Clone)]
pub struct Plugins {
    config_dir: PathBuf,
    program_dirs: Vec<PathBuf>,
}

/// The arguments that all plugins of a network get.
struct Call<'a> {
    operation: &'static str,
    network: &'a NetworkConfig,
    variables: Vec<(&'static str, OsString)>,
    capabilities: Map<String, Value>,
    /// Further keys for the configuration of each plugin.
    keys: Map<String, Value>,
}

impl<'a> Call<'a> {
    fn new(operation: &'static str, network: &'a NetworkConfig) -> Self {
        Self { operation, network, variables: Vec::new(), capabilities: Map::new(), keys: Map::new() }
    }

    /// A call about one attachment. `namespace` is `None` if it no longer exists.
    fn about(operation: &'static str, attachment: &'a Attachment, namespace: Option<&Path>) -> Self {
        let mut call = Self::new(operation, &attachment.network);
        call.variables = vec![
            ("CNI_CONTAINERID", attachment.container_id.clone().into()),
            ("CNI_NETNS", namespace.map(Into::into).unwrap_or_default()),
            ("CNI_IFNAME", INTERFACE.into()),
            ("CNI_ARGS", attachment.arguments.clone().into()),
        ];
        call.capabilities.clone_from(&attachment.capabilities);
        call.follow(attachment.result.clone());
        call
    }

    /// Passes the previous result to the next plugin.
    fn follow(&mut self, result: Option<Value>) {
        if let Some(result) = result {
            self.keys.insert("prevResult".to_owned(), result);
        }
    }
}

impl Plugins {
    pub fn new(config_dir: PathBuf, program_dirs: Vec<PathBuf>) -> Self {
        Self { config_dir, program_dirs }
    }

    /// The directory with the configuration.
    pub fn config_dir(&self) -> &Path {
        &self.config_dir
    }

    /// The directories with the plugins, in search order.
    pub fn program_dirs(&self) -> &[PathBuf] {
        &self.program_dirs
    }

    /// The network configuration for new pods, if there is one.
    ///
    /// # Errors
    /// A configuration exists but cannot be used.
    pub fn network(&self) -> Result<Option<NetworkConfig>, CniError> {
        NetworkConfig::find(&self.config_dir)
    }

    /// Connects the pod in `namespace`. After an error, [`Self::remove`] undoes the partial work.
    pub async fn add(&self, attachment: &mut Attachment, namespace: &Path) -> Result<(), CniError> {
        let mut call = Call::about("ADD", attachment, Some(namespace));
        let mut last = None;
        for plugin in &call.network.plugins {
            let response = self.call(&call, plugin).await?;
            let result: Value = serde_json::from_slice(&response)
                .map_err(|error| failed(plugin, format!("its response is no JSON: {error}")))?;
            call.follow(Some(result.clone()));
            last = Some(result);
        }
        attachment.result = last;
        Ok(())
    }

    /// Disconnects a pod. Idempotent.
    ///
    /// # Errors
    /// The first plugin error. The other plugins have still run, for example to release the pod's address.
    pub async fn remove(&self, attachment: &Attachment, namespace: Option<&Path>) -> Result<(), CniError> {
        let call = Call::about("DEL", attachment, namespace);
        let mut done = Ok(());
        for plugin in call.network.plugins.iter().rev() {
            done = done.and(self.call(&call, plugin).await.map(drop));
        }
        done
    }

    /// Runs CNI `CHECK` to verify a pod's attachment, if the network supports it.
    pub async fn check(&self, attachment: &Attachment, namespace: &Path) -> Result<(), CniError> {
        let network = &attachment.network;
        if network.version < Version(0, 4, 0) || !network.allows_check {
            return Ok(());
        }
        self.call_all(&Call::about("CHECK", attachment, Some(namespace))).await
    }

    /// Runs CNI `STATUS` to check that the plugins are ready to attach pods, if the network supports it.
    pub async fn status(&self, network: &NetworkConfig) -> Result<(), CniError> {
        if network.version < Version(1, 1, 0) {
            return Ok(());
        }
        self.call_all(&Call::new("STATUS", network)).await
    }

    /// Has plugins release the resources of unlisted pods, if they support that. No pod may be connected meanwhile.
    pub async fn collect_garbage(
        &self,
        network: &NetworkConfig,
        container_ids: &[String],
    ) -> Result<(), CniError> {
        if network.version < Version(1, 1, 0) || !network.allows_gc {
            return Ok(());
        }
        let valid: Vec<_> =
            container_ids.iter().map(|id| json!({ "containerID": id, "ifname": INTERFACE })).collect();
        let mut call = Call::new("GC", network);
        // The specification originally used the second name.
        for key in ["cni.dev/valid-attachments", "cni.dev/attachments"] {
            call.keys.insert(key.to_owned(), valid.clone().into());
        }
        self.call_all(&call).await
    }

    async fn call_all(&self, call: &Call<'_>) -> Result<(), CniError> {
        for plugin in &call.network.plugins {
            self.call(call, plugin).await?;
        }
        Ok(())
    }

    /// Runs the plugin and returns its output.
    async fn call(&self, call: &Call<'_>, plugin: &Map<String, Value>) -> Result<Vec<u8>, CniError> {
        let name = plugin_name(plugin);
        let dirs = |between: &str| {
            let dirs = self.program_dirs.iter().map(|dir| dir.display().to_string());
            dirs.collect::<Vec<_>>().join(between)
        };
        let program = self.program_dirs.iter().map(|dir| dir.join(name)).find(|path| path.is_file());
        let program =
            program.ok_or_else(|| CniError::NotInstalled { plugin: name.to_owned(), dirs: dirs(" or ") })?;
        let mut command = Command::new(program);
        command.env("CNI_COMMAND", call.operation).env("CNI_PATH", dirs(":"));
        for (name, value) in &call.variables {
            command.env(name, value);
        }
        let mut input = call.network.input(plugin, &call.capabilities);
        input.extend(call.keys.clone());
        let output = tokio::time::timeout(LIMIT, run(command, &Value::Object(input).to_string())).await;
        let output =
            output.map_err(|_| failed(plugin, format!("no response within {} seconds", LIMIT.as_secs())))?;
        let output = output.map_err(|error| failed(plugin, error.to_string()))?;
        if output.status.success() { Ok(output.stdout) } else { Err(failed(plugin, reason(&output))) }
    }
}

async fn run(mut command: Command, input: &str) -> io::Result<Output> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A plugin that fails early does not read all its input; its output says why.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    child.wait_with_output().await
}

fn failed(plugin: &Map<String, Value>, reason: String) -> CniError {
    CniError::Failed { plugin: plugin_name(plugin).to_owned(), reason }
}

/// The output of a plugin that fails.
#[derive(Deserialize)]
struct PluginErrorOutput {
    code: i64,
    msg: String,
    #[serde(default)]
    details: String,
}

fn reason(output: &Output) -> String {
    match serde_json::from_slice(&output.stdout) {
        Ok(PluginErrorOutput { code, msg, details }) if details.is_empty() => format!("{msg} (code {code})"),
        Ok(PluginErrorOutput { code, msg, details }) => format!("{msg}: {details} (code {code})"),
        Err(_) => format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    /// A fake plugin that logs its calls, and responds according to its name.
    const PLUGIN: &str = r#"#!/bin/sh
name=${0##*/}
printf '%s %s %s %s\n' "$CNI_COMMAND" "$name" "$CNI_NETNS" "$(cat)" >> "${0%/*}/calls"
case $CNI_COMMAND-$name in
ADD-full) echo '{"code": 100, "msg": "no address is free", "details": "10.1.0.0/30"}'; exit 1 ;;
ADD-first) echo '{"ips": [{"address": "10.1.0.5/16"}]}' ;;
ADD-second)
  echo '{"interfaces": [{"name": "br0"}, {"name": "eth0", "sandbox": "/ns"}],
    "ips": [{"address": "10.1.0.1/16", "interface": 0}, {"address": "10.1.0.5/16", "interface": 1}, {"address": "fd00::5/64"}]}' ;;
DEL-second) echo broken >&2; exit 3 ;;
esac
"#;

    struct Host {
        dir: tempfile::TempDir,
        plugins: Plugins,
    }

    impl Host {
        /// A host whose network has these plugins.
        fn new(version: &str, plugins: &[&str]) -> Self {
            let dir = tempfile::tempdir().unwrap();
            for plugin in plugins {
                let path = dir.path().join(plugin);
                fs::write(&path, PLUGIN).unwrap();
                fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
            }
            let plugins: Vec<_> = plugins.iter().map(|plugin| json!({ "type": plugin })).collect();
            let config = json!({ "cniVersion": version, "name": "pods", "plugins": plugins });
            fs::write(dir.path().join("pods.conflist"), config.to_string()).unwrap();
            let plugins = Plugins::new(dir.path().to_owned(), vec!["/missing".into(), dir.path().to_owned()]);
            Self { dir, plugins }
        }

        fn network(&self) -> NetworkConfig {
            self.plugins.network().unwrap().expect("a configuration")
        }

        fn pod(&self) -> Attachment {
            Attachment::new(self.network(), "pod", "IgnoreUnknown=1".to_owned(), Map::new())
        }

        /// The calls since the last check: operation, plugin and namespace, and the input.
        fn calls(&self) -> Vec<(String, Value)> {
            let file = self.dir.path().join("calls");
            let text = fs::read_to_string(&file).unwrap_or_default();
            let _ = fs::remove_file(file);
            let call = |line: &str| {
                let (words, input) = line.split_at(line.find('{').expect("an input"));
                (words.trim().to_owned(), serde_json::from_str(input).unwrap())
            };
            text.lines().map(call).collect()
        }
    }

    #[tokio::test]
    async fn plugins_follow_each_other_and_go_in_reverse() {
        let host = Host::new("1.0.0", &["first", "second"]);
        let mut pod = host.pod();
        host.plugins.add(&mut pod, Path::new("/ns")).await.unwrap();
        assert_eq!((pod.ipv4(), pod.ipv6()), ("10.1.0.5".parse().ok(), "fd00::5".parse().ok()));
        let calls = host.calls();
        let words: Vec<_> = calls.iter().map(|(words, _)| words.as_str()).collect();
        assert_eq!(words, ["ADD first /ns", "ADD second /ns"]);
        assert_eq!(calls[0].1, json!({ "cniVersion": "1.0.0", "name": "pods", "type": "first" }));
        assert_eq!(calls[1].1["prevResult"]["ips"][0]["address"], "10.1.0.5/16");

        // The next process has only the file, and the configuration is another one.
        let file = host.dir.path().join("pod.attachment");
        pod.write(&file).unwrap();
        fs::remove_file(host.dir.path().join("pods.conflist")).unwrap();
        let pod = Attachment::read(&file).expect("it was written");
        let error = host.plugins.remove(&pod, None).await.unwrap_err().to_string();
        assert!(error.contains("\"second\"") && error.contains("broken"), "{error}");
        let calls = host.calls();
        let words: Vec<_> = calls.iter().map(|(words, _)| words.as_str()).collect();
        assert_eq!(words, ["DEL second", "DEL first"]);
        assert!(calls.iter().all(|(_, input)| input["prevResult"]["interfaces"][1]["name"] == "eth0"));
    }

    #[tokio::test]
    async fn errors_are_reported_in_the_plugin_s_words() {
        let host = Host::new("1.0.0", &["full"]);
        let mut pod = host.pod();
        let error = host.plugins.add(&mut pod, Path::new("/ns")).await.unwrap_err();
        let expected = "the network plugin \"full\" failed: no address is free: 10.1.0.0/30 (code 100)";
        assert_eq!(error.to_string(), expected);
        assert_eq!(pod.ipv4(), None);
        fs::remove_file(host.dir.path().join("full")).unwrap();
        let error = host.plugins.add(&mut pod, Path::new("/ns")).await.unwrap_err().to_string();
        assert!(error.contains("is not installed in /missing or "), "{error}");
    }

    #[tokio::test]
    async fn plugins_are_called_only_for_what_their_version_has() {
        for (version, expected) in [
            ("0.3.1", vec![]),
            ("1.0.0", vec!["CHECK first /ns"]),
            ("1.1.0", vec!["CHECK first /ns", "STATUS first", "GC first"]),
        ] {
            let host = Host::new(version, &["first"]);
            let network = host.network();
            host.plugins.check(&host.pod(), Path::new("/ns")).await.unwrap();
            host.plugins.status(&network).await.unwrap();
            host.plugins.collect_garbage(&network, &["pod".to_owned()]).await.unwrap();
            let calls = host.calls();
            let words: Vec<_> = calls.iter().map(|(words, _)| words.as_str()).collect();
            assert_eq!(words, expected, "{version}");
            if let Some((_, input)) = calls.get(2) {
                let valid = json!([{ "containerID": "pod", "ifname": "eth0" }]);
                assert_eq!(input["cni.dev/valid-attachments"], valid);
            }
        }
    }
}
