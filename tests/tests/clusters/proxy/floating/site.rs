//! A cluster of three machines, each with a node and an announcer.

use std::{
    env,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use phalanx_tests::{Node, gwctl::Gwctl, http, member::is_whole, until, until_true};
use serde_json::{Value, json};

use super::{
    lan::{self, Machine, PORT},
    target,
};

/// The indexes of the machines, and of their nodes.
pub(super) const ALL: [usize; 3] = [0, 1, 2];

pub(super) struct Site {
    pub(super) machines: [Machine; 3],
    pub(super) nodes: [Node; 3],
    gwctl: Gwctl,
}

impl Site {
    /// Creates the network, and forms a cluster with routes to the target.
    pub(super) fn form() -> Self {
        lan::create_bridge();
        let mut machines = [11, 12, 13].map(Machine::create);
        for machine in &mut machines {
            machine.start_announcer();
        }
        let mut nodes = machines.each_ref().map(Machine::create_node);
        for node in &mut nodes {
            node.start();
        }

        let first = &nodes[0].admin;
        let formed = first.must("POST", "/v1/cluster/init", &json!({}));
        let invitation = json!({"address": formed["join_address"], "token": formed["join_token"]});
        for node in &nodes[1..] {
            node.admin.must("POST", "/v1/cluster/join", &invitation);
        }

        let site = Self {
            machines,
            nodes,
            gwctl: Gwctl::new(&env::temp_dir()),
        };
        site.wait_until_whole();

        let document = json!({"document": target::start().to_string()});
        site.nodes[0]
            .admin
            .must("POST", "/v1/apply?wait=all", &document);
        site
    }

    /// Waits until all nodes are ready, and see each other as healthy voters.
    pub(super) fn wait_until_whole(&self) {
        let sees_all = |node: &Node| {
            let status = node.admin.status();
            is_whole(&status, ALL.len()) && status["tolerates"] == 1 && node.admin.is_ready()
        };
        until_true("the cluster is whole", || self.nodes.iter().all(sees_all));
    }

    fn command_line(&self, index: usize, arguments: &str) -> String {
        format!(
            "--socket {} {arguments}",
            self.nodes[index].admin.socket().display()
        )
    }

    /// Runs `gwctl` on the first node. It must succeed.
    pub(super) fn gwctl(&self, arguments: &str) {
        self.gwctl.must(&self.command_line(0, arguments));
    }

    /// Creates a floating IP with this name.
    pub(super) fn add(&self, name: &str, ip: &str) -> IpAddr {
        self.gwctl(&format!("floating-ip add {name} --ip {ip}"));
        ip.parse().unwrap()
    }

    /// Returns the machines that have this address, according to `ip address`.
    pub(super) fn holders(&self, ip: IpAddr) -> Vec<usize> {
        ALL.into_iter()
            .filter(|index| self.machines[*index].has(ip))
            .collect()
    }

    /// Returns the members that have this address, according to `gwctl cluster status` on a node.
    pub(super) fn reported_holders(&self, index: usize, ip: IpAddr) -> Vec<usize> {
        let printed = self
            .gwctl
            .run(&self.command_line(index, "cluster status -o json"))
            .out;
        let status: Value = serde_json::from_str(&printed).unwrap_or_default();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let is_reported = |holder: &usize| {
            let address = self.nodes[*holder].peer.to_string();
            let member = members.iter().find(|member| member["address"] == address);
            let ips = member.and_then(|member| member["floating_ips"].as_array());
            ips.is_some_and(|ips| ips.contains(&json!(ip)))
        };
        ALL.into_iter().filter(is_reported).collect()
    }

    /// Sends a request to the address, and returns the machine that has forwarded it. Asserts that
    /// the connection to the target did not start from a floating IP.
    pub(super) fn responder(&self, ip: IpAddr) -> Option<usize> {
        let proxy = SocketAddr::new(ip, PORT);
        let path = target::path(ip, 0);
        let source =
            target::source(&http::get_within(Duration::from_secs(1), proxy, &path, &[]).ok()?)?;
        let index = self
            .machines
            .iter()
            .position(|machine| machine.owns(source));
        assert!(
            index.is_some(),
            "a connection to the target has started from {source}"
        );
        index
    }

    /// Waits until exactly one machine has the address and clients reach it, and returns its index.
    pub(super) fn wait_for_holder(&self, ip: IpAddr) -> usize {
        until(
            &format!("only one machine has {ip}, and clients reach it"),
            || {
                self.responder(ip)
                    .filter(|responder| self.holders(ip) == [*responder])
            },
        )
    }
}
