//! The state of the files that `gwnode serve` follows.

use std::collections::BTreeSet;

use model::{Kind, Name, Op};

/// Whether the node follows files.
#[derive(Debug)]
pub(crate) enum Served {
    /// The node was started with `run`, or its cluster has grown.
    No,
    /// The node has not tried to apply the files yet.
    Starting,
    /// The node applies each save.
    Following {
        /// The paths, as the user has written them.
        name: String,
        /// The objects that came from the files.
        objects: BTreeSet<(Kind, Name)>,
        /// Why the last save is not applied. Empty if it is.
        errors: Vec<String>,
    },
}

impl Served {
    /// Returns a warning if the next save will overwrite one of these operations.
    pub(crate) fn overwrite_warning(&self, ops: &[Op]) -> Option<String> {
        let Self::Following { name: files, objects, .. } = self else { return None };
        let mut targets = ops.iter().map(Op::target);
        let (kind, name) = targets.find(|(kind, name)| objects.contains(&(*kind, (*name).clone())))?;
        Some(format!(
            "{kind} {name} comes from {files}, so the next save or restart will overwrite this change. \
             Make the change there too"
        ))
    }
}
