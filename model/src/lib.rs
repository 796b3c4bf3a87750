//! The types that all crates share. This crate has no async runtime, no clock and no IO.
//!
//! Start with [`config`], the replicated configuration at one [`Revision`], and [`change`], an
//! atomic transaction on it. [`check`] validates a change before it is proposed. [`cluster`]
//! contains the replicated state besides the configuration: members, tokens and secrets.

mod access;
pub mod api;
pub mod certificate;
pub mod change;
pub mod check;
mod claims;
pub mod cluster;
pub mod code;
pub mod compose;
pub mod config;
pub mod consumer;
pub mod credential;
mod defaults;
pub mod document;
pub mod duration;
mod entry;
pub mod event;
pub mod feature;
pub mod file_set;
mod hexadecimal;
pub mod id;
mod inline_schema;
pub mod key;
mod kind;
pub mod named_secret;
pub mod objects;
pub mod orders;
mod pattern;
pub mod policy;
pub mod purge;
pub mod rare;
pub mod revocation;
pub mod rotating_key;
pub mod rotation;
pub mod route;
pub mod schema;
pub mod secrets;
pub mod settings;
pub mod sink;
pub mod size;
pub mod status;
pub mod tcp_route;
pub mod template;
pub mod texts;
pub mod upstream;
pub mod usage;
mod violation;

pub use certificate::{Acme, Certificate};
pub use change::{Change, Op, Outcome};
pub use code::Code;
pub use compose::Compose;
pub use config::Config;
pub use consumer::{Consumer, Group};
pub use entry::Entry;
pub use file_set::FileSet;
pub use id::{Name, NodeId, Revision};
pub use key::Key;
pub use kind::Kind;
pub use named_secret::NamedSecret;
pub use objects::Objects;
pub use policy::{Policy, PolicyCatalog};
pub use purge::{Purge, Purges};
pub use rare::Rare;
pub use revocation::Revocation;
pub use rotating_key::RotatingKey;
pub use route::Route;
pub use sink::Sink;
pub use status::StatusPattern;
pub use tcp_route::TcpRoute;
pub use upstream::Upstream;
pub use usage::Usage;
pub use violation::Violation;
