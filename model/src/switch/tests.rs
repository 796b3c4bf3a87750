//! Tests of blocks and maintenances.

use std::net::{IpAddr, Ipv4Addr};

use base::address_set::AddressSet;

use super::*;
use crate::Config;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn network(text: &str) -> Network {
    text.parse().unwrap()
}

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_secs(seconds)
}

fn block(networks: Vec<Network>, seconds: Option<u64>) -> SwitchChange {
    SwitchChange::Block {
        networks,
        duration: seconds.map(Duration::from_secs),
        cause: Cause::default(),
    }
}

/// Parses `[TEAM:]NAME`. A name that ends with `example` is a host, and any other a route.
fn scope(text: &str) -> MaintenanceScope {
    let (team, subject) = match text.split_once(':') {
        Some((team, subject)) => (Some(name(team)), subject),
        None => (None, text),
    };
    let subject = if subject.ends_with("example") {
        MaintenanceSubject::Host(subject.to_owned())
    } else {
        MaintenanceSubject::Route(name(subject))
    };
    MaintenanceScope { team, subject }
}

fn start(text: &str, terms: &MaintenanceTerms) -> SwitchChange {
    SwitchChange::StartMaintenance {
        scope: scope(text),
        terms: terms.clone(),
        cause: Cause::default(),
    }
}

#[test]
fn each_spelling_of_a_network_is_the_same_block() {
    for (written, stored) in [
        ("203.0.113.7/32", "203.0.113.7"),
        ("::ffff:203.0.113.7", "203.0.113.7"),
        ("203.0.113.7/24", "203.0.113.0/24"),
        ("203.0.113.7/0", "0.0.0.0/0"),
        ("2001:DB8:0::1/64", "2001:db8::/64"),
        ("2001:db8::1/128", "2001:db8::1"),
    ] {
        assert_eq!(network(written).to_string(), stored);
        assert_eq!(network(written), network(stored));
    }
}

#[test]
fn a_block_ends_by_the_clock_and_a_wider_one_then_applies() {
    let mut switches = Switches::default();
    for (text, seconds) in [("10.0.0.7", 10), ("10.0.0.0/8", 20)] {
        let change = block(vec![network(text)], Some(seconds));
        switches.apply(&change, at(0)).unwrap();
    }

    for (client, seconds, expected) in [
        ("::ffff:10.0.0.7", 9, Some("10.0.0.7")),
        ("10.0.0.7", 10, Some("10.0.0.0/8")),
        ("10.0.0.7", 20, None),
        ("11.0.0.7", 0, None),
    ] {
        let client: IpAddr = client.parse().unwrap();
        let found = switches.blocks.find(client, at(seconds));
        assert_eq!(found.map(|(found, _)| found), expected.map(network));
    }
}

#[test]
fn the_sweep_spares_a_block_that_was_renewed() {
    let mut switches = Switches::default();
    let both = vec![network("10.0.0.1"), network("10.0.0.2")];
    switches.apply(&block(both, Some(10)), at(0)).unwrap();
    let renewal = block(vec![network("10.0.0.2")], None);
    switches.apply(&renewal, at(11)).unwrap();

    let sweep = SwitchChange::DeleteExpiredBlocks;
    switches.apply(&sweep, at(12)).unwrap();
    let left: Vec<Network> = switches.blocks.iter().map(|(left, _)| left).collect();
    assert_eq!(left, [network("10.0.0.2")]);
}

#[test]
fn a_full_list_of_blocks_takes_only_repetitions_until_some_expire() {
    let numbered = |number| Network::from(IpAddr::V4(Ipv4Addr::from_bits(number)));
    let all = (0..=u32::MAX).take(BLOCKS_MAX).map(numbered).collect();
    let mut switches = Switches::default();
    switches.apply(&block(all, Some(10)), at(0)).unwrap();

    let full = switches.clone();
    let more = block(vec![numbered(0), network("10.0.0.1")], None);
    assert_eq!(switches.apply(&more, at(9)), Err(SwitchLimit::Blocks));
    assert_eq!(switches, full);

    let repetition = block(vec![numbered(0)], None);
    switches.apply(&repetition, at(9)).unwrap();
    assert_eq!(full.blocks.changes(&switches.blocks).count(), 1);
    switches.apply(&more, at(10)).unwrap();
    assert_eq!(switches.blocks.iter().count(), 2);
}

