//! How the statistics count the requests that a switch refuses.

use std::sync::mpsc::sync_channel;

use base::clock::Timestamp;
use traffic::{Counts, History};

use super::{
    OTHER_PEER, PEER,
    blocks::block,
    get,
    maintenance::{close, of_route, responding},
};
use crate::support::{settings, start, wait_until};

#[tokio::test]
async fn a_refusal_by_a_block_or_a_maintenance_is_neither_judged_nor_billed() {
    let (sender, batches) = sync_channel(8);
    let mut settings = settings();
    settings.traffic = Some(sender);
    let objects = ["open", "blocked", "closed"].map(|name| responding(name, &[]));
    let gateway = start(settings, &objects);
    block(&gateway, PEER).await;
    close(&gateway, of_route("closed")).await;

    for (from, url, expected) in [
        (OTHER_PEER, "a/open", 200),
        (PEER, "a/blocked", 403),
        (OTHER_PEER, "a/closed", 503),
    ] {
        assert_eq!(get(&gateway, from, url, "").await.status, expected, "{url}");
    }
    let mut counts = Counts::default();
    let mut history = History::default();
    wait_until(|| {
        for batch in batches.try_iter() {
            counts.add_batch(&batch);
            history.add(Timestamp::now(), Some(&batch));
        }
        counts.totals().stats.tally.requests == 3
    })
    .await;

    // Bills leave out refused requests, and the history those with `is_switched_off`.
    assert_eq!(counts.totals().stats.tally.refused, 2);
    assert_eq!(Vec::from_iter(history.routes(Timestamp::EPOCH)), ["open"]);
}
