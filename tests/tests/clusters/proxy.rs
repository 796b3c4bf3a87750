//! The data plane on real nodes: listeners, certificates, policies and targets.

mod acme;
mod balancing;
mod budgets;
mod cache;
mod drains;
mod floating;
pub(crate) mod grpc_and_soap;
mod health_checks;
mod io_uring;
mod publish;
mod scenarios;
mod sdks;
mod target_failures;
mod tcp_routes;
mod tls;
mod waf;
