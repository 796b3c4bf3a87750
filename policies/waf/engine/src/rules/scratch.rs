//! Scratch memory for searches.

use super::{program::Program, recent::ConditionCache, search::DfaCache};

/// Scratch memory for searches. Keep one per thread and program: sharing it between threads would
/// need locks, and switching programs clears it.
#[derive(Debug, Default)]
pub struct Scratch {
    /// The id of the program that used it last.
    program: u64,
    pub(super) tables: DfaCache,
    pub(super) recent: ConditionCache,
}

impl Scratch {
    /// Clears the caches if another program has used them.
    pub(super) fn prepare(&mut self, program: &Program) {
        if self.program != program.id {
            *self = Self {
                program: program.id,
                ..Self::default()
            };
        }
    }
}
