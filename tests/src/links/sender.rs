//! Finds the node that opened a connection.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

/// A node behind a relay.
#[derive(Clone)]
pub(super) struct NodeEnd {
    /// The address at which the node listens and from which it sends datagrams.
    pub(super) address: SocketAddr,
    /// The process id of the node, if it shares its IP address with other nodes.
    pub(super) pid: Option<Arc<AtomicU32>>,
}

/// Returns the index of the node that opened this connection.
pub(super) fn connecting_node(nodes: &[NodeEnd], stream: &TcpStream) -> Option<usize> {
    let from = stream.peer_addr().ok()?;
    let to = stream.local_addr().ok()?;
    let has_own_address = |end: &NodeEnd| end.pid.is_none() && end.address.ip() == from.ip();
    if let Some(index) = nodes.iter().position(has_own_address) {
        return Some(index);
    }
    let socket = format!("socket:[{}]", inode(from, to)?);
    let pid = |end: &NodeEnd| end.pid.as_ref().map(|pid| pid.load(Ordering::Relaxed));
    nodes
        .iter()
        .position(|end| pid(end).is_some_and(|pid| has_open(pid, &socket)))
}

/// Returns the inode of the socket at `from` that is connected to `to`, from the table of TCP
/// sockets (proc_pid_net(5)).
fn inode(from: SocketAddr, to: SocketAddr) -> Option<String> {
    let port = |address: SocketAddr| format!(":{:04X}", address.port());
    let local = port(from);
    let remote = port(to);
    // The table can have thousands of lines, such as `7: 0100007F:5DC0 0100007F:A2E4 01 …`.
    let table = BufReader::new(File::open("/proc/net/tcp").ok()?);
    table.lines().map_while(Result::ok).find_map(|line| {
        let socket = line.get(line.find(':')? + 2..)?;
        let matches = socket.get(8..13)? == local && socket.get(22..27)? == remote;
        matches.then(|| socket.split_whitespace().nth(8).map(str::to_owned))?
    })
}

/// Returns true if this process has this socket open.
fn has_open(pid: u32, socket: &str) -> bool {
    let Ok(descriptors) = std::fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    let mut targets = descriptors
        .flatten()
        .filter_map(|entry| std::fs::read_link(entry.path()).ok());
    targets.any(|target| target == Path::new(socket))
}
