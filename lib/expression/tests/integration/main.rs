//! Tests expressions, templates and edits through the public API of the crate.

mod conformance;
mod cost;
mod properties;
mod reference;
