//! ARP and ICMPv6 from any machine of the subnet, and the report of a member about floating IPs.

use std::{net::IpAddr, time::Duration};

use announcer::packet::{advertisement, arp_request, read_advertisement, read_arp};
use floating::{Inputs, Machine, Report, TICK};

pub(super) fn fuzz(data: &[u8]) {
    if let Some((IpAddr::V4(ip), mac)) = read_arp(data) {
        assert_eq!(
            data[22..32],
            arp_request(mac, ip, ip)[22..32],
            "the sender is at its position"
        );
    }
    if let Some((IpAddr::V6(ip), mac)) = read_advertisement(data) {
        assert_eq!(
            data[8..24],
            advertisement(mac, ip)[8..24],
            "the target is at its position"
        );
    }

    let Ok(report) = Report::decode(data) else {
        return;
    };
    let mut encoded = Vec::new();
    report.encode(&mut encoded);
    assert_eq!(Report::decode(&encoded).as_ref(), Ok(&report));

    // Whatever a member has reported, the last node holds all addresses in the end.
    let addresses = report
        .entries
        .keys()
        .take(4)
        .map(|ip| (*ip, None))
        .collect();
    let inputs = Inputs {
        voters: vec![1, 2],
        addresses,
    };
    let mut machine = Machine::new(1, Duration::ZERO);
    for now in (0..120).map(|tick| TICK * tick) {
        if now < Duration::from_secs(3) {
            machine.receive(2, report.clone(), now);
        }
        machine.tick(&inputs, now);
    }
    assert_eq!(machine.held_by(1).count(), inputs.addresses.len());
}
