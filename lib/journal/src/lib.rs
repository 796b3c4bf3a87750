//! Stores bytes in append-only files with checksums.
//!
//! - A [`Chain`] keeps every record that was made durable, or reports the loss. It stores the Raft
//!   log.
//! - An [`Archive`] keeps as many records as fit, and deletes the oldest. Damage loses only the
//!   records that it hits. It stores the summaries of traffic.
//! - A [`Spool`] is a queue: it keeps records until their reader has confirmed them. It buffers log
//!   lines for their sink.
//!
//! All consist of segments: files that are only appended to, and never written again once the next
//! one exists. All access to files goes through the trait [`Files`], which simulations and
//! [`encryption`] implement too.
//!
//! This crate knows only bytes. Votes, log entries and their indexes belong to `raft`.
//!
//! | | `Chain` | `Archive` |
//! |---|---|---|
//! | when opened | reads everything | reads only the headers |
//! | damage | is an error, so the node does not start | loses only the damaged records |
//! | after a failed write | refuses all writes until a restart | continues with the next record |
//! | deletes | what its user no longer needs | the oldest records, by age or for space |
//!
//! A new version must open the log of the previous one. So a segment's header stays one message:
//! field 1 belongs to this crate, and the other fields to its user. A test in `raft` compares the
//! written bytes with a stored segment.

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

pub use archive::{Archive, Selection, Series, Unreadable};
pub use chain::{Chain, ChainEnd, PendingSync, Replay, Stored};
pub use encryption::DataDir;
pub use error::Error;
pub use files::{Files, OpenFile, Sequential, SystemFiles};
pub use frame::{encode_frame, read_frame};
pub use record::{BadRecord, open, seal};
pub use segment::Position;
pub use spool::{Spool, Unconfirmed};
