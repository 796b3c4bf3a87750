//! HTTP/2 with clients and targets, and gRPC and WebSockets on top of it.

mod cancelled;
mod grpc;
mod grpc_targets;
mod h2_rules;
mod http2_clients;
mod http2_neighbours;
mod http2_settings;
mod http2_uploads;
mod http2_upstreams;
mod request_budget;
mod websockets;
mod websockets_http2;
