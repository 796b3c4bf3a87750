//! Stores bytes in append-only files with checksums.
//!
//! - A [`Chain`] never loses a record that was made durable, or reports that it did. The Raft log
//!   is one.
//! - An [`Archive`] keeps as many records as fit, and deletes the oldest. Damage costs only the
//!   records behind it. Summaries of traffic are stored in one.
//! - A [`Spool`] is a queue: it keeps records until their reader has confirmed them. Log lines wait
//!   in one for their sink.
//!
//! All consist of segments: files that are only appended to, and never written again once the next
//! one exists. All access to files is through [`Files`], which simulations replace, and
//! below which [`encryption`] works.

mod archive;
mod chain;
pub mod encryption;
mod error;
mod files;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
mod record;
mod segment;
mod spool;

pub use archive::{Archive, Selection, Series};
pub use chain::{Chain, ChainEnd, PendingSync, Replay, Stored};
pub use encryption::DataDir;
pub use error::Error;
pub use files::{Files, OpenFile, Sequential, SystemFiles};
pub use record::{BadRecord, open, seal};
pub use segment::Position;
pub use spool::{Spool, Unconfirmed};
