//! Asks a target again without conditions, after it has confirmed another response than the stored one.
//!
//! This happens if the targets of an upstream have different versions of a page: its response came from
//! one target, and another target answers the condition.

use std::{cell::Cell, fmt, mem, pin::Pin, rc::Rc};

use cache::update;
use http::Response;
use policy::{
    ResponseBody,
    exchange::Exchange,
    hooks::{ResponseFacts, ResponseHook},
};

use super::Cache;

/// A request that is sent only if it is needed.
pub(super) struct Repeat {
    request: Pin<Box<dyn Future<Output = ()>>>,
    response: Rc<Cell<Option<Repeated>>>,
}

/// The response to a repeated request.
pub(super) struct Repeated {
    pub(super) response: Response<ResponseBody>,
    /// False if the gateway has made the response.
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
    /// Prepares the request of an exchange without its conditions.
    pub(super) fn prepare(policy: &Cache, exchange: &Exchange<'_>) -> Self {
        let (mut headers, response) = (exchange.headers.clone(), Rc::default());
        update::remove_conditions(&mut headers);
        let hook = Box::new(TakeResponse(Rc::clone(&response)));
        Self { request: policy.send_in_background(exchange, headers, hook), response }
    }

    /// Sends the request. Returns `None` if there is no response.
    pub(super) async fn send(self) -> Option<Repeated> {
        self.request.await;
        self.response.take()
    }
}

/// Takes the response before its body is read.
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
        self.0.set(Some(Repeated { response, is_from_target }));
    }
}
