//! Typed requests to the Kubernetes API, and watches.
//!
//! `kube` only handles text here. If it decoded objects itself, the compiler would generate several decoders for each
//! kind: for single responses, lists and watches. So `naru_model::json` decodes them all.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::BoxStream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{
    Api, Client, Resource,
    api::{GetParams, ListParams, Patch, PatchParams, PostParams},
    client::{Body, ClientBuilder, ConfigExt as _},
    core::{ApiResource, Request, request},
    runtime::watcher::{self, watcher},
};
use naru_model::{json, selector::FieldSelector};
use rustls::client::{ResolvesClientCert, Resumption};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use serde_json::{Value, value::RawValue};

use super::{
    ClusterError, ClusterResult,
    servers::{ApiServers, Connector},
    watch_backoff::with_backoff,
};
use crate::metrics::{ApiCalls, Measured};

/// The agent identifies as the kubelet, whose job it does, so that its writes have the kubelet's field manager.
const USER_AGENT: http::HeaderValue = http::HeaderValue::from_static("kubelet/v1.37.0 (naru)");

/// HTTP/2 flow-control windows in bytes, per stream and per connection. With a small connection window, data arrives in
/// small frames when a thousand responses wait to be read. HTTP/2 libraries treat many small frames as an attack; their
/// threshold grows with the window.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// With several API servers: the idle time after which a server is pinged, and the ping's timeout.
const PING_EVERY: Duration = Duration::from_secs(2);
const PING_DEADLINE: Duration = Duration::from_secs(5);
/// The timeout of a request other than a watch. The API server's own is a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(65);

pub type WatchEvent<K> = Result<watcher::Event<K>, watcher::Error>;

/// A client of the API server. Clones share its connections.
#[derive(Clone)]
pub struct KubeClient {
    client: Client,
    servers: Option<ApiServers>,
}

impl KubeClient {
    /// Creates a client that connects on the first request. With HTTP/2, hundreds of requests share one connection.
    pub fn new(
        config: &kube::Config,
        certificate: Option<&Arc<dyn ResolvesClientCert>>,
        servers: Option<&ApiServers>,
        metrics: ApiCalls,
    ) -> Result<Self, kube::Error> {
        // This fails if another part of the process has installed a provider already, which is fine.
        let _ = naru_trust::crypto_provider().install_default();
        Ok(Self { client: connect(config, certificate, servers, metrics)?, servers: servers.cloned() })
    }

    pub async fn get<K: Kind>(&self, namespace: Option<&str>, name: &str) -> ClusterResult<K> {
        decode(&self.send(requests::<K>(namespace).get(name, &GetParams::default())).await?)
    }

    /// All objects in the cluster that match `params`.
    pub async fn list<K: Kind>(&self, params: &ListParams) -> ClusterResult<Vec<K>> {
        #[derive(Deserialize)]
        struct List<K> {
            items: Vec<K>,
        }
        let list: List<K> = decode(&self.send(requests::<K>(None).list(params)).await?)?;
        Ok(list.items)
    }

    /// Creates the object and returns it as the API server stored it.
    pub async fn create<K: Kind>(&self, namespace: Option<&str>, object: &K) -> ClusterResult<K> {
        let json = serde_json::to_vec(object).map_err(|error| ClusterError::Refused(error.to_string()))?;
        decode(&self.send(requests::<K>(namespace).create(&PostParams::default(), json)).await?)
    }

