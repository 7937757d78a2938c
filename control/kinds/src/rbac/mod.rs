//! The four kinds of role-based access control.
//!
//! The rules for subjects and names are the same for all. Not here: `admission` checks who may grant what.

mod bindings;
mod roles;

pub use bindings::{ClusterRoleBindings, RoleBindings};
pub use roles::{ClusterRoles, Roles};

use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path, names},
};

use crate::auth::rbac::GROUP;

const fn resource(
    kind: &'static str,
    plural: &'static str,
    singular: &'static str,
    namespaced: bool,
) -> ResourceInfo {
    ResourceInfo { group: GROUP, namespaced, ..ResourceInfo::core(kind, plural, singular, &[]) }
}

/// Checks that the name is a valid URL path segment.
fn validate_name(name: &str, errors: &mut FieldErrors) {
    let path = Path::new("metadata").child("name");
    errors.problems(&path, name, names::path_segment_name(name, false));
}
