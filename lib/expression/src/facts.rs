//! The interface through which an expression reads its inputs.

use crate::{EvalError, Name, Value, cost::Supervisor};

/// Provides the values that an expression reads. A running expression asks for a value when it
/// needs it, possibly more than once.
pub trait Facts {
    /// Returns the value of a name that was added with [`Scope::value`](crate::Scope::value), such
    /// as `body` or `request.method`, or `None` if the name has no value now. Then `has(…)` is
    /// false, and other uses fail.
    fn value(&self, name: &Name) -> Option<Value>;

    /// Returns one entry of a name that was added with [`Scope::lookup`](crate::Scope::lookup),
    /// such as the header `accept` of `request.headers`, or `None` if it is missing.
    ///
    /// # Errors
    ///
    /// If the entry exists, but can't be read. Then `has(…)` and `orValue(…)` fail too.
    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        let _ = (name, key);
        Ok(None)
    }

    /// Estimates how many bytes [`entry`](Self::entry) scans to find an entry, for example in a
    /// long query. The run is charged for them.
    fn search_size(&self, name: &Name) -> usize {
        let _ = name;
        0
    }

    /// True if a regex also matches a path without its last slash, and with its literal parts in
    /// another case. A run asks only if the answer changes the result of `matches`.
    fn is_path_loose(&self) -> bool {
        false
    }

    /// Returns true if the result is no longer needed, because the client has left or a deadline
    /// has passed. A long run checks this about once per millisecond, and then fails with
    /// [`Reason::Cancelled`](crate::Reason::Cancelled).
    fn is_cancelled(&self) -> bool {
        false
    }

    /// Reserves memory for the results of a run, in steps of at least 64 KiB. If this returns
    /// `false`, the run fails with [`Reason::Cost`](crate::Reason::Cost).
    fn reserve(&self, bytes: usize) -> bool {
        let _ = bytes;
        true
    }
}

impl Supervisor for &dyn Facts {
    fn is_cancelled(&self) -> bool {
        Facts::is_cancelled(*self)
    }

    fn reserve(&self, bytes: usize) -> bool {
        Facts::reserve(*self, bytes)
    }
}
