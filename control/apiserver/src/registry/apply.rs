//! Server-side apply: merges a partial object into the stored one, and tracks which manager owns which
//! fields.
//!
//! Specification: <https://kubernetes.io/docs/reference/using-api/server-side-apply/>

use k8s_openapi::{apimachinery::pkg::apis::meta::v1::StatusCause, jiff::Timestamp};
use naru_model::{
    ApiError,
    apply::{ApplyError, ManagedFields, Versions},
};
use naru_store::Entry;
use serde_json::{Value, json};

use super::{
    AnyObject, ApiCall, Kinds, Outcome, Registry, Subresource,
    checks::check_name,
    decode,
    field_ownership::{self, Owners},
    path::{MAX_ATTEMPTS, WriteError},
};

/// A server-side apply configuration: a partial object with the fields that its manager wants to set.
#[derive(Debug, Clone)]
pub struct Configuration {
    pub value: Value,
    /// Whether to take fields over from other managers, instead of reporting a conflict.
    pub force: bool,
}

/// A merged object and its field managers.
type Merged = (Box<dyn AnyObject>, ManagedFields);

impl Registry {
    /// Applies `config` to the object that `call` names. Creates the object if it does not exist.
    pub async fn apply(
        &self,
        call: &ApiCall<'_>,
        subresource: Subresource,
        config: &Configuration,
    ) -> Result<Outcome, ApiError> {
        check(call, &config.value)?;
        let key = call.key();
        for _ in 0..MAX_ATTEMPTS {
            let view = self.store().snapshot();
            let Some(entry) = view.get(&key) else {
                if subresource != Subresource::Whole {
                    return Err(call.not_found());
                }
                check_is_new(call, &config.value)?;
                self.authorize(call.user, &call.attributes("create", "")).await?;
                let (object, managers) = merge(call, &self.kinds(), subresource, None, config)?;
                match self.create_owned(call, object, Some(managers)).await {
                    // Another client just created the object: merge into that.
                    Err(ApiError::AlreadyExists { .. }) => continue,
                    outcome => return outcome,
                }
            };
            let (object, managers) = merge(call, &self.kinds(), subresource, Some(&entry), config)?;
            match self
                .replace(call, subresource, &view, &entry, object.into(), Owners::Replace(managers))
                .await
            {
                Ok((json, entry)) => return Ok(Outcome { json, entry, is_created: false }),
                Err(WriteError::Other(error)) => return Err(error),
                Err(WriteError::AlreadyExists | WriteError::Conflict) => (),
            }
        }
        Err(call.modified())
    }

    /// Applies a `Scale` object, which sets the replicas of the object that `call` names.
    pub async fn apply_scale(&self, call: &ApiCall<'_>, config: &Configuration) -> Result<Value, ApiError> {
        let scale = &config.value;
        if scale["apiVersion"] != "autoscaling/v1" || scale["kind"] != "Scale" {
            return Err(ApiError::BadRequest(format!("invalid object type: {}", group_version_kind(scale))));
        }
        let mut value = json!({
            "apiVersion": call.served.api_version,
            "kind": call.served.info.kind,
            "metadata": scale["metadata"],
            "spec": {},
        });
        let replicas = &scale["spec"]["replicas"];
        if !replicas.is_null() {
            let path = call.served.kind.replicas_path();
            path.into_iter().fold(&mut value, |parent, name| &mut parent[name]).clone_from(replicas);
        }
        let config = Configuration { value, force: config.force };
        let outcome = self.apply(call, Subresource::Scale, &config).await?;
        match &outcome.entry {
            Some(entry) => super::subresource::scale_of(call, entry),
            None => self.scale(call),
        }
    }
}

fn merge(
    call: &ApiCall<'_>,
    kinds: &Kinds,
    subresource: Subresource,
    entry: Option<&Entry>,
    config: &Configuration,
) -> Result<Merged, ApiError> {
    let live = entry.map(|entry| call.served.plain_value(entry)).transpose()?;
    let mut managers = entry.and_then(field_ownership::stored).unwrap_or_default();
    let time = field_ownership::time(Timestamp::now());
    let others = |value: &Value, version: &str| field_ownership::in_version(call, kinds, value, version);
    let versions = Versions { own: call.served.object_type(), others: &others };
    let merged = managers
        .apply(
            versions,
            live.as_ref(),
            &config.value,
            call.writer(subresource, &time),
            &call.ignored(subresource),
            config.force,
        )
        .map_err(|error| rejection(&config.value, error))?;
    let (object, warnings) = decode::patched(
        call.served,
        merged,
        Vec::new(),
        || Ok(decode::PatchErrorValue::Json(config.value.clone())),
        call.validation,
    )?;
    call.warn(warnings);
    Ok((object, managers))
}

fn rejection(config: &Value, error: ApplyError) -> ApiError {
    let message = error.to_string();
    match error {
        ApplyError::Misfit(_) => {
            let text = |field: &str| config["metadata"][field].as_str().unwrap_or_default();
            let (namespace, name) = (text("namespace"), text("name"));
            let kind = group_version_kind(config);
            ApiError::BadRequest(format!(
                "failed to create typed patch object ({namespace}/{name}; {kind}): {message}"
            ))
        }
        ApplyError::Conflicts(conflicts) => {
            let causes = conflicts.into_iter().map(|conflict| StatusCause {
                reason: Some("FieldManagerConflict".into()),
                message: Some(format!("conflict with {}", conflict.manager)),
                field: Some(conflict.field),
            });
            ApiError::ApplyConflict { message, causes: causes.collect() }
        }
    }
}

/// Refuses to create an object if `config` names a uid: it is meant for an object that no longer exists.
fn check_is_new(call: &ApiCall<'_>, config: &Value) -> Result<(), ApiError> {
    match config["metadata"]["uid"].as_str().unwrap_or_default() {
        "" => Ok(()),
        uid => Err(call.conflict(format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        ))),
    }
}

fn check(call: &ApiCall<'_>, config: &Value) -> Result<(), ApiError> {
    let is_of_kind =
        config["apiVersion"] == *call.served.api_version && config["kind"] == call.served.info.kind;
    if !is_of_kind {
        return Err(ApiError::BadRequest(format!("invalid object type: {}", group_version_kind(config))));
    }
    if !config["metadata"]["managedFields"].is_null() {
        return Err(ApiError::BadRequest("metadata.managedFields must be nil".into()));
    }
    check_name(call, config["metadata"]["name"].as_str().unwrap_or_default())
}

/// Kind and version in Go's notation: `apps/v1, Kind=Deployment`, `/v1, Kind=Pod`.
fn group_version_kind(config: &Value) -> String {
    let text = |field: &str| config[field].as_str().unwrap_or_default();
    let version = text("apiVersion");
    let slash = if version.contains('/') { "" } else { "/" };
    format!("{slash}{version}, Kind={}", text("kind"))
}
