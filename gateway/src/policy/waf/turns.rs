//! Long inspections take turns on the helper thread, so that a slow one doesn't hold up the others.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::Semaphore;

use super::{
    Waf,
    inspection::{Inspection, Part},
};
use crate::base::helper;

/// The time after which a request that is certain to be refused is not searched for further findings.
const EXPLAINING_MAX: Duration = Duration::from_millis(20);

thread_local! {
    /// The queues of this worker, for small and for large parts of requests. An inspection that has begun can
    /// need megabytes, so only the first one of each queue runs.
    static QUEUES: [Arc<Semaphore>; 2] = [Arc::new(Semaphore::new(1)), Arc::new(Semaphore::new(1))];
}

/// Completes a part of an inspection on the helper thread, and returns the time that this has taken. `part` is
/// `None` if the part has begun already. Returns `None` if the helper thread has failed.
pub(super) async fn inspect(
    policy: &Arc<Waf>,
    mut inspection: Inspection,
    mut part: Option<Part>,
    is_large: bool,
) -> Option<(Inspection, Duration)> {
    let queue = QUEUES.with(|queues| queues[usize::from(is_large)].clone());
    let _place = queue.acquire().await.ok()?;
    let mut total = Duration::ZERO;
    loop {
        let (shared, part) = (policy.clone(), part.take());
        let turn = helper::run(move || {
            let began = Instant::now();
            // Parsing a large body is a turn of its own.
            let is_parsing = part.is_some() && is_large;
            part.into_iter().for_each(|part| inspection.begin(&shared, part));
            let is_complete = !is_parsing && inspection.advance(&shared);
            (inspection, is_complete, began.elapsed())
        });
        let (continued, is_complete, took) = turn.await?;
        (inspection, total) = (continued, total + took);
        let is_refused = !policy.is_shadow && inspection.is_denied(policy);
        if is_complete || (is_refused && total > EXPLAINING_MAX) {
            return Some((inspection, total));
        }
    }
}
