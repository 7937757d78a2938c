//! Admission control: changes or refuses writes by rules that go beyond those of a single kind.
//!
//! Steps of a write, in this order:
//! 1. Built-in rules with a file of their own: namespaces exist (`lifecycle`), nobody grants rights that they lack
//!    (`rbac`), borrows a controller's (`applications`) or takes addresses without a right (`external_ips`, `entrance_ports`), agents write only what concerns their node (`nodes`), certificates are approved and signed by
//!    authorized users (`certificates`, `pod_certificates`), and pods get a service account with a token
//!    (`service_account`), a priority (`priority`) and default tolerations (`pods`).
//! 2. The small plugins of `chain`.
//! 3. Policies in CEL (`policies`), then webhooks (`webhooks`). If these change the object, steps 1 and 2 run again,
//!    and so do the policies and webhooks that request reinvocation.
//!
//! The usage of a namespace's quotas is written in the same transaction as the object (`quota`), and so are the locks of the domains
//! that it is granted (`domain_grants`).
//!
//! **Boundary:** admission reads the store and the catalog of kinds. It never gets the registry, so it starts no request of its own.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/>

mod annotations;
mod application_hosts;
pub mod applications;
mod certificates;
mod chain;
mod declared_features;
pub mod domain_grants;
mod entrance_ports;
mod external_ips;
mod ingress;
mod isolation;
mod lifecycle;
mod limit_ranger;
pub mod matching;
mod mountable_secrets;
mod node_taint;
mod nodes;
mod pod_certificates;
pub mod pod_security;
mod pods;
mod policies;
mod priority;
pub mod quota;
mod rbac;
mod runtime_class;
mod service_account;
mod storage;
mod suspension;
mod templates;
mod tenant_egress;
mod tenant_names; // Namespaces that no tenant can have.
pub mod tenant_pods;
mod tenant_profile;
#[cfg(test)]
mod tests;
pub mod topology;
mod webhooks;

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use naru_access::auth::Authorizer;
use naru_apimachinery::{AnyObject, Catalog, Subresource};
use naru_model::{ApiError, Delete, Object};
use naru_store::{Scope, Snapshot, Store};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::registry::{ApiCall, Preparation, Stage};
use chain::Write;
use matching::Operation;
use policies::{Policies, PolicyContext};
use webhooks::{AdmissionRequest, Content, Mutable, Reinvocations, RequestParts, Shape, Type, Webhooks};

/// The admission chain. Every write passes it after defaulting, and again after validation.
pub struct Admission {
    catalog: Arc<Catalog>,
    authorizer: Arc<Authorizer>,
    quota_queues: quota::QuotaQueues,
    default_class: priority::DefaultClass,
    policies: Policies,
    webhooks: Webhooks,
}

impl Admission {
    pub fn new(catalog: Arc<Catalog>, authorizer: Arc<Authorizer>) -> Self {
        Self {
            catalog,
            authorizer,
            quota_queues: quota::QuotaQueues::default(),
            default_class: priority::DefaultClass::default(),
            policies: Policies::default(),
            webhooks: Webhooks::default(),
        }
    }

