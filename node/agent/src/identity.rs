//! Names of things: labels and annotations on CRI objects, directories, references in messages.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use serde::{Deserialize, Serialize};

pub const LABEL_POD_NAME: &str = "io.kubernetes.pod.name";
pub const LABEL_POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub const LABEL_POD_UID: &str = "io.kubernetes.pod.uid";
pub const LABEL_CONTAINER_NAME: &str = "io.kubernetes.container.name";
pub const ANNOTATION_HASH: &str = "io.kubernetes.container.hash";
pub const ANNOTATION_RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
pub const ANNOTATION_PORTS: &str = "io.kubernetes.container.ports";
pub const ANNOTATION_MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
pub const ANNOTATION_MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
/// The annotation that lists the pod's images that might not be WebAssembly, separated by spaces. The runtime inspects
/// the images that it has, and prepares a sandbox for their kinds.
pub const ANNOTATION_IMAGES: &str = "naru.dev/images";
pub const ANNOTATION_POD_GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";

/// A pod's namespace, name and uid. Only the uid distinguishes it from a later pod with the same name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PodIdentity {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl PodIdentity {
    pub fn of(pod: &Pod) -> Self {
        let metadata = &pod.metadata;
        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            uid: metadata.uid.clone().unwrap_or_default(),
        }
    }

    /// From the labels of a sandbox or container. `None` if it does not belong to a pod.
    pub fn from_labels(labels: &std::collections::HashMap<String, String>) -> Option<Self> {
        Some(Self {
            namespace: labels.get(LABEL_POD_NAMESPACE)?.clone(),
            name: labels.get(LABEL_POD_NAME)?.clone(),
            uid: labels.get(LABEL_POD_UID)?.clone(),
        })
    }

    /// `name_namespace(uid)`, as the kubelet's messages name pods.
    pub fn long_name(&self) -> String {
        format!("{}_{}({})", self.name, self.namespace, self.uid)
    }

    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            kind: Some("Pod".into()),
            api_version: Some("v1".into()),
            namespace: Some(self.namespace.clone()),
            name: Some(self.name.clone()),
            uid: Some(self.uid.clone()),
            ..Default::default()
        }
    }
}

/// The agent's directories.
#[derive(Debug, Clone)]
pub struct Directories {
    root: PathBuf,
    /// The directory for volumes filled from the API, such as ConfigMaps and Secrets. In memory if possible (see
    /// `naru_files::memory_dir`).
    texts: PathBuf,
}

impl Directories {
    /// Keeps all directories on disk.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        let root = root.into();
        Self { texts: root.clone(), root }
    }

    /// Keeps volumes with text from the API in `texts`, if it is set.
    pub fn with_texts_in(self, texts: Option<PathBuf>) -> Self {
        Self { texts: texts.unwrap_or(self.texts), ..self }
    }

    /// The directory that has the volumes with text from the API below it.
    pub fn texts(&self) -> &Path {
        &self.texts
    }

    pub fn pods(&self) -> PathBuf {
        self.root.join("pods")
    }

    /// The file that records which credentials have pulled which image.
    pub fn pull_records(&self) -> PathBuf {
        self.root.join("pulls.json")
    }

    fn pod(&self, uid: &str) -> PathBuf {
        self.pods().join(uid)
    }

    /// The directories, on disk and in memory, that have a subdirectory for each pod, named after its uid.
    pub fn homes(&self) -> [PathBuf; 2] {
        [self.pods(), self.texts.join("pods")]
    }

    /// The path that the kubelet uses: `pods/UID/volumes/kubernetes.io~PLUGIN/NAME`.
    pub fn volume(&self, uid: &str, plugin: &str, name: &str) -> PathBuf {
        volume_below(&self.pods(), uid, plugin, name)
    }

    /// The path of a volume filled from the API, such as a ConfigMap or Secret volume.
    pub fn text_volume(&self, uid: &str, plugin: &str, name: &str) -> PathBuf {
        volume_below(&self.texts.join("pods"), uid, plugin, name)
    }

    /// The directories that hold a pod's volumes.
    pub fn volumes(&self, uid: &str) -> [PathBuf; 2] {
        self.homes().map(|home| home.join(uid).join("volumes"))
    }

    /// The directories of volumes that this node provisions. They outlive their pods.
    pub fn provisioned_volumes(&self) -> PathBuf {
        self.root.join("volumes")
    }

    /// The state record of the local volumes that tenants have mounted.
    pub fn tenant_volumes(&self) -> PathBuf {
        self.root.join("tenant-volumes.json")
    }

    /// The state records of the persistent volumes that a pod uses.
    pub fn volume_uses(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("volume-uses")
    }

    pub fn volume_use(&self, uid: &str, volume: &str) -> PathBuf {
        self.volume_uses(uid).join(format!("{volume}.json"))
    }

    /// The state record which says that the command of a task may have started.
    pub fn task_start(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("task-started")
    }

    /// The directory with the termination messages of a pod's containers.
    pub fn messages(&self, uid: &str) -> PathBuf {
        self.pod(uid).join("containers")
    }

    /// The termination message file of one run of a container.
    pub fn termination_message(&self, uid: &str, container: &str, restart_count: u32) -> PathBuf {
        self.messages(uid).join(container).join(format!("{restart_count}.message"))
    }

    /// The file that is mounted as the pod's `/etc/hosts`.
    pub fn hosts_file(&self, uid: &str) -> PathBuf {
        self.texts.join("pods").join(uid).join("etc-hosts")
    }

    /// The logs of pods that are not in a shared log directory.
    pub fn private_logs(&self) -> PathBuf {
        self.root.join("pods-log")
    }

    /// The state records of the files that this node has in a shared log directory.
    pub fn log_records(&self) -> PathBuf {
        self.root.join("log-records")
    }

    /// The file with the certificate and key of the node API.
    pub fn serving_certificate(&self) -> PathBuf {
        self.root.join("serving.pem")
    }

    /// The file with the port of the node API, if that is not the usual one.
    pub fn api_port(&self) -> PathBuf {
        self.root.join("node-api-port")
    }
}

/// Whether `path` leads to or into a pod's volume. It may lack its beginning, or have another one than the data directory.
pub fn is_in_volume(path: &Path, uid: &str, plugin: &str, name: &str) -> bool {
    let volume = volume_below(Path::new(""), uid, plugin, name);
    path.ancestors().any(|dir| dir.ends_with(&volume))
}

fn volume_below(pods: &Path, uid: &str, plugin: &str, name: &str) -> PathBuf {
    pods.join(uid).join("volumes").join(format!("kubernetes.io~{plugin}")).join(name)
}

/// The log file of one run of a container, below the pod's log directory.
pub fn log_path(container: &str, restart_count: u32) -> String {
    format!("{container}/{restart_count}.log")
}
