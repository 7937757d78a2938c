//! Applications: their author is the authenticated user, and their controller lends nobody its rights.
//!
//! A write needs the rights for all that the controller or the garbage collector may do because of it. That includes `delete`,
//! even for a new Application: it may adopt objects, and they are deleted with it. Data is deleted only if both the user who
//! sets that policy and the one who deletes the Application could delete it themselves.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use naru_access::auth::{Attributes, Authorizer};
use naru_apimachinery::{AnyObject, Subresource, upgrade};
use naru_application::{
    Application, ApplicationStatus, Deletion, Exposure, claim,
    deletion::deletes_data,
    names::{AUTHOR, ApplicationName, FINALIZER},
};
use naru_model::{
    ApiError, Object as _,
    quantity::Quantity,
    validation::{FieldErrors, Path},
};
use naru_routing::GATEWAY_GROUP;
use naru_store::{Entry, Key, Scope, Snapshot, Store};

use super::{chain::Write, refused};
use crate::registry::ApiCall;

/// An API group and a plural.
type Resource = (&'static str, &'static str);

const DEPLOYMENTS: Resource = ("apps", "deployments");
const SERVICES: Resource = ("", "services");
const AUTOSCALERS: Resource = ("autoscaling", "horizontalpodautoscalers");
const ROUTES: Resource = (GATEWAY_GROUP, "httproutes");
const CLAIMS: Resource = ("", "persistentvolumeclaims");
const JOBS: Resource = ("batch", "jobs");
const QUEUES: Resource = ("naru.dev", "queues");
const SECRETS: Resource = ("", "secrets");
const CONFIG_MAPS: Resource = ("", "configmaps");

/// The requests with which a user deletes data: the resource, its subresource, and the verb.
const DATA_DELETIONS: [(Resource, &str, &str); 6] = [
    ((naru_keyvalue::API_GROUP, "stores"), "values", "delete"),
    ((naru_data_client::API_GROUP, "databases"), "requests", "create"),
    ((naru_data_client::API_GROUP, "blobs"), "requests", "create"),
    ((naru_data_client::API_GROUP, "queues"), "requests", "create"),
    (CLAIMS, "", "delete"),
    (SECRETS, "", "delete"),
];

const ALL_WRITES: &[&str] = &["create", "update", "delete"];

/// Sets the annotation [`AUTHOR`] if the version changes, and restores it otherwise.
pub(super) fn record_author(call: &ApiCall<'_>, new: &mut dyn AnyObject, old: Option<&dyn AnyObject>) {
    let Some(new) = new.get_mut::<Application>() else { return };
    let author = match old.and_then(|old| old.get::<Application>()) {
        Some(old) if old.spec.version == new.spec.version => {
            old.metadata.annotations.as_ref().and_then(|all| all.get(AUTHOR)).cloned()
        }
        _ => Some(call.user.name.to_string()),
    };
    let annotations = new.metadata.annotations.get_or_insert_default();
    annotations.remove(AUTHOR);
    annotations.extend(author.map(|author| (AUTHOR.to_owned(), author)));
    new.metadata.annotations.take_if(|all| all.is_empty());
}

pub(super) fn admit(authorizer: &Authorizer, write: &Write<'_>, new: &dyn AnyObject) -> Result<(), ApiError> {
    let Some(new) = new.get::<Application>() else { return Ok(()) };
    let old = write.old.and_then(|old| old.get::<Application>());
    let rights = Rights::new(authorizer, write.call, write.view, new);
    if !write.call.user.is_own && old.is_none_or(|old| has_effect(new, old)) {
        if write.subresource == Subresource::Scale && is_scaling(new, old) {
            rights.require_scale()?;
        } else {
            rights.require_all(new)?;
            rights.require_readable(&new.spec.secrets)?;
        }
    }
    if deletes_data(new) && !old.is_some_and(deletes_data) {
        rights.require_data_deletion()?;
    }
    if old.is_none_or(|old| old.spec.version != new.spec.version) {
        check_claim_stores(write, &rights.application, new)?;
    }
    check_claim_size(write, &rights.application, new, old)
}

