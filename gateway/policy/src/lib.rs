//! The public interface on which policies are written.
//!
//! A module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `catalog` | [`PolicyType`], the [`Catalog`] of types, and compiling a policy from its config |
//! | [`admin`] | operations that a type adds to the admin API |
//! | [`cluster`] | questions to other nodes, tasks, and changes of the config |
//! | `policy` | [`Policy`], a compiled policy |
//! | `credentials` | [`credential_source`], [`csrf`] and [`authenticator`] |
//! | [`facts`], [`refused`] | the values for expressions; configurable refusals and shadow mode |
//! | `request` | [`exchange`], [`hooks`], [`remaining_chain`] and [`outbound`] |
//! | `identity` | [`caller`], [`directory`], [`known_keys`] and [`revocations`] |
//! | [`stats`], `state`, [`sentence`] | counters of a policy; [`StateMap`]; texts for `route explain` |

#![allow(missing_docs)]
#![warn(clippy::too_many_lines)]

pub mod admin;
mod catalog;
pub mod cluster;
mod credentials;
pub mod facts;
mod identity;
mod policy;
pub mod refused;
mod request;
pub mod sentence;
mod state;
pub mod stats;

pub use self::{
    catalog::{
        Catalog, Registration,
        build_context::{BuildContext, Purpose},
        grouped::{GroupedPolicy, build_override},
        parse_spec,
        policy_type::{BuildResult, Explain, PolicySpec, PolicyType, Stage, parse_part},
        route::PolicyRoute,
        start_context::{InstalledPolicies, StartContext},
    },
    credentials::{authenticator, credential_source, csrf},
    identity::{caller, directory, known_keys, revocations},
    policy::{FieldNames, Policy, RequestUse},
    request::{exchange, hooks, outbound, remaining_chain},
    state::StateMap,
};
