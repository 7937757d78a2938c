//! Pulls from and pushes to a registry: Debian's `docker-registry`, on a loopback port.

use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use naru_tests::{Cluster, Namespace, eventually, prepared, sample};
use oci_client::{
    Client, Reference,
    client::{ClientConfig, ClientProtocol, Config, ImageLayer},
    manifest::OciImageManifest,
    secrets::RegistryAuth,
};

struct Registry {
    address: String,
    process: Child,
}

impl Registry {
    fn start(dir: &Path) -> Self {
        let data = dir.join("registry");
        let config = format!(
            "version: 0.1\nlog: {{level: info}}\nhttp: {{addr: '127.0.0.1:0'}}\nstorage: {{filesystem: {{rootdirectory: \
             '{}'}}}}\n",
            data.display()
        );
        let file = dir.join("registry.yml");
        std::fs::write(&file, config).unwrap();
        let mut process = Command::new("docker-registry")
            .arg("serve")
            .arg(file)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("these tests need the package docker-registry");
        let mut lines = BufReader::new(process.stderr.take().unwrap()).lines().map_while(Result::ok);
        let line = lines.find(|line| line.contains("listening on ")).expect("the registry tells its port");
        // The registry blocks unless its log is read.
        std::thread::spawn(move || lines.for_each(drop));
        let address = line.split("listening on ").nth(1).unwrap().split('"').next().unwrap().to_owned();
        Self { address, process }
    }

    /// Pushes a wasm file as a CNCF wasm artifact.
    async fn push(&self, name: &str, wasm: Vec<u8>) -> String {
        let _ = naru_trust::crypto_provider().install_default();
        let image = format!("{}/{name}", self.address);
        let reference: Reference = image.parse().unwrap();
        let client = Client::new(ClientConfig { protocol: ClientProtocol::Http, ..ClientConfig::default() });
        let layers = [ImageLayer::new(wasm, "application/wasm".to_owned(), None)];
        let config = Config::new(b"{}".to_vec(), "application/vnd.wasm.config.v0+json".to_owned(), None);
        let manifest = OciImageManifest::build(&layers, &config, None);
        client.push(&reference, &layers, config, &RegistryAuth::Anonymous, Some(manifest)).await.unwrap();
        image
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn pod(name: &str, image: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Never\n  containers:\n  - name: c\n    \
         image: {image}\n    args: [primes, '100']\n"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wasm_artifact_is_pulled_from_a_registry_and_a_missing_one_is_reported() {
    naru_test_needs::programs(&["docker-registry"]);
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    let registry = Registry::start(namespace.temp_dir());
    let image = registry.push("library/worker:v1", std::fs::read(sample("worker")).unwrap()).await;
    kubectl.apply(&pod("pulled", &image));
    kubectl.run(&["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/pulled", "--timeout=60s"]).ok();
    assert_eq!(kubectl.run(&["logs", "pulled"]).ok(), "counting primes below 100\nthere are 25\n");

    kubectl.apply(&pod("missing", &format!("{}/library/worker:v2", registry.address)));
    eventually("the pod waits with a reason", async || {
        let path = "jsonpath={.status.containerStatuses[0].state.waiting.reason}";
        let reason = kubectl.run(&["get", "pod", "missing", "-o", path]).ok();
        if ["ErrImagePull", "ImagePullBackOff"].contains(&reason.as_str()) { Ok(()) } else { Err(reason) }
    })
    .await;
    let events = "jsonpath={.items[*].message}";
    let selector = "involvedObject.name=missing,reason=Failed";
    let events = kubectl.run(&["get", "events", "--field-selector", selector, "-o", events]).ok();
    assert!(events.contains("library/worker:v2") && events.contains("not found"), "{events}");
}

#[test]
fn a_container_image_goes_from_an_archive_to_the_cluster_and_through_a_registry() {
    naru_test_needs::programs(&["busybox"]);
    naru_test_needs::programs(&["docker-registry"]);
    let cluster = Cluster::start();
    let dir = cluster.temp_dir();
    std::fs::copy(prepared::linux_image("busybox"), dir.join("busybox.tar")).unwrap();
    let file = |name: &str| dir.join(name).display().to_string();
    let naru = |args: &[&str]| cluster.naru(&[&["image"], args].concat()).ok();
    let digests = || {
        let list: serde_json::Value = serde_json::from_str(&naru(&["ls", "-o", "json"])).unwrap();
        let images = list.as_array().unwrap().iter();
        images.map(|image| image["digest"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };

    // An archive as `docker save` writes it, with its own image name.
    naru(&["import", &file("busybox.tar")]);
    assert!(naru(&["ls"]).contains("busybox:v1 "), "{}", naru(&["ls"]));

    let registry = Registry::start(dir);
    let remote = format!("{}/shop/busybox:v2", registry.address);
    naru(&["push", "busybox:v1", &remote]);
    naru(&["pull", &remote]);
    naru(&["save", &remote, &file("saved.tar")]);
    naru(&["import", &file("saved.tar"), "--name", "again"]);
    let digests = digests();
    assert_eq!((digests.len(), &digests[0], &digests[1]), (3, &digests[1], &digests[2]));
}

#[test]
fn a_build_goes_through_a_registry_with_its_settings() {
    naru_test_needs::programs(&["docker-registry"]);
    let cluster = Cluster::start();
    let (registry, dir) = (Registry::start(cluster.temp_dir()), cluster.temp_dir().join("shop"));
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("index.html"), "Hello").unwrap();
    std::fs::write(dir.join("naru.toml"), "hosts = ['pushed.localhost']").unwrap();
    let image = format!("{}/team/site:v1", registry.address);
    let address = cluster.naru(&["build", dir.to_str().unwrap(), "--push", &image]).ok();
    std::fs::remove_dir_all(&dir).unwrap();
    assert!(address.starts_with(&format!("oci://{image}@sha256:")), "{address}");
    assert!(cluster.naru(&["deploy", address.trim()]).ok().starts_with("http://pushed.localhost"));
    let refusal = cluster.naru(&["deploy", &image]).refused();
    assert!(refusal.contains("put oci:// before its name"), "{refusal}");
}
