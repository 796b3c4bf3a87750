//! Sessions of web browsers: a cookie and a key that together stand for an admin token (docs/adr/0064).

use std::sync::Arc;

use http::{HeaderValue, Response, StatusCode, header};
use model::api::{ROLE_HEADER, Session};

use crate::{
    admin::{
        Answer, Body, Call, console,
        credentials::{COOKIE, KEY_HEADER, bearer, cookie, issue},
        reply::{self, Refusal},
    },
    identity,
    node::Node,
};

/// The path of the operations on the session.
pub(super) const PATH: &str = "/v1/session";
/// How long a session lasts, in seconds.
const LIFETIME_S: u64 = 8 * 3_600;

/// `GET /v1/session`. Without a session, the status is 204: a visitor who has not logged in yet has made
/// no mistake.
pub(super) async fn get(_: Arc<Node>, call: Call) -> Answer {
    if call.caller.label.is_empty() {
        return reply::done();
    }
    let has_cookie = bearer(&call.headers).is_none() && cookie(&call.headers).is_some();
    describe(call, has_cookie)
}

/// `POST /v1/session`
pub(super) async fn begin(node: Arc<Node>, call: Call) -> Answer {
    console::check_enabled(&node)?;
    if call.headers.contains_key(ROLE_HEADER) {
        return Err(Refusal::denied("a session has all rights of its token: log in without X-Phalanx-Role"));
    }
    // A cookie must not renew itself.
    let missing =
        || Refusal::unauthenticated("a session begins with an admin token: Authorization: Bearer gwa1.…");
    let token = bearer(&call.headers).ok_or_else(missing)?;
    let member = node.member.read().await;
    let cluster = member.as_ref().ok_or_else(Refusal::not_in_cluster)?.consensus.cluster().borrow().clone();
    let issued = issue(&cluster, token, identity::now_ms() / 1_000 + LIFETIME_S).ok_or_else(missing)?;
    let mut response = set_cookie(describe(call, true)?, &issued.cookie, LIFETIME_S)?;
    response.headers_mut().insert(KEY_HEADER, header_value(&issued.key)?);
    Ok(response)
}

/// `DELETE /v1/session`
pub(super) async fn end(_: Arc<Node>, _: Call) -> Answer {
    set_cookie(reply::done()?, "", 0)
}

fn describe(call: Call, has_cookie: bool) -> Answer {
    let session = Session { name: call.caller.label, role: call.caller.role, has_cookie, context: None };
    reply::json(StatusCode::OK, &session)
}

fn set_cookie(mut response: Response<Body>, value: &str, lifetime_s: u64) -> Answer {
    let line = format!("{COOKIE}={value}; Max-Age={lifetime_s}; Path=/; Secure; HttpOnly; SameSite=Strict");
    response.headers_mut().insert(header::SET_COOKIE, header_value(&line)?);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn header_value(text: &str) -> Result<HeaderValue, Refusal> {
    HeaderValue::from_str(text).map_err(|error| Refusal::invalid(error.to_string()))
}
