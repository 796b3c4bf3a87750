//! What an import does with each directive of nginx and of its common third-party modules.
//!
//! The lists in this module are names separated by spaces. A `*` at the start or end of a name
//! matches any text.

use crate::Effect::{self, Breaking, Changed, Closed};
pub(super) use crate::text::is_listed;

/// Directives that are translated, or reported by the code for their topic. Where no code reads
/// them, they are reported as left out.
const READ: &str = "server location listen server_name upstream map set if return rewrite \
                    internal proxy_pass grpc_pass proxy_set_header grpc_set_header \
                    proxy_hide_header add_header expires more_set_headers more_clear_headers \
                    allow deny satisfy limit_except auth_basic auth_basic_user_file auth_request \
                    auth_request_set limit_req* limit_conn* client_max_body_size gzip gzip_types \
                    default_type error_page try_files stub_status proxy_cache* proxy_no_cache \
                    proxy_connect_timeout proxy_read_timeout grpc_connect_timeout \
                    grpc_read_timeout proxy_next_upstream proxy_next_upstream_tries \
                    proxy_ssl_name proxy_ssl_verify set_real_ip_from underscores_in_headers \
                    ignore_invalid_headers proxy_pass_request_body";

/// Translating a directive marks it as read. These directives of [`READ`] are not reported even
/// without that mark: they are read for the whole server, or only adjust another directive.
const UNMARKED: &str = "listen server_name underscores_in_headers ignore_invalid_headers \
                        default_type gzip_types satisfy auth_basic_user_file auth_request_set \
                        limit_req_* limit_conn_* proxy_cache_* proxy_no_cache \
                        proxy_next_upstream_tries proxy_ssl_name proxy_ssl_verify";

/// Directives that have no effect on a request that nginx answers by `return` or `deny all`.
const FORWARDING: &str = "proxy_* grpc_* allow deny auth_* limit_req limit_conn try_files \
    stub_status mirror more_set_input_headers more_clear_input_headers";

/// Directives that nginx never runs for a request that it answers by `return`.
pub(super) const AFTER_RETURN: &str = "proxy_* auth_* access_by_lua* content_by_lua* js_content \
    echo* perl more_set_input_headers more_clear_input_headers";

/// Pairs of a directive and the parameters that its translation leaves out.
pub(super) const IGNORED_PARAMETERS: [(&str, &str); 4] = [
    ("proxy_next_upstream", "invalid_header denied"),
    ("proxy_ssl_name", "$*"),
    ("more_set_headers", "-*"),
    ("more_clear_headers", "-*"),
];

/// Directives that tune nginx or write logs. One finding lists them.
const TUNING: &str = "access_log error_log log_* open_* rewrite_log uninitialized_variable_warn \
    user pid daemon env load_module worker_* pcre_jit thread_pool *_hash_max_size \
    *_hash_bucket_size *_buffers *_buffer_size *_pool_size *_temp_path aio* directio* read_ahead \
    sendfile* send_* tcp_* keepalive* lingering_* postpone_output resolver* \
    reset_timedout_connection client_body_* client_header_* chunked_transfer_encoding max_ranges \
    msie_* server_tokens auth_delay http2_* http3_* quic* spdy* gzip_* brotli_* zstd_* slice \
    proxy_buffering proxy_request_buffering proxy_busy_buffers_size proxy_max_temp_file_size \
    proxy_temp_* proxy_http_version proxy_send_* proxy_socket_keepalive proxy_force_ranges \
    proxy_store* grpc_socket_keepalive grpc_send_timeout ssl_session_* ssl_stapling* ssl_dhparam \
    ssl_prefer_server_ciphers ssl_early_data proxy_ssl_session_reuse otel_* opentelemetry* \
    opentracing* datadog* session_log* use multi_accept accept_mutex* zone";

