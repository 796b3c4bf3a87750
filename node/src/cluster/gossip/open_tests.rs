use base::hex;
use model::cluster::{GossipKey, Secret};
use proptest::prelude::*;

use super::*;
use crate::{
    cluster::gossip::{
        seal::{ADDED_BYTES, LocalBoot, Sealer},
        window::WINDOW,
    },
    tokens,
};

const ME: NodeId = NodeId(1);
const SENDER: NodeId = NodeId(2);

/// The sending node 2, and this node, which has confirmed the sender's session.
struct Pair {
    keyring: Keyring,
    boot: LocalBoot,
    sealer: Sealer,
    opener: Opener,
}

impl Pair {
    fn new(key: &GossipKey) -> Self {
        let keyring = Keyring::new("c", std::slice::from_ref(key));
        let boot = LocalBoot::new(1_000);
        let mut opener = Opener::default();
        opener.confirm(SENDER, boot.session(ME));
        Self {
            keyring,
            sealer: Sealer::new(Kind::Gossip, SENDER, boot.clone()),
            boot,
            opener,
        }
    }

    fn seal(&mut self, body: &[u8]) -> Vec<u8> {
        self.sealer.seal(&self.keyring, ME, body).unwrap()
    }

    fn open(&mut self, datagram: &[u8]) -> Result<(Kind, Vec<u8>), DropReason> {
        open(&mut self.opener, &self.keyring, datagram)
    }
}

fn open(
    opener: &mut Opener,
    keyring: &Keyring,
    datagram: &[u8],
) -> Result<(Kind, Vec<u8>), DropReason> {
    let mut copy = datagram.to_vec();
    let opened = opener.open(keyring, &mut copy, |node| node == SENDER, Instant::now())?;
    assert_eq!(opened.from, SENDER);
    Ok((opened.kind, opened.body.to_vec()))
}

#[test]
fn a_datagram_opens_once() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    let datagram = pair.seal(b"hello");
    assert_eq!(pair.open(&datagram), Ok((Kind::Gossip, b"hello".to_vec())));
    assert_eq!(pair.open(&datagram), Err(DropReason::Replay));
    assert_eq!(datagram.len(), 5 + ADDED_BYTES);
}

#[test]
fn any_change_to_a_datagram_is_refused() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    let datagram = pair.seal(b"hello");
    for offset in 0..datagram.len() {
        let mut changed = datagram.clone();
        changed[offset] ^= 1;
        assert!(pair.open(&changed).is_err(), "byte {offset}");
    }
    for length in 0..datagram.len() {
        assert!(pair.open(&datagram[..length]).is_err(), "{length} bytes");
    }
    assert!(pair.open(&datagram).is_ok());
}

#[test]
fn datagrams_may_overtake_each_other_within_the_window() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    let mut sent: Vec<_> = (0..=WINDOW).map(|_| pair.seal(b"x")).collect();
    let newest = sent.pop().unwrap();
    assert!(pair.open(&newest).is_ok());
    assert_eq!(pair.open(&sent[0]), Err(DropReason::Old));
    for late in sent[1..].iter().rev().take(900) {
        assert!(pair.open(late).is_ok());
        assert_eq!(pair.open(late), Err(DropReason::Replay));
    }
}

#[test]
fn keys_clusters_and_kinds_are_told_apart() {
    let key = tokens::gossip_key(1);
    let mut pair = Pair::new(&key);
    let datagram = pair.seal(b"x");
    let mut open_with =
        |cluster: &str, key| open(&mut pair.opener, &Keyring::new(cluster, &[key]), &datagram);
    assert_eq!(open_with("c", tokens::gossip_key(2)), Err(DropReason::Key));
    assert_eq!(open_with("d", key.clone()), Err(DropReason::Cluster));

    let mut copy = datagram.clone();
    let refused = pair
        .opener
        .open(&pair.keyring, &mut copy, |_| false, Instant::now());
    assert_eq!(refused.err(), Some(DropReason::NotMember));

    let plain = b"PGsome plain text that is long enough to have a head and a tag";
    assert_eq!(pair.open(plain), Err(DropReason::Version));
    assert_eq!(pair.open(&plain[1..]), Err(DropReason::Unsealed));

    let mut counters = Sealer::new(Kind::Counters, SENDER, pair.boot.clone());
    let mut counted = counters.seal(&pair.keyring, ME, b"x").unwrap();
    assert_eq!(pair.open(&counted), Ok((Kind::Counters, b"x".to_vec())));
    // Byte 2 is the kind, and each kind has its own keys.
    counted[2] = datagram[2];
    assert_eq!(pair.open(&counted), Err(DropReason::Forged));
    // An unknown kind.
    counted[2] = 0x14;
    assert_eq!(pair.open(&counted), Err(DropReason::Version));
}

