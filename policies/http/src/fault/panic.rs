//! Injects panics as a drill, to show that a bug fails only one request and that alerts fire.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::Response;
use http_body::{Body, Frame};
use model::Name;
use policy::{
    BodyError, Exchange, ResponseBody, ResponseFacts, ResponseHook, Verdict, helper,
    message::BodyStream,
};
use schemars::JsonSchema;
use serde::Deserialize;

/// A panic, as a bug would cause it.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct PanicSpec {
    /// The percentage of requests that cause a panic.
    #[serde(default = "super::percent_default")]
    #[schemars(range(min = 0, max = 100))]
    pub(super) percent: f64,
    /// When the policy panics. The default is `request`.
    #[serde(default)]
    phase: Phase,
}

#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Phase {
    /// Before the request is forwarded.
    #[default]
    Request,
    /// Before the request is forwarded, on a helper thread.
    Helper,
    /// When the head of the response has arrived.
    Response,
    /// While the body of the response is sent.
    Body,
}

fn inject() {
    panic!("a `fault` policy has injected this panic on purpose");
}

impl PanicSpec {
    /// Panics now, or in a later phase of the exchange.
    pub(super) fn trigger(&self, exchange: &mut Exchange<'_>) -> Verdict {
        match self.phase {
            Phase::Request => inject(),
            Phase::Helper => {
                return Verdict::wait(async {
                    helper::run(inject).await;
                    |_: &mut Exchange<'_>| Ok(Verdict::Pass)
                });
            }
            Phase::Response | Phase::Body => exchange.hooks.on_response(PanicHook(self.phase)),
        }
        Verdict::Pass
    }
}

#[derive(Debug)]
struct PanicHook(Phase);

impl ResponseHook for PanicHook {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {
        match self.0 {
            Phase::Body => response.body_mut().wrap(PanicBody),
            _ => inject(),
        }
    }
}

/// A body that panics instead of ending.
struct PanicBody(ResponseBody);

impl BodyStream for PanicBody {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.0)
    }
}

impl Body for PanicBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = Pin::new(&mut self.0).poll_frame(cx);
        if matches!(polled, Poll::Ready(None)) {
            inject();
        }
        polled
    }
}

/// Lets cluster tests trigger a panic while a config is checked or installed, selected by policy
/// name. See [`panics::has_test_faults`].
pub(super) fn trigger_while_compiling(name: &Name, is_check: bool) {
    if !panics::has_test_faults() {
        return;
    }
    match (name.as_str(), is_check) {
        ("panic-in-check", true) | ("panic-in-install", false) => inject(),
        // Like a stack overflow, which nothing can catch.
        ("crash-in-check", true) => std::process::exit(1),
        _ => {}
    }
}
