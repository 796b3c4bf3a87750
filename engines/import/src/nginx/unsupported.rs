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

impl Nginx<'_> {
    /// Reports dropped directives, and closes the rule if it depends on an unsupported one.
    pub(super) fn report_unsupported(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        let used = |name| scope.one(name).filter(|directive| !matches!(directive.first(), "off" | "default"));
        for (name, advice) in DROPPED_DIRECTIVES {
            if let Some(directive) = used(name) {
                self.output.report_change(&directive.position, format!("`{name}` is left out. {advice}"));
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
