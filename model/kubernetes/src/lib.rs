//! Translates objects of the Kubernetes Gateway API to config objects and conditions. This crate
//! has no async runtime, no clock and no IO.
//!
//! The controller fills [`Objects`], and calls [`Translator::translate`]. `gwctl import` works with
//! incomplete manifests, so it uses only [`rule`], [`hostname`], [`AllowedRoutes`] and
//! [`GrantSpec`].
//!
//! | module | contents |
//! |---|---|
//! | `translator` | runs the steps whose inputs have changed, and collects their results |
//! | `route`, `rule` | translates a route, and one of its rules |
//! | `attachment` | attaches a route to listeners |
//! | `permission` | evaluates `allowedRoutes` and ReferenceGrants |
//! | `backend`, `tls_policy` | resolves Services and objects from gwctl; BackendTLSPolicies |
//! | `gateway`, `listener`, `certificate` | GatewayClasses and Gateways; listeners; their Secrets |
//! | `ownership`, `holders` | refuses listeners for other teams' hosts, or keeps them |
//! | `context` | records the inputs of a step, and checks generated objects |
//! | `status` | conditions, and their merge with the current status |
//! | `objects`, `spec`, `key` | the stored Kubernetes objects, their fields and their keys |
//! | `hostname`, `names` | wildcard hostnames; the names of generated objects |

#![warn(clippy::too_many_lines)]

mod attachment;
mod backend;
mod certificate;
mod context;
mod gateway;
mod holders;
pub mod hostname;
mod key;
mod listener;
mod names;
mod objects;
mod ownership;
mod permission;
mod regex_budget;
mod route;
pub mod rule;
mod spec;
mod status;
mod tls_policy;
mod translator;
mod written_status;

pub use context::{Checker, Gaps, Generated};
pub use key::{GATEWAY_GROUP, ObjectKey, ResourceKind};
pub use objects::Objects;
pub use spec::{AllowedRoutes, GrantSpec, Reference};
pub use status::Status;
pub use translator::{Translation, Translator};
