//! Translates objects of the Kubernetes Gateway API to config objects and conditions. This crate has
//! no async runtime, no clock and no IO.
//!
//! The controller fills [`Objects`], and calls [`Translator::translate`]. `gwctl import` works with
//! incomplete manifests, so it uses only [`rule`] and [`hostname`].

#![warn(clippy::too_many_lines)]

mod attachment;
mod backend;
mod certificate;
mod context;
mod gateway;
pub mod hostname;
mod key;
mod listener;
mod names;
mod objects;
mod regex_budget;
mod route;
pub mod rule;
mod spec;
mod status;
mod tls_policy;
mod translator;

pub use context::{Checker, Generated};
pub use key::{ObjectKey, ResourceKind};
pub use objects::Objects;
pub use spec::Reference;
pub use status::Status;
pub use translator::{Translation, Translator};
