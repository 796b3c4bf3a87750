//! Resources that an exchange holds until it ends.

use base::budget::Permit;

/// Something that an exchange holds until it ends, such as a permit of a concurrency limit.
pub trait Guard: std::fmt::Debug {
    /// Called when the target responds or times out. The argument is the Unix time in microseconds.
    fn responded(&self, _now_us: u64) {}
}

impl Guard for limits::Permit {}

impl Guard for Permit {}