/// Directives that define variables, adjust another directive, or apply only to files and to other
/// protocols than HTTP. A route that uses such a variable or protocol has its own finding, and the
/// module `site` handles the directives for files.
const HARMLESS: &str = "events stream server_name_in_redirect absolute_redirect port_in_redirect \
    recursive_error_pages http2* http3* ssl ssl_* real_ip_* root alias index autoindex* \
    random_index types etag if_modified_since disable_symlinks fancyindex* flv mp4* hls* f4f* \
    empty_gif dav_* create_full_put_path min_delete_depth fastcgi_* uwsgi_* scgi_* memcached_* \
    passenger_* proxy_ssl_* grpc_ssl_* geo geoip* split_clients ancient_browser* modern_browser* \
    valid_referers secure_link* js_import js_include js_path js_set js_var js_shared_dict_zone \
    js_fetch_* perl_modules perl_require perl_set set_* lua_* init_by_lua* init_worker_by_lua* \
    exit_worker_by_lua* charset_* source_charset override_charset sub_filter_* subs_filter_* \
    addition_types ssi_* image_filter_* xslt_* xml_entities userid_* mirror_request_body \
    limit_rate_after modsecurity_* auth_jwt_* auth_ldap_* auth_pam_* ldap_server upload_progress* \
    vhost_traffic_status* status_zone req_status* check_shm_size break";

/// A group of directives without a translation.
struct Unsupported {
    /// The effect on a route that has such a directive.
    effect: Effect,
    names: &'static str,
    /// Tells the user what to use instead.
    advice: &'static str,
}

