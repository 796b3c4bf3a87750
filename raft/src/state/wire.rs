//! Converts between the types of openraft and the messages of `cluster_proto::raft`, which are sent
//! to other nodes and stored on disk.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{codec, command, convert::Error, raft as proto};
use openraft::EntryPayload;
use prost::Message;

use crate::state::types::{
    Entry, LogId, Membership, PeerNode, StoredMembership, Vote, log_id, term,
};

pub(crate) fn log_id_message(id: &LogId) -> proto::LogId {
    proto::LogId {
        term: term(id),
        index: id.index,
    }
}

pub(crate) fn read_log_id(id: proto::LogId) -> LogId {
    log_id(id.term, id.index)
}

pub(crate) fn membership_message(membership: &Membership) -> proto::Membership {
    let configs = membership.get_joint_config().iter();
    let nodes = membership.nodes();
    proto::Membership {
        configs: configs
            .map(|ids| proto::VoterSet {
                ids: ids.iter().copied().collect(),
            })
            .collect(),
        nodes: nodes
            .map(|(id, node)| {
                let address = node.address.clone();
                (*id, proto::Member { address })
            })
            .collect(),
    }
}

pub(crate) fn read_membership(message: proto::Membership) -> Result<Membership, Error> {
    let configs: Vec<BTreeSet<u64>> = message
        .configs
        .into_iter()
        .map(|config| config.ids.into_iter().collect())
        .collect();
    let nodes: BTreeMap<u64, PeerNode> = message
        .nodes
        .into_iter()
        .map(|(id, proto::Member { address })| (id, PeerNode { address }))
        .collect();
    // A node that has not joined a group stores an empty membership.
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|error| Error::Unknown {
        what: "a membership",
        value: error.to_string(),
    })
}

pub(crate) fn stored_membership_message(stored: &StoredMembership) -> proto::StoredMembership {
    proto::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_message),
        membership: Some(membership_message(stored.membership())),
    }
}

pub(crate) fn read_stored_membership(
    message: proto::StoredMembership,
) -> Result<StoredMembership, Error> {
    let membership = read_membership(message.membership.unwrap_or_default())?;
    Ok(StoredMembership::new(
        message.log_id.map(read_log_id),
        membership,
    ))
}

pub(crate) fn vote_message(vote: &Vote) -> proto::Vote {
    let Vote {
        leader_id,
        committed,
    } = vote;
    proto::Vote {
        term: leader_id.term,
        node_id: leader_id.voted_for,
        committed: *committed,
    }
}

pub(crate) fn read_vote(vote: proto::Vote) -> Vote {
    if vote.committed {
        Vote::new_committed(vote.term, vote.node_id)
    } else {
        Vote::new(vote.term, vote.node_id)
    }
}

pub(crate) fn entry_message(entry: &Entry) -> proto::Entry {
    use proto::entry::Payload;
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank(true),
        EntryPayload::Normal(request) => {
            Payload::Request(command::Request::from(request).encode_to_vec().into())
        }
        EntryPayload::Membership(members) => Payload::Membership(membership_message(members)),
    };
    proto::Entry {
        log_id: Some(log_id_message(&entry.log_id)),
        payload: Some(payload),
    }
}

