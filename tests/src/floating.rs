//! Finds the nodes that have a floating IP, by asking the kernel and not the nodes.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::http;

/// The port of the proxy in the containers of `docker-compose.cluster.yml`.
const PROXY_PORT: u16 = 8080;
/// A request to an address that has just moved may never get a response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The state of a floating IP at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FloatingIpState {
    /// The floating IP, with the port of the proxy.
    pub proxy: SocketAddr,
    /// The indexes of the nodes that have the address on an interface.
    pub holders: Vec<usize>,
    /// Why a request to the address failed. `None` if the response had status 200.
    pub failure: Option<String>,
}

impl FloatingIpState {
    /// Sends a request to an IPv4 address, and finds its holders. `pids` has the process id of each
    /// node, or `None` if the node is not running.
    pub fn observe(ip: IpAddr, pids: &[Option<u32>]) -> Self {
        let proxy = SocketAddr::new(ip, PROXY_PORT);
        let failure = match http::get_within(TIMEOUT, proxy, "/load", &[]) {
            Ok(answer) => (answer.status != 200).then(|| format!("status {}", answer.status)),
            Err(error) => Some(error.to_string()),
        };
        let is_holder = |index: &usize| pids[*index].is_some_and(|pid| has_address(pid, ip));
        Self {
            proxy,
            holders: (0..pids.len()).filter(is_holder).collect(),
            failure,
        }
    }

    /// Returns the holder, if exactly one node has the address and the address answers.
    pub fn serving_holder(&self) -> Option<usize> {
        match (self.holders.as_slice(), &self.failure) {
            ([holder], None) => Some(*holder),
            _ => None,
        }
    }
}

/// Returns true if the network namespace of a process has this IPv4 address. Needs no privileges.
fn has_address(pid: u32, ip: IpAddr) -> bool {
    let routes = fs::read_to_string(format!("/proc/{pid}/net/fib_trie")).unwrap_or_default();
    routes.contains(&format!("|-- {ip}\n"))
}
