//! Interim responses of targets on their way to a client (RFC 9110, section 15.2).

use std::cell::RefCell;

/// Interim responses that were received but not written to the client, as encoded heads. Nearly
/// always empty, and then without allocated memory.
#[derive(Debug, Default)]
pub struct Interims(RefCell<Vec<u8>>);

impl Interims {
    /// Adds a head. `write` writes it into the buffer.
    pub fn push(&self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.0.borrow_mut());
    }

    /// Removes and returns all heads.
    pub fn take(&self) -> Vec<u8> {
        self.0.take()
    }
}
