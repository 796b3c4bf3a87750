//! Logins, roles, teams, secrets and encryption, and attacks on a cluster.

mod admin_sso;
mod attackers;
mod client_logins;
mod encryption;
mod identity;
mod key_revocation;
mod key_successors;
mod roles;
mod secret_rotation;
mod self_service;
mod stolen_node;
mod teams;
mod viewers;
