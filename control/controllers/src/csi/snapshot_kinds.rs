//! The kinds of the snapshot API, `snapshot.storage.k8s.io/v1`. They are created when a driver can make snapshots and nobody has
//! installed them. Their descriptions are short; their fields are those of Kubernetes.

use serde_json::{Value, json};

/// The annotation that records the approval of a definition in a Kubernetes API group.
const APPROVAL: &str = "api-approved.kubernetes.io";

pub const KINDS: [fn() -> Value; 3] = [classes, snapshots, contents];

/// A column for `kubectl get`: its name, type and JSON path. All kinds also have the column `Age`.
type Column = (&'static str, &'static str, &'static str);

fn definition(
    kind: &str,
    plural: &str,
    short: &[&str],
    scope: &str,
    columns: &[Column],
    properties: Value,
) -> Value {
    let mut schema = json!({ "type": "object", "properties": properties });
    let common_fields = json!({ "apiVersion": { "type": "string" }, "kind": { "type": "string" }, "metadata": { "type": "object" } });
    for (name, value) in common_fields.as_object().expect("it is an object") {
        schema["properties"][name] = value.clone();
    }
    let age = ("Age", "date", ".metadata.creationTimestamp");
    let column = |(name, kind, path): &Column| json!({ "name": name, "type": kind, "jsonPath": path });
    let columns: Vec<_> = columns.iter().chain([&age]).map(column).collect();
    let has_status = schema["properties"].get("status").is_some();
    let subresources = if has_status { json!({ "status": {} }) } else { json!({}) };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{plural}.snapshot.storage.k8s.io"),
            "annotations": { APPROVAL: "unapproved, a short form of the definition by the Kubernetes storage group" },
        },
        "spec": {
            "group": "snapshot.storage.k8s.io",
            "scope": scope,
            "names": {
                "kind": kind, "listKind": format!("{kind}List"), "plural": plural,
                "singular": kind.to_lowercase(), "shortNames": short,
            },
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": { "openAPIV3Schema": schema },
                "subresources": subresources,
                "additionalPrinterColumns": columns,
            }],
        },
    })
}

fn text(description: &str) -> Value {
    json!({ "type": "string", "description": description })
}

fn policy() -> Value {
    json!({
        "type": "string", "enum": ["Delete", "Retain"],
        "description": "Whether the driver's snapshot is deleted with the VolumeSnapshot.",
    })
}

fn error() -> Value {
    json!({
        "type": "object", "description": "Why the snapshot is not there yet.",
        "properties": { "message": { "type": "string" }, "time": { "type": "string", "format": "date-time" } },
    })
}

fn classes() -> Value {
    let mut definition = definition(
        "VolumeSnapshotClass",
        "volumesnapshotclasses",
        &["vsclass", "vsclasses"],
        "Cluster",
        &[("Driver", "string", ".driver"), ("DeletionPolicy", "string", ".deletionPolicy")],
        json!({
            "driver": text("The storage driver that makes the snapshots."),
            "deletionPolicy": policy(),
            "parameters": {
                "type": "object", "additionalProperties": { "type": "string" },
                "description": "Parameters for the driver. Those that begin with csi.storage.k8s.io/ name its secret.",
            },
        }),
    );
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["required"] =
        json!(["driver", "deletionPolicy"]);
    definition
}

fn snapshots() -> Value {
    definition(
        "VolumeSnapshot",
        "volumesnapshots",
        &["vs"],
        "Namespaced",
        &[
            ("ReadyToUse", "boolean", ".status.readyToUse"),
            ("SourcePVC", "string", ".spec.source.persistentVolumeClaimName"),
            ("SourceSnapshotContent", "string", ".spec.source.volumeSnapshotContentName"),
            ("RestoreSize", "string", ".status.restoreSize"),
            ("SnapshotClass", "string", ".spec.volumeSnapshotClassName"),
            ("SnapshotContent", "string", ".status.boundVolumeSnapshotContentName"),
            ("CreationTime", "date", ".status.creationTime"),
        ],
        json!({
            "spec": {
                "type": "object", "required": ["source"],
                "properties": {
                    "source": {
                        "type": "object",
                        "description": "A claim to make a snapshot of, or the content of a snapshot that exists.",
                        "properties": {
                            "persistentVolumeClaimName": { "type": "string" },
                            "volumeSnapshotContentName": { "type": "string" },
                        },
                        "oneOf": [
                            { "required": ["persistentVolumeClaimName"] },
                            { "required": ["volumeSnapshotContentName"] },
                        ],
                    },
                    "volumeSnapshotClassName": text("The VolumeSnapshotClass; the driver's default one if it is not set."),
                },
            },
            "status": {
                "type": "object",
                "properties": {
                    "boundVolumeSnapshotContentName": { "type": "string" },
                    "creationTime": { "type": "string", "format": "date-time" },
                    "readyToUse": { "type": "boolean" },
                    "restoreSize": {
                        "x-kubernetes-int-or-string": true,
                        "description": "The least size of a volume that is made from the snapshot.",
                    },
                    "volumeGroupSnapshotName": { "type": "string" },
                    "error": error(),
                },
            },
        }),
    )
}

fn contents() -> Value {
    let names = ["apiVersion", "fieldPath", "kind", "name", "namespace", "resourceVersion", "uid"];
    let names: serde_json::Map<_, _> =
        names.into_iter().map(|name| (name.to_owned(), json!({ "type": "string" }))).collect();
    definition(
        "VolumeSnapshotContent",
        "volumesnapshotcontents",
        &["vsc", "vscs"],
        "Cluster",
        &[
            ("ReadyToUse", "boolean", ".status.readyToUse"),
            ("RestoreSize", "integer", ".status.restoreSize"),
            ("DeletionPolicy", "string", ".spec.deletionPolicy"),
            ("Driver", "string", ".spec.driver"),
            ("VolumeSnapshotClass", "string", ".spec.volumeSnapshotClassName"),
            ("VolumeSnapshot", "string", ".spec.volumeSnapshotRef.name"),
            ("VolumeSnapshotNamespace", "string", ".spec.volumeSnapshotRef.namespace"),
        ],
        json!({
            "spec": {
                "type": "object", "required": ["deletionPolicy", "driver", "source", "volumeSnapshotRef"],
                "properties": {
                    "deletionPolicy": policy(),
                    "driver": { "type": "string" },
                    "source": {
                        "type": "object",
                        "description": "The driver's id of the volume to make a snapshot of, or of a snapshot that exists.",
                        "properties": { "volumeHandle": { "type": "string" }, "snapshotHandle": { "type": "string" } },
                        "oneOf": [{ "required": ["volumeHandle"] }, { "required": ["snapshotHandle"] }],
                    },
                    "sourceVolumeMode": { "type": "string" },
                    "volumeSnapshotClassName": { "type": "string" },
                    "volumeSnapshotRef": { "type": "object", "properties": names },
                },
            },
            "status": {
                "type": "object",
                "properties": {
                    "creationTime": { "type": "integer", "format": "int64", "description": "In nanoseconds." },
                    "readyToUse": { "type": "boolean" },
                    "restoreSize": { "type": "integer", "format": "int64", "minimum": 0, "description": "In bytes." },
                    "snapshotHandle": { "type": "string" },
                    "volumeGroupSnapshotHandle": { "type": "string" },
                    "error": error(),
                },
            },
        }),
    )
}
