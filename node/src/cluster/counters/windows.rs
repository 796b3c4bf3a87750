//! Keeps the counts of long rate limit windows through restarts (docs/adr/0015). A node that stops
//! saves its own counts in a file. A node that starts reads this file, and asks the other members.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use journal::DataDir;
use limits::{Node, Timestamp};
use model::{NodeId, usage::NodeProcess};
use serde::{Deserialize, Serialize};

use super::View;
use crate::{cluster::questions::Question, os::stored_file::StoredFile};

const FILE: StoredFile = StoredFile("rate-limits");
/// The maximum size of the snapshots in an answer. In Base64, they take 7.2 MB.
const ANSWER_BYTES_MAX: usize = 5_400_000;

/// Asks a member for the counts that it has heard from this node, for the counts of nodes that are
/// silent now, and for its own.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetWindows(pub(crate) NodeId);

/// A snapshot of the limiter for each node, in Base64. The start times are 0, and only keep
/// the answer readable for version 0.3.0.
type Snapshots = Vec<(NodeProcess, String)>;

impl Question for GetWindows {
    const NAME: &'static str = "windows";
    type Answer = Snapshots;
}

/// Answers [`GetWindows`].
pub(super) async fn respond(
    view: Arc<View>,
    GetWindows(asking): GetWindows,
) -> Result<Snapshots, String> {
    view.scan(move |view| view.windows_for(asking)).await
}

impl View {
    /// Saves this node's counts in the data directory `data`. Blocks on file I/O.
    pub(crate) fn save_windows(&self, data: &DataDir) {
        let now = Timestamp::now();
        let snapshot = self.limiter.snapshot(Node::LOCAL, usize::MAX, now);
        FILE.save(data, &snapshot);
    }

    /// Continues with the counts that a former process of this node has saved in the data directory
    /// `data`. Blocks on file I/O.
    pub(crate) fn load_windows(&self, data: &DataDir) {
        FILE.load(data, |snapshot| {
            Ok(self
                .limiter
                .restore(Node::LOCAL, snapshot, Timestamp::now())?)
        });
    }

    /// Answers [`GetWindows`] from the node `asking`. This node's own counts come last, because it
    /// also pushes them.
    pub(super) fn windows_for(&self, asking: NodeId) -> Snapshots {
        let silent = self.members.lock().silent.clone();
        let mut nodes = vec![asking];
        nodes.extend(silent.into_iter().filter(|node| *node != asking));
        nodes.push(self.me());

        let mut snapshots = Vec::new();
        let mut bytes_left = ANSWER_BYTES_MAX;
        for node in nodes {
            let snapshot = self
                .limiter
                .snapshot(self.to_node(node), bytes_left, Timestamp::now());
            bytes_left = bytes_left.saturating_sub(snapshot.len());
            snapshots.push((NodeProcess { node, at_ms: 0 }, STANDARD.encode(snapshot)));
        }
        snapshots
    }

    /// Merges the answer to [`GetWindows`], without the parts that are malformed.
    pub(crate) fn learn_windows(&self, answer: Snapshots) {
        for (process, text) in answer {
            let snapshot = STANDARD.decode(text).unwrap_or_default();
            let node = self.to_node(process.node);
            if let Err(error) = self.limiter.restore(node, &snapshot, Timestamp::now()) {
                tracing::debug!(node = %process.node, %error, "the counts of a node are ignored");
            }
        }
    }

    fn to_node(&self, id: NodeId) -> Node {
        if id == self.me() {
            Node::LOCAL
        } else {
            Node::from_id(id.0)
        }
    }
}
