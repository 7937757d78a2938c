//! Applies patches to objects.

use std::collections::BTreeMap;

use naru_model::{
    ApiError, Patch,
    json::from_value_reporting,
    patch::{PatchError, apply_json, apply_merge, apply_strategic, go_type},
};
use naru_store::Entry;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{
    ApiCall, NewState, Outcome, Registry, Served, Subresource,
    decode::{self, PatchErrorValue},
};

impl Registry {
    /// Patches the object or a subresource. If another writer changes it meanwhile, the patch is applied to the new
    /// state. `problems` are the warnings that [`decode::patch_problems`] found in the patch.
    pub async fn patch(
        &self,
        call: &ApiCall<'_>,
        subresource: Subresource,
        patch: &Patch,
        problems: &[String],
    ) -> Result<Outcome, ApiError> {
        let is_about_managers = is_about_managers(patch);
        self.update(call, subresource, |entry| {
            let entry = entry.ok_or_else(|| call.not_found())?;
            if problems.is_empty()
                && !is_about_managers
                && let Some(new) = with_patched_metadata(call.served, entry, patch)
            {
                return Ok(new);
            }
            // `managedFields` are long, so they are only read for the few patches that need them.
            let mut value = if is_about_managers {
                call.served.value(entry)?
            } else if is_about_pod_status(call.served, subresource, patch)
                && let Some(value) = without_spec(entry)
            {
                value
            } else {
                call.served.plain_value(entry)?
            };
            apply(patch, &call.served.type_name, &mut value)?;
            // As in Kubernetes, errors show the patch itself if it is a strategic one, and otherwise the
            // patched object.
            let shown = || match patch {
                Patch::Strategic(patch) => Ok(PatchErrorValue::Values(patch.clone())),
                Patch::Json(_) | Patch::Merge(_) => {
                    let mut result = call.served.value(entry)?;
                    apply(patch, &call.served.type_name, &mut result)?;
                    Ok(PatchErrorValue::Json(result))
                }
            };
            let (object, warnings) =
                decode::patched(call.served, value, problems.to_vec(), shown, call.validation)?;
            call.warn(warnings);
            Ok(object.into())
        })
        .await
    }
}

/// A fast path for metadata-only patches, the most common kind: the rest of the object is not parsed. `None` if the
/// patch changes more, or needs further checks for warnings.
fn with_patched_metadata(served: &Served, entry: &Entry, patch: &Patch) -> Option<NewState> {
    let (Patch::Merge(changes) | Patch::Strategic(changes)) = patch else { return None };
    let is_metadata = changes.as_object()?.keys().eq(["metadata"]);
    if !is_metadata || served.conversion.is_some() || served.kind.is_custom() {
        return None;
    }
    let changes = &changes["metadata"];
    if is_about_texts(changes) {
        let mut object = served.kind.load(entry).ok()?.boxed();
        merge_texts(&mut object.meta_mut().labels, &changes["labels"]);
        merge_texts(&mut object.meta_mut().annotations, &changes["annotations"]);
        return Some(NewState { object, survives_round_trip: true });
    }
    let metadata: Value = serde_json::from_slice(&entry.plain_metadata()?).ok()?;
    let mut document = json!({ "metadata": metadata });
    apply(patch, &served.type_name, &mut document).ok()?;
    if decode::needs_go_rules(served, &document) {
        return None;
    }
    let mut is_known = true;
    let metadata = from_value_reporting(document.get("metadata")?, &mut |_| is_known = false).ok()?;
    let mut object = served.kind.load(entry).ok().filter(|_| is_known)?.boxed();
    *object.meta_mut() = metadata;
    Some(NewState { object, survives_round_trip: true })
}

/// Whether the patch needs no spec of a pod. A write of the status gets the stored spec, whatever it has itself.
fn is_about_pod_status(served: &Served, subresource: Subresource, patch: &Patch) -> bool {
    let (Patch::Merge(changes) | Patch::Strategic(changes)) = patch else { return false };
    let is_known = |name: &String| matches!(name.as_str(), "metadata" | "status");
    subresource == Subresource::Status
        && &*served.storage == "pods"
        && changes.as_object().is_some_and(|changes| changes.keys().all(is_known))
}

/// A stored pod without `spec` and `managedFields`. `None` if it lacks another top-level field.
fn without_spec(entry: &Entry) -> Option<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Rest {
        api_version: String,
        kind: String,
        metadata: Map<String, Value>,
        status: Map<String, Value>,
    }
    let Rest { api_version, kind, metadata, status } = serde_json::from_slice(&entry.plain_json()).ok()?;
    let fields = [
        ("apiVersion", Value::String(api_version)),
        ("kind", kind.into()),
        ("metadata", metadata.into()),
        ("status", status.into()),
    ];
    Some(fields.into_iter().collect())
}

/// Whether a merge patch of metadata only sets and removes labels and annotations.
fn is_about_texts(metadata: &Value) -> bool {
    let are_texts = |texts: &Map<String, Value>| {
        texts.iter().all(|(name, text)| !name.starts_with('$') && (text.is_string() || text.is_null()))
    };
    let is_known = |(name, texts): (&String, &Value)| {
        matches!(name.as_str(), "labels" | "annotations") && texts.as_object().is_some_and(are_texts)
    };
    metadata.as_object().is_some_and(|metadata| metadata.iter().all(is_known))
}

