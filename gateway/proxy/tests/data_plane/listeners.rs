//! Connections of clients: TLS, mTLS, limits, proxies in front of the gateway, and TCP routes.

mod client_certificates;
mod client_limits;
mod connection_limit;
mod https_redirect;
mod proxy_protocol;
mod revocation_lists;
mod tcp_routes;
mod tcp_through;
mod tls;
mod trusted_proxies;