/// Refuses a field that the controller of an older member would drop.
pub(super) fn check_members(store: &Store, call: &ApiCall<'_>, new: &dyn AnyObject) -> Result<(), ApiError> {
    let Some(new) = new.get::<Application>().filter(|_| !call.user.is_own) else { return Ok(()) };
    let mut errors = FieldErrors::default();
    if new.spec.version.workerd.is_some() && !upgrade::has_reached(store, upgrade::WORKERD) {
        errors
            .invalid_whole(&Path::new("spec.workerd"), "not all servers can run workerd: upgrade them first");
    }
    let spec = &new.spec;
    if !spec.version.send_to.is_empty() && !upgrade::has_reached(store, upgrade::SEND_TO) {
        errors.invalid_whole(&Path::new("spec.sendTo"), "not all servers know sendTo: upgrade them first");
    }
    let has_rules = spec.hosts.iter().any(|host| host.contains('/'))
        || !spec.redirect_hosts.is_empty()
        || !spec.logins.is_empty()
        || spec.compress.is_some();
    if has_rules && !upgrade::has_reached(store, upgrade::FRONT_DOOR) {
        let detail =
            "not all servers know paths in hosts, redirectHosts, logins and compress: upgrade them first";
        errors.invalid_whole(&Path::new("spec"), detail);
    }
    call.check(new.name(), errors)
}

/// The controller or the garbage collector deletes the application's objects.
pub(super) fn admit_delete(
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    view: &Snapshot,
    object: &dyn AnyObject,
) -> Result<(), ApiError> {
    let Some(application) = object.get::<Application>().filter(|_| !call.user.is_own) else { return Ok(()) };
    let rights = Rights::new(authorizer, call, view, application);
    if deletes_data(application) {
        rights.require_data_deletion()?;
    }
    [DEPLOYMENTS, SERVICES, AUTOSCALERS, ROUTES, QUEUES, CONFIG_MAPS]
        .into_iter()
        .try_for_each(|resource| rights.require_for_existing(resource, &["delete"]))
}

/// Hands an Application whose deletion begins to its controller. It has no finalizer before, so that manifests, copies and
/// older servers never meet one.
pub fn begin_deletion(store: &Store, call: &ApiCall<'_>, object: &mut dyn AnyObject) {
    let Some(application) = object.get_mut::<Application>() else { return };
    let name = ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
    let (view, was_requested) = (store.snapshot(), deletes_data(application));
    let mut finalizers = application.metadata.finalizers.take().unwrap_or_default();
    finalizers.retain(|finalizer| finalizer != FINALIZER);
    let namespace = view.get(&Key::new("namespaces", "", &name.namespace));
    // A namespace takes everything with it, and a leader of an older build would never remove the finalizer.
    let is_finalized = namespace.is_some_and(|namespace| namespace.meta.deletion_timestamp.is_none())
        && finalizers.iter().all(|finalizer| finalizer != "orphan")
        && upgrade::has_reached(store, upgrade::APPLICATION_DECISIONS);
    let deletion = is_finalized.then(|| {
        let config_maps: Vec<_> = labelled(&view, CONFIG_MAPS, &name)
            .iter()
            .filter_map(|entry| entry.typed::<ConfigMap>().ok())
            .map(Arc::unwrap_or_clone)
            .collect();
        let has_deployment = !labelled(&view, DEPLOYMENTS, &name).is_empty();
        Deletion::new(&name, Some(&*application), &config_maps, has_deployment)
    });
    finalizers.extend(is_finalized.then(|| FINALIZER.to_owned()));
    application.metadata.finalizers = Some(finalizers).filter(|finalizers| !finalizers.is_empty());
    let status = application.status.get_or_insert_default();
    status.deletion = deletion;
    // The garbage collector acts for whoever has deleted an owner, and nobody has checked that user's rights.
    status.deletes_data = was_requested && is_finalized && !call.user.is_own;
    call.warn((was_requested && !is_finalized).then(|| {
        format!(
            "the data of {} is kept, because its objects are orphaned or a server is not upgraded yet: `naru delete {} --data` \
             deletes it",
            name.name,
            name.arguments()
        )
    }));
}

