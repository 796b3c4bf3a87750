//! The response to a request whose route redirects it.

use gateway_core::{
    client::connection::Connection,
    message::{
        body::ResponseBody,
        error::ErrorResponse,
        redirect::{CompiledRedirect, RedirectedRequest},
    },
};
use gateway_routes::{Matched, new_path::join_queries};
use http::{Response, header, request::Parts};

use super::{Rejection, RequestTarget};

/// Builds the response that redirects a request. `rendered` is the new path with its query, if the
/// route has a template for them.
pub(super) fn build_redirect(
    connection: &Connection,
    Matched { route, index, .. }: Matched<'_>,
    redirect: &CompiledRedirect,
    head: &Parts,
    target: &RequestTarget<'_>,
    rendered: Option<(String, Option<String>)>,
) -> Result<Response<ResponseBody>, Rejection> {
    let authority = target.authority.as_ref();
    if authority.is_none() && !redirect.sets_host() {
        // An HTTP/1.0 request may lack a `Host` header.
        let text = "The request can't be redirected, since it names no host";
        return Err(ErrorResponse::bad_request(text).into());
    }

    let request = RedirectedRequest {
        method: head.method.as_str(),
        scheme: connection.arrival().scheme(&head.headers).as_str(),
        authority: authority
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default(),
        path: &target.path,
        query: target.query,
    };
    let location = match rendered {
        None => redirect.location(&request, route.prefix(index)),
        Some((path, query)) => {
            let query = join_queries(query, target.query);
            let rewritten = RedirectedRequest {
                path: &path,
                query: query.as_deref(),
                ..request
            };
            redirect.location(&rewritten, None)
        }
    };
    if redirect.repeats(&request, &location) {
        return Err(ErrorResponse::REDIRECT_LOOP.into());
    }

    let location = base::header_value::from_text(location)
        .map_err(|_| ErrorResponse::bad_request("The request can't be redirected"))?;
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = redirect.status;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}