#[test]
fn a_former_gossip_key_opens_datagrams_only_while_it_is_in_use() {
    let old = tokens::gossip_key(1);
    let new = tokens::gossip_key(2);
    let mut pair = Pair::new(&old);
    let sent = [pair.seal(b"x"), pair.seal(b"x")];
    pair.keyring = Keyring::new("c", &[new.clone(), old]);
    pair.opener.rekey(|_| true);
    assert!(pair.open(&sent[0]).is_ok());
    pair.sealer.rekey();
    let later = pair.seal(b"y");
    assert!(pair.open(&later).is_ok());
    pair.keyring = Keyring::new("c", &[new]);
    pair.opener.rekey(|_| true);
    assert_eq!(pair.open(&sent[1]), Err(DropReason::Key));
}

#[test]
fn a_member_can_not_seal_in_the_name_of_another() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    // Node 3 knows the gossip key, every head that node 2 has sent, and its own secrets.
    let three = LocalBoot::new(2_000);
    let mut forger = Sealer::new(Kind::Gossip, SENDER, three);
    let copied = pair.seal(b"x");
    let mut forged = forger.seal(&pair.keyring, ME, b"forged").unwrap();
    assert_eq!(pair.open(&forged), Err(DropReason::Boot), "a later start");
    // Copy the boot from a real header, and choose a counter that is not a replay.
    forged[16..32].copy_from_slice(&copied[16..32]);
    forged[32..40].copy_from_slice(&u64::MAX.to_be_bytes());
    assert_eq!(
        pair.open(&forged),
        Err(DropReason::Forged),
        "the present start"
    );
    assert!(pair.open(&copied).is_ok());
}

#[test]
fn only_the_sender_and_the_receiver_have_the_key_of_a_datagram() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    let for_third = pair.sealer.seal(&pair.keyring, NodeId(3), b"x").unwrap();
    assert_eq!(pair.open(&for_third), Err(DropReason::Forged));

    // Each member knows the boot from the headers, but not the secret behind it.
    let mut copied = LocalBoot::new(1_000);
    copied.boot = pair.boot.boot();
    let mut forger = Sealer::new(Kind::Gossip, SENDER, copied);
    let forged = forger.seal(&pair.keyring, ME, b"x").unwrap();
    assert_eq!(pair.open(&forged), Err(DropReason::Forged));

    let mut same_time = Sealer::new(Kind::Gossip, SENDER, LocalBoot::new(1_000));
    let restarted = same_time.seal(&pair.keyring, ME, b"x").unwrap();
    assert_eq!(pair.open(&restarted), Err(DropReason::Boot));
}

#[test]
fn no_two_datagrams_have_the_same_key_and_nonce() {
    let pair = Pair::new(&tokens::gossip_key(1));
    let mut ciphertexts = std::collections::BTreeSet::new();
    for kind in Kind::ALL {
        let mut sealer = Sealer::new(kind, SENDER, pair.boot.clone());
        // The keys are derived again after each change of the members.
        for _ in 0..2 {
            let datagram = sealer.seal(&pair.keyring, ME, &[0; 16]).unwrap();
            let ciphertext = datagram[HEAD_BYTES..HEAD_BYTES + 16].to_vec();
            assert!(ciphertexts.insert(ciphertext), "{kind:?}");
            sealer.rekey();
        }
    }
}

#[test]
fn a_sender_uses_the_newest_valid_gossip_key() {
    let old = tokens::gossip_key(1);
    let new = tokens::gossip_key(2);
    let short = GossipKey {
        id: 3,
        secret: Secret("ab".repeat(31)),
    };
    let mut pair = Pair::new(&old);
    pair.seal(b"x");
    pair.keyring = Keyring::new("c", &[short, new.clone(), old]);
    pair.sealer.rekey();
    let datagram = pair.seal(b"x");
    pair.keyring = Keyring::new("c", &[new]);
    assert!(pair.open(&datagram).is_ok());
}