/// The objects of a resource that have the application's labels.
fn labelled(view: &Snapshot, resource: Resource, name: &ApplicationName) -> Vec<Arc<Entry>> {
    let scope = Scope::namespace(&qualified(resource), &name.namespace);
    let entries = view.range(&scope, None);
    entries
        .filter(|entry| ApplicationName::in_labels(&entry.meta.labels) == Some(name.name.as_str()))
        .collect()
}

/// Whether the update changes what controllers act on. The history is the source of the versions that serve, and an owner
/// that does not exist gets the Application deleted.
fn has_effect(new: &Application, old: &Application) -> bool {
    let empty = ApplicationStatus::default();
    let (status, before) = (new.status.as_ref().unwrap_or(&empty), old.status.as_ref().unwrap_or(&empty));
    let numbers =
        |status: &ApplicationStatus| (status.version, status.desired_version, status.canary_version);
    new.spec != old.spec
        || new.metadata.owner_references != old.metadata.owner_references
        || status.history != before.history
        || numbers(status) != numbers(before)
}

/// Whether a write of the scale leaves the owners alone. Server-side apply passes a Scale's metadata on.
fn is_scaling(new: &Application, old: Option<&Application>) -> bool {
    old.is_some_and(|old| new.metadata.owner_references == old.metadata.owner_references)
}

/// Refuses a version that would find empty databases or blobs in place of those in the application's claim.
fn check_claim_stores(write: &Write<'_>, name: &ApplicationName, new: &Application) -> Result<(), ApiError> {
    let claim_name = name.data_name();
    let entry = write.view.get(&Key::new(CLAIMS.1, &name.namespace, &claim_name));
    let live = entry.and_then(|entry| entry.typed::<PersistentVolumeClaim>().ok());
    let recorded = live.as_ref().and_then(|live| live.metadata.annotations.as_ref()?.get(claim::STORES));
    let (Some(recorded), mut errors) = (recorded, FieldErrors::default()) else { return Ok(()) };
    let mounted = claim::patched_stores(&new.spec.version);
    for (store, path) in claim::STORE_PATHS {
        if recorded.split(',').any(|item| item == store) && !mounted.contains(&path) {
            let detail = format!(
                "the claim {claim_name} has the application's data in {path}: keep that mount, or remove the claim's \
                 annotation {} to use the replicated store, which lacks this data",
                claim::STORES
            );
            errors.required(&Path::new("spec.podTemplatePatch"), &detail);
        }
    }
    write.call.check(&name.name, errors)
}

/// Refuses a new size for a claim that exists, because the controller does not resize it.
fn check_claim_size(
    write: &Write<'_>,
    name: &ApplicationName,
    new: &Application,
    old: Option<&Application>,
) -> Result<(), ApiError> {
    let size = |application: &Application| {
        Quantity::try_from(application.spec.storage.as_ref()?.size.as_ref()?).ok()
    };
    let Some(wanted) = size(new).filter(|wanted| old.and_then(size) != Some(*wanted)) else { return Ok(()) };
    let claim = name.data_name();
    let entry = write.view.get(&Key::new(CLAIMS.1, &name.namespace, &claim));
    let current = entry.and_then(|entry| {
        let claim = entry.typed::<PersistentVolumeClaim>().ok()?;
        Quantity::try_from(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?).ok()
    });
    let mut errors = FieldErrors::default();
    if let Some(current) = current.filter(|current| current.value() != wanted.value()) {
        let detail = format!(
            "the claim {claim} has {current} already: leave out the size, or enlarge the claim with kubectl first"
        );
        errors.invalid(&Path::new("spec.storage.size"), wanted.to_string(), &detail);
    }
    write.call.check(&name.name, errors)
}

/// Checks a user's rights to the objects of an application.
struct Rights<'a> {
    authorizer: &'a Authorizer,
    call: &'a ApiCall<'a>,
    view: &'a Snapshot,
    application: ApplicationName,
}

impl<'a> Rights<'a> {
    fn new(
        authorizer: &'a Authorizer,
        call: &'a ApiCall<'a>,
        view: &'a Snapshot,
        application: &Application,
    ) -> Self {
        let application =
            ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
        Self { authorizer, call, view, application }
    }

