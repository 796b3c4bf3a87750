//! Injects random faults into a cluster, one after another, while clients are recorded. A seed
//! decides which.

use phalanx_tests::{history::Recording, rng::Rng};
use serde_json::json;

use crate::nodes::Nodes;

/// The maximum number of operations during a fault, and between two faults.
const OPERATIONS_MAX: u64 = 300;

/// Injects faults until this many operations have ended. At the end, all nodes are running and
/// connected.
pub fn inject(nodes: &mut dyn Nodes, recording: &Recording, rng: &mut Rng, operations: usize) {
    while recording.done() < operations {
        wait(recording, rng, operations);
        let index = usize::try_from(rng.below(nodes.count() as u64)).unwrap_or_default();
        let other = (index + 1) % nodes.count();
        match rng.below(6) {
            0 => {
                nodes.kill(&[index]);
                wait(recording, rng, operations);
                nodes.start(index);
            }
            1 => {
                nodes.pause(index);
                wait(recording, rng, operations);
                nodes.resume(index);
            }
            2 => {
                nodes.isolate(index);
                wait(recording, rng, operations);
                nodes.heal();
            }
            3 => {
                for other in nodes.others(index) {
                    nodes.cut(other, index);
                }
                wait(recording, rng, operations);
                nodes.heal();
            }
            4 => {
                // The other nodes still reach both.
                nodes.cut(index, other);
                nodes.cut(other, index);
                wait(recording, rng, operations);
                nodes.heal();
            }
            _ => {
                let to = json!({"to": nodes.admin(index).status()["node_id"]});
                // This node may already be the leader, or there may be none.
                let _ = nodes.admin(other).ask("POST", "/v1/cluster/transfer", &to);
            }
        }
    }
}

fn wait(recording: &Recording, rng: &mut Rng, operations: usize) {
    let count = usize::try_from(1 + rng.below(OPERATIONS_MAX)).unwrap_or_default();
    recording.wait_for_operations((recording.done() + count).min(operations));
}
