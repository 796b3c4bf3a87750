//! The rules of a shared HTTP cache (RFC 9111), as pure functions. Heads of messages and times go
//! in, and a decision comes out, with its reason.
//!
//! 1. [`Rules::judge`] decides whether a response may be stored, and how long it is fresh.
//! 2. [`Freshness::at`] decides whether a stored response may be used now, or must be validated.
//! 3. [`variant`] finds out whether a stored response matches another request.
//! 4. [`condition`] and [`range`] answer conditions and ranges of clients from a stored response.
//! 5. [`update`] merges a 304 into a stored response.
//!
//! This crate has no clock and stores nothing. The policy `cache` does.

pub mod condition;
mod date;
mod directives;
mod freshness;
mod judge;
pub mod language;
pub mod range;
mod single;
pub mod status;
pub mod tags;
pub mod update;
pub mod variant;

pub use date::format as format_date;
pub use directives::Directives;
pub use freshness::{Freshness, Source, Times, Usable};
pub use judge::{Cookies, Rules, Storable, Unstorable, may_have_status};
