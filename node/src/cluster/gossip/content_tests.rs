use super::*;
use crate::cluster::gossip::forge::{self, Delta};

const ME: Start = boot(1, 10);
const TWO: Start = boot(2, 20);
const THREE: Start = boot(3, 30);
/// Node 2 in each digest from node 3: chitchat has no newer facts to send.
const THIRD: DigestEntry = DigestEntry {
    start: TWO,
    heartbeat: 0,
    version: u64::MAX,
};

const fn boot(node: u64, started_ms: u64) -> Start {
    Start {
        node: NodeId(node),
        started_ms,
    }
}

fn known(start: Start, heartbeat: u64, version: u64) -> DigestEntry {
    DigestEntry {
        start,
        heartbeat,
        version,
    }
}

/// Checks messages of a cluster of three, in which nodes 2 and 3 were heard before.
fn content() -> Content {
    let mut content = Content::new("c", ME);
    for sender in [TWO, THREE] {
        content
            .check(&forge::syn("c", &[]), sender, 3, Instant::now())
            .unwrap();
    }
    content
}

/// Checks that a message from node 3 is rewritten as expected.
#[track_caller]
fn assert_rewritten(message: &[u8], expected: &[u8]) {
    let checked = content().check(message, THREE, 3, Instant::now()).unwrap();
    assert_eq!(
        checked,
        ChitchatMessage::deserialize(&mut &expected[..]).unwrap()
    );
}

fn refusal(message: &[u8]) -> Option<DropReason> {
    content().check(message, THREE, 3, Instant::now()).err()
}

#[test]
fn a_member_can_only_change_its_own_facts() {
    let message = forge::syn(
        "c",
        &[
            known(ME, 5, 6),
            known(TWO, u64::MAX, 7),
            known(boot(9, 1), 1, 1),
            known(THREE, 8, 9),
        ],
    );
    assert_rewritten(
        &message,
        &forge::syn("c", &[known(ME, 0, 6), THIRD, known(THREE, 8, 9)]),
    );

    let own = |delta: Delta| delta.node(THREE, 0).fact("phase", "ready", 1, 0);
    let others = own(Delta::default()
        .node(TWO, 0)
        .fact("phase", "draining", u64::MAX, 0))
    .node(ME, 0)
    .fact("phase", "draining", 5, 0)
    .max_version(u64::MAX);
    let expected = own(Delta::default()).max_version(1);
    assert_rewritten(&forge::ack(&others), &forge::ack(&expected));
    assert_rewritten(
        &forge::syn_ack(&[], &others),
        &forge::syn_ack(&[THIRD], &expected),
    );
}

#[test]
fn former_starts_are_left_out() {
    let former = Start {
        started_ms: THREE.started_ms - 1,
        ..THREE
    };
    assert_rewritten(
        &forge::syn("c", &[known(former, 5, 6)]),
        &forge::syn("c", &[THIRD]),
    );
    let delta = Delta::default()
        .node(former, 0)
        .fact("phase", "ready", 1, 0);
    assert_rewritten(&forge::ack(&delta), &forge::ack(&Delta::default()));
}

#[test]
fn only_known_facts_of_a_limited_size_are_left() {
    let long = "x".repeat(FACT_BYTES_MAX + 1);
    let delta = Delta::default()
        .node(THREE, 0)
        .fact("phase", "ready", 1, 0)
        .fact("unknown", "x", 2, 0)
        .fact("version", &long, 3, 0)
        .fact("ca", "\u{1b}[2J", 4, 0)
        .fact("policy_types", "", 5, 1);
    let expected = Delta::default()
        .node(THREE, 0)
        .fact("phase", "ready", 1, 0)
        .max_version(5);
    assert_rewritten(&forge::ack(&delta), &forge::ack(&expected));
}

#[test]
fn versions_that_would_end_the_process_are_corrected_or_refused() {
    let facts = |delta: Delta| delta.node(THREE, 0).fact("phase", "ready", 7, 0);
    let lower = facts(Delta::default()).max_version(3);
    assert_rewritten(
        &forge::ack(&lower),
        &forge::ack(&facts(Delta::default()).max_version(7)),
    );
    let higher = forge::ack(&facts(Delta::default()).max_version(9));
    assert_rewritten(&higher, &higher);
    let again = facts(Delta::default()).fact("version", "1", 7, 0);
    assert_eq!(refusal(&forge::ack(&again)), Some(DropReason::Message));
    assert_eq!(
        refusal(&forge::ack(&facts(facts(Delta::default())))),
        Some(DropReason::Message)
    );
}

