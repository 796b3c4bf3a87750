//! Cuts links between nodes, with relays or with iptables in the network namespaces of the
//! containers.

use std::{
    collections::BTreeSet,
    os::unix::fs::MetadataExt,
    process::Command,
    sync::{Mutex, PoisonError},
};

use phalanx_tests::{
    docker::must,
    links::{Link, Links, Protocol},
};

use super::Compose;

/// How nodes reach each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NetworkMode {
    /// Through relays in this process, which can also delay and lose packets. While a link is cut,
    /// the relay holds back TCP data, and delivers it when the link is restored.
    #[default]
    Relayed,
    /// Directly. Cutting a link drops its packets with iptables, including acknowledgements. Needs
    /// root.
    Direct,
}

/// The links that are cut with iptables.
pub(super) type Cuts = Mutex<BTreeSet<(Protocol, Link)>>;

impl Compose {
    /// Cuts the link from one node to another. The other direction stays open.
    pub fn cut(&self, from: usize, to: usize) {
        for protocol in Protocol::ALL {
            self.cut_protocol(protocol, from, to);
        }
    }

    /// Cuts a link for gossip only.
    pub fn cut_datagrams(&self, from: usize, to: usize) {
        self.cut_protocol(Protocol::Udp, from, to);
    }

    /// Cuts a link for one protocol.
    pub fn cut_protocol(&self, protocol: Protocol, from: usize, to: usize) {
        match &self.links {
            Some(links) => links.cut_protocol(protocol, from, to),
            None => {
                let new = self.cuts().insert((protocol, [from, to]));
                // Both nodes drop the packets, so that the link stays cut if either restarts.
                for index in new.then_some([from, to]).into_iter().flatten() {
                    self.filter(index, protocol, [from, to]);
                }
            }
        }
    }

    /// Cuts all links between these nodes and the others, in both directions.
    pub fn partition(&self, indexes: &[usize]) {
        for other in (0..self.nodes.len()).filter(|index| !indexes.contains(index)) {
            for index in indexes {
                self.cut(*index, other);
                self.cut(other, *index);
            }
        }
    }

    /// Reopens all links, and restores their quality.
    pub fn heal(&self) {
        match &self.links {
            Some(links) => links.heal(),
            None => {
                self.cuts().clear();
                for pid in (0..self.nodes.len()).filter_map(|index| self.pid(index)) {
                    iptables(pid, &["-F"]);
                }
            }
        }
    }

    /// The relays. `None` if nodes reach each other directly.
    pub fn links(&self) -> Option<&Links> {
        self.links.as_ref()
    }

    fn cuts(&self) -> std::sync::MutexGuard<'_, BTreeSet<(Protocol, Link)>> {
        self.cuts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Cuts the links of a node that has just started. Its rules were lost with its network
    /// namespace.
    pub(super) fn restore_cuts(&self, index: usize) {
        for (protocol, link) in self.cuts().iter().filter(|(_, link)| link.contains(&index)) {
            self.filter(index, *protocol, *link);
        }
    }

    /// Drops the packets of a link at one of its two nodes, if that node is running.
    fn filter(&self, index: usize, protocol: Protocol, [from, to]: Link) {
        let Some(pid) = self.pid(index) else { return };
        let (chain, side, other) = if index == from {
            ("OUTPUT", "-d", to)
        } else {
            ("INPUT", "-s", from)
        };
        let address = self.project.address(other).ip().to_string();
        let protocol = match protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        iptables(
            pid,
            &["-A", chain, side, &address, "-p", protocol, "-j", "DROP"],
        );
    }
}

/// Runs iptables in the network namespace of a process, which may end meanwhile.
fn iptables(pid: u32, words: &[&str]) {
    let pid = pid.to_string();
    let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    let mut nsenter = Command::new(if is_root { "nsenter" } else { "sudo" });
    nsenter.args(if is_root { &[][..] } else { &["-n", "nsenter"] });
    must(
        nsenter
            .args(["-t", &pid, "-n", "iptables", "-w"])
            .args(words),
    );
}