    /// Takes the write lock of a namespace with quotas. Hold it until the write is proposed; see
    /// [`quota::QuotaQueues`].
    pub async fn turn(
        &self,
        view: &Snapshot,
        call: &ApiCall<'_>,
        may_wait: bool,
    ) -> Option<quota::QuotaTurn<'_>> {
        self.quota_queues.take_turn(view, call, may_wait).await
    }

    /// Runs mutating admission, before validation. If policies or webhooks changed the object, returns it as it was
    /// before they ran.
    pub async fn mutate(
        &self,
        store: &Store,
        preparation: &Preparation<'_>,
        object: &mut Box<dyn AnyObject>,
    ) -> Result<Option<Box<dyn AnyObject>>, ApiError> {
        self.apply_built_in(store, preparation, &mut **object).await?;
        let view = store.snapshot();
        let Some(mut chain) = self.mutating(store, preparation.call, &view) else { return Ok(None) };
        let kinds = self.catalog.kinds().clone();
        let request = AdmissionRequest::new(
            preparation.call,
            &kinds,
            &view,
            &self.authorizer,
            request_parts(preparation, &**object),
        );
        let context = PolicyContext { request: &request, view: &view };
        let before = object.boxed();
        if !chain.run(&context, &mut Mutable::Object { object, preparation }).await? {
            return Ok(None);
        }
        // Built-in rules also apply to what policies and webhooks added, and some policies and webhooks request
        // reinvocation.
        self.apply_built_in(store, preparation, &mut **object).await?;
        chain.run_again(&context, &mut Mutable::Object { object, preparation }).await?;
        Ok(Some(before))
    }

    /// The policies and webhooks that may change this request; `None` if there are none, or it is exempt from
    /// them.
    fn mutating(&self, store: &Store, call: &ApiCall<'_>, view: &Snapshot) -> Option<Mutations> {
        let (policies, hooks) = (self.policies.mutating(view), self.webhooks.mutating(view, store));
        if (policies.is_none() && hooks.is_none()) || is_exempt(call) {
            return None;
        }
        Some(Mutations {
            policies: policies.unwrap_or_default(),
            hooks: hooks.unwrap_or_default(),
            policy_reinvocations: Reinvocations::default(),
            hook_reinvocations: Reinvocations::default(),
        })
    }

    async fn apply_built_in(
        &self,
        store: &Store,
        preparation: &Preparation<'_>,
        object: &mut dyn AnyObject,
    ) -> Result<(), ApiError> {
        let call = preparation.call;
        match preparation.stage {
            Stage::Create { .. } => self.admit_create(store, call, object).await,
            Stage::Update { subresource: Subresource::Finalize, .. } => Ok(()),
            Stage::Update { subresource, old } => self.admit_update(store, call, subresource, object, old),
        }
    }

    async fn admit_create(
        &self,
        store: &Store,
        call: &ApiCall<'_>,
        object: &mut dyn AnyObject,
    ) -> Result<(), ApiError> {
        lifecycle::admit(store, call, object)?;
        rbac::admit(store, &self.authorizer, call, object, None)?;
        nodes::admit_create(store, call, object)?;
        nodes::record_key(call, object, None);
        applications::record_author(call, object, None);
        entrance_ports::admit(store, &self.authorizer, call, object, None);
        certificates::admit_create(call, object)?;
        certificates::admit_bundle(&self.authorizer, call, object)?;
        pod_certificates::admit_create(store, &self.authorizer, call, object)?;
        priority::of_class(store, &self.default_class, call, object)?;
        if let Some(pod) = object.get_mut::<Pod>() {
            service_account::admit(store, call, pod).await?;
            pods::admit_create(store, &self.default_class, call, pod)?;
        }
        let write = Write { call, subresource: Subresource::Whole, view: &store.snapshot(), old: None };
        tenant_profile::admit(&self.authorizer, &write, object)?;
        chain::mutate(&write, object)
    }

    fn admit_update(
        &self,
        store: &Store,
        call: &ApiCall<'_>,
        subresource: Subresource,
        new: &mut dyn AnyObject,
        old: &dyn AnyObject,
    ) -> Result<(), ApiError> {
        nodes::admit_update(call, subresource, new, old)?;
        nodes::record_key(call, new, Some(old));
        applications::record_author(call, new, Some(old));
        entrance_ports::admit(store, &self.authorizer, call, new, Some(old));
        certificates::admit_update(&self.authorizer, call, subresource, new, old)?;
        pod_certificates::admit_update(&self.authorizer, call, subresource, new, old)?;
        if matches!(subresource, Subresource::Whole | Subresource::Scale) {
            certificates::admit_bundle(&self.authorizer, call, new)?;
            rbac::admit(store, &self.authorizer, call, new, Some(old))?;
            priority::of_class(store, &self.default_class, call, new)?;
            if let Some(pod) = new.get_mut::<Pod>() {
                pods::add_default_tolerations(pod);
                priority::keep(pod, old.get::<Pod>());
            }
        }
        let write = Write { call, subresource, view: &store.snapshot(), old: Some(old) };
        tenant_profile::admit(&self.authorizer, &write, new)?;
        chain::mutate(&write, new)
    }

    /// Runs validating admission on the final object, after field validation.
    pub async fn validate(
        &self,
        store: &Store,
        preparation: &Preparation<'_>,
        object: &dyn AnyObject,
    ) -> Result<(), ApiError> {
        let (call, view) = (preparation.call, store.snapshot());
        let write =
            Write { call, subresource: preparation.subresource(), view: &view, old: preparation.old() };
        applications::admit(&self.authorizer, &write, object)?;
        applications::check_members(store, call, object)?;
        chain::validate(&write, object)?;
        external_ips::admit(&self.authorizer, call, object, preparation.old())?;
        tenant_egress::admit(&view, &self.authorizer, call, object, preparation.old())?;
        self.run_validating(
            store,
            call,
            &view,
            || request_parts(preparation, object),
            Content::Object(object),
        )
        .await
    }

    /// Runs validating policies and webhooks on a request; `content` is the state after it.
    async fn run_validating<'a>(
        &self,
        store: &Store,
        call: &'a ApiCall<'a>,
        view: &Snapshot,
        request_parts: impl FnOnce() -> RequestParts<'a>,
        content: Content<'_>,
    ) -> Result<(), ApiError> {
        let (policies, hooks) = (self.policies.validating(view), self.webhooks.validating(view, store));
        if (policies.is_none() && hooks.is_none()) || is_exempt(call) {
            return Ok(());
        }
        let kinds = self.catalog.kinds().clone();
        let request = AdmissionRequest::new(call, &kinds, view, &self.authorizer, request_parts());
        if let Some(policies) = policies {
            policies::validate(&policies, &PolicyContext { request: &request, view }, content)?;
        }
        match hooks {
            Some(hooks) => webhooks::validate(&hooks, &request, content).await,
            None => Ok(()),
        }
    }

    pub async fn admit_delete(
        &self,
        store: &Store,
        call: &ApiCall<'_>,
        object: &dyn AnyObject,
        options: &Delete,
    ) -> Result<(), ApiError> {
        nodes::admit_delete(call, object)?;
        let view = store.snapshot();
        applications::admit_delete(&self.authorizer, call, &view, object)?;
        tenant_egress::admit_delete(&view, &self.authorizer, call, object)?;
        let request_parts = || RequestParts {
            operation: Operation::Delete,
            subresource: "",
            name: call.name.into(),
            shape: Shape::Whole,
            old: Some(object),
            options: with_dry_run(call, options.to_value()),
        };
        if let Some(mut chain) = self.mutating(store, call, &view) {
            let kinds = self.catalog.kinds().clone();
            let request = AdmissionRequest::new(call, &kinds, &view, &self.authorizer, request_parts());
            chain.run(&PolicyContext { request: &request, view: &view }, &mut Mutable::Nothing).await?;
        }
        self.run_validating(store, call, &view, request_parts, Content::Nothing).await
    }

    /// Runs admission for a subresource payload that is not stored: `CREATE` of an eviction, a binding or a token,
    /// `CONNECT` to a pod. `message` must serialize with its `apiVersion` and `kind`. Returns it as mutated by policies
    /// and webhooks.
    pub async fn admit_message<T: Serialize + DeserializeOwned>(
        &self,
        store: &Store,
        call: &ApiCall<'_>,
        (operation, subresource): (Operation, &str),
        mut message: T,
        check: impl FnOnce(&T) -> Result<(), ApiError>,
    ) -> Result<T, ApiError> {
        let view = store.snapshot();
        // Serializing the message is only worth it if a policy or webhook sees it.
        let chain = self.mutating(store, call, &view);
        let is_validated =
            || self.policies.validating(&view).is_some() || self.webhooks.validating(&view, store).is_some();
        if chain.is_none() && !is_validated() {
            check(&message)?;
            return Ok(message);
        }
        let failed = |error: serde_json::Error| ApiError::Internal(error.to_string());
        let mut value = serde_json::to_value(&message).map_err(failed)?;
        let shared = value.clone();
        let options = match operation {
            Operation::Connect => Value::Null,
            _ => options(call, "CreateOptions"),
        };
        let request_parts = || RequestParts {
            operation,
            subresource,
            name: call.name.into(),
            shape: Shape::Message(Type::of(&shared)),
            old: None,
            options: options.clone(),
        };
        if let Some(mut chain) = chain {
            let kinds = self.catalog.kinds().clone();
            let request = AdmissionRequest::new(call, &kinds, &view, &self.authorizer, request_parts());
            let context = PolicyContext { request: &request, view: &view };
            let mut mutable = Mutable::Message { message: &mut value, check: readable::<T> };
            if chain.run(&context, &mut mutable).await? {
                chain.run_again(&context, &mut mutable).await?;
                message = naru_model::json::from_value(&value)
                    .map_err(|error| ApiError::Internal(error.to_string()))?;
            }
        }
        check(&message)?;
        self.run_validating(store, call, &view, request_parts, Content::Message(&value)).await?;
        Ok(message)
    }
}

