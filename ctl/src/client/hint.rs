//! Hints for error messages. A hint is only given if it solves the problem.

use http::Method;
use model::Kind;

use super::local;
use crate::{error::CommandError, output::command_name};

/// The message for an address that does not serve the admin API.
pub(super) const NO_ADMIN_PORT: &str = "this is not an admin port; the default admin port is 9000";

/// Returns the reason why a TLS connection failed.
pub(super) fn connection_error(error: &std::io::Error) -> String {
    let tls_error = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls_error {
        Some(rustls::Error::InvalidMessage(_) | rustls::Error::AlertReceived(_)) => {
            NO_ADMIN_PORT.to_owned()
        }
        _ => error.to_string(),
    }
}

/// Adds a hint to an error response. `is_local` is true if the request used the local socket.
pub(super) fn refused(
    error: CommandError,
    method: &Method,
    path: &str,
    is_local: bool,
) -> CommandError {
    match (error.code.as_str(), object_kind(path)) {
        ("no_quorum", _) => error.hint(
            "a majority of the voters must be running: `gwctl cluster status` shows the others",
        ),
        // The message says why the login was refused.
        ("unauthenticated", _) if path.starts_with("/v1/login") => error,
        // Requests over the local socket need no admin token, so the refused token is a join token.
        ("unauthenticated", _) if !is_local => error.hint(
            "with single sign-on, log in again: gwctl login. A team gets a new token from the \
             platform. An admin can create one on the machine of a node: gwctl --socket \
             DIR/admin.sock token create --role admin --label NAME",
        ),
        // If a part of the object is missing, such as a target, the message names the right
        // command.
        ("not_found", Some(kind)) if !error.text.contains("`gwctl ") => error.hint(format!(
            "`gwctl {} list` shows the existing objects",
            command_name(kind)
        )),
        ("unknown_outcome" | "timeout", _) if method != Method::GET => error.hint(
            "the change may have been made: check the current state before you repeat the command",
        ),
        _ => error,
    }
}

/// Returns the kind of the object that a path such as `/v1/routes/orders` refers to.
fn object_kind(path: &str) -> Option<Kind> {
    let (plural, _) = path.strip_prefix("/v1/")?.split_once('/')?;
    Kind::ALL.into_iter().find(|kind| kind.plural() == plural)
}

/// Returns the error for a request that reached no node, with the reasons for each address.
pub(super) fn unreachable(reasons: &[String], is_local: bool) -> CommandError {
    let error = CommandError::unavailable("no node can be reached");
    let mentions = |words: &[&str]| {
        reasons
            .iter()
            .any(|reason| words.iter().any(|word| reason.contains(word)))
    };

    if is_local && mentions(&["Permission denied"]) {
        return error.hint("run gwctl with sudo, or as the user that runs gwnode");
    }
    if is_local && mentions(&[local::OTHER_USER]) {
        return error.hint("if that user runs your node, name the socket with --socket");
    }
    if is_local {
        return error.hint(
            "is gwnode running on this machine? If so, name its data directory: --socket \
             DIR/admin.sock. If the node is down, gwctl still works on the other members",
        );
    }

    // The new CA of a cluster has the same name as the old one, so only the signature differs.
    if mentions(&["UnknownIssuer", "BadSignature"]) {
        return error.hint(
            "the certificate was issued by an untrusted CA. Is this the admin port of a node? If \
             the cluster's CA was replaced or restored: gwctl context trust FILE. To create FILE, \
             run on a node: gwctl --socket DIR/admin.sock cluster ca > FILE",
        );
    }
    if mentions(&["not valid for name"]) {
        return error.hint(
            "use an address that the node advertises, or set this name in its admin_advertise",
        );
    }

    // These messages already explain what to change.
    if mentions(&[NO_ADMIN_PORT, "certificate"]) {
        return error;
    }
    error.hint(
        "is gwnode running there? To find the cluster at another address, and update the context: \
         gwctl cluster status --address HOST:PORT",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_with_a_known_solution_have_a_hint() {
        let hint = |status: u16, code: &str, method: Method, path: &str, is_local: bool| {
            let body = serde_json::json!({
                "type": "",
                "title": "",
                "status": status,
                "detail": "",
                "code": code,
            });
            let error = CommandError::from_response(status, body.to_string().as_bytes());
            refused(error, &method, path, is_local).hint
        };
        for (status, code) in [
            (403, "denied"),
            (409, "conflict"),
            (503, "not_formed"),
            (503, "removed"),
            (400, "invalid"),
        ] {
            assert_eq!(
                hint(status, code, Method::POST, "/v1/cluster/join", true),
                None,
                "{code}"
            );
        }
        assert_eq!(
            hint(
                401,
                "unauthenticated",
                Method::POST,
                "/v1/cluster/join",
                true
            ),
            None
        );
        assert_eq!(
            hint(504, "timeout", Method::GET, "/v1/cluster", false),
            None
        );
        let list = hint(404, "not_found", Method::GET, "/v1/tcp_routes/a", false).unwrap();
        assert!(list.contains("gwctl tcp-route list"), "{list}");
    }

    #[test]
    fn an_unknown_target_gets_no_hint_about_upstreams() {
        let text = "upstream demo has no target a:1: `gwctl targets --upstream demo` lists them";
        let error = CommandError {
            code: "not_found".to_owned(),
            ..CommandError::not_found(text)
        };
        assert_eq!(
            refused(error, &Method::POST, "/v1/upstreams/demo/drain", false).hint,
            None
        );
    }

    #[test]
    fn reasons_with_a_solution_need_no_hint() {
        let hint = |reason: &str, is_local: bool| {
            unreachable(&[reason.to_owned()], is_local)
                .hint
                .unwrap_or_default()
        };
        assert_eq!(hint(&format!("a:1: {NO_ADMIN_PORT}"), false), "");
        assert!(
            hint("a:1: certificate not valid for name \"b\"", false).contains("admin_advertise")
        );
        assert!(
            hint("a:1: invalid peer certificate: UnknownIssuer", false).contains("context trust")
        );
        assert!(hint("a:1: Connection refused", false).contains("--address"));
        assert!(hint("admin.sock: Permission denied", true).contains("the user"));
    }
}
