//! Interim responses of targets on their way to a client (RFC 9110, section 15.2).

use std::cell::RefCell;

/// Encoded interim responses that were not yet written to the client. Nearly always empty, in which
/// case nothing is allocated.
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