pub(crate) fn read_entry(entry: proto::Entry) -> Result<Entry, Error> {
    use proto::entry::Payload;
    let log_id = read_log_id(entry.log_id.ok_or(Error::Missing("an entry's log id"))?);
    let payload = match entry.payload.ok_or(Error::Missing("an entry's payload"))? {
        Payload::Blank(_) => EntryPayload::Blank,
        Payload::Request(bytes) => {
            let request =
                codec::decode::<command::Request>(&bytes).map_err(|error| Error::Unknown {
                    what: "a request",
                    value: error.to_string(),
                })?;
            EntryPayload::Normal(request.try_into()?)
        }
        Payload::Membership(message) => EntryPayload::Membership(read_membership(message)?),
    };
    Ok(Entry { log_id, payload })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::{Change, Kind, Name, Op, Revision, event::Action};
    use proptest::{collection, option, prelude::*, sample::select};

    use super::*;
    use crate::state::types::{Command, Link, Request};

    fn ids() -> impl Strategy<Value = BTreeSet<u64>> {
        collection::btree_set(0..9_u64, 1..5)
    }

    fn any_membership() -> impl Strategy<Value = Membership> {
        (collection::vec(ids(), 1..3), any::<[String; 9]>()).prop_map(|(configs, addresses)| {
            let nodes = (0..)
                .zip(addresses)
                .map(|(id, address)| (id, PeerNode { address }));
            Membership::new(configs, nodes.collect::<BTreeMap<_, _>>()).unwrap()
        })
    }

    fn request() -> impl Strategy<Value = Request> {
        let op = (
            select(Kind::ALL.to_vec()),
            "[a-z]{1,9}",
            option::of(collection::vec(any::<u8>(), 0..32)),
        );
        let op = op
            .prop_map(|(kind, name, doc)| (kind, Name::new(&name).unwrap(), doc))
            .prop_map(|(kind, name, doc)| match doc {
                Some(doc) => Op::Put {
                    kind,
                    name,
                    doc: Arc::from(doc),
                },
                None => Op::Delete { kind, name },
            });
        let change = (any::<u64>(), collection::vec(op, 0..5));
        (
            option::of(".{1,12}"),
            any::<String>(),
            any::<[u64; 3]>(),
            change,
        )
            .prop_map(
                |(idempotency_key, author, [at_ms, id, after], (base, ops))| Request {
                    idempotency_key,
                    at_ms,
                    link: Link { id, after },
                    action: (id % 2 == 0)
                        .then(|| Action::of_cluster("POST /v1/apply", author.clone())),
                    confirm_within_ms: Some(after).filter(|ms| *ms > 0),
                    guard: (id % 3 == 0).then(|| model::rollout::Guard {
                        duration_ms: after,
                        first_node: None,
                        moves: Vec::new(),
                    }),
                    reverts_unconfirmed: Some(Revision(id)).filter(|at| at.0 > 0),
                    undoes: Revision(after)..Revision(id),
                    feature_level: model::feature::FeatureLevel::base(),
                    ..Request::new(
                        &author,
                        Command::Change(Change {
                            base: Revision(base),
                            ops,
                        }),
                    )
                },
            )
    }

    fn any_entry() -> impl Strategy<Value = Entry> {
        let payload = prop_oneof![
            Just(EntryPayload::Blank),
            request().prop_map(EntryPayload::Normal),
            any_membership().prop_map(EntryPayload::Membership),
        ];
        (any::<[u64; 2]>(), payload).prop_map(|([term, index], payload)| Entry {
            log_id: log_id(term, index),
            payload,
        })
    }

    proptest! {
        #[test]
        fn decoding_entries_reverses_encoding(one in any_entry()) {
            let bytes = entry_message(&one).encode_to_vec();
            prop_assert_eq!(read_entry(proto::Entry::decode(&*bytes).unwrap()), Ok(one));
        }

        #[test]
        fn decoding_votes_and_memberships_reverses_encoding(
            id in option::of(any::<[u64; 2]>()),
            members in any_membership(),
            of in any::<(u64, u64, bool)>(),
        ) {
            let stored =
                StoredMembership::new(id.map(|[term, index]| log_id(term, index)), members);
            let bytes = stored_membership_message(&stored).encode_to_vec();
            let encoded = stored_membership_message(&stored).encode_to_vec();
            prop_assert_eq!(encoded, bytes, "the encoding is not unique");
            prop_assert_eq!(
                read_stored_membership(stored_membership_message(&stored)),
                Ok(stored)
            );
            let message = proto::Vote {
                term: of.0,
                node_id: of.1,
                committed: of.2,
            };
            prop_assert_eq!(vote_message(&read_vote(message)), message);
        }

        #[test]
        fn damaged_entries_do_not_panic(
            one in any_entry(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let mut bytes = entry_message(&one).encode_to_vec();
            let index = at.index(bytes.len());
            bytes[index] = byte;
            if let Ok(message) = proto::Entry::decode(&*bytes) {
                let _ = read_entry(message);
            }
        }
    }
}
