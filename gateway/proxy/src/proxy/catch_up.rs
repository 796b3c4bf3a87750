//! Decides which requests wait while a node that has just started catches up with its cluster. Its
//! stored config may lack revocations (docs/design/authentication.md#revocations).

use gateway_core::{
    client::connection::Connection,
    message::{authority, matcher::Head, reading::Reading},
};
use gateway_routes::Action;
use http::request::Parts;

use super::{admit::clean_headers, services::Services};

/// True if a credential may decide whether the request is served.
///
/// This routes a copy of the request, because a flow keeps the config with which it has begun.
#[cold]
pub(super) fn must_wait(services: &Services, connection: &Connection, head: &Parts) -> bool {
    if connection.certificate().is_some() {
        return true;
    }

    // Admission refuses an invalid request in any config.
    let limits = &services.settings.limits;
    let mut head = head.clone();
    if head.headers.len() > limits.headers_max || authority::encode_url(&mut head.uri).is_err() {
        return false;
    }
    let Ok(host) = authority::read(&head, limits.target_bytes_max, &connection.host) else {
        return false;
    };
    let compiled = services.compiled_config();
    clean_headers(&compiled, connection, &mut head.headers, &mut Vec::new());

    let request = Head {
        method: &head.method,
        host: &host.host,
        path: head.uri.path(),
        query: head.uri.query(),
        headers: &head.headers,
        arrival: connection.arrival(),
    };
    let Ok((matched, _)) = compiled.find(&request, request.path, &mut Reading::new(false)) else {
        return false;
    };
    // The steps of a composition have their own policies.
    matches!(matched.route.action, Action::Compose(_))
        || matched.policies().any(|name| compiled.decides_access(name))
}
