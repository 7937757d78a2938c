//! One table of all names under `naru.dev`: annotations, labels, quota resources and the rest.
//!
//! The API server checks objects against it, and `docs/reference/annotations.md` is generated from it. A test fails if the source
//! has a name that the table lacks.
//!
//! **Invariant:** the code that acts on a name does not depend on this crate; the table calls that code's parser.

mod check;
#[cfg(test)]
mod reference; // The generated page, and the search of the source.
mod table;
mod value;

pub use check::{Findings, Subject, edit_distance};
pub use table::{Field, SETTINGS, Setting};
pub use value::ValueType;
