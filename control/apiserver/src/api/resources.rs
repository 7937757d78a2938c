//! Requests for resources: verbs on collections, objects and subresources.

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Method, Response, StatusCode};
use naru_access::{
    audit::{Level, Target},
    auth::Attributes,
};
use naru_apimachinery::{Subresource, decode};
use naru_model::{ApiError, Patch, selector::FieldSelector};
use naru_store::{Entry, Scope};
use serde_json::{Value, json};

use super::{
    body::Body,
    computed, connections,
    encoding::Encoding,
    evictions,
    exchange::{Exchange, check_memory},
    extra_thread::{LONG_BODY, run_on_extra_thread},
    form::{self, Form},
    list, logs, managers,
    options::{self, WriteOptions},
    proxy, recording,
    resource_path::ResourcePath,
    responses::{created, encoded_response, json_response, list_response, success},
    streams, tokens, watch,
    websocket::{self, Content},
};
use crate::{
    fairness,
    registry::{ApiCall, Deleted, Outcome, check_name},
};

/// Handles a request below `/api/v1/` or `/apis/GROUP/VERSION/`.
pub async fn handle(mut exchange: Exchange<'_>) -> Result<Response<Body>, ApiError> {
    let path = match ResourcePath::parse(&exchange) {
        Ok(path) => path,
        Err(error) => {
            // Authorized first, so that only users with access learn that the resource does not exist.
            let target = Target::of(exchange.parts, exchange.query.flag("watch"));
            exchange.authorize(&exchange.user, &target.attributes()).await?;
            return Err(error);
        }
    };
    let served = &*path.served;
    let verb = path.verb(&exchange)?;
    if exchange.parts.method != Method::GET {
        // The request may depend on state that the client read from another member.
        exchange.state.registry.store().catch_up().await?;
    }
    *exchange.label = path.label(&exchange.query, verb);
    // If no encoding is acceptable, the error is JSON.
    *exchange.encoding = exchange.negotiate(served).map_or(Encoding::Json, |(_, encoding)| encoding);
    let user = exchange.user.clone();
    // Query parameters of connections are for the other server, not options of a write.
    let verb_of_options = if path.is_connection() { "" } else { verb };
    let options = WriteOptions::parse(&exchange, verb_of_options)?;
    let call = ApiCall {
        user: &user,
        served,
        namespace: &path.namespace,
        name: &path.name,
        manager: &options.manager,
        dry_run: options.dry_run,
        validation: options.validation,
        notes: Some(exchange.notes),
    };
    let selector = |kind| match verb {
        "list" | "watch" | "deletecollection" => exchange.query.text(kind).to_owned(),
        _ => String::new(),
    };
    let (field_selector, label_selector) = (selector("fieldSelector"), selector("labelSelector"));
    let named = FieldSelector::parse(&field_selector).unwrap_or_default();
    let name = named.required("metadata.name").filter(|_| verb != "deletecollection");
    let attributes = call.attributes(verb, &path.subresource);
    let name = name.unwrap_or(attributes.name);
    let attributes =
        Attributes { name, field_selector: &field_selector, label_selector: &label_selector, ..attributes };
    // A small request may change a large object.
    let stored_bytes = match verb {
        "update" | "patch" | "delete" if !path.is_connection() => {
            exchange.state.registry.entry(&call).map_or(0, |entry| entry.json.len())
        }
        _ => 0,
    };
    if path.is_long_running(verb) {
        exchange.authorize(&user, &attributes).await?;
    } else if !matches!(verb, "get" | "list" | "watch") {
        exchange.enter_write(&user, &attributes, stored_bytes).boxed().await?;
    } else {
        let width = width(&exchange, &call, verb);
        exchange.enter(&user, &attributes, width).await?;
    }
    if let Some(text) = served.kind.deprecation() {
        call.warn([text]);
        call.annotate(Level::Metadata, || ("k8s.io/deprecated".into(), "true".into()));
    }
    // The most frequent request is handled here, so that its future is not as large as those of all the others.
    if path.subresource.is_empty() && verb == "get" && !served.is_virtual {
        return get(&exchange, &call).await;
    }
    let is_long = exchange.body.len().max(stored_bytes) > LONG_BODY;
    let response = match path.subresource.as_str() {
        "" if served.is_virtual => computed::handle(exchange, &path.served, &call, verb).boxed(),
        "" => whole(exchange, &path, &call, verb).boxed(),
        _ => subresource(exchange, &path, &call, verb).boxed(),
    };
    if is_long { run_on_extra_thread(response).await } else { response.await }
}

