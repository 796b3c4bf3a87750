//! Lets the leader drop interrupted uploads, and the versions that no object has named for long.

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::files::{ContentsChange, Holder, UNNAMED_KEPT};
use raft::Past;
use tokio::sync::watch;

use super::TIMEOUT;
use crate::cluster::{clocks::Clocks, handle::ClusterHandle};

/// How often the leader looks.
const INTERVAL: Duration = Duration::from_secs(60);
/// How long an upload stays without a step.
const UPLOAD_IDLE_MAX: Duration = Duration::from_secs(600);

/// Drops expired files at intervals, while this node is the leader.
pub(crate) async fn drop_periodically(
    cluster: Arc<ClusterHandle>,
    clocks: watch::Receiver<Clocks>,
) {
    cluster
        .while_leader(|| INTERVAL, |()| drop_expired(&cluster, &clocks))
        .await;
}

async fn drop_expired(cluster: &ClusterHandle, clocks: &watch::Receiver<Clocks>) {
    let is_time_settled = clocks.borrow().is_settled;
    let past = cluster.consensus.past();
    for holder in past.config.contents.holders() {
        let Some(change) = plan(&past, &holder, Timestamp::now(), is_time_settled) else {
            continue;
        };
        let dropping = cluster.consensus.change_contents(&holder, &change, TIMEOUT);
        if let Err(error) = Box::pin(dropping).await {
            tracing::debug!(%error, "expired files are dropped later");
        }
    }
}

/// Returns the change that drops the expired files of a holder, if it has any. A wrong clock must
/// not cost the versions for reverts, so these need a settled time.
fn plan(
    past: &Past,
    holder: &Holder,
    now: Timestamp,
    is_time_settled: bool,
) -> Option<ContentsChange> {
    let contents = &past.config.contents;
    let uploads: Vec<_> = contents
        .uploads_of(holder)
        .filter(|(_, upload)| {
            now.since(Timestamp::from_millis(upload.active_at_ms)) > UPLOAD_IDLE_MAX
        })
        .map(|(digest, _)| digest)
        .collect();

    let in_use = past.versions_in_use(holder, now);
    let versions: Vec<_> = contents
        .versions_of(holder)
        .filter(|(digest, used_at)| {
            is_time_settled && !in_use.contains(digest) && now.since(*used_at) > UNNAMED_KEPT
        })
        .map(|(digest, _)| digest)
        .collect();
    (!uploads.is_empty() || !versions.is_empty())
        .then_some(ContentsChange::Drop { uploads, versions })
}

#[cfg(test)]
mod tests {
    use model::{Config, Kind, Name, Op, document};
    use raft::History;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_unnamed_version_expires_and_only_by_a_settled_time() {
        let holder = Holder(None);
        let mut config = Config::default();
        let [named, unnamed] = ["named", "unnamed"].map(|text| {
            let files = [("index.html", text.as_bytes())];
            config.contents.assume_files(&holder, files).unwrap()
        });
        let past = Past {
            config: config.with_ops(&[Op::Put {
                kind: Kind::Site,
                name: Name::new("shop").unwrap(),
                doc: document::canonical(&json!({"digest": named})),
            }]),
            history: History::default(),
        };

        let last_s = UNNAMED_KEPT.as_secs();
        let plan_at =
            |now_s, is_settled| plan(&past, &holder, Timestamp::from_secs(now_s), is_settled);
        assert_eq!(plan_at(last_s, true), None);
        assert_eq!(plan_at(last_s + 1, false), None);
        let expected = ContentsChange::Drop {
            uploads: Vec::new(),
            versions: vec![unnamed],
        };
        assert_eq!(plan_at(last_s + 1, true), Some(expected));
    }
}
