//! Label and field selectors, which choose the objects of a list, a watch, a Service or a ReplicaSet.
//!
//! Label selectors have a text form (`app=web,tier in (a,b),!canary`) and an API form
//! (`metav1.LabelSelector`). Both are parsed into a [`Selector`]. Field selectors
//! (`status.phase=Running,spec.nodeName!=`) are parsed into a [`FieldSelector`]. Matching does not allocate
//! memory.
//!
//! Specifications:
//! - <https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#label-selectors>
//! - <https://kubernetes.io/docs/concepts/overview/working-with-objects/field-selectors/>

mod field;
mod label;
mod parse;

pub use field::{FieldSelector, FieldTerm};
pub use label::{Operator, Requirement, Selector, format_api, matches_api};

/// Why a selector is invalid, in Kubernetes' words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(String);
