//! Repeats a request without conditions and range: after a 206, and after a 304 that does not match
//! the stored response.
//!
//! Such a 304 happens if the targets of an upstream have different versions of a page, and
//! revalidation reaches a different target than the original request.

use std::{cell::Cell, fmt, mem, pin::Pin, rc::Rc};

use cache_engine::update;
use http::Response;
use policy::{Exchange, ResponseBody, ResponseFacts, ResponseHook};

use super::Cache;

/// A prepared retry, which is sent only if needed.
pub(super) struct Repeat {
    request: Pin<Box<dyn Future<Output = ()>>>,
    response: Rc<Cell<Option<Repeated>>>,
}

/// The response to a repeated request.
pub(super) struct Repeated {
    pub(super) response: Response<ResponseBody>,
    /// False if the gateway generated the response.
    pub(super) is_from_target: bool,
}

impl fmt::Debug for Repeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Repeat")
    }
}

impl fmt::Debug for Repeated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Repeated({})", self.response.status())
    }
}

impl Repeat {
    /// Prepares a copy of the request without conditional headers.
    pub(super) fn prepare(policy: &Cache, exchange: &Exchange<'_>) -> Self {
        let mut headers = exchange.headers.clone();
        let response = Rc::default();
        update::remove_conditions(&mut headers);
        let hook = Box::new(TakeResponse(Rc::clone(&response)));
        Self {
            request: policy.send_in_background(exchange, headers, hook),
            response,
        }
    }

    /// Sends the request. Returns `None` if there is no response.
    pub(super) async fn send(self) -> Option<Repeated> {
        self.request.await;
        self.response.take()
    }
}

/// Captures the response before its body is read.
struct TakeResponse(Rc<Cell<Option<Repeated>>>);

impl fmt::Debug for TakeResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TakeResponse")
    }
}

impl ResponseHook for TakeResponse {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        let response = mem::replace(response, Response::new(ResponseBody::empty()));
        let is_from_target = facts.problem.is_none() && !facts.is_from_policy;
        self.0.set(Some(Repeated {
            response,
            is_from_target,
        }));
    }
}
