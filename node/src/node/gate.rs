//! Tells in advance what the leader's gate would say about a change: for dry runs, and for the
//! advice to revert a revision.

use std::ops::Range;

use base::clock::Timestamp;
use gateway_check::Write;
use gateway_proxy::Gateway;
use model::{
    Config, Op, Revision, Visibility,
    gate::{Intent, Losses},
};

use super::Node;

impl Node {
    /// Returns the losses that `intent` does not confirm if a caller with this visibility applies
    /// the valid `ops` to `config`. Returns `None` if there are none, or if this node can't tell.
    /// `undone` has the revisions that `ops` revert or roll back.
    pub(crate) async fn preview_gate(
        &self,
        visibility: &Visibility,
        config: &Config,
        ops: &[Op],
        undone: Range<Revision>,
        intent: Intent,
    ) -> Option<Losses> {
        let installed = self.with_gateway(Gateway::compiled_config).ok()?;
        // While one node serves a change first, no other may compile it.
        if installed.config().held_back.is_some() {
            return None;
        }

        let visibility = visibility.clone();
        let before = config.clone();
        let ops = ops.to_vec();
        let judging = panics::spawn_blocking(move || {
            let after = before.with_ops(&ops);
            let after = after.into_committed(&before, &ops, &undone, Timestamp::now());
            let write = Write {
                before: &before,
                after: &after,
                ops: &ops,
                sender: visibility.owner(),
                intent: &intent,
            };
            gateway_check::gate(&installed, write)
        });
        judging.await.ok()?.err()
    }
}
