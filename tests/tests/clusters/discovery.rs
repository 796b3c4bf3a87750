//! Targets and routes that come from DNS, leases, Consul and Kubernetes.

mod dns;
mod gateway_api;
mod leases;
mod registries;
