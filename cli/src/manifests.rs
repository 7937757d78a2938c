//! `naru up -f`: applies manifests to the new cluster.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use kube::{
    Api, Client, Discovery, ResourceExt as _,
    api::{DynamicObject, Patch, PatchParams, PostParams},
    core::GroupVersionKind,
    discovery::Scope,
};
use naru_apimachinery::yaml_text;
use naru_project::read_text;

/// Creates or updates the objects in a file, or in standard input if `file` is `-`.
pub async fn apply(client: &Client, file: &Path) -> anyhow::Result<()> {
    // Standard input may never end, and must not keep a signal from stopping the cluster.
    let owned = file.to_owned();
    let text = tokio::task::spawn_blocking(move || read(&owned)).await??;
    let objects = parse(&text).with_context(|| format!("{} is not a manifest", file.display()))?;
    let discovery = Discovery::new(client.clone()).run().await.context("cannot read what the API serves")?;
    for object in objects {
        apply_one(client, &discovery, &object).await?;
    }
    Ok(())
}

fn read(file: &Path) -> anyhow::Result<String> {
    if file == Path::new("-") { crate::stdin::read_text() } else { Ok(read_text(file)?) }
}

/// Parses a YAML stream as kubectl does. Empty documents are skipped, and lists are replaced by their items.
fn parse(text: &str) -> anyhow::Result<Vec<DynamicObject>> {
    let documents = yaml_text::read_stream(text)?.into_iter().filter(|value| !value.is_null());
    let values = documents.flat_map(|value| match value.get("items") {
        Some(serde_json::Value::Array(items)) => items.clone(),
        _ => vec![value],
    });
    let objects: Vec<DynamicObject> = values
        .zip(1..)
        .map(|(value, number): (_, usize)| {
            serde_json::from_value(value).with_context(|| format!("object {number} has no valid `metadata`"))
        })
        .collect::<Result<_, _>>()?;
    ensure!(!objects.is_empty(), "it has no objects");
    Ok(objects)
}

async fn apply_one(client: &Client, discovery: &Discovery, object: &DynamicObject) -> anyhow::Result<()> {
    let Some(types) = &object.types else { bail!("an object has no kind") };
    let what = format!("{} {}", types.kind.to_lowercase(), object.name_any());
    let kind = GroupVersionKind::try_from(types).with_context(|| format!("{what}: bad apiVersion"))?;
    let (resource, capabilities) = discovery
        .resolve_gvk(&kind)
        .with_context(|| format!("{what}: the API does not serve {} {}", types.api_version, types.kind))?;
    let api: Api<DynamicObject> = if capabilities.scope == Scope::Namespaced {
        Api::namespaced_with(client.clone(), object.namespace().as_deref().unwrap_or("default"), &resource)
    } else {
        Api::all_with(client.clone(), &resource)
    };
    match api.create(&PostParams::default(), object).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {
            let patch = Patch::Merge(object);
            api.patch(&object.name_any(), &PatchParams::default(), &patch).await.map(|_| ())
        }
        Err(error) => Err(error),
    }
    .with_context(|| format!("cannot apply {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_documents_is_read_whole() {
        let objects = parse(
            "---\napiVersion: v1\nkind: Namespace\nmetadata: {name: a}\n---\n---\napiVersion: v1\nkind: List\nitems:\n- \
             {apiVersion: v1, kind: ConfigMap, metadata: {name: b}}\n",
        )
        .unwrap();
        assert_eq!(objects.iter().map(|object| object.name_any()).collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn merge_keys_and_scalars_mean_what_they_do_to_kubectl() {
        let pod =
            "kind: Pod\nspec:\n  a: &a {memory: 64Mi, cpu: 1}\n  b: {<<: *a, cpu: 2, mode: 0644, tty: yes}\n";
        let objects = parse(&format!("{pod}---\n{}", pod.replace("64Mi", "1Gi"))).unwrap();
        let merged: Vec<_> = objects.iter().map(|object| object.data["spec"]["b"].clone()).collect();
        let expected =
            |memory: &str| serde_json::json!({ "memory": memory, "cpu": 2, "mode": 420, "tty": true });
        assert_eq!(merged, [expected("64Mi"), expected("1Gi")]);
    }

    #[test]
    fn malformed_yaml_is_refused() {
        assert!(parse("kind: [").is_err());
        for (text, expected) in
            [("# Nothing.\n---\n", "no objects"), ("kind: A\n---\nmetadata:\n", "object 2 ")]
        {
            assert!(parse(text).unwrap_err().to_string().contains(expected), "{text}");
        }
    }
}
