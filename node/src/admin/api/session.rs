//! Browser sessions: a cookie and a session key that together replace an admin token
//! (docs/design/operations.md#console-sessions).

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use http::{HeaderValue, StatusCode, header};
use model::api::{BeginSession, EndSession, GetSession, ROLE_HEADER, Session, closed_to_teams};

use super::{all_endpoints, console};
use crate::{
    admin::server::{
        Answer, ApiError, Call, Context, Reply,
        credentials::{COOKIE, KEY_HEADER, bearer, cookie, issue},
        reply,
    },
    node::Node,
};

endpoints!(get, begin, end);

/// How long a session lasts, in seconds.
const LIFETIME_S: u64 = 8 * 3_600;

/// Without a session, the status is 204: not being logged in is not an error.
async fn get(node: Arc<Node>, call: Call<GetSession>) -> Answer<Session> {
    let is_anonymous = call.caller.label.is_empty();
    if is_anonymous {
        return Ok(reply::empty().with_status(StatusCode::NO_CONTENT));
    }
    let has_cookie = bearer(&call.headers).is_none() && cookie(&call.headers).is_some();
    describe(&node, call.context, has_cookie)
}

async fn begin(node: Arc<Node>, call: Call<BeginSession>) -> Answer<Session> {
    console::check_enabled(&node)?;
    if call.headers.contains_key(ROLE_HEADER) || call.common.team.is_some() {
        return Err(ApiError::denied(
            "a session has all rights of its token: log in without X-Phalanx-Role and `team`",
        ));
    }

    // Require a token, so that a session can't extend itself.
    let missing_token = || {
        ApiError::unauthenticated(
            "a session begins with an admin token: Authorization: Bearer gwa1.…",
        )
    };
    let token = bearer(&call.headers).ok_or_else(missing_token)?;
    let cluster_state = node.cluster()?.consensus.cluster().borrow().clone();
    let expires_at = Timestamp::now() + Duration::from_secs(LIFETIME_S);
    let issued = issue(&cluster_state, token, expires_at).ok_or_else(missing_token)?;
    let has_cookie = true;
    let reply = set_cookie(
        describe(&node, call.context, has_cookie)?,
        &issued.cookie,
        LIFETIME_S,
    )?;
    Ok(reply.with_header(KEY_HEADER, header_value(&issued.key)?))
}

async fn end(_: Arc<Node>, _: Call<EndSession>) -> Answer<()> {
    // A lifetime of zero makes the browser delete the cookie.
    set_cookie(reply::empty(), "", 0)
}

fn describe(node: &Node, call: Context, has_cookie: bool) -> Answer<Session> {
    let closed_operations = if call.caller.visibility.is_all() {
        Vec::new()
    } else {
        let endpoints = all_endpoints(&node.catalog);
        closed_to_teams(endpoints.iter().map(|endpoint| &endpoint.signature))
    };
    let session = Session {
        name: call.caller.label,
        role: call.caller.role,
        team: call.caller.visibility.team().cloned(),
        closed_operations,
        has_cookie,
        context: None,
    };
    reply::json(&session)
}

fn set_cookie<T>(reply: Reply<T>, value: &str, lifetime_s: u64) -> Answer<T> {
    let line = format!(
        "{COOKIE}={value}; Max-Age={lifetime_s}; Path=/; Secure; HttpOnly; SameSite=Strict"
    );
    let reply = reply.with_header(header::SET_COOKIE, header_value(&line)?);
    Ok(reply.with_header(header::CACHE_CONTROL, HeaderValue::from_static("no-store")))
}

fn header_value(text: &str) -> Result<HeaderValue, ApiError> {
    base::header_value::from_text(text).map_err(|error| ApiError::invalid(error.to_string()))
}
