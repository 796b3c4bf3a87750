//! Another node takes the address of a holder that fails.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use phalanx_tests::{http, namespace::in_own_network, until, until_true};
use rustix::process::Signal;

use super::{
    lan::PORT,
    site::{ALL, Site},
};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    NodeKilled,
    NodeFrozen,
    AnnouncerKilled,
    /// Only the kernel can remove the address.
    NodeAndAnnouncerFrozen,
    Unplugged,
    /// The machine reaches clients, but no other node.
    Isolated,
}

impl Fault {
    const ALL: [Self; 6] = [
        Self::NodeKilled,
        Self::NodeFrozen,
        Self::AnnouncerKilled,
        Self::NodeAndAnnouncerFrozen,
        Self::Unplugged,
        Self::Isolated,
    ];

    fn begin(self, site: &mut Site, index: usize) {
        let machine = &mut site.machines[index];
        let node = &mut site.nodes[index];
        match self {
            Self::NodeKilled => node.kill(),
            Self::NodeFrozen => node.pause(),
            Self::AnnouncerKilled => assert!(!machine.end_announcer(Signal::KILL).success()),
            Self::NodeAndAnnouncerFrozen => {
                machine.signal_announcer(Signal::STOP);
                node.pause();
            }
            Self::Unplugged => machine.unplug(),
            Self::Isolated => change_blackholes(site, index, "add"),
        }
    }

    fn end(self, site: &mut Site, index: usize) {
        let machine = &mut site.machines[index];
        let node = &mut site.nodes[index];
        match self {
            Self::NodeKilled => node.start(),
            Self::NodeFrozen => node.resume(),
            Self::AnnouncerKilled => machine.start_announcer(),
            Self::NodeAndAnnouncerFrozen => {
                machine.signal_announcer(Signal::CONT);
                node.resume();
            }
            Self::Unplugged => machine.plug_in(),
            Self::Isolated => change_blackholes(site, index, "delete"),
        }
    }
}

/// Adds or deletes the routes that drop all packets between this machine and the others.
fn change_blackholes(site: &Site, index: usize, verb: &str) {
    for other in ALL.into_iter().filter(|other| *other != index) {
        for (from, to) in [(index, other), (other, index)] {
            site.machines[from].ip(&format!(
                "route {verb} blackhole {}",
                site.machines[to].ipv4()
            ));
        }
    }
}

fn take_over(site: &mut Site, ip: IpAddr, fault: Fault) {
    let old = site.wait_for_holder(ip);
    fault.begin(site, old);
    until(
        &format!("another node answers for {ip} after {fault:?}"),
        || site.responder(ip).filter(|new| *new != old),
    );

    // An unplugged node can't know that it is not the last one.
    if fault != Fault::Unplugged {
        until_true(
            &format!("the old holder loses {ip} after {fault:?}"),
            || !site.machines[old].has(ip),
        );
    }
    fault.end(site, old);
    site.wait_until_whole();
    until_true(
        &format!("`cluster status` agrees with `ip address` about {ip} after {fault:?}"),
        || {
            let holder = site.wait_for_holder(ip);
            site.reported_holders(old, ip) == [holder]
        },
    );
}

fn wait_until_held_by(site: &Site, index: usize, ips: [IpAddr; 2]) {
    until_true("the last node holds all addresses", || {
        ips.into_iter().all(|ip| site.wait_for_holder(ip) == index)
    });
}

#[test]
#[ignore = "needs ip and user namespaces: run `cargo xtask test`"]
fn an_address_survives_each_failure_of_its_holder() {
    in_own_network(
        "proxy::floating::takeover::an_address_survives_each_failure_of_its_holder",
        || {
            let mut site = Site::form();
            let status =
                fs::read_to_string(format!("/proc/{}/status", site.nodes[0].pid().unwrap()))
                    .unwrap();
            assert!(
                status.contains("gwnode") && status.contains("CapPrm:\t0000000000000000"),
                "{status}"
            );

            let ips = [
                site.add("four", "192.0.2.100"),
                site.add("six", "2001:db8::100"),
            ];
            for fault in Fault::ALL {
                for ip in ips {
                    take_over(&mut site, ip, fault);
                }
            }

            // The last node had none of the two addresses, and has no quorum.
            let holders = ips.map(|ip| site.wait_for_holder(ip));
            let last = ALL
                .into_iter()
                .find(|index| !holders.contains(index))
                .unwrap();
            for other in ALL.into_iter().filter(|other| *other != last) {
                site.nodes[other].kill();
            }
            wait_until_held_by(&site, last, ips);
            site.nodes[last].kill();
            until_true("no machine has an address", || {
                ips.into_iter().all(|ip| site.holders(ip).is_empty())
            });
            site.nodes[last].start();
            wait_until_held_by(&site, last, ips);
        },
    );
}

#[test]
#[ignore = "needs ip and user namespaces: run `cargo xtask test`"]
fn a_holder_that_reaches_no_target_hands_over_its_address() {
    in_own_network(
        "proxy::floating::takeover::a_holder_that_reaches_no_target_hands_over_its_address",
        || {
            let site = Site::form();
            let ip = site.add("six", "2001:db8::100");
            let old = site.wait_for_holder(ip);
            // Clients use IPv6, and only the target's IPv4 address is cut off. It has no health
            // check.
            site.machines[old].ip("route add unreachable 192.0.2.1");
            until("another node serves the route", || {
                let proxy = SocketAddr::new(ip, PORT);
                let answer =
                    http::get_within(Duration::from_secs(1), proxy, "/ipv4/0", &[]).ok()?;
                (answer.status == 200).then_some(())
            });
            assert_ne!(site.wait_for_holder(ip), old);

            until("the doctor gives the reason", || {
                let report =
                    site.nodes[0]
                        .admin
                        .must("GET", "/v1/problems", &serde_json::Value::Null);
                report.to_string().find("targets that another node reaches")
            });
        },
    );
}
