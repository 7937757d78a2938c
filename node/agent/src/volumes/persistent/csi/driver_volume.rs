//! Describes a volume for its driver, from the objects of the cluster. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::{
    core::v1::{PersistentVolumeSpec, SecretReference},
    storage::v1::CSIDriverSpec,
};
use naru_csi::{
    Driver, NodeRpc, capability,
    v1::{VolumeCapability, volume_capability::MountVolume},
};
use sha2::{Digest, Sha256};

use super::super::plugin::{Source, VolumeUse};
use crate::identity::PodIdentity;

/// The parameters of a volume for CSI calls.
#[derive(Debug, Clone, PartialEq)]
pub struct DriverVolume {
    pub driver: String,
    /// The driver's id of the volume.
    pub handle: String,
    /// The name of the volume's directory inside the pod's directory.
    pub name: String,
    pub attributes: BTreeMap<String, String>,
    pub is_read_only: bool,
    /// Whether the volume is created for this pod, and deleted with it.
    pub is_inline: bool,
    pub is_block: bool,
    pub secrets: Secrets,
    fs_type: String,
    mount_options: Vec<String>,
    access_modes: Vec<String>,
}

/// The secrets for each CSI call.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Secrets {
    pub stage: Option<SecretReference>,
    pub publish: Option<SecretReference>,
    pub expand: Option<SecretReference>,
}

impl DriverVolume {
    /// `None` if this is not a CSI volume.
    pub fn of(volume_use: &VolumeUse) -> Option<Self> {
        match &volume_use.source {
            Source::Claimed { volume, .. } => {
                let name = volume.metadata.name.clone().unwrap_or_default();
                Self::of_persistent(volume.spec.as_ref()?, name, volume_use.is_read_only)
            }
            Source::Inline(source) => {
                let publish = source.node_publish_secret_ref.as_ref().map(|secret| SecretReference {
                    name: Some(secret.name.clone()),
                    namespace: Some(volume_use.pod.namespace.clone()),
                });
                Some(Self {
                    driver: source.driver.clone(),
                    handle: inline_handle(&volume_use.pod, &volume_use.name),
                    name: volume_use.name.clone(),
                    attributes: source.volume_attributes.clone().unwrap_or_default(),
                    is_read_only: volume_use.is_read_only,
                    is_inline: true,
                    is_block: false,
                    secrets: Secrets { publish, ..Secrets::default() },
                    fs_type: source.fs_type.clone().unwrap_or_default(),
                    mount_options: Vec::new(),
                    access_modes: vec!["ReadWriteOnce".into()],
                })
            }
            Source::Nfs(_) => None,
        }
    }

    fn of_persistent(spec: &PersistentVolumeSpec, name: String, is_read_only: bool) -> Option<Self> {
        let source = spec.csi.as_ref()?;
        Some(Self {
            driver: source.driver.clone(),
            handle: source.volume_handle.clone(),
            name,
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            is_read_only: is_read_only || source.read_only == Some(true),
            is_inline: false,
            is_block: spec.volume_mode.as_deref() == Some("Block"),
            secrets: Secrets {
                stage: source.node_stage_secret_ref.clone(),
                publish: source.node_publish_secret_ref.clone(),
                expand: source.node_expand_secret_ref.clone(),
            },
            fs_type: source.fs_type.clone().unwrap_or_default(),
            mount_options: spec.mount_options.clone().unwrap_or_default(),
            access_modes: spec.access_modes.clone().unwrap_or_default(),
        })
    }

    /// The CSI capability with which the pod uses the volume. `group` is its `fsGroup`, for drivers that apply the
    /// group themselves.
    pub fn capability(&self, driver: &Driver, group: Option<i64>) -> VolumeCapability {
        let mount = (!self.is_block).then(|| MountVolume {
            fs_type: self.fs_type.clone(),
            mount_flags: self.mount_options.clone(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        });
        let mode = self.access_modes.first().map_or("", String::as_str);
        capability(mode, mount, driver.can(NodeRpc::SingleNodeMultiWriter))
    }

    /// Whether the agent applies the pod's `fsGroup` to the files, according to the driver's `fsGroupPolicy`.
    pub fn takes_fs_group(&self, rules: &CSIDriverSpec) -> bool {
        let is_shared =
            || !self.access_modes.iter().any(|mode| matches!(&**mode, "ReadWriteOnce" | "ReadWriteOncePod"));
        !self.is_read_only
            && !self.is_block
            && match rules.fs_group_policy.as_deref() {
                Some("None") => false,
                Some("File") => true,
                _ => !self.fs_type.is_empty() && !is_shared(),
            }
    }

    /// The name of the VolumeAttachment to this node, which controllers and nodes derive in the same way.
    pub fn attachment(&self, node: &str) -> String {
        let digest = Sha256::digest([self.handle.as_str(), &self.driver, node].concat());
        format!("csi-{}", hex::encode(digest))
    }
}

/// The pod information passed to a driver if `podInfoOnMount` is set.
pub fn pod_info(pod: &PodIdentity, account: &str, is_inline: bool) -> BTreeMap<String, String> {
    let info = [
        ("pod.name", pod.name.as_str()),
        ("pod.namespace", pod.namespace.as_str()),
        ("pod.uid", pod.uid.as_str()),
        ("serviceAccount.name", account),
        ("ephemeral", if is_inline { "true" } else { "false" }),
    ];
    info.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())).collect()
}

fn inline_handle(pod: &PodIdentity, volume: &str) -> String {
    format!("csi-{}", hex::encode(Sha256::digest([pod.uid.as_str(), volume].concat())))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn wanted(spec: Value) -> DriverVolume {
        let mut value = json!({
            "accessModes": ["ReadWriteOnce"],
            "csi": { "driver": "a.example", "volumeHandle": "v1", "fsType": "ext4" },
        });
        naru_model::patch::apply_merge(&mut value, &spec);
        let spec = serde_json::from_value(value).expect("a volume's spec");
        DriverVolume::of_persistent(&spec, "pv".into(), false).expect("a volume of a driver")
    }

    #[test]
    fn the_drivers_policy_decides_who_owns_the_files() {
        let check = |policy: &str, spec: Value, expected: bool| {
            let rules: CSIDriverSpec =
                serde_json::from_value(json!({ "fsGroupPolicy": policy })).expect("rules");
            assert_eq!(wanted(spec.clone()).takes_fs_group(&rules), expected, "{policy} {spec}");
        };
        let no_type = json!({ "csi": { "fsType": null } });
        let shared = json!({ "accessModes": ["ReadWriteMany"] });
        check("ReadWriteOnceWithFSType", json!({}), true);
        check("ReadWriteOnceWithFSType", json!({ "accessModes": ["ReadWriteOncePod"] }), true);
        check("ReadWriteOnceWithFSType", no_type.clone(), false);
        check("ReadWriteOnceWithFSType", shared.clone(), false);
        check("File", no_type, true);
        check("File", shared, true);
        check("File", json!({ "csi": { "readOnly": true } }), false);
        check("File", json!({ "volumeMode": "Block" }), false);
        check("None", json!({}), false);
    }

    #[test]
    fn an_attachment_is_named_as_in_kubernetes() {
        // The digest of "v1a.exampleamber".
        let expected = format!("csi-{}", hex::encode(Sha256::digest("v1a.exampleamber")));
        assert_eq!(wanted(json!({})).attachment("amber"), expected);
    }
}
