//! The policy type `ext-proc`: an external processor checks and changes requests and responses,
//! with the gRPC protocol of Envoy. The crate uses only the public policy interface.
//!
//! A module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `policy_type`, [`fuzzing`] | the policy type; the entry for the fuzz target |
//! | `request` | sends a request to the processor, and applies the answers |
//! | `response` | the same for the response |
//! | `parts` | the filter for a `streamed` body |
//! | `session` | the stream of one exchange, with its timeouts and failures |
//! | `duplex` | a request whose body is sent while its response arrives |
//! | `protocol` | messages, their order and their checks, without IO |
//! | `spec` | the config |

#![warn(clippy::too_many_lines)]

mod duplex;
pub mod fuzzing;
mod parts;
mod policy_type;
mod protocol;
mod reasons;
mod request;
mod response;
mod session;
mod spec;

use policy::Catalog;

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    policy::Reason::add(reasons::ALL);
    catalog.with::<policy_type::ExtProc>()
}