async fn subresource(
    exchange: Exchange<'_>,
    path: &ResourcePath,
    call: &ApiCall<'_>,
    verb: &str,
) -> Result<Response<Body>, ApiError> {
    match path.subresource.as_str() {
        "status" => read_or_update(exchange, call, Subresource::Status, verb).await,
        "approval" => read_or_update(exchange, call, Subresource::Approval, verb).await,
        "finalize" => read_or_update(exchange, call, Subresource::Finalize, verb).await,
        "ephemeralcontainers" => {
            read_or_update(exchange, call, Subresource::Spec("ephemeralcontainers"), verb).await
        }
        "resize" => read_or_update(exchange, call, Subresource::Spec("resize"), verb).await,
        "scale" => scale(exchange, call, verb).await,
        "binding" if verb == "create" => bind(exchange, call).await,
        "token" if verb == "create" => tokens::handle(exchange, call).await,
        "eviction" if verb == "create" => evictions::handle(exchange, call).await,
        "log" if verb == "get" => logs::handle(exchange, call).await,
        "attach" | "exec" | "portforward" if matches!(verb, "get" | "create") => {
            streams::handle(exchange, call, verb, &path.subresource).await
        }
        "proxy" => {
            let registry = &exchange.state.registry;
            let options = connections::admit(registry, call, "proxy", &exchange.query, &path.rest).await?;
            proxy::handle(exchange, call, &path.rest, &options.path).await
        }
        _ => Err(ApiError::MethodNotAllowed),
    }
}

/// Number of API Priority and Fairness seats that the request takes.
fn width(exchange: &Exchange<'_>, call: &ApiCall<'_>, verb: &str) -> u32 {
    if verb != "list" || call.served.is_virtual {
        return 1;
    }
    let storage = &call.served.storage;
    let objects = exchange.state.registry.store().snapshot().count(&Scope::all(storage));
    let limit = exchange.query.number("limit").ok().flatten().and_then(|limit| usize::try_from(limit).ok());
    fairness::width_of_list(limit.filter(|limit| *limit > 0).map_or(objects, |limit| limit.min(objects)))
}

async fn get(exchange: &Exchange<'_>, call: &ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let registry = &exchange.state.registry;
    let (form, _) = exchange.negotiate(call.served)?;
    form.check(false, || form::go_type(call.served, false))?;
    match exchange.query.text("resourceVersion") {
        "" => drop(registry.store().read_index().await?),
        version => list::wait_for(registry.store(), list::revision_of(version)?).await?,
    }
    let entry = registry.entry(call)?;
    Ok(json_response(StatusCode::OK, form.object(call.served, &entry)?))
}

