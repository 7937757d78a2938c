//! Image layers, wasm layouts, archives, and the removal of images from a disk that fills up.

use std::{fs, path::Path, time::Duration};

use naru_tests::{
    DEADLINE, Kubectl, Namespace, eventually, eventually_within,
    linux::{LinuxCluster, PRIVATE_REGISTRY, REGISTRY, SmallDisk, get, image, leaves_nothing, run},
    sample,
};
use oci_client::{
    Client,
    client::{ClientConfig, ClientProtocol, Config, ImageLayer},
    secrets::RegistryAuth,
};
use rustix::fs::XattrFlags;
use serde_json::{Value, json};

use crate::{create_pod, in_pod, start_pod};

/// The manifest or index that the registry has for the image `name`.
fn manifest(name: &str) -> String {
    run("skopeo", &["inspect", "--raw", "--tls-verify=false", &format!("docker://{}", image(name))])
}

/// The log of a container that runs the image's own command to completion. `main` has further fields of the container.
async fn output_of(kubectl: &Kubectl, name: &str, mut main: Value) -> String {
    let fields = main.as_object_mut().expect("fields");
    fields.entry("image").or_insert(image(name).into());
    fields.entry("command").or_insert(Value::Null);
    create_pod(kubectl, name, &json!({"restartPolicy": "Never"}), &main);
    eventually(&format!("{name} succeeds"), async || {
        let phase = kubectl.pod_field(name, ".status.phase");
        if phase == "Succeeded" { Ok(()) } else { Err(kubectl.events(name)) }
    })
    .await;
    kubectl.run(&["logs", name]).ok()
}

#[tokio::test]
async fn a_container_runs_the_programs_of_an_image_volume_and_cannot_change_it() {
    let mut linux = LinuxCluster::start().await;
    linux.start_private_registry().await;
    let kubectl = linux.cluster.kubectl();
    let server = format!("--docker-server={PRIVATE_REGISTRY}");
    let login = ["--docker-username=ada", "--docker-password=secret", server.as_str()];
    kubectl
        .run(&[["create", "secret", "docker-registry", "login"].as_slice(), login.as_slice()].concat())
        .ok();
    linux.cluster.import(&sample("hello"), "hello:v1");
    let private = image("busybox").replace(REGISTRY, PRIVATE_REGISTRY);
    let spec = json!({
        "imagePullSecrets": [{"name": "login"}],
        "securityContext": {"runAsUser": 1000},
        "volumes": [
            {"name": "tools", "image": {"reference": private, "pullPolicy": "Always"}},
            {"name": "module", "image": {"reference": "hello:v1"}},
        ],
    });
    let mounts = json!({"volumeMounts": [
        {"name": "tools", "mountPath": "/tools"},
        {"name": "tools", "mountPath": "/part", "subPath": "bin"},
        {"name": "module", "mountPath": "/module"},
    ]});
    start_pod(&kubectl, "volumes", &spec, &mounts);
    let sees = |script: &str| in_pod(&kubectl, "volumes", script);
    assert_eq!(sees("/tools/bin/busybox echo whole; /part/busybox echo part"), "whole\npart\n");
    assert_eq!(sees("head -c 4 /module/module.wasm"), "\0asm");
    assert_eq!(sees("touch /tools/new /part/new 2>&1 | grep -c Read-only"), "2\n");

    kubectl.run(&["delete", "pod", "volumes"]).ok();
    leaves_nothing(&kubectl, linux.cluster.temp_dir()).await;
}

const LAYERS: &str = "\
RUN mkdir -p /data/folder /data/replaced && cd /data && touch kept file folder/file replaced/before
RUN cd /data && rm -r file folder replaced && mkdir replaced && touch replaced/after
COPY files /files
RUN mkdir /home && cd /home && touch one && ln one two && ln -s one link && chown -h 7:8 . one link && chmod 4750 one
";

