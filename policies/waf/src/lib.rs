//! Policy `waf`: refuses requests that carry attacks. The crate `waf-engine` finds them.
//!
//! The modules, from top to bottom:
//!
//! - `policy_type`: builds policies, and connects their log to the node.
//! - `admin`, `inspect`, `spec`: the admin operations, the requests of clients, and the config.
//! - `firewall`: a compiled policy.
//! - `log`, `programs`: the findings and the compiled rule sets, which all policies share.

#![warn(clippy::too_many_lines)]

mod admin;
mod firewall;
mod inspect;
mod log;
mod policy_type;
mod programs;
mod reasons;
mod spec;

use policy::Catalog;

pub use self::log::AttackLog;

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    policy::Reason::add(reasons::ALL);
    catalog.with::<firewall::Waf>()
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);