    pub async fn patch<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        patch: &Patch<&Value>,
    ) -> ClusterResult<()> {
        self.send(requests::<K>(namespace).patch(name, &PatchParams::default(), patch)).await.map(drop)
    }

    /// Applies a merge patch, and returns the object as the API server stored it.
    pub async fn merge<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        patch: &Value,
    ) -> ClusterResult<K> {
        let request = requests::<K>(namespace).patch(name, &PatchParams::default(), &Patch::Merge(patch));
        decode(&self.send(request).await?)
    }

    pub async fn patch_status<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        patch: &Value,
    ) -> ClusterResult<()> {
        let patch = Patch::Strategic(patch);
        let request =
            requests::<K>(namespace).patch_subresource("status", name, &PatchParams::default(), &patch);
        self.send(request).await.map(drop)
    }

    /// Watches all objects that match `config`. Resumes after each lost connection, with back-off.
    pub fn watch<K: Kind>(&self, config: watcher::Config) -> BoxStream<'static, WatchEvent<K>> {
        self.watch_custom(&ApiResource::erase::<K>(&()), config)
    }

    /// As [`Self::watch`], but decodes into any type, which may declare only the fields that it needs.
    pub fn watch_custom<K: DeserializeOwned>(
        &self,
        kind: &ApiResource,
        config: watcher::Config,
    ) -> BoxStream<'static, WatchEvent<K>> {
        decode_events(watcher(Api::all_with(self.client.clone(), kind), config).boxed())
    }

    /// Watches the objects of a namespace.
    pub fn watch_namespace<K: Kind>(&self, namespace: &str) -> BoxStream<'static, WatchEvent<K>> {
        let api = Api::namespaced_with(self.client.clone(), namespace, &ApiResource::erase::<K>(&()));
        decode_events(watcher(api, watcher::Config::default()).boxed())
    }

    /// Watches the objects of a namespace that match a label selector.
    pub fn watch_selected<K: Kind>(
        &self,
        namespace: &str,
        labels: &str,
    ) -> BoxStream<'static, WatchEvent<K>> {
        let api = Api::namespaced_with(self.client.clone(), namespace, &ApiResource::erase::<K>(&()));
        decode_events(watcher(api, watcher::Config::default().labels(labels)).boxed())
    }

    /// Watches a single object.
    pub fn watch_one<K: Kind>(&self, namespace: &str, name: &str) -> BoxStream<'static, WatchEvent<K>> {
        let api = Api::namespaced_with(self.client.clone(), namespace, &ApiResource::erase::<K>(&()));
        // The name may come from a user's object, so it may have a comma.
        let selector = FieldSelector::equal("metadata.name", name).to_string();
        let config = watcher::Config::default().fields(&selector);
        decode_events(watcher(api, config).boxed())
    }

    /// Sends a request and returns the response body. Boxed, to hide the types of the HTTP client.
    pub fn send(
        &self,
        request: Result<http::Request<Vec<u8>>, request::Error>,
    ) -> BoxFuture<'_, ClusterResult<String>> {
        async move {
            let response = self.client.request_text(request.map_err(kube::Error::BuildRequest)?);
            let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
            let response = response.map_err(|_| ClusterError::no_response())?;
            if let (Err(kube::Error::Api(status)), Some(servers)) = (&response, &self.servers) {
                servers.leave_if_full(status);
            }
            response.map_err(ClusterError::from)
        }
        .boxed()
    }

    /// The response to a GET request, whatever its status.
    pub fn get_raw(&self, path: String) -> BoxFuture<'_, ClusterResult<http::Response<Body>>> {
        let request = http::Request::get(path).body(Body::empty()).expect("the path is percent-encoded");
        async move {
            let response = self.client.send(request).await?;
            let is_unavailable = response.status() == http::StatusCode::SERVICE_UNAVAILABLE;
            let Some(servers) = self.servers.as_ref().filter(|_| is_unavailable) else { return Ok(response) };
            let (head, body) = response.into_parts();
            let bytes = body.collect_bytes().await?;
            if let Ok(status) = serde_json::from_slice::<kube::core::Status>(&bytes) {
                servers.leave_if_full(&status);
            }
            Ok(http::Response::from_parts(head, Body::from(bytes)))
        }
        .boxed()
    }
}

/// Decodes the events of a watch, and backs off after its errors.
fn decode_events<K: DeserializeOwned>(
    events: BoxStream<'static, WatchEvent<TextObject>>,
) -> BoxStream<'static, WatchEvent<K>> {
    let decoded = with_backoff(events).map(|event| {
        Ok(match event? {
            watcher::Event::Apply(object) => watcher::Event::Apply(object.decode()?),
            watcher::Event::Delete(object) => watcher::Event::Delete(object.decode()?),
            watcher::Event::Init => watcher::Event::Init,
            watcher::Event::InitApply(object) => watcher::Event::InitApply(object.decode()?),
            watcher::Event::InitDone => watcher::Event::InitDone,
        })
    });
    decoded.boxed()
}

/// The kinds of objects that the API serves.
pub trait Kind: Resource<DynamicType = ()> + Serialize + DeserializeOwned {}

impl<K: Resource<DynamicType = ()> + Serialize + DeserializeOwned> Kind for K {}

pub fn requests<K: Kind>(namespace: Option<&str>) -> Request {
    Request::new(K::url_path(&(), namespace))
}

pub fn decode<T: DeserializeOwned>(text: &str) -> ClusterResult<T> {
    json::from_slice(text.as_bytes())
        .map_err(|error| ClusterError::Unavailable(format!("the API's response cannot be read: {error}")))
}