#[test]
fn a_change_of_the_members_keeps_the_replay_window_and_ends_the_session_of_a_removed_one() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    let datagram = pair.seal(b"x");
    assert!(pair.open(&datagram).is_ok());
    pair.opener.rekey(|_| true);
    assert_eq!(pair.open(&datagram), Err(DropReason::Replay));

    pair.opener.rekey(|_| false);
    let later = pair.seal(b"x");
    assert_eq!(pair.open(&later), Err(DropReason::Boot));
}

#[test]
fn the_window_has_exactly_the_accepted_counters_while_it_moves() {
    let mut window = Window::default();
    let mut accepted = Vec::new();
    for counter in [1, 70, 5, WINDOW, WINDOW + 2, WINDOW + 71, 80, 4 * WINDOW] {
        window.accept(counter);
        accepted.push(counter);
        let newest = *accepted.iter().max().unwrap();
        for other in 0..=newest + 1 {
            let expected = if other + WINDOW <= newest {
                Err(DropReason::Old)
            } else if accepted.contains(&other) {
                Err(DropReason::Replay)
            } else {
                Ok(())
            };
            assert_eq!(window.check(other), expected, "{other} after {counter}");
        }
    }
}

#[test]
fn a_sender_saves_up_no_more_than_one_burst() {
    for kind in Kind::ALL {
        let mut inbox = Inbox::default();
        let start = Instant::now();
        let burst = if kind == Kind::Counters {
            10_001
        } else {
            1_001
        };
        for now in [start, start + 100 * BURST] {
            let admitted = (0..20_000).filter(|_| inbox.check_rate(interval(kind), now).is_ok());
            assert_eq!(admitted.count(), burst, "{kind:?}");
        }
    }
}

#[test]
fn a_start_is_believed_once_it_is_confirmed() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    // Earlier by the clock, which may have been set back.
    let restarted = LocalBoot::new(500);
    let mut sealer = Sealer::new(Kind::Gossip, SENDER, restarted.clone());
    let first = sealer.seal(&pair.keyring, ME, b"x").unwrap();
    assert_eq!(pair.open(&first), Err(DropReason::Boot));

    let before = pair.seal(b"x");
    assert!(
        pair.open(&before).is_ok(),
        "the start before is still valid"
    );

    pair.opener.confirm(SENDER, restarted.session(ME));
    assert!(pair.open(&first).is_ok());
    // A repeated confirmation does not reset the replay window.
    pair.opener.confirm(SENDER, restarted.session(ME));
    assert_eq!(pair.open(&first), Err(DropReason::Replay));
    let late = pair.seal(b"x");
    assert_eq!(pair.open(&late), Err(DropReason::Boot));
}

#[test]
fn a_datagram_of_another_implementation_opens() {
    // Written after the description of the format, for a session with an empty secret.
    let datagram = "504701052e7d2c03000000000000000200000000000003e80000000000000007\
                    0000000000000001094d21eb13e1df797a67a39ebf01ba7878ce3bdf2a";
    let secret = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
    let mut pair = Pair::new(&GossipKey {
        id: 5,
        secret: Secret(secret.to_owned()),
    });
    pair.opener.confirm(
        SENDER,
        Session {
            boot: Boot {
                started_ms: 1_000,
                nonce: 7,
            },
            secret: Vec::new(),
        },
    );
    assert_eq!(
        pair.open(&hex::decode(datagram).unwrap()),
        Ok((Kind::Gossip, b"hello".to_vec()))
    );
}

#[test]
fn a_member_that_floods_is_slowed_down() {
    let mut pair = Pair::new(&tokens::gossip_key(1));
    let now = Instant::now();
    let take = |pair: &mut Pair, at| {
        let mut datagram = pair.seal(b"x");
        pair.opener
            .open(&pair.keyring, &mut datagram, |_| true, at)
            .map(drop)
    };
    let taken = std::iter::from_fn(|| take(&mut pair, now).ok())
        .take(10_000)
        .count();
    assert!((100..10_000).contains(&taken), "{taken} were taken");
    assert_eq!(take(&mut pair, now), Err(DropReason::Busy));
    assert_eq!(take(&mut pair, now + BURST), Ok(()));
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_open(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
        has_head in any::<bool>(),
    ) {
        let mut pair = Pair::new(&tokens::gossip_key(1));
        let mut datagram = pair.seal(b"");
        if has_head {
            // Keep the header up to its counter.
            datagram.truncate(HEAD_BYTES - 8);
            datagram.extend(bytes);
        } else {
            datagram = bytes;
        }
        prop_assert!(pair.open(&datagram).is_err());
    }
}