/// Checks that `value` can be decoded as a `T`.
fn readable<T: DeserializeOwned>(value: &Value) -> Result<(), String> {
    naru_model::json::from_value::<T>(value).map(drop).map_err(|error| error.to_string())
}

/// The mutating policies and webhooks of one request, and which of them must be reinvoked.
struct Mutations {
    policies: policies::Mutating,
    hooks: webhooks::Hooks,
    policy_reinvocations: Reinvocations<String>,
    hook_reinvocations: Reinvocations,
}

impl Mutations {
    /// Runs the first round; returns whether the object changed.
    async fn run(
        &mut self,
        context: &PolicyContext<'_>,
        mutable: &mut Mutable<'_>,
    ) -> Result<bool, ApiError> {
        let by_policies = policies::mutate(&self.policies, context, mutable, &mut self.policy_reinvocations)?;
        let by_hooks =
            webhooks::mutate(&self.hooks, context.request, mutable, &mut self.hook_reinvocations).await?;
        Ok(by_policies || by_hooks)
    }

    /// Runs the second round: reinvokes the policies and webhooks that must see later changes.
    async fn run_again(
        &mut self,
        context: &PolicyContext<'_>,
        mutable: &mut Mutable<'_>,
    ) -> Result<(), ApiError> {
        self.policy_reinvocations.begin_again(mutable.content());
        policies::mutate(&self.policies, context, mutable, &mut self.policy_reinvocations)?;
        self.hook_reinvocations.begin_again(mutable.content());
        webhooks::mutate(&self.hooks, context.request, mutable, &mut self.hook_reinvocations).await.map(drop)
    }
}