    fn require_all(&self, application: &Application) -> Result<(), ApiError> {
        self.require(DEPLOYMENTS, ALL_WRITES)?;
        self.require(SERVICES, ALL_WRITES)?;
        if application.spec.expose.unwrap_or_default() == Exposure::Public {
            self.require(ROUTES, ALL_WRITES)?;
        }
        if application.spec.max_replicas.is_some() {
            self.require(AUTOSCALERS, ALL_WRITES)?;
        }
        if application.spec.storage.is_some() {
            self.require(CLAIMS, &["create", "update"])?;
        }
        // Only the spec's version gets a Job, whatever the history says. The controller touches no Job of another.
        if !application.spec.version.release.is_empty() {
            self.require(JOBS, &["create"])?;
        }
        if !application.spec.queues.is_empty() || !application.spec.schedules.is_empty() {
            self.require(QUEUES, ALL_WRITES)?;
        }
        [AUTOSCALERS, ROUTES, QUEUES, SECRETS, CONFIG_MAPS]
            .into_iter()
            .try_for_each(|resource| self.require_for_existing(resource, ALL_WRITES))
    }

    /// The controller reads these Secrets, and gives them to the user's program.
    fn require_readable(&self, secrets: &[String]) -> Result<(), ApiError> {
        let namespace = self.application.namespace.as_str();
        let is_readable = |name: &String| {
            let attributes =
                Attributes { verb: "get", resource: SECRETS.1, namespace, name, ..Attributes::default() };
            self.authorizer.is_allowed(self.call.user, &attributes)
        };
        if secrets.iter().all(is_readable) { Ok(()) } else { self.require(SECRETS, &["get"]) }
    }

    fn require_scale(&self) -> Result<(), ApiError> {
        if self.is_allowed("update", DEPLOYMENTS, "scale") {
            Ok(())
        } else {
            self.require(DEPLOYMENTS, &["update"])
        }
    }

    /// As [`Self::require`], but only if an object of this resource has the application's labels.
    fn require_for_existing(&self, resource: Resource, verbs: &[&str]) -> Result<(), ApiError> {
        // The search comes last, because most users have the rights.
        let Err(error) = self.require(resource, verbs) else { return Ok(()) };
        if labelled(self.view, resource, &self.application).is_empty() { Ok(()) } else { Err(error) }
    }

    fn require_data_deletion(&self) -> Result<(), ApiError> {
        DATA_DELETIONS
            .into_iter()
            .try_for_each(|(resource, subresource, verb)| self.require_verb(verb, resource, subresource))
    }

    fn require(&self, resource: Resource, verbs: &[&str]) -> Result<(), ApiError> {
        verbs.iter().try_for_each(|verb| self.require_verb(verb, resource, ""))
    }

    fn require_verb(&self, verb: &str, resource: Resource, subresource: &str) -> Result<(), ApiError> {
        if self.is_allowed(verb, resource, subresource) {
            return Ok(());
        }
        let (user, namespace) = (&self.call.user.name, &self.application.namespace);
        let separator = if subresource.is_empty() { "" } else { "/" };
        let resource = format!("{}{separator}{subresource}", qualified(resource));
        let message = format!(
            "user {user:?} cannot {verb} {resource} in the namespace {namespace:?}, which the cluster would do for this \
             application: have an administrator grant that, or the role edit"
        );
        Err(refused(self.call, &self.application.name, message))
    }

    /// The right must hold for all names, since an application has several objects of a resource. `patch` counts as `update`.
    fn is_allowed(&self, verb: &str, (group, resource): Resource, subresource: &str) -> bool {
        let namespace = self.application.namespace.as_str();
        let attributes =
            Attributes { verb, group, resource, subresource, namespace, ..Attributes::default() };
        self.authorizer.is_allowed(self.call.user, &attributes)
            || (verb == "update"
                && self.authorizer.is_allowed(self.call.user, &Attributes { verb: "patch", ..attributes }))
    }
}

fn qualified((group, plural): Resource) -> String {
    if group.is_empty() { plural.into() } else { format!("{plural}.{group}") }
}
