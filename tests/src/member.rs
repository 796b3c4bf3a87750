//! A node as seen by its clients, either a process or a container.

use std::net::SocketAddr;

use serde_json::Value;

use crate::Admin;

/// The addresses of a node.
#[derive(Clone)]
pub struct Member {
    /// The name of the node.
    pub name: String,
    /// The client of its admin API.
    pub admin: Admin,
    /// The address of its proxy.
    pub proxy: SocketAddr,
}

/// Returns true if this status reports a quorum and `count` members, all healthy and in their final
/// roles.
pub fn is_whole(status: &Value, count: usize) -> bool {
    let healthy = |member: &Value| member["role"] != "learner" && member["health"] == "healthy";
    let members = status["members"].as_array();
    status["quorum"] == true
        && members.is_some_and(|members| members.len() == count && members.iter().all(healthy))
}

/// Returns the config revision that the node with this status has installed, or `None` if it is not
/// a member.
pub fn installed(status: &Value) -> Option<u64> {
    let own = status["members"]
        .as_array()?
        .iter()
        .find(|member| member["id"] == status["node_id"]);
    own.and_then(|member| member["installed"].as_u64())
}

/// Returns true if the node with this status is the leader.
pub fn is_leader(status: &Value) -> bool {
    status["leader"].is_u64() && status["leader"] == status["node_id"]
}