fn connect(
    config: &kube::Config,
    certificate: Option<&Arc<dyn ResolvesClientCert>>,
    servers: Option<&ApiServers>,
    metrics: ApiCalls,
) -> Result<Client, kube::Error> {
    let mut tls = config.rustls_client_config()?;
    if let Some(certificate) = certificate {
        tls.client_auth_cert_resolver = certificate.clone();
        // A resumed TLS session would keep using the certificate of the first session.
        tls.resumption = Resumption::disabled();
    }
    let mut http = naru_http_client::builder();
    http.http2_initial_stream_window_size(STREAM_WINDOW)
        .http2_initial_connection_window_size(CONNECTION_WINDOW);
    if servers.is_some() {
        // The kernel keeps the connections of a frozen server open.
        http.http2_keep_alive_interval(PING_EVERY)
            .http2_keep_alive_timeout(PING_DEADLINE)
            .http2_keep_alive_while_idle(true);
    }
    let http = http.build::<_, Body>(Connector::new(tls, servers));
    let service = tower::ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .map_request(|mut request: http::Request<Body>| {
            request.headers_mut().insert(http::header::USER_AGENT, USER_AGENT);
            request
        })
        .map_err(Into::<tower::BoxError>::into)
        .service(Measured { client: http, metrics });
    Ok(ClientBuilder::new(service, config.default_namespace.clone()).build())
}

/// An object of any kind that is not decoded yet.
#[derive(Debug, Clone)]
struct TextObject {
    /// Holds only the `resourceVersion`, which `kube` needs to resume a watch.
    metadata: ObjectMeta,
    /// Has null for `metadata.managedFields`, which the agent never reads, and which are a third of the work to decode a pod.
    json: Box<str>,
}

impl TextObject {
    fn decode<K: DeserializeOwned>(&self) -> Result<K, watcher::Error> {
        let object = json::from_slice(self.json.as_bytes());
        object.map_err(|error| {
            watcher::Error::WatchFailed(kube::Error::SerdeError(serde::de::Error::custom(error)))
        })
    }
}

impl<'de> Deserialize<'de> for TextObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Head<'a> {
            #[serde(borrow)]
            metadata: Metadata<'a>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata<'a> {
            resource_version: Option<String>,
            #[serde(borrow)]
            managed_fields: Option<&'a RawValue>,
        }
        let json = Box::<RawValue>::deserialize(deserializer)?;
        let text = json.get();
        let head: Head<'_> = serde_json::from_str(text).map_err(serde::de::Error::custom)?;
        let Metadata { resource_version, managed_fields } = head.metadata;
        let metadata = ObjectMeta { resource_version, ..Default::default() };
        let Some(managers) = managed_fields.map(RawValue::get) else {
            return Ok(Self { metadata, json: json.into() });
        };
        // `managers` is a slice of `text`.
        let start = managers.as_ptr().addr() - text.as_ptr().addr();
        let json = [&text[..start], "null", &text[start + managers.len()..]].concat();
        Ok(Self { metadata, json: json.into() })
    }
}

impl Resource for TextObject {
    type DynamicType = ApiResource;
    type Scope = kube::core::DynamicResourceScope;

    fn kind(kind: &ApiResource) -> std::borrow::Cow<'_, str> {
        kind.kind.as_str().into()
    }

    fn group(kind: &ApiResource) -> std::borrow::Cow<'_, str> {
        kind.group.as_str().into()
    }

    fn version(kind: &ApiResource) -> std::borrow::Cow<'_, str> {
        kind.version.as_str().into()
    }

    fn plural(kind: &ApiResource) -> std::borrow::Cow<'_, str> {
        kind.plural.as_str().into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::core::{ObjectList, WatchEvent};

    use super::*;

    const OBJECT: &str = r#"{"metadata":{"name":"a","resourceVersion":"7"},"data":{"key":"text"}}"#;

    #[track_caller]
    fn check(object: &TextObject) {
        assert_eq!(object.meta().resource_version.as_deref(), Some("7"));
        let config_map: ConfigMap = object.decode().unwrap();
        assert_eq!(config_map.data.unwrap()["key"], "text");
    }

    #[test]
    fn objects_of_watches_and_lists_are_kept_as_text() {
        let event = format!(r#"{{"type":"ADDED","object":{OBJECT}}}"#);
        let WatchEvent::Added(object) = serde_json::from_str(&event).unwrap() else { panic!("it was added") };
        check(&object);
        let list = format!(r#"{{"kind":"List","apiVersion":"v1","metadata":{{}},"items":[{OBJECT}]}}"#);
        check(&serde_json::from_str::<ObjectList<TextObject>>(&list).unwrap().items[0]);
    }

    #[test]
    fn managed_fields_are_not_decoded() {
        let text = OBJECT.replace(r#""a","#, r#""ä", "managedFields": [{"manager":"kubectl"}] ,"#);
        let object: TextObject = serde_json::from_str(&text).unwrap();
        check(&object);
        let metadata = object.decode::<ConfigMap>().unwrap().metadata;
        assert_eq!((metadata.name.as_deref(), metadata.managed_fields), (Some("ä"), None));
    }
}
