//! Whether a request has reached a target.

use std::{cell::Cell, rc::Rc};

/// Counts the attempts of a request on which a target may have worked. Clones share the count, so
/// it is still known after the client has left. Copies for mirrors don't count.
#[derive(Debug, Clone, Default)]
pub struct Delivery(Rc<Cell<u32>>);

impl Delivery {
    /// Counts an attempt that has a connection, and is about to be sent.
    pub fn add_attempt(&self) {
        self.0.set(self.0.get().saturating_add(1));
    }

    /// Takes back an attempt that the target has not got, or has refused.
    pub fn remove_attempt(&self) {
        self.0.set(self.0.get().saturating_sub(1));
    }

    /// True if a target may have worked on the request.
    pub fn has_reached_target(&self) -> bool {
        self.0.get() > 0
    }
}
