//! The control plane's own client of the API.

use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::{
    api::{
        autoscaling::v1::{Scale, ScaleSpec},
        core::v1::{Binding, ObjectReference},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::{ApiError, Delete, Object, Patch, ResourceInfo};
use naru_store::{Entry, Store};

use crate::{AnyObject, Catalog, Served};

/// The target of an update: the whole object or a subresource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subresource {
    Whole,
    Status,
    /// The `approval` subresource of a certificate signing request.
    Approval,
    /// `spec.finalizers` of a namespace.
    Finalize,
    /// A named subresource that changes fields of the spec (`ephemeralcontainers`, `resize`).
    Spec(&'static str),
    /// The scale subresource, which sets the number of replicas. Otherwise handled like `Whole`.
    Scale,
}

impl Subresource {
    /// The subresource's name; "" for the whole object.
    pub fn name(self) -> &'static str {
        match self {
            Self::Whole => "",
            Self::Status => "status",
            Self::Approval => "approval",
            Self::Finalize => "finalize",
            Self::Spec(name) => name,
            Self::Scale => "scale",
        }
    }
}

/// An object or, without a name, a collection.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub served: &'a Served,
    /// "" for cluster-scoped objects.
    pub namespace: &'a str,
    pub name: &'a str,
}

/// Writes as one user of the cluster, through admission, authorization and audit: the API server implements it.
#[async_trait]
pub trait ApiWriter: Send + Sync {
    async fn create(&self, target: Target<'_>, object: Box<dyn AnyObject>) -> Result<Arc<Entry>, ApiError>;
    async fn update(
        &self,
        target: Target<'_>,
        subresource: Subresource,
        object: Box<dyn AnyObject>,
    ) -> Result<Arc<Entry>, ApiError>;
    async fn patch(
        &self,
        target: Target<'_>,
        subresource: Subresource,
        patch: Patch,
    ) -> Result<Arc<Entry>, ApiError>;
    async fn delete(&self, target: Target<'_>, options: Delete) -> Result<(), ApiError>;
    async fn update_scale(&self, target: Target<'_>, scale: Scale) -> Result<(), ApiError>;
    async fn bind(&self, target: Target<'_>, binding: Binding) -> Result<(), ApiError>;
    /// A writer that acts as another user: `system:serviceaccount:kube-system:deployment-controller`, say.
    fn acting_as(&self, user: &str) -> Arc<dyn ApiWriter>;
}

/// A client that acts as one user of the cluster. It reads from the cache, and writes as HTTP clients do, without HTTP.
#[derive(Clone)]
pub struct ApiClient {
    store: Store,
    catalog: Arc<Catalog>,
    writer: Arc<dyn ApiWriter>,
}

impl ApiClient {
    pub fn new(store: Store, catalog: Arc<Catalog>, writer: Arc<dyn ApiWriter>) -> Self {
        Self { store, catalog, writer }
    }

    /// The cache that reads come from.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The kinds that are served.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// A client for the same cluster that acts as another user, for audit and RBAC.
    #[must_use]
    pub fn acting_as(&self, user: &str) -> Self {
        Self { writer: self.writer.acting_as(user), ..self.clone() }
    }

    pub async fn create<T: Object>(&self, object: &T) -> Result<Arc<Entry>, ApiError> {
        let served = self.served::<T>()?;
        let target = Target { served: &served, namespace: object.namespace(), name: "" };
        self.writer.create(target, Box::new(object.clone())).await
    }

    /// Creates an object of any resource.
    pub async fn create_resource(
        &self,
        resource: &str,
        object: serde_json::Value,
    ) -> Result<Arc<Entry>, ApiError> {
        let served = self.named(resource)?;
        let object = served.kind.decode_value(object, &mut |_| ());
        let object = object.map_err(|error| ApiError::BadRequest(error.to_string()))?;
        let namespace = object.namespace().to_owned();
        self.writer.create(Target { served: &served, namespace: &namespace, name: "" }, object).await
    }

    /// Replaces the object; a `resourceVersion` in it is a precondition.
    pub async fn update<T: Object>(&self, object: &T) -> Result<Arc<Entry>, ApiError> {
        self.put(object, Subresource::Whole).await
    }

    pub async fn update_status<T: Object>(&self, object: &T) -> Result<Arc<Entry>, ApiError> {
        self.put(object, Subresource::Status).await
    }

    /// Patches an object. `subresource` is "" or, say, `status`.
    pub async fn patch<T: Object>(
        &self,
        namespace: &str,
        name: &str,
        subresource: &str,
        patch: Patch,
    ) -> Result<Arc<Entry>, ApiError> {
        let served = self.served::<T>()?;
        self.writer
            .patch(Target { served: &served, namespace, name }, parse_subresource(subresource)?, patch)
            .await
    }

    pub async fn delete<T: Object>(
        &self,
        namespace: &str,
        name: &str,
        options: Delete,
    ) -> Result<(), ApiError> {
        let served = self.served::<T>()?;
        self.writer.delete(Target { served: &served, namespace, name }, options).await
    }

    /// Deletes an object whose type is not known when Naru is compiled, for the garbage collector and the
    /// namespace controller. `resource` is the qualified plural (`deployments.apps`).
    pub async fn delete_resource(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
        options: Delete,
    ) -> Result<(), ApiError> {
        let served = self.named(resource)?;
        self.writer.delete(Target { served: &served, namespace, name }, options).await
    }

    /// Patches an object of any resource, to remove a finalizer or an owner reference, say.
    pub async fn patch_resource(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
        subresource: &str,
        patch: Patch,
    ) -> Result<Arc<Entry>, ApiError> {
        let served = self.named(resource)?;
        self.writer
            .patch(Target { served: &served, namespace, name }, parse_subresource(subresource)?, patch)
            .await
    }

    /// Sets the number of replicas of an object of any scalable kind, if the object still has this uid.
    pub async fn scale_resource(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
        uid: &str,
        replicas: i32,
    ) -> Result<(), ApiError> {
        let served = self.named(resource)?;
        let scale = Scale {
            metadata: ObjectMeta { uid: Some(uid.into()), ..ObjectMeta::default() },
            spec: Some(ScaleSpec { replicas: Some(replicas) }),
            ..Scale::default()
        };
        self.writer.update_scale(Target { served: &served, namespace, name }, scale).await
    }

    /// Writes the pod's `binding`: sets `spec.nodeName` and the `PodScheduled` condition.
    pub async fn bind(&self, namespace: &str, pod: &str, pod_uid: &str, node: &str) -> Result<(), ApiError> {
        let served = self.named("pods")?;
        let binding = Binding {
            metadata: ObjectMeta {
                name: Some(pod.into()),
                namespace: Some(namespace.into()),
                uid: (!pod_uid.is_empty()).then(|| pod_uid.into()),
                ..ObjectMeta::default()
            },
            target: ObjectReference {
                kind: Some("Node".into()),
                name: Some(node.into()),
                ..ObjectReference::default()
            },
        };
        self.writer.bind(Target { served: &served, namespace, name: pod }, binding).await
    }

    /// Every resource that is stored, for the namespace controller and the garbage collector.
    pub fn resources(&self) -> Vec<ResourceInfo> {
        self.catalog.kinds().stored().map(|served| served.info.clone()).collect()
    }

    async fn put<T: Object>(&self, object: &T, subresource: Subresource) -> Result<Arc<Entry>, ApiError> {
        let served = self.served::<T>()?;
        let target = Target { served: &served, namespace: object.namespace(), name: object.name() };
        self.writer.update(target, subresource, Box::new(object.clone())).await
    }

    fn served<T: Object>(&self) -> Result<Arc<Served>, ApiError> {
        self.catalog.kinds().of::<T>().cloned().ok_or(ApiError::NoSuchPath)
    }

    fn named(&self, resource: &str) -> Result<Arc<Served>, ApiError> {
        self.catalog.kinds().named(resource).cloned().ok_or(ApiError::NoSuchPath)
    }
}

fn parse_subresource(subresource: &str) -> Result<Subresource, ApiError> {
    match subresource {
        "" => Ok(Subresource::Whole),
        "status" => Ok(Subresource::Status),
        "approval" => Ok(Subresource::Approval),
        "finalize" => Ok(Subresource::Finalize),
        _ => Err(ApiError::NoSuchPath),
    }
}
