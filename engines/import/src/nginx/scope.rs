//! The directives in effect in a block, including those inherited from enclosing blocks.

use super::{include, syntax::Directive};

/// The maximum size of a value after variable expansion, in bytes.
const VALUE_BYTES_MAX: usize = 65_536;

/// The directives of nested blocks, outermost first.
#[derive(Debug, Clone)]
pub(super) struct Scope<'d>(Vec<&'d [Directive]>);

impl<'d> Scope<'d> {
    pub(super) fn new(outermost: &'d [Directive]) -> Self {
        Self(vec![outermost])
    }

    /// Returns the scope of a nested block.
    pub(super) fn within(&self, block: &'d [Directive]) -> Self {
        Self(self.0.iter().copied().chain([block]).collect())
    }

    /// Returns all directives with this name. An inner block replaces inherited directives.
    pub(super) fn all(&self, name: &str) -> Vec<&'d Directive> {
        let found = self.0.iter().rev().map(|block| -> Vec<&Directive> {
            block.iter().filter(|directive| directive.name == name).collect()
        });
        found.into_iter().find(|found| !found.is_empty()).unwrap_or_default()
    }

    /// Returns the last directive with this name.
    pub(super) fn one(&self, name: &str) -> Option<&'d Directive> {
        self.all(name).last().copied()
    }

    /// Returns the first argument of a directive, or an empty string.
    pub(super) fn text(&self, name: &str) -> &'d str {
        self.one(name).map_or("", Directive::first)
    }

    /// True if the directive is `on`.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == "on"
    }

    /// Returns the directives of the innermost block.
    pub(super) fn own(&self) -> &'d [Directive] {
        self.0.last().copied().unwrap_or_default()
    }

    /// Returns the directives of all blocks, innermost first.
    pub(super) fn blocks(&self) -> impl Iterator<Item = &'d [Directive]> {
        self.0.iter().rev().copied()
    }

    /// Returns a directive of the innermost block.
    pub(super) fn own_one(&self, name: &str) -> Option<&'d Directive> {
        self.own().iter().rfind(|directive| directive.name == name)
    }

    /// Expands the variables to which `set` assigns a constant.
    pub(super) fn expand_constants(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // The last `set` wins, and its value may refer to variables that were set earlier.
        let directives = self.blocks().flat_map(|block| block.iter().rev());
        for constant in directives.filter(|directive| directive.name == "set") {
            let [name, value] = &constant.arguments[..] else { continue };
            let Some(plain) = name.strip_prefix('$').filter(|plain| !plain.is_empty()) else { continue };
            if text.matches('$').count().saturating_mul(value.len()) + text.len() > VALUE_BYTES_MAX {
                break;
            }
            let is_name = |char: char| char.is_ascii_alphanumeric() || char == '_';
            let mut parts = text.split('$');
            let mut replaced = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let braced = || part.strip_prefix('{')?.strip_prefix(plain)?.strip_prefix('}');
                match part.strip_prefix(plain).filter(|rest| !rest.starts_with(is_name)).or_else(braced) {
                    Some(rest) => replaced.extend([value.as_str(), rest]),
                    None => replaced.extend(["$", part]),
                }
            }
            text = replaced;
        }
        text
    }

    /// Returns an unknown directive in any block that could affect request handling.
    pub(super) fn unknown(&self) -> Option<&'d Directive> {
        // Missing includes in `http` are reported only once, and rarely contain access checks.
        let is_unknown = |level: usize, directive: &Directive| {
            !is_known(&directive.name) && (level > 0 || directive.name != "include")
        };
        let blocks = self.0.iter().enumerate();
        let mut all = blocks.flat_map(|(level, block)| block.iter().map(move |directive| (level, directive)));
        all.find(|(level, directive)| is_unknown(*level, directive)).map(|(_, directive)| directive)
    }
}

/// True for directives that are translated, or that don't affect requests.
fn is_known(name: &str) -> bool {
    const PREFIXES: [&str; 38] = [
        "ssl_",
        "gzip",
        "brotli",
        "proxy_",
        "grpc_",
        "fastcgi_",
        "uwsgi_",
        "scgi_",
        "log_",
        "open_",
        "client_",
        "large_client_",
        "keepalive",
        "send",
        "tcp_",
        "types",
        "resolver",
        "worker_",
        "lingering_",
        "server",
        "map_",
        "variables_",
        "http2",
        "http3",
        "quic",
        "limit_",
        "lua_",
        "add_",
        "more_",
        "auth_basic",
        "auth_request",
        "set",
        "real_ip",
        "pagespeed",
        "charset",
        "otel",
        "geoip",
        "js_",
    ];
    const NAMES: [&str; 50] = [
        "access_log",
        "error_log",
        "listen",
        "location",
        "root",
        "alias",
        "index",
        "autoindex",
        "try_files",
        "return",
        "rewrite",
        "if",
        "expires",
        "etag",
        "allow",
        "deny",
        "satisfy",
        "internal",
        "error_page",
        "default_type",
        "upstream",
        "map",
        "geo",
        "sendfile",
        "aio",
        "directio",
        "output_buffers",
        "chunked_transfer_encoding",
        "absolute_redirect",
        "port_in_redirect",
        "merge_slashes",
        "underscores_in_headers",
        "ignore_invalid_headers",
        "reset_timedout_connection",
        "recursive_error_pages",
        "if_modified_since",
        "max_ranges",
        "break",
        "rewrite_log",
        "stub_status",
        "split_clients",
        "mirror",
        "mirror_request_body",
        "postpone_output",
        "disable_symlinks",
        "connection_pool_size",
        "request_pool_size",
        "passenger_root",
        "vhost_traffic_status_zone",
        "ancient_browser",
    ];
    name == include::MISSING
        || NAMES.contains(&name)
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}