async fn whole(
    exchange: Exchange<'_>,
    path: &ResourcePath,
    call: &ApiCall<'_>,
    verb: &str,
) -> Result<Response<Body>, ApiError> {
    let state = exchange.state;
    let registry = &state.registry;
    let (form, encoding) = exchange.negotiate(call.served)?;
    // Checked before the work is done. Kubernetes does that afterwards.
    if verb != "watch" {
        let is_list = matches!(verb, "list" | "deletecollection");
        form.check(is_list, || form::go_type(call.served, is_list))?;
    }
    match verb {
        "list" => {
            let body = list::list(
                registry,
                &path.served,
                call,
                (form, encoding),
                &exchange.query,
                &exchange.seats.slot,
            )
            .await?;
            Ok(list_response(encoding, body))
        }
        "watch" => watch_collection(&exchange, path, call, (form, encoding)).await,
        "create" => {
            let record = exchange.record;
            let text = exchange.read_object(!call.served.kind.is_custom()).await?;
            let (object, warnings) = decode::object(call.served, &text, call.validation)?;
            recording::object(record, call.served, &*object);
            call.warn(warnings);
            write_response(call, form, registry.create(call, object).await?)
        }
        "delete" => {
            let (options, dry_run) = options::of_delete(exchange).await?;
            let call = ApiCall { dry_run: dry_run || call.dry_run, ..*call };
            if options.is_of_damaged {
                let entry = registry.delete_damaged(&call).await?;
                return Ok(json_response(StatusCode::OK, gone(&call, &entry)));
            }
            let deleted = registry.delete(&call, &options).await?;
            delete_response(&call, form, deleted)
        }
        "deletecollection" => {
            let entries = list::entries(registry, &path.served, call, &exchange.query).await?;
            exchange.seats.slot.set_backlog(&entries)?;
            let (options, dry_run) = options::of_delete_collection(exchange).await?;
            for entry in &entries {
                let dry_run = dry_run || call.dry_run;
                let (namespace, name) = (entry.meta.namespace.as_str(), entry.meta.name.as_str());
                let call = ApiCall { namespace, name, dry_run, ..*call };
                match registry.delete(&call, &options).await {
                    // An object that was deleted in the meantime counts as a success.
                    Ok(_) | Err(ApiError::NotFound { .. }) => (),
                    Err(error) => return Err(error),
                }
            }
            let metadata = json!({ "resourceVersion": registry.store().snapshot().revision().0.to_string() });
            let body = list::handle(call.served, (form, encoding), entries, metadata).await?;
            Ok(list_response(encoding, body))
        }
        _ => read_or_update(exchange, call, Subresource::Whole, verb).await,
    }
}

async fn watch_collection(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    call: &ApiCall<'_>,
    (form, encoding): (Form, Encoding),
) -> Result<Response<Body>, ApiError> {
    if encoding == Encoding::Yaml {
        let why = "only the following media types are accepted: application/json;stream=watch, \
                   application/vnd.kubernetes.protobuf;stream=watch";
        return Err(ApiError::NotAcceptable(why.into()));
    }
    let state = exchange.state;
    let shutdown = state.shutdown.child_token();
    let body = watch::watch(
        &state.registry,
        &path.served,
        call,
        (form, encoding),
        &exchange.query,
        &exchange.seats.slot,
        shutdown,
    )
    .await?;
    let response = encoded_response(encoding.stream_content_type(), body);
    websocket::carry(exchange, response, Content::Events(encoding))
}

/// Gets, updates or patches the whole object, or a subresource that has the same type.
async fn read_or_update(
    exchange: Exchange<'_>,
    call: &ApiCall<'_>,
    subresource: Subresource,
    verb: &str,
) -> Result<Response<Body>, ApiError> {
    let registry = &exchange.state.registry;
    let (form, _) = exchange.negotiate(call.served)?;
    form.check(false, || form::go_type(call.served, false))?;
    match verb {
        "get" => get(&exchange, call).await,
        "update" => {
            let record = exchange.record;
            let text = exchange.read_object(!call.served.kind.is_custom()).await?;
            let (mut object, warnings) = decode::object(call.served, &text, call.validation)?;
            recording::object(record, call.served, &*object);
            call.warn(warnings);
            call.set_namespace(object.meta_mut())?;
            check_name(call, object.name())?;
            let outcome = registry.update(call, subresource, |_| Ok(object.boxed())).await?;
            write_response(call, form, outcome)
        }
        "patch" => {
            let outcome = if exchange.content_type() == managers::APPLY {
                let config = managers::read_configuration(exchange, call).await?;
                registry.apply(call, subresource, &config).await?
            } else {
                let (patch, problems) = read_patch(exchange, call).await?;
                registry.patch(call, subresource, &patch, &problems).await?
            };
            write_response(call, form, outcome)
        }
        _ => Err(ApiError::MethodNotAllowed),
    }
}

async fn scale(exchange: Exchange<'_>, call: &ApiCall<'_>, verb: &str) -> Result<Response<Body>, ApiError> {
    let registry = &exchange.state.registry;
    let (form, _) = exchange.negotiate(call.served)?;
    form.check(false, || "*autoscaling.Scale".into())?;
    let value = match verb {
        "get" => registry.scale(call)?,
        "update" => {
            let scale = exchange.read_message("Scale", |_| ()).await?;
            registry.update_scale(call, &scale).await?
        }
        "patch" if exchange.content_type() == managers::APPLY => {
            let config = managers::read_configuration(exchange, call).await?;
            registry.apply_scale(call, &config).await?
        }
        "patch" => {
            let (patch, _) = read_patch(exchange, call).await?;
            registry.patch_scale(call, &patch).await?
        }
        _ => return Err(ApiError::MethodNotAllowed),
    };
    Ok(json_response(StatusCode::OK, form::scale(form, &value)))
}

