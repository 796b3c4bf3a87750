//! Resources that an exchange holds until it ends.

use base::{budget::Permit, clock::Timestamp};

/// Something that an exchange holds until it ends, such as a permit of a concurrency limit.
pub trait HeldResource: std::fmt::Debug {
    /// Called when the target responds or times out.
    fn responded(&self, _now: Timestamp) {}

    /// Called before the end of the response is written. The client can send its next request as
    /// soon as it has that end, which may be before the exchange is dropped.
    fn response_ends(&mut self) {}
}

impl HeldResource for Permit {}