#[tokio::test]
async fn a_container_sees_the_files_that_its_layers_describe() {
    let linux = LinuxCluster::start().await;
    let kubectl = linux.cluster.kubectl();
    let files = linux.build_context().join("files");
    fs::create_dir(&files).expect("a directory");
    fs::write(files.join("marked"), "").expect("a file");
    rustix::fs::setxattr(files.join("marked"), "user.colour", b"red", XattrFlags::empty())
        .expect("it is ours");
    let grep = files.join("grep").display().to_string();
    run("cp", &["/bin/busybox", &grep]);
    run("setcap", &["cap_dac_override,cap_fowner+ep", &grep]); // Their bitmask is a line feed byte.

    let formats = [
        ("zstd", "--compression-format=zstd", "application/vnd.oci.image.layer.v1.tar+zstd"),
        ("gzip", "--compression-format=gzip", "application/vnd.oci.image.layer.v1.tar+gzip"),
        ("docker", "--format=v2s2", "application/vnd.docker.image.rootfs.diff.tar.gzip"),
    ];
    for (name, option, media_type) in formats {
        // The first step makes all further layers new ones, which the node has to unpack.
        let first = format!("FROM {}\nRUN echo {name} > /name\n", image("busybox"));
        linux.build(name, &(first + &LAYERS.replace("RUN ", &format!("RUN touch /{name} && "))), &[]);
        linux.push_built(name, &[option]);
        assert!(manifest(name).matches(media_type).count() >= 4, "{}", manifest(name));

        start_pod(
            &kubectl,
            name,
            &json!({"securityContext": {"runAsUser": 1000}}),
            &json!({"image": image(name)}),
        );
        let sees = |script: &str| in_pod(&kubectl, name, script);
        assert_eq!(sees("cd /data; find . | sort | xargs"), ". ./kept ./replaced ./replaced/after\n");
        let owners = sees("cd /home; stat -c '%n %u:%g %a %h' one two link; stat -c %u:%g .");
        assert_eq!(owners, "one 7:8 4750 2\ntwo 7:8 4750 2\nlink 7:8 777 1\n7:8\n");
        sees("test /home/one -ef /home/two");
        // Capabilities of files are extended attributes.
        assert_eq!(sees("grep CapEff /proc/self/status"), "CapEff:\t0000000000000000\n");
        assert_eq!(sees("/files/grep CapEff /proc/self/status"), "CapEff:\t000000000000000a\n");
        assert_eq!(attribute(&linux, name, "files/marked", "user.colour"), b"red");
    }

    // Other tools list no parent directories of their files, and `tar` also lists the temporary directory that it was
    // given.
    let script = "mkdir -m 700 root; cd root; mkdir home tmp new; touch home/added tmp/added new/added
        tar --no-recursion -cf ../layer.tar . home/added tmp/added new/added";
    run("sh", &["-ec", &format!("cd {}; {script}", files.display())]);
    push_with_layer("unlisted", "gzip", &files.join("layer.tar")).await;
    start_pod(&kubectl, "unlisted", &json!({}), &json!({"image": image("unlisted")}));
    let owners =
        in_pod(&kubectl, "unlisted", "test -e /home/added && stat -c '%n %u:%g %a' / /home /tmp /new");
    assert_eq!(owners, "/ 0:0 755\n/home 7:8 755\n/tmp 0:0 1777\n/new 0:0 755\n");
}

/// Pushes the image `name`, which is `base` with one more layer.
async fn push_with_layer(name: &str, base: &str, archive: &Path) {
    let kind = "application/vnd.oci.image.layer.v1.tar";
    let base = image(base).parse().expect("a reference");
    let mut base = client()
        .pull(&base, &RegistryAuth::Anonymous, vec![&format!("{kind}+gzip")])
        .await
        .expect("an image");
    // The pulled layers arrive in any order.
    let order = &base.manifest.as_ref().expect("a manifest").layers;
    base.layers
        .sort_by_cached_key(|layer| order.iter().position(|listed| listed.digest == layer.sha256_digest()));
    let layer = ImageLayer::new(fs::read(archive).expect("a layer"), kind.into(), None);
    let mut config: Value = serde_json::from_slice(&base.config.data).expect("JSON");
    config["rootfs"]["diff_ids"].as_array_mut().expect("a list").push(layer.sha256_digest().into());
    base.layers.push(layer);
    push(name, &base.layers, &config).await;
}

/// An extended attribute of a file in the pod's container, whose busybox has no command for that.
fn attribute(linux: &LinuxCluster, pod: &str, path: &str, name: &str) -> Vec<u8> {
    let id = linux.cluster.kubectl().pod_field(pod, ".status.containerStatuses[0].containerID");
    let containers = linux.cluster.data_dir().join("nodes/naru/runtime/linux/containers/containers");
    let file = containers.join(id.trim_start_matches("naru://")).join("rootfs").join(path);
    let mut value = [0; 64];
    let length = rustix::fs::getxattr(file, name, &mut value).expect("the file has the attribute");
    value[..length].to_vec()
}

