//! The context of a request for an object: the user, the object's key, and options.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_access::{
    audit::Level,
    auth::{Attributes, User},
    notes::Notes,
};
use naru_model::{ApiError, validation::FieldErrors};
use naru_store::Key;

use super::{Served, decode::FieldValidation, field_ownership};

/// A request for one object or for a collection.
#[derive(Clone, Copy)]
pub struct ApiCall<'a> {
    pub user: &'a User,
    pub served: &'a Served,
    /// "" for cluster-scoped objects and for requests across all namespaces.
    pub namespace: &'a str,
    /// "" for collections and for creation.
    pub name: &'a str,
    /// The field manager, which becomes the owner of the fields that a write changes.
    pub manager: &'a str,
    pub dry_run: bool,
    pub validation: FieldValidation,
    /// Receives warnings and audit annotations; `None` if nobody reads them.
    pub notes: Option<&'a Notes>,
}

impl<'a> ApiCall<'a> {
    /// A request by the control plane itself: no dry run, and unknown fields are ignored.
    pub fn of(user: &'a User, served: &'a Served, namespace: &'a str, name: &'a str) -> Self {
        let (manager, validation) = (field_ownership::component(&user.name), FieldValidation::Ignore);
        Self { user, served, namespace, name, manager, dry_run: false, validation, notes: None }
    }
}

impl ApiCall<'_> {
    /// Sends the client warnings about a request that succeeds.
    pub fn warn<T: Into<String>>(&self, texts: impl IntoIterator<Item = T>) {
        if let Some(notes) = self.notes {
            texts.into_iter().for_each(|text| notes.warn(text));
        }
    }
    /// Whether anybody reads warnings. Controllers do not.
    pub fn wants_warnings(&self) -> bool {
        self.notes.is_some()
    }
    /// Whether annotations are written to the audit log.
    pub fn is_recorded(&self) -> bool {
        self.notes.is_some_and(Notes::is_recorded)
    }
    /// Adds an annotation to the request's audit event, if the event's level is at least `level`.
    /// `annotation` returns key and value, and is only called if the request is audited.
    pub fn annotate(&self, level: Level, annotation: impl FnOnce() -> (String, String)) {
        if let Some(notes) = self.notes.filter(|notes| notes.is_recorded()) {
            let (key, value) = annotation();
            notes.annotate(level, key, value);
        }
    }
    pub fn key(&self) -> Key {
        Key::new(&self.served.storage, self.namespace, self.name)
    }
    pub fn not_found(&self) -> ApiError {
        ApiError::NotFound { resource: self.served.qualified.clone(), name: self.name.into() }
    }
    pub fn already_exists(&self, name: &str, is_going: bool) -> ApiError {
        ApiError::AlreadyExists { resource: self.served.qualified.clone(), name: name.into(), is_going }
    }
    pub fn conflict(&self, message: impl Into<String>) -> ApiError {
        ApiError::Conflict {
            resource: self.served.qualified.clone(),
            name: self.name.into(),
            message: message.into(),
        }
    }
    pub fn modified(&self) -> ApiError {
        self.conflict(
            "the object has been modified; please apply your changes to the latest version and try again",
        )
    }
    pub fn invalid(&self, name: &str, errors: FieldErrors) -> ApiError {
        ApiError::Invalid { kind: self.served.qualified_kind.clone(), name: name.into(), errors: errors.0 }
    }
    pub fn check(&self, name: &str, errors: FieldErrors) -> Result<(), ApiError> {
        if errors.is_empty() { Ok(()) } else { Err(self.invalid(name, errors)) }
    }
    /// Sets the namespace to that of the URL. A cluster-scoped object loses its namespace, as in Kubernetes.
    ///
    /// # Errors
    /// The object names another namespace.
    pub fn set_namespace(&self, meta: &mut ObjectMeta) -> Result<(), ApiError> {
        if !self.served.info.namespaced {
            meta.namespace = None;
            return Ok(());
        }
        match meta.namespace.as_deref() {
            None | Some("") => meta.namespace = Some(self.namespace.into()),
            Some(namespace) if namespace == self.namespace => (),
            Some(_) => {
                return Err(ApiError::BadRequest(
                    "the namespace of the provided object does not match the namespace sent on the request"
                        .into(),
                ));
            }
        }
        Ok(())
    }
    /// Rejects an object of `kind`, sent to a subresource, whose name differs from the one in the URL.
    pub fn check_name_of(&self, kind: &str, meta: &ObjectMeta) -> Result<(), ApiError> {
        match meta.name.as_deref() {
            Some(name) if !name.is_empty() && name != self.name => {
                Err(ApiError::BadRequest(format!("name in URL does not match name in {kind} object")))
            }
            _ => Ok(()),
        }
    }
    /// The attributes of this request, for the authorizer.
    pub fn attributes<'a>(&'a self, verb: &'a str, subresource: &'a str) -> Attributes<'a> {
        let info = self.served.info;
        // A namespace counts as being inside itself, so that a namespace's administrator may read it.
        let is_namespace = info.plural == "namespaces" && info.group.is_empty();
        Attributes {
            verb,
            group: info.group,
            version: info.version,
            resource: info.plural,
            subresource,
            namespace: if is_namespace { self.name } else { self.namespace },
            name: self.name,
            ..Attributes::default()
        }
    }
}
