//! Observing a running gateway: taps (live samples of requests), failed requests, sinks, the access
//! log and stalled workers.

use std::{sync::Arc, time::Duration};

use gateway_core::{
    message::error::Error,
    observe::{
        queue::SinkState,
        tap::{Tap, TapBatch, TapError},
    },
};
use gateway_routes::sinks::Webhook;
use model::{
    Name, Visibility,
    api::{FailedRequest, ListFailedRequests, TapFilter},
};
use tokio::{sync::oneshot, task::JoinHandle};

use super::Gateway;
use crate::proxy::sinks::webhook::{Post, WebhookFailure};

impl Gateway {
    /// Begins the tap with this id, or keeps it alive. A tap expires 10 seconds after the last call
    /// of this function or of [`read_tap`](Self::read_tap).
    ///
    /// # Errors
    /// If the condition is invalid, or the gateway has too many taps.
    pub fn open_tap(
        &self,
        id: &str,
        filter: &TapFilter,
    ) -> impl Future<Output = Result<(), TapError>> + use<> {
        let taps = self.server.shared.taps.clone();
        let opening = taps.open(id.to_owned(), filter.clone());
        async move { opening.await.map(drop) }
    }

    /// Like [`open_tap`](Self::open_tap), and takes the requests that the tap has seen, without
    /// their credentials.
    ///
    /// # Errors
    /// As for [`open_tap`](Self::open_tap).
    pub fn read_tap(
        &self,
        id: &str,
        filter: &TapFilter,
    ) -> impl Future<Output = Result<TapBatch, TapError>> + use<> {
        let taps = self.server.shared.taps.clone();
        let opening = taps.open(id.to_owned(), filter.clone());
        let compiled = self.compiled.load_full();
        let has_headers = filter.headers;
        let read = move |tap: &Tap| {
            let credentials = if has_headers {
                compiled.credential_headers()
            } else {
                Vec::new()
            };
            tap.read(&credentials)
        };
        async move {
            let tap = opening.await?;
            panics::spawn_blocking(move || read(&tap))
                .await
                .map_err(|_| TapError::Stopping)
        }
    }

    /// Ends the tap with this id.
    pub fn close_tap(&self, id: &str) {
        self.server.shared.taps.close(id);
    }

    /// Returns the newest failed and refused requests that match the filter, without the node's id.
    /// A request is visible if its route is.
    pub fn failed_requests(
        &self,
        filter: &ListFailedRequests,
        visibility: &Visibility,
    ) -> Vec<FailedRequest> {
        self.server.shared.failures.list(filter, visibility)
    }

    /// Returns the longest time since any worker last ran its event loop. Idle workers
    /// count as running. A stall counts from the worker's next tick, so the result can be up to a
    /// second too short.
    pub fn longest_stall(&self) -> Duration {
        self.server.longest_stall()
    }

    /// Returns the state of each sink, except for webhooks.
    pub fn sinks(&self) -> Vec<SinkState> {
        self.compiled
            .load()
            .sinks
            .queued
            .iter()
            .map(|sink| sink.queue.state(&sink.name))
            .collect()
    }

    /// Returns the webhooks of the served config.
    pub fn webhooks(&self) -> Arc<[Webhook]> {
        self.compiled.load().sinks.webhooks.clone()
    }

    /// Sends a JSON body to a webhook of the served config.
    ///
    /// # Errors
    /// Fails if the receiver has not answered with 2xx.
    pub fn post_to_webhook(
        &self,
        sink: Name,
        body: String,
    ) -> impl Future<Output = Result<(), WebhookFailure>> + use<> {
        let (outcome, receiver) = oneshot::channel();
        // If the sink thread has ended, the receiver reports that.
        let _ = self.server.posts.send(Post {
            sink,
            body,
            outcome,
        });
        async move {
            receiver
                .await
                .unwrap_or_else(|_| Err(WebhookFailure::unanswered("the node is stopping")))
        }
    }

    /// Opens the file of the access log again, after it was renamed. If that fails, the old file
    /// stays in use. Returns `None` if the log is not a file.
    pub fn reopen_access_log(&self) -> Option<JoinHandle<Result<(), Error>>> {
        let file = self.server.log_file.clone()?;
        Some(tokio::task::spawn_blocking(move || file.reopen()))
    }
}