fn is_exempt(call: &ApiCall<'_>) -> bool {
    matching::is_exempt(call.served.info.group, call.served.info.plural)
}

/// Describes a write for webhooks and policies.
fn request_parts<'a>(preparation: &Preparation<'a>, object: &dyn AnyObject) -> RequestParts<'a> {
    let call = preparation.call;
    let (operation, name, kind) = match preparation.stage {
        Stage::Create { has_generated_name: true } => (Operation::Create, "", "CreateOptions"),
        Stage::Create { has_generated_name: false } => (Operation::Create, object.name(), "CreateOptions"),
        Stage::Update { .. } => (Operation::Update, call.name, "UpdateOptions"),
    };
    let subresource = preparation.subresource();
    RequestParts {
        operation,
        subresource: subresource.name(),
        name: name.into(),
        shape: if subresource == Subresource::Scale { Shape::Scale } else { Shape::Whole },
        old: preparation.old(),
        options: options(call, kind),
    }
}

fn options(call: &ApiCall<'_>, kind: &str) -> Value {
    let options = json!({ "apiVersion": "meta.k8s.io/v1", "kind": kind, "fieldManager": call.manager });
    with_dry_run(call, options)
}

fn with_dry_run(call: &ApiCall<'_>, mut options: Value) -> Value {
    if call.dry_run {
        options["dryRun"] = json!(["All"]);
    }
    options
}

/// The error `pods "web" is forbidden: MESSAGE`.
fn refused(call: &ApiCall<'_>, name: &str, message: String) -> ApiError {
    let resource = call.served.qualified.clone();
    ApiError::Refused { resource, name: name.into(), message, causes: Vec::new() }
}

/// The class that one of `annotations` marks as the default; the newest if there are several.
fn default_class<T: Object>(view: &Snapshot, resource: &str, annotations: &[&str]) -> Option<Arc<T>> {
    if !view.holds(resource) {
        return None;
    }
    let is_default = |class: &Arc<T>| {
        let given = class.metadata().annotations.as_ref();
        annotations
            .iter()
            .any(|name| given.and_then(|given| given.get(*name)).is_some_and(|value| value == "true"))
    };
    let classes = view.list::<T>(&Scope::all(resource)).into_iter().rev().filter(is_default);
    let created = |class: &Arc<T>| class.metadata().creation_timestamp.as_ref().map(|time| time.0);
    // Of several equally new classes `max_by_key` takes the last one, which after `rev` is the first by name.
    classes.max_by_key(created)
}
