//! Tests of a running data plane with real clients and targets. They are one program, because
//! linking it once is faster.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

#[path = "support/clients.rs"]
mod client;
mod sinks;
mod support;

mod access_log;
mod any_of;
mod bounds;
mod cache;
mod canary;
mod cancelled;
mod client_certificates;
mod client_limits;
mod compose;
mod compress;
mod costs;
mod duplex;
mod edges;
mod explain;
mod ext_proc;
mod formats;
mod forwarding;
mod framing;
mod grpc;
mod grpc_targets;
mod h2_rules;
mod health;
mod hedges;
mod http2_settings;
mod http2_upstreams;
mod http_proxy;
mod http_rules;
mod http_versions;
mod https_redirect;
mod interim;
mod introspect;
mod jwt;
mod known_failures;
mod known_paths;
mod lingering;
mod login;
mod logins;
mod mirror;
mod panics;
mod provider_tokens;
mod proxy;
mod proxy_protocol;
mod reasons;
mod redaction;
mod resilience;
mod responses;
mod retries;
mod secrets;
mod shadow;
mod spellings;
mod taps;
mod tcp_routes;
mod tcp_through;
mod tls;
mod token_issuer;
mod transcode;
mod transfer_encoding;
mod transform;
mod transports;
mod trial;
mod trusted_proxies;
mod uploads;
mod validate;
mod waf;
mod waf_rules;
mod waiting_policies;
mod websockets;
mod websockets_http2;
