//! All commands. Each has its own module.
//!
//! The modules must not import each other in a circle. Shared formatting belongs in `output`, and
//! shared parsing in `input`.

pub(crate) mod address_list;
pub(crate) mod apply;
pub(crate) mod audit;
mod browser;
pub(crate) mod cache;
pub(crate) mod certificate;
pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod consumer;
pub(crate) mod context;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod floating_ip;
pub(crate) mod group;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod issuer;
pub(crate) mod key;
pub(crate) mod limits;
pub(crate) mod login;
pub(crate) mod object;
pub(crate) mod policy;
pub(crate) mod registry;
pub(crate) mod request;
pub(crate) mod requirement;
mod reset;
pub(crate) mod revocation;
pub(crate) mod rollout;
pub(crate) mod route;
pub(crate) mod rule_set;
pub(crate) mod schema;
pub(crate) mod secret;
pub(crate) mod sink;
pub(crate) mod site;
pub(crate) mod sso;
pub(crate) mod switch;
pub(crate) mod tap;
pub(crate) mod targets;
pub(crate) mod tcp_route;
pub(crate) mod team;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod traffic;
pub(crate) mod trial;
pub(crate) mod undo;
mod upload;
pub(crate) mod upstream;
pub(crate) mod usage;
pub(crate) mod waf;
mod write;
