//! Makes one request to a webhook. The control plane decides what to send, and when to retry.

use std::{
    rc::Rc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use gateway_core::{message::retry_after::retry_after, support::timer};
use http::{HeaderValue, Method, Request, header};
use model::Name;
use policy::outbound::Outbound;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::proxy::services::Services;

/// The time limit for a request to a webhook.
pub const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// A failed request to a webhook.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookFailure {
    /// The reason, which never contains the path.
    pub reason: String,
    /// The delay in the response's `Retry-After`, or zero without it. `None` if there was no
    /// response.
    pub retry_after: Option<Duration>,
}

impl WebhookFailure {
    /// A failure without a response.
    pub fn unanswered(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            retry_after: None,
        }
    }
}

/// A request to a webhook, on its way to the sink thread.
#[derive(Debug)]
pub(crate) struct Post {
    pub(crate) sink: Name,
    /// The body, in JSON.
    pub(crate) body: String,
    pub(crate) outcome: oneshot::Sender<Result<(), WebhookFailure>>,
}

impl Post {
    /// Makes the request, and reports its outcome.
    pub(super) async fn run(self, services: Rc<Services>) {
        let sending = Box::pin(send(&services, &self.sink, self.body));
        let outcome = tokio::time::timeout(WEBHOOK_TIMEOUT, sending).await;
        let outcome = outcome.unwrap_or_else(|_| {
            let reason = format!("no response within {WEBHOOK_TIMEOUT:?}");
            Err(WebhookFailure::unanswered(reason))
        });
        let _ = self.outcome.send(outcome);
    }
}

async fn send(services: &Services, sink: &Name, body: String) -> Result<(), WebhookFailure> {
    // Refresh the cached clock, so that the upstream's timeouts start now.
    timer::refresh();

    let webhook = services
        .compiled_config()
        .sinks
        .webhooks
        .iter()
        .find(|webhook| webhook.name == *sink)
        .cloned()
        .ok_or_else(|| WebhookFailure::unanswered("the node's config has no such webhook"))?;

    let mut headers = webhook.headers;
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));

    let mut request = Request::new(Bytes::from(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = webhook.uri;
    *request.headers_mut() = headers;

    match services.send(&webhook.spec.upstream, request).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => Err(WebhookFailure {
            reason: format!("the receiver has answered {}", response.status()),
            retry_after: Some(
                retry_after(response.headers(), SystemTime::now()).unwrap_or_default(),
            ),
        }),
        Err(reason) => Err(WebhookFailure::unanswered(reason.as_str())),
    }
}
