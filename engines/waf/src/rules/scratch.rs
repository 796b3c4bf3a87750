//! Memory for searches.

use super::{program::Program, recent::Recent, search::Tables};

/// Memory for searches. Keep one for each thread and program: sharing it between threads would need
/// locks, and another program begins with empty memory.
#[derive(Debug, Default)]
pub struct Scratch {
    /// The number of the program that used it last.
    program: u64,
    pub(super) tables: Tables,
    pub(super) recent: Recent,
}

impl Scratch {
    pub(super) fn prepare(&mut self, program: &Program) {
        if self.program != program.number {
            *self = Self { program: program.number, ..Self::default() };
        }
    }
}
