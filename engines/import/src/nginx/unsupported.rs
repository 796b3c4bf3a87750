//! Known directives that have no translation.

use super::{Nginx, Scope};
use crate::rule::Rule;

/// Directives that can be dropped without breaking a route, each with a suggested replacement.
const DROPPED_DIRECTIVES: [(&str, &str); 13] = [
    ("error_page", "Use the policy `error-pages`"),
    ("proxy_cache", "Use the policy `cache`"),
    ("proxy_redirect", "Use `response.public_urls` of the route"),
    ("proxy_cookie_path", "Use `response.public_urls` of the route"),
    ("proxy_cookie_domain", "Use `response.public_urls` of the route"),
    ("proxy_cookie_flags", "Let the target set the flags"),
    ("proxy_ssl_certificate", "Use `tls.certificate` of the upstream"),
    ("proxy_ssl_trusted_certificate", "Use `tls.ca` of the upstream"),
    ("mirror", "Use `mirror` of the route"),
    ("limit_rate", "The speed of responses can't be limited"),
    ("sub_filter", "Texts in responses can't be replaced"),
    ("add_before_body", "Texts can't be added to responses"),
    ("add_after_body", "Texts can't be added to responses"),
];
/// Directives that close a route, because they change the upstream request or restrict access.
const CLOSING_DIRECTIVES: [(&str, &str); 7] = [
    ("proxy_method", "Let the target accept the client's method"),
    ("proxy_set_body", "Use the policy `transform`"),
    ("more_set_input_headers", "Use `request.headers` of the route"),
    ("more_clear_input_headers", "Use `request.headers` of the route"),
    ("js_content", "Use expressions, or the policy `forward-auth`"),
    ("js_access", "Use expressions, or the policy `forward-auth`"),
    ("ssl_crl", "Name the accepted clients in the policy `client-certificate`"),
];

/// The families of directives that change requests or responses.
const FAMILIES: [&str; 10] =
    ["proxy_", "grpc_", "add_", "more_", "limit_", "auth_", "set_", "real_ip", "charset", "js_"];
/// The beginnings of the directives in these families that are translated, that have a report of
/// their own, or that only tune buffers and connections.
const HANDLED: [&str; 35] = [
    "add_header",
    "auth_basic",
    "auth_request",
    "grpc_buffer",
    "grpc_pass",
    "grpc_set_header",
    "limit_conn",
    "limit_except",
    "limit_rate",
    "limit_req",
    "more_clear_headers",
    "more_set_headers",
    "proxy_buffer",
    "proxy_busy_buffers",
    "proxy_cache",
    "proxy_connect_timeout",
    "proxy_headers_hash",
    "proxy_hide_header",
    "proxy_http_version",
    "proxy_max_temp",
    "proxy_next_upstream",
    "proxy_no_cache",
    "proxy_pass_request",
    "proxy_read_timeout",
    "proxy_request_buffering",
    "proxy_send_timeout",
    "proxy_set_header",
    "proxy_socket_keepalive",
    "proxy_ssl_certificate_key",
    "proxy_ssl_name",
    "proxy_ssl_server_name",
    "proxy_ssl_session_reuse",
    "proxy_ssl_verify",
    "proxy_temp",
    "set_real_ip_from",
];

/// True for a directive that may change requests or responses, and that no other code looks at.
fn is_skipped(name: &str) -> bool {
    FAMILIES.iter().any(|family| name.starts_with(family))
        && name != "proxy_pass"
        && !HANDLED.iter().any(|handled| name.starts_with(handled))
        && !DROPPED_DIRECTIVES.iter().chain(&CLOSING_DIRECTIVES).any(|(listed, _)| *listed == name)
}

impl Nginx<'_> {
    /// Reports dropped directives, and closes the rule if it depends on an unsupported one.
    pub(super) fn report_unsupported(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        let used = |name| scope.one(name).filter(|directive| !matches!(directive.first(), "off" | "default"));
        for (name, advice) in DROPPED_DIRECTIVES {
            if let Some(directive) = used(name) {
                self.output.report_change(&directive.position, format!("`{name}` is left out. {advice}"));
            }
        }
        for directive in scope.blocks().flatten() {
            if is_skipped(&directive.name) && directive.first() != "off" {
                self.output.report_change(&directive.position, format!("`{}` is left out", directive.name));
            }
        }
        for (name, advice) in CLOSING_DIRECTIVES {
            if let Some(directive) = used(name) {
                rule.close(&directive.position, format!("`{name}` has no equivalent. {advice}"));
            }
        }
        for name in ["proxy_pass_request_headers", "proxy_pass_request_body"] {
            if let Some(directive) = scope.one(name).filter(|directive| directive.first() == "off") {
                rule.close(
                    &directive.position,
                    format!("`{name} off` has no equivalent. Use the policy `transform`"),
                );
            }
        }
    }
}
