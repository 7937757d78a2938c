//! CustomResourceDefinitions, and the resources that they define.
//!
//! A definition is a kind like any other (`definition`). What it defines is served by [`CustomKind`], which works on
//! JSON by the definition's schema; `serving` keeps the list of served resources in step with the definitions.
//!
//! Specification: <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/>

mod check; // Validates definitions.
mod check_rules; // Validates their rules.
mod check_schema; // Validates their schemas.
mod conversion; // Conversion between versions.
mod costs; // Estimated cost of rules.
mod custom;
mod definition;
mod info;
mod jsonpath;
mod openapi; // Custom resources in the OpenAPI documents.
mod rules; // `x-kubernetes-validations`.
mod schema;
mod serving;
mod warnings;

pub use custom::CustomKind;
pub use definition::Definitions;
pub use serving::CustomResources;

/// The resource name under which CRDs are stored.
pub const RESOURCE: &str = "customresourcedefinitions.apiextensions.k8s.io";