async fn bind(exchange: Exchange<'_>, call: &ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let registry = &exchange.state.registry;
    let binding = exchange.read_message("Binding", |_| ()).await?;
    registry.bind(call, binding).await?;
    Ok(created())
}

/// The response to a write: the object in the requested form.
fn write_response(call: &ApiCall<'_>, form: Form, outcome: Outcome) -> Result<Response<Body>, ApiError> {
    let status = if outcome.is_created { StatusCode::CREATED } else { StatusCode::OK };
    let bytes = match (&outcome.entry, call.served.conversion) {
        (Some(entry), _) if form != Form::Plain => form.object(call.served, entry)?,
        (_, None) if call.served.kind.is_custom() => {
            let served = call.served.kind.as_served(&outcome.json);
            served.map_err(|error| ApiError::Internal(error.to_string()))?
        }
        (_, None) => outcome.json,
        (_, Some(conversion)) => {
            let value: Value = serde_json::from_slice(&outcome.json)
                .map_err(|error| ApiError::Internal(error.to_string()))?;
            form::to_bytes(&(conversion.to_served)(value))
        }
    };
    Ok(json_response(status, bytes))
}

/// The response to a delete. It is the object if that still exists, and for some kinds its last state; otherwise a
/// `Status`, which is the same in every form.
fn delete_response(call: &ApiCall<'_>, form: Form, deleted: Deleted) -> Result<Response<Body>, ApiError> {
    match deleted {
        Deleted::Pending(outcome) => write_response(call, form, Outcome { is_created: false, ..outcome }),
        Deleted::Gone(entry) if call.served.kind.behavior().returns_deleted_object => {
            Ok(json_response(StatusCode::OK, form.object(call.served, &entry)?))
        }
        Deleted::Gone(entry) => Ok(json_response(StatusCode::OK, gone(call, &entry))),
    }
}

fn gone(call: &ApiCall<'_>, entry: &Entry) -> Bytes {
    let mut details =
        json!({ "name": entry.meta.name, "kind": call.served.info.plural, "uid": entry.meta.uid });
    if !call.served.info.group.is_empty() {
        details["group"] = call.served.info.group.into();
    }
    success(details)
}

/// Reads the patch. Also returns non-fatal problems in its text.
async fn read_patch(exchange: Exchange<'_>, call: &ApiCall<'_>) -> Result<(Patch, Vec<String>), ApiError> {
    let kind: fn(Value) -> Patch = match exchange.content_type() {
        "application/json-patch+json" => Patch::Json,
        "application/merge-patch+json" => Patch::Merge,
        "application/strategic-merge-patch+json" if call.served.kind.is_custom() => {
            return Err(ApiError::UnsupportedMediaType(
                "the body of the request was in an unknown format - accepted media types include: \
                 application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml"
                    .into(),
            ));
        }
        "application/strategic-merge-patch+json" => Patch::Strategic,
        _ => {
            return Err(ApiError::UnsupportedMediaType(
                "the body of the request was in an unknown format - accepted media types include: \
                 application/json-patch+json, application/merge-patch+json, application/strategic-merge-patch+json, \
                 application/apply-patch+yaml"
                    .into(),
            ));
        }
    };
    let record = exchange.record;
    let bytes = exchange.body.read().await?;
    check_memory(&bytes)?;
    if let Some(record) = record {
        record.request_body(|| bytes.clone());
    }
    let value = serde_json::from_slice(&bytes).map_err(|error| {
        ApiError::BadRequest(format!("error decoding patch: {}", decode::go_syntax_error(&bytes, &error)))
    })?;
    let patch = kind(value);
    let problems = decode::patch_problems(&bytes, &patch, call.validation);
    Ok((patch, problems))
}