#[tokio::test]
async fn wasm_runs_from_every_layout_and_is_preferred_in_an_index() {
    const PRIMES: &str = "counting primes below 100\nthere are 25\n";
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    fs::copy(sample("worker"), namespace.build_context().join("worker.wasm")).expect("a file");
    fs::copy(sample("hello"), namespace.build_context().join("hello.wasm")).expect("a file");

    // The entrypoint tells the two modules apart.
    let steps = "FROM scratch\nCOPY worker.wasm /app/\nCOPY hello.wasm /app/\nWORKDIR /app\n\
                 ENTRYPOINT [\"worker.wasm\", \"primes\"]\nCMD [\"100\"]";
    namespace.build("wasi", steps, &["--platform=wasi/wasm"]);
    namespace.push_built("wasi", &[]);
    assert_eq!(output_of(&kubectl, "wasi", json!({})).await, PRIMES);

    namespace.build("mislabelled", steps, &["--no-cache"]);
    namespace.push_built("mislabelled", &[]);
    assert_eq!(output_of(&kubectl, "mislabelled", json!({})).await, PRIMES);

    push_for_runwasi("runwasi", "worker").await;
    assert_eq!(output_of(&kubectl, "runwasi", json!({"args": ["primes", "100"]})).await, PRIMES);

    // The pod is as Spin's operator makes it.
    push_for_spin("spin-layout", "hello").await;
    kubectl.apply(
        "apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {name: wasmtime-spin-v2}\nhandler: spin",
    );
    let main = json!({"image": image("spin-layout"), "command": ["/"], "ports": [{"containerPort": 80}]});
    start_pod(&kubectl, "spin", &json!({"runtimeClassName": "wasmtime-spin-v2"}), &main);
    let address = kubectl.pod_field("spin", ".status.podIP");
    assert_eq!(get(&format!("http://{address}/")), "Hello from a Spin application\n");

    namespace.build(
        "foreign",
        "FROM scratch\nCOPY hello.wasm /\nCMD [\"/hello.wasm\"]",
        &["--platform=linux/s390x"],
    );
    namespace.build("native", &format!("FROM {}\nCMD [\"echo\", \"Linux\"]", image("busybox")), &[]);
    let indexes = [
        ("both", "oci", &["foreign", "native", "wasi"][..], PRIMES),
        ("index", "oci", &["foreign", "native"], "Linux\n"),
        ("list", "v2s2", &["foreign", "native"], "Linux\n"),
    ];
    for (name, format, images, expected) in indexes {
        namespace.buildah(&["manifest", "create", name]);
        for image in images {
            namespace.buildah(&["manifest", "add", name, &format!("containers-storage:localhost/{image}")]);
        }
        let to = format!("docker://{}", image(name));
        namespace.buildah(&[
            "manifest",
            "push",
            "--all",
            "--tls-verify=false",
            "--format",
            format,
            name,
            &to,
        ]);
        assert_eq!(manifest(name).matches("\"platform\"").count(), images.len());
        assert_eq!(output_of(&kubectl, name, json!({})).await, expected);
    }
}

/// Pushes a sample as runwasi's `oci-tar-builder` packs it.
async fn push_for_runwasi(name: &str, module: &str) {
    let kind = "application/vnd.bytecodealliance.wasm.component.layer.v0+wasm";
    let layer = ImageLayer::new(fs::read(sample(module)).expect("a sample"), kind.into(), None);
    let labels = json!({"containerd.runwasi.layers": layer.sha256_digest()});
    push_wasm_layers(name, &[layer], json!({"Entrypoint": [format!("{name}.wasm")], "Labels": labels})).await;
}

/// Pushes a sample as `spin registry push` does with an application of one component.
async fn push_for_spin(name: &str, component: &str) {
    let kind = "application/vnd.wasm.content.layer.v1+wasm";
    let wasm = ImageLayer::new(fs::read(sample(component)).expect("a sample"), kind.into(), None);
    let application = json!({
        "spin_lock_version": 0,
        "metadata": {"name": name},
        "triggers": [{"id": "web", "trigger_type": "http", "trigger_config": {"component": "web", "route": "/..."}}],
        "components": [{
            "id": "web",
            "source": {"content_type": "application/wasm", "digest": wasm.sha256_digest()},
            "env": {"GREETING": "Hello from a Spin application"},
        }],
    });
    let kind = "application/vnd.fermyon.spin.application.v1+config";
    let application = ImageLayer::new(application.to_string().into_bytes(), kind.into(), None);
    let labels = json!({"com.fermyon.spin.lockedAppDigest": application.sha256_digest()});
    push_wasm_layers(name, &[wasm, application], json!({"Labels": labels})).await;
}

async fn push_wasm_layers(name: &str, layers: &[ImageLayer], config: Value) {
    let rootfs = json!({"type": "layers", "diff_ids": []});
    let config = json!({"os": "wasip1", "architecture": "wasm", "rootfs": rootfs, "config": config});
    push(name, layers, &config).await;
}