/// This table takes precedence over [`TUNING`] and [`HARMLESS`].
const UNSUPPORTED: &[Unsupported] = &[
    Unsupported {
        effect: Closed,
        names: "proxy_method",
        advice: "Let the target accept the client's method",
    },
    Unsupported {
        effect: Closed,
        names: "proxy_set_body proxy_pass_request_headers",
        advice: "Use the policy `transform`",
    },
    Unsupported {
        effect: Closed,
        names: "more_set_input_headers more_clear_input_headers",
        advice: "Use `request.headers` of the route",
    },
    Unsupported {
        effect: Closed,
        names: "ssl_crl ssl_ocsp",
        advice: "Upload the list with `gwctl certificate set NAME --client-crl FILE`",
    },
    Unsupported {
        effect: Closed,
        names: "ssl_verify_client ssl_certificate_by_lua* ssl_client_hello_by_lua*",
        advice: "Use the policy `client-certificate`",
    },
    Unsupported {
        effect: Closed,
        names: "ssl_reject_handshake",
        advice: "Remove the route if no client may reach it",
    },
    Unsupported {
        effect: Closed,
        names: "modsecurity SecRulesEnabled app_protect_enable",
        advice: "Use the policy `waf`",
    },
    Unsupported {
        effect: Closed,
        names: "auth_jwt auth_jwt_enabled auth_jwt_require",
        advice: "Use the policy `jwt`",
    },
    Unsupported {
        effect: Closed,
        names: "auth_ldap auth_pam auth_digest auth_gss",
        advice: "Use the policy `forward-auth`",
    },
    Unsupported {
        effect: Closed,
        names: "js_content js_access perl echo* access_by_lua* rewrite_by_lua* \
                server_rewrite_by_lua* content_by_lua* set_by_lua*",
        advice: "Use expressions, or the policy `forward-auth`",
    },
    Unsupported {
        effect: Breaking,
        names: "sub_filter subs_filter ssi xslt_stylesheet image_filter",
        advice: "Let the target do this",
    },
    Unsupported {
        effect: Breaking,
        names: "js_body_filter js_header_filter body_filter_by_lua* header_filter_by_lua*",
        advice: "Use `response.headers` of the route, or the policy `transform`",
    },
    Unsupported {
        effect: Breaking,
        names: "proxy_redirect proxy_cookie_path proxy_cookie_domain",
        advice: "Use `response.public_urls` of the route",
    },
    Unsupported {
        effect: Breaking,
        names: "proxy_ssl_certificate grpc_ssl_certificate",
        advice: "Use `tls.certificate` of the upstream",
    },
    Unsupported {
        effect: Breaking,
        names: "proxy_ssl_trusted_certificate grpc_ssl_trusted_certificate",
        advice: "Use `tls.ca` of the upstream",
    },
    Unsupported {
        effect: Breaking,
        names: "grpc_ssl_verify grpc_ssl_name proxy_ssl_crl grpc_ssl_crl",
        advice: "See `tls` of the upstream",
    },
    Unsupported {
        effect: Breaking,
        names: "proxy_bind grpc_bind",
        advice: "Let the target accept the addresses of the nodes",
    },
    Unsupported {
        effect: Changed,
        names: "add_before_body add_after_body add_trailer gunzip userid pagespeed",
        advice: "Let the target do this",
    },
    Unsupported {
        effect: Changed,
        names: "proxy_cookie_flags set_cookie_flag",
        advice: "Let the target set the flags",
    },
    Unsupported {
        effect: Changed,
        names: "charset security_headers grpc_hide_header",
        advice: "Use `response.headers` of the route",
    },
    Unsupported {
        effect: Changed,
        names: "proxy_pass_header grpc_pass_header",
        advice: "Check the headers that clients get",
    },
    Unsupported {
        effect: Changed,
        names: "proxy_ignore_headers grpc_ignore_headers",
        advice: "See `override` of the policy `cache`",
    },
    Unsupported {
        effect: Changed,
        names: "proxy_intercept_errors grpc_intercept_errors",
        advice: "Use the policy `error-pages` with `of: all`",
    },
    Unsupported {
        effect: Changed,
        names: "merge_slashes",
        advice: "Only routes with `raw_path` keep `//`",
    },
    Unsupported {
        effect: Changed,
        names: "proxy_ignore_client_abort",
        advice: "A request ends when its client disconnects",
    },
    Unsupported {
        effect: Changed,
        names: "grpc_next_upstream* proxy_next_upstream_timeout",
        advice: "Use `retry` of the upstream",
    },
    Unsupported {
        effect: Changed,
        names: "health_check match",
        advice: "Use `health` of the upstream",
    },
    Unsupported {
        effect: Changed,
        names: "mirror post_action",
        advice: "Use `mirror` of the route",
    },
    Unsupported {
        effect: Changed,
        names: "brotli zstd",
        advice: "Use `encodings` of the policy `compress`",
    },
    Unsupported {
        effect: Changed,
        names: "limit_rate proxy_limit_rate",
        advice: "The speed of responses can't be limited",
    },
];

/// What an import does with a directive.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Handling {
    /// The directive is translated or harmless.
    Accepted,
    /// The directive is reported with this effect and advice.
    Unsupported(Effect, &'static str),
    /// The directive is in no list.
    Unknown,
}

/// Looks up a directive by its name.
pub(super) fn look_up(name: &str) -> Handling {
    if is_listed(READ, name) {
        return Handling::Accepted;
    }
    let unsupported = UNSUPPORTED
        .iter()
        .find(|group| is_listed(group.names, name));
    match unsupported {
        Some(group) => Handling::Unsupported(group.effect, group.advice),
        None if is_listed(TUNING, name) || is_listed(HARMLESS, name) => Handling::Accepted,
        None => Handling::Unknown,
    }
}

/// True for a directive that only tunes nginx, and has no translation.
pub(super) fn is_tuning(name: &str) -> bool {
    is_listed(TUNING, name) && !is_listed(READ, name) && look_up(name) == Handling::Accepted
}

/// True if a directive that no code has read can affect a route. `forwards` is true if the route
/// has an upstream.
pub(super) fn can_have_effect(name: &str, forwards: bool) -> bool {
    let is_harmless = look_up(name) == Handling::Accepted && !is_listed(READ, name);
    let lacks_upstream = !forwards && is_listed(FORWARDING, name);
    !(is_harmless || lacks_upstream || is_listed(UNMARKED, name))
}
