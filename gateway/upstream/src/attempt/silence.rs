//! Waits for the response of a silent target, and notices if its host is gone. A removed container
//! does not close its connections.
//!
//! The request is only given up if the address has left the DNS and a new connection gets no
//! answer. `TCP_USER_TIMEOUT` would notice a removed host too, but it closes the connections of
//! targets that read an upload slowly.

use std::pin::pin;

use gateway_core::support::timer::CoarseInstant;

use crate::{
    client::{Destination, connect},
    compiled::dns::SILENCE_MAX,
};

/// How the wait for a silent target has ended.
pub(super) enum Waited<T> {
    /// The target has responded.
    Response(T),
    /// The deadline has passed.
    Deadline,
    /// The address has left the DNS, and its host is unreachable.
    Gone,
}

/// Waits for `response` until `ends_at`. Meanwhile, the target's name is resolved again.
pub(super) async fn wait<F: Future>(
    to: Destination<'_>,
    ends_at: CoarseInstant,
    response: F,
) -> Waited<F::Output> {
    let waiting = pin!(async {
        tokio::select! {
            biased;
            response = response => Waited::Response(response),
            () = until_gone(to) => Waited::Gone,
        }
    });
    to.client
        .deadlines
        .until(Some(ends_at), waiting)
        .await
        .unwrap_or(Waited::Deadline)
}

/// Completes when the target's address has left the DNS and its host is unreachable.
async fn until_gone(to: Destination<'_>) {
    while !to.upstream.has_left_dns(to.target) {
        to.upstream.suspect_address(to.target);
        tokio::time::sleep(SILENCE_MAX).await;
    }
    // A target that shuts down gracefully refuses new connections, but finishes its requests.
    if !connect::is_unreachable(to).await {
        std::future::pending::<()>().await;
    }
}