fn merge_texts(texts: &mut Option<BTreeMap<String, String>>, changes: &Value) {
    for (name, text) in changes.as_object().into_iter().flatten() {
        let texts = texts.get_or_insert_default();
        match text.as_str() {
            Some(text) => texts.insert(name.clone(), text.into()),
            None => texts.remove(name),
        };
    }
}

/// Applies `patch` to a document, whose OpenAPI type is `type_name`.
pub(crate) fn apply(patch: &Patch, type_name: &str, document: &mut Value) -> Result<(), ApiError> {
    match patch {
        // Go clients send `null` for a nil slice or map.
        Patch::Json(Value::Null) | Patch::Strategic(Value::Null) => Ok(()),
        Patch::Json(patch) => {
            if !patch.is_array() {
                let found = go_type(patch);
                return Err(ApiError::BadRequest(format!(
                    "error decoding patch: json: cannot unmarshal {found} into Go value of type jsonpatch.Patch"
                )));
            }
            apply_json(document, patch)
        }
        Patch::Merge(patch) => {
            check_object(patch)?;
            apply_merge(document, patch);
            Ok(())
        }
        Patch::Strategic(patch) => {
            check_object(patch)?;
            apply_strategic(document, patch, type_name)
        }
    }
    .map_err(|error| match error {
        PatchError::Malformed(_) | PatchError::BadDirective(_) => ApiError::BadRequest(error.to_string()),
        PatchError::DoesNotApply(_) | PatchError::TestFailed(_) => ApiError::PatchFailed(error.to_string()),
        PatchError::TooMany { limit, .. } | PatchError::TooLarge { limit, .. } => {
            ApiError::TooLarge { limit }
        }
    })
}

/// Whether a patch may read or change `metadata.managedFields`.
fn is_about_managers(patch: &Patch) -> bool {
    let touches = |path: &Value| {
        let path = path.as_str().unwrap_or_default();
        matches!(path, "" | "/metadata") || path.starts_with("/metadata/managedFields")
    };
    match patch {
        Patch::Json(patch) => patch
            .as_array()
            .into_iter()
            .flatten()
            .any(|operation| touches(&operation["path"]) || operation.get("from").is_some_and(touches)),
        Patch::Merge(patch) | Patch::Strategic(patch) => match &patch["metadata"] {
            Value::Object(metadata) => {
                metadata.contains_key("managedFields") || metadata.keys().any(|key| key.starts_with('$'))
            }
            Value::Null => false,
            _ => true,
        },
    }
}

fn check_object(patch: &Value) -> Result<(), ApiError> {
    if patch.is_object() {
        return Ok(());
    }
    Err(ApiError::BadRequest("error decoding patch: a merge patch must be a JSON object".into()))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::scheduling::v1::PriorityClass;

    use super::*;

    #[tokio::test]
    async fn labels_and_annotations_are_set_and_removed() {
        type Make = fn(Value) -> Patch;
        let client = crate::testing::client();
        let metadata = json!({ "name": "usual", "labels": { "a": "1", "b": "2" } });
        let class: PriorityClass =
            serde_json::from_value(json!({ "metadata": metadata, "value": 7 })).expect("a class");
        client.create(&class).await.expect("created");
        let changes = json!({ "labels": { "a": null, "b": "3", "x": null }, "annotations": { "c": "" } });
        let cases: [(Make, Value, Value); 4] = [
            (Patch::Merge, changes, json!([{ "b": "3" }, { "c": "" }])),
            (
                Patch::Strategic,
                json!({ "annotations": { "c": null, "d": "4" } }),
                json!([{ "b": "3" }, { "d": "4" }]),
            ),
            (Patch::Strategic, json!({ "annotations": { "d": null } }), json!([{ "b": "3" }, null])),
            (
                Patch::Strategic,
                json!({ "labels": { "$patch": "replace", "e": "5" } }),
                json!([{ "e": "5" }, null]),
            ),
        ];
        for (patch, changes, expected) in cases {
            let patch = patch(json!({ "metadata": changes }));
            let entry = client.patch::<PriorityClass>("", "usual", "", patch).await.expect("patched");
            let stored: Value = serde_json::from_slice(&entry.json).expect("JSON");
            let metadata = &stored["metadata"];
            assert_eq!(json!([metadata["labels"], metadata["annotations"]]), expected);
        }
    }

    #[test]
    fn a_json_patch_that_grows_exponentially_is_refused() {
        let mut document = json!({ "data": { "a": "x".repeat(1000) } });
        let double =
            |index: usize| json!({ "op": "copy", "from": "/data", "path": format!("/data/{index}") });
        let bomb = Patch::Json((0..60).map(double).collect());
        let error = apply(&bomb, "", &mut document.clone()).expect_err("it would not fit");
        assert_eq!(error.code(), 413);
        apply(&Patch::Json(json!([double(0)])), "", &mut document).expect("one copy is fine");
        assert_eq!(document["data"]["0"]["a"], document["data"]["a"]);
    }
}