#[test]
fn a_request_gets_the_first_maintenance_that_does_not_exempt_its_client() {
    let except = |text: &str| MaintenanceTerms {
        except: AddressSet::from_iter([network(text).cidr()]),
        ..MaintenanceTerms::default()
    };
    let mut switches = Switches::default();
    for change in [
        start("*.example", &except("10.0.0.0/24")),
        start("a.example", &except("10.0.0.0/16")),
        start("orders", &except("10.0.0.0/8")),
        start("pay:a.example", &except("10.0.0.1")),
    ] {
        switches.apply(&change, at(0)).unwrap();
    }

    for (route, host, client, expected) in [
        (Some("orders"), "a.example", "11.0.0.1", Some("orders")),
        (Some("orders"), "A.example", "10.1.0.1", Some("a.example")),
        (Some("orders"), "a.example", "10.0.1.1", Some("*.example")),
        (Some("orders"), "a.example", "10.0.0.2", None),
        (None, "b.example", "11.0.0.1", Some("*.example")),
        (None, "example", "11.0.0.1", None),
        (Some("pay.a"), "a.example", "11.0.0.1", Some("a.example")),
        (
            Some("pay.a"),
            "a.example",
            "10.0.0.2",
            Some("pay:a.example"),
        ),
        (Some("pay.a"), "a.example", "10.0.0.1", None),
        (Some("shop.a"), "a.example", "10.0.0.2", None),
    ] {
        let maintenances = &switches.maintenances;
        let found = maintenances.find(route, host, Some(client.parse().unwrap()));
        let found = found.map(|found| found.scope.clone());
        assert_eq!(found, expected.map(scope), "{route:?} {host} {client}");
    }
}

#[test]
fn each_owner_has_its_own_limits_of_maintenances_and_pages() {
    let large = MaintenanceTerms {
        page: Some("a".repeat(PAGE_BYTES_MAX).into()),
        ..MaintenanceTerms::default()
    };
    let small = MaintenanceTerms::default();
    for (terms, count, limit) in [
        (large, PAGES_BYTES_MAX / PAGE_BYTES_MAX, SwitchLimit::Pages),
        (small, MAINTENANCES_MAX, SwitchLimit::Maintenances),
    ] {
        let mut switches = Switches::default();
        let mut try_start = |text: &str| switches.apply(&start(text, &terms), at(0));
        for number in 0..count {
            try_start(&format!("pay:pay.{number}")).unwrap();
        }
        assert_eq!(try_start("pay:pay.more"), Err(limit));
        assert_eq!(try_start("pay:pay.0"), Ok(()));
        assert_eq!(try_start("pay.more"), Ok(()));
    }
}

#[test]
fn a_config_that_is_served_in_place_of_a_newer_one_has_its_switches() {
    let old = Config::default();
    let mut newer = old.clone();
    let change = block(vec![network("10.0.0.1")], None);
    newer.switches.apply(&change, at(0)).unwrap();
    assert_eq!(old.with_callers_of(&newer).switches, newer.switches);
    assert_eq!(old.with_revocations_of(&newer).switches, newer.switches);
}

#[test]
fn a_team_may_only_switch_its_own_maintenances() {
    let pay = Visibility::new(Some(name("pay")));
    for (text, is_open) in [
        ("pay:pay.cards", true),
        ("pay:a.example", true),
        ("pay:shop.cart", false),
        ("shop:a.example", false),
        ("pay.cards", false),
    ] {
        let stop = SwitchChange::StopMaintenance { scope: scope(text) };
        for change in [start(text, &MaintenanceTerms::default()), stop] {
            assert_eq!(change.is_open_to(&pay), is_open, "{change:?}");
        }
    }

    let networks = vec![network("10.0.0.1")];
    assert!(!block(networks.clone(), None).is_open_to(&pay));
    assert!(!SwitchChange::Unblock { networks }.is_open_to(&pay));
}