#[test]
fn a_message_that_unpacks_to_more_than_the_limit_is_refused() {
    let zeros = vec![0; 60_000];
    let block = zstd::bulk::compress(&zeros, 0).unwrap();
    let mut message = forge::ack(&Delta::default());
    message.pop();
    while message.len() + block.len() + 3 < 65_000 {
        message.push(COMPRESSED);
        u16::try_from(block.len()).unwrap().serialize(&mut message);
        message.extend(&block);
    }
    message.push(END);
    assert_eq!(refusal(&message), Some(DropReason::Message));
}

#[test]
fn messages_that_are_cut_or_of_another_kind_or_cluster_are_refused() {
    let delta = Delta::default().node(THREE, 0).fact("phase", "ready", 1, 0);
    let message = forge::syn_ack(&[known(THREE, 1, 1)], &delta);
    for length in 0..message.len() {
        assert_eq!(
            refusal(&message[..length]),
            Some(DropReason::Message),
            "{length} bytes"
        );
    }
    assert_eq!(
        refusal(&forge::syn("other", &[])),
        Some(DropReason::Message)
    );
    // The answer to a message of another cluster.
    let mut answer = message;
    answer[3] = 3;
    assert_eq!(refusal(&answer), Some(DropReason::Message));
}

#[test]
fn a_member_that_starts_too_often_takes_no_place_from_others() {
    let mut content = Content::new("c", ME);
    let now = Instant::now();
    let mut check = |node, started_ms, at| {
        content
            .check(&forge::syn("c", &[]), boot(node, started_ms), 64, at)
            .err()
    };
    let each = u64::try_from(STARTS_MAX / 64).unwrap();
    for start in 0..each {
        assert_eq!(check(3, start, now), None);
    }
    assert_eq!(check(3, each, now), Some(DropReason::Busy));
    assert_eq!(check(3, 0, now), None, "a start that is known");

    for node in (2..=64).filter(|node| *node != 3) {
        assert_eq!(check(node, 1, now), None);
    }
    assert_eq!(
        check(3, each, now + START_RETENTION),
        None,
        "the others are forgotten"
    );
}

#[test]
fn all_members_together_add_a_limited_number_of_starts() {
    let mut content = Content::new("c", ME);
    let now = Instant::now();
    // Removed members count too, so the shares of the present ones are not enough.
    for node in (2..).take(STARTS_MAX) {
        assert_eq!(content.admit(boot(node, 1), 3, now), Ok(()));
    }
    let still_known = now + FORGET_AFTER;
    assert_eq!(
        content.admit(boot(9_999, 1), 3, still_known),
        Err(DropReason::Busy)
    );
}

#[test]
fn a_delta_names_its_sender_once_and_a_message_has_the_known_format() {
    let twice = Delta::default().node(THREE, 0).node(THREE, 1);
    assert_eq!(refusal(&forge::ack(&twice)), Some(DropReason::Message));
    for offset in 0..3 {
        let mut message = forge::syn("c", &[]);
        message[offset] ^= 1;
        assert_eq!(refusal(&message), Some(DropReason::Message), "{offset}");
    }
}

#[test]
fn an_outgoing_digest_names_only_its_sender_and_its_receiver() {
    let all: Vec<_> = (1..=256).map(|node| known(boot(node, 1), 2, 3)).collect();
    let kept = [NodeId(1), NodeId(2)];
    let delta = Delta::default().node(ME, 0).fact("phase", "ready", 1, 0);
    assert_eq!(
        trim_digest(&forge::syn("c", &all), kept),
        Some(forge::syn("c", &all[..2]))
    );
    assert_eq!(
        trim_digest(&forge::syn_ack(&all, &delta), kept),
        Some(forge::syn_ack(&all[..2], &delta))
    );
    assert_eq!(trim_digest(&forge::ack(&delta), kept), None);
}

#[test]
fn the_digest_of_the_maximum_number_of_starts_leaves_room_for_facts() {
    let longest = vec![known(boot(u64::MAX, 1), 2, 3); STARTS_MAX + 1];
    assert!(forge::syn("c", &longest).len() + FACTS.len() * FACT_BYTES_MAX < 65_000);
}