async fn push(name: &str, layers: &[ImageLayer], config: &Value) {
    let config = Config::oci_v1(config.to_string().into_bytes(), None);
    let reference = image(name).parse().expect("a reference");
    client()
        .push(&reference, layers, config, &RegistryAuth::Anonymous, None)
        .await
        .expect("the registry takes it");
}

fn client() -> Client {
    Client::new(ClientConfig { protocol: ClientProtocol::Http, ..ClientConfig::default() })
}

#[tokio::test]
async fn images_run_from_oci_layouts_and_archives_and_others_read_what_is_saved() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    let path = |name: &str| namespace.temp_dir().join(name).display().to_string();
    for format in ["oci", "oci-archive", "docker-archive"] {
        let steps = format!("FROM {}\nRUN echo {format} > /text\nCMD [\"cat\", \"/text\"]", image("busybox"));
        namespace.build(format, &steps, &[]);
        namespace.buildah(&["push", "--quiet", format, &format!("{format}:{}", path(format))]);
        let name = format!("{format}:v1");
        namespace.import(Path::new(&path(format)), &name);
        assert_eq!(output_of(&kubectl, format, json!({"image": name})).await, format!("{format}\n"));
    }
    namespace.naru(&["image", "save", "oci:v1", &path("saved.tar")]).ok();
    for format in ["oci-archive", "docker-archive"] {
        let container = namespace.buildah(&["from", "--quiet", &format!("{format}:{}", path("saved.tar"))]);
        assert_eq!(
            namespace.buildah(&["run", "--isolation=chroot", container.trim(), "cat", "/text"]),
            "oci\n"
        );
    }
}

#[tokio::test]
async fn unused_images_go_when_the_disk_is_85_percent_full_and_those_that_run_stay_in_soak() {
    let mut disk = None;
    let mut linux = LinuxCluster::start_with(&["--eviction-hard", "nodefs.available<10%"], |cluster| {
        disk = Some(SmallDisk::mount(&cluster.data_dir(), "size=2000m,mode=0755"));
    })
    .await;
    let kubectl = linux.cluster.kubectl();
    // Packed and unpacked, each image takes 4 % of the disk. The oldest stays in use.
    for name in ["running", "older", "old", "recent"] {
        let steps = format!("FROM {}\nRUN head -c 40m /dev/urandom > /{name}", image("busybox"));
        linux.build(name, &steps, &[]);
        linux.push_built(name, &[]);
        start_pod(&kubectl, name, &json!({}), &json!({"image": image(name)}));
    }
    let sum = in_pod(&kubectl, "running", "md5sum /running");
    kubectl.run(&["delete", "pod", "older", "old", "recent"]).ok();
    // A new runtime removes no image for two minutes, since its pods may not have their containers yet.
    linux.cluster.stop();
    linux.cluster.up();
    let kubectl = linux.cluster.kubectl();
    let has_images = async |expected: &[&str]| {
        eventually_within(
            Duration::from_mins(2) + DEADLINE,
            &format!("the node has the images {expected:?}"),
            async || {
                let names = kubectl.field("node/naru", ".status.images[*].names[*]");
                let all = ["running", "older", "old", "recent"].into_iter();
                if all.filter(|name| names.contains(&image(name))).eq(expected.iter().copied()) {
                    Ok(())
                } else {
                    Err(names)
                }
            },
        )
        .await;
    };
    has_images(&["running", "older", "old", "recent"]).await;

    // Two images are enough to get below 80 %.
    fill(&linux.cluster.data_dir(), 86);
    has_images(&["running", "recent"]).await;
    assert!(percent_used(&linux.cluster.data_dir()) < 80);
    assert_eq!(in_pod(&kubectl, "running", "md5sum /running"), sum);
    // A removed image is pulled again, and the layer that all four share is whole.
    start_pod(&kubectl, "old", &json!({}), &json!({"image": image("old")}));
    in_pod(&kubectl, "old", "test -s /old");
    assert!(!kubectl.events("running").contains("Evicted"));
    drop(linux);
    drop(disk);
}

fn percent_used(dir: &Path) -> u64 {
    let disk = rustix::fs::statvfs(dir).expect("a disk");
    100 - disk.f_bavail * 100 / disk.f_blocks
}

/// Adds a file to the directory that fills its disk to `percent`.
fn fill(dir: &Path, percent: u64) {
    let disk = rustix::fs::statvfs(dir).expect("a disk");
    let bytes = (disk.f_bavail - disk.f_blocks * (100 - percent) / 100) * disk.f_frsize;
    run("fallocate", &["--length", &bytes.to_string(), &dir.join("filling").to_string_lossy()]);
}
