//! Floating IPs, on machines that are network namespaces. This file has the addresses that no node
//! may take, and the announcer.

mod handover;
mod http2;
mod lan;
mod site;
mod takeover;
mod target;

use std::{fs, net::IpAddr, os::unix::fs::PermissionsExt};

use phalanx_tests::{namespace::in_own_network, until, until_true};
use rustix::process::Signal;
use serde_json::Value;

use self::{
    lan::{ALLOW, ANNOUNCER_CAPABILITIES, Machine},
    site::Site,
};

/// Returns the problem `FloatingIpDown` of the object with this name, as text.
fn find_problem(site: &Site, name: &str) -> Option<String> {
    let report = site.nodes[0]
        .admin
        .must("GET", "/v1/problems", &Value::Null);
    let mut problems = report["problems"].as_array().unwrap().iter();
    problems
        .find(|found| found["problem"] == "FloatingIpDown" && found["subject"] == name)
        .map(Value::to_string)
}

/// Waits until the doctor gives this reason. No node may take the address meanwhile.
fn wait_until_down(site: &Site, name: &str, ip: IpAddr, reason: &str) {
    until(
        &format!("the doctor says that {name} is down, with `{reason}`"),
        || {
            let problem = find_problem(site, name);
            assert!(site.holders(ip).is_empty(), "a node has taken {ip}");
            problem?.find(reason)
        },
    );
}

fn check_refused_starts(machine: &Machine) {
    for (capabilities, options, code, reason) in [
        (ANNOUNCER_CAPABILITIES, "", 2, "--allow"),
        ("-all,+net_raw", ALLOW, 1, "CAP_NET_ADMIN"),
        ("-all,+net_admin", ALLOW, 1, "CAP_NET_RAW"),
    ] {
        let output = machine
            .announcer_command(capabilities, options)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(reason),
            "{output:?}"
        );
    }
}

/// Replaces all announcers while they hold this address, and then stops them.
fn check_ends_of_announcers(site: &mut Site, ip: IpAddr) {
    for machine in &mut site.machines {
        machine.end_announcer(Signal::KILL);
        assert_eq!(
            fs::metadata(machine.socket()).unwrap().permissions().mode() & 0o777,
            0o660
        );
    }
    until_true("the kernel removes the address", || {
        site.holders(ip).is_empty()
    });

    // Its socket is stale.
    site.machines[0].start_announcer();
    assert_eq!(site.wait_for_holder(ip), 0);
    until(
        "the doctor says why no other node can hold the address",
        || {
            let report = site.nodes[0]
                .admin
                .must("GET", "/v1/problems", &Value::Null);
            let is_at_risk = |found: &&Value| {
                found["problem"] == "FloatingIpAtRisk" && found["subject"] == "four"
            };
            let what = report["problems"].as_array()?.iter().find(is_at_risk)?["what"].as_str()?;
            (what.starts_with("no second node") && what.contains("announcer")).then_some(())
        },
    );
    assert!(site.machines[0].end_announcer(Signal::TERM).success());
    assert!(
        !site.machines[0].has(ip),
        "the announcer has left its address behind"
    );
}

#[test]
#[ignore = "needs ip and user namespaces: run `cargo xtask test`"]
fn an_address_is_held_only_while_it_is_free_allowed_and_configured() {
    in_own_network(
        "proxy::floating::an_address_is_held_only_while_it_is_free_allowed_and_configured",
        || {
            let mut site = Site::form();
            let other = Machine::create(20);
            check_refused_starts(&other);

            other.ip("address add 192.0.2.100/32 dev eth0");
            other.ip("address add 2001:db8::100/128 dev eth0 nodad");
            let four = site.add("four", "192.0.2.100");
            let six = site.add("six", "2001:db8::100");
            let outside = site.add("outside", "192.0.2.200");
            wait_until_down(&site, "four", four, &other.mac());
            wait_until_down(&site, "six", six, &other.mac());
            wait_until_down(&site, "outside", outside, "--allow");

            other.ip("address delete 192.0.2.100/32 dev eth0");
            site.wait_for_holder(four);
            // The nodes have had the time to take these addresses too.
            assert!(site.holders(six).is_empty() && site.holders(outside).is_empty());
            other.ip("address delete 2001:db8::100/128 dev eth0");
            site.wait_for_holder(six);
            until_true("the problems are gone", || {
                ["four", "six"]
                    .into_iter()
                    .all(|name| find_problem(&site, name).is_none())
            });

            site.gwctl("floating-ip delete six");
            until_true("no machine has the deleted address", || {
                site.holders(six).is_empty()
            });
            check_ends_of_announcers(&mut site, four);
        },
    );
}
