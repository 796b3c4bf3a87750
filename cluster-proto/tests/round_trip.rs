//! Messages survive encoding and decoding, and no received bytes cause a panic.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue has failed")]

use std::sync::Arc;

use cluster_proto::{
    command, common,
    convert::{self, Response},
    forward, peer, raft,
};
use model::{
    Change, Code, Kind, Name, NodeId, Op, Outcome, Revision,
    cluster::{
        AdminToken, ClusterChange, ClusterMember, ClusterOutcome, Founding, GossipKey, JoinToken,
        MemberSecrets, Role, Secret,
    },
    usage::{Count, NodeProcess, QuotaUsage},
};
use proptest::{
    collection::{btree_map, btree_set, vec},
    option,
    prelude::*,
    sample::select,
};
use prost::Message;

fn name() -> impl Strategy<Value = Name> {
    "[a-z0-9]([a-z0-9._-]{0,20}[a-z0-9])?".prop_map(|text| Name::new(&text).unwrap())
}

fn change() -> impl Strategy<Value = Change> {
    let op = (
        select(Kind::ALL.to_vec()),
        name(),
        option::of(vec(any::<u8>(), 0..64)),
    );
    let op = op.prop_map(|(kind, name, doc)| match doc {
        Some(doc) => Op::Put {
            kind,
            name,
            doc: Arc::from(doc),
        },
        None if name.as_str().len() > 9 => Op::SetCreated {
            kind,
            name,
            created: Revision(7),
        },
        None => Op::Delete { kind, name },
    });
    (any::<u64>(), vec(op, 0..8)).prop_map(|(base, ops)| Change {
        base: Revision(base),
        ops,
    })
}

fn node() -> impl Strategy<Value = ClusterMember> {
    (any::<[String; 5]>(), any::<u64>()).prop_map(|(text, joined_at_ms)| {
        let [name, address, admin, public_key, version] = text;
        ClusterMember {
            name,
            address,
            admin,
            public_key,
            version,
            joined_at_ms,
            ..ClusterMember::default()
        }
    })
}

fn admin_token() -> impl Strategy<Value = AdminToken> {
    let role = select(vec![Role::Viewer, Role::Operator, Role::Admin]);
    (any::<String>(), role, any::<String>(), any::<Option<u64>>()).prop_map(
        |(digest, role, label, expires_at_ms)| AdminToken {
            digest,
            role,
            upstream: None,
            team: None,
            label,
            expires_at_ms,
        },
    )
}

fn gossip_key() -> impl Strategy<Value = GossipKey> {
    (any::<u8>(), any::<String>()).prop_map(|(id, secret)| GossipKey {
        id,
        secret: Secret(secret),
    })
}

fn founding() -> impl Strategy<Value = Founding> {
    (any::<[String; 4]>(), any::<u64>()).prop_map(|(text, epoch)| {
        let [cluster_id, ca_certificate, ca_key, pepper] = text;
        Founding {
            cluster_id,
            epoch,
            ca_certificate,
            ca_key: Secret(ca_key),
            pepper: Secret(pepper),
            pepper_number: 0,
            restored_revision: 0,
        }
    })
}

fn cluster_change() -> impl Strategy<Value = ClusterChange> {
    let id = || any::<u64>().prop_map(NodeId);
    let join_token = (
        any::<String>(),
        any::<u64>(),
        any::<u32>(),
        btree_set(id(), 0..3),
    )
        .prop_map(|(digest, expires_at_ms, uses_left, used_by)| JoinToken {
            digest,
            expires_at_ms,
            uses_left,
            used_by,
        });
    let form = (
        founding(),
        id(),
        node(),
        any::<String>(),
        admin_token(),
        gossip_key(),
    );
    prop_oneof![
        form.prop_map(
            |(founding, node_id, node, admin_token_id, admin_token, gossip_key)| {
                ClusterChange::Form {
                    founding,
                    node_id,
                    node,
                    admin_token_id,
                    admin_token,
                    gossip_key,
                }
            }
        ),
        (any::<[String; 2]>(), node(), any::<u32>()).prop_map(
            |([token_id, token_digest], node, feature_level)| {
                ClusterChange::Admit {
                    token_id,
                    token_digest,
                    node,
                    feature_level,
                }
            }
        ),
        any::<[String; 2]>().prop_map(|[reason, by]| ClusterChange::Freeze { reason, by }),
        Just(ClusterChange::Unfreeze),
        Just(ClusterChange::Record),
        any::<u32>().prop_map(|level| ClusterChange::RaiseFeatureLevel { level }),
        any::<u64>().prop_map(|revision| ClusterChange::Confirm {
            revision: Revision(revision)
        }),
        (id(), node()).prop_map(|(node_id, node)| ClusterChange::Update { node_id, node }),
        id().prop_map(|node_id| ClusterChange::Remove { node_id }),
        (any::<String>(), join_token)
            .prop_map(|(id, token)| ClusterChange::PutJoinToken { id, token }),
        any::<String>().prop_map(|id| ClusterChange::DeleteJoinToken { id }),
        (any::<String>(), admin_token())
            .prop_map(|(id, token)| ClusterChange::PutAdminToken { id, token }),
        any::<String>().prop_map(|id| ClusterChange::DeleteAdminToken { id }),
        (vec(id(), 0..3), any::<[String; 2]>()).prop_map(|(node_ids, [gossip, tickets])| {
            let secrets = MemberSecrets {
                gossip: Secret(gossip),
                tickets: Secret(tickets),
            };
            ClusterChange::Release { node_ids, secrets }
        }),
        any::<([String; 5], bool)>().prop_map(|(texts, keeps_counts)| {
            let [ca_certificate, ca_key, pepper, gossip, tickets] = texts;
            let secrets = MemberSecrets {
                gossip: Secret(gossip),
                tickets: Secret(tickets),
            };
            let ca_key = Secret(ca_key);
            let pepper = Secret(pepper);
            ClusterChange::ReplaceSecrets {
                ca_certificate,
                ca_key,
                pepper,
                secrets,
                keeps_counts,
            }
        }),
    ]
}

fn used() -> impl Strategy<Value = QuotaUsage> {
    let start = (any::<u64>(), any::<u64>()).prop_map(|(node, at_ms)| NodeProcess {
        node: NodeId(node),
        at_ms,
    });
    let count = any::<(u32, u64)>().prop_map(|(refunds, used)| Count { refunds, used });
    let counts = btree_map(start, count, 0..6);
    (
        any::<[u64; 3]>(),
        any::<[u32; 2]>(),
        any::<[String; 3]>(),
        counts,
        any::<Option<u64>>(),
    )
        .prop_map(|(numbers, [period, resets], text, counts, revision)| {
            let [key, ends_at_s, limit] = numbers;
            let [policy, limit_name, by] = text;
            QuotaUsage {
                key,
                period,
                ends_at_s,
                policy,
                limit_name,
                by,
                limit,
                resets,
                counts,
                reported_at: revision.map(Revision),
            }
        })
}

fn outcome() -> impl Strategy<Value = Outcome> {
    let outcomes = vec![
        Outcome::Applied as fn(Revision) -> _,
        Outcome::Unchanged,
        Outcome::Conflict,
    ];
    (select(outcomes), any::<u64>()).prop_map(|(outcome, revision)| outcome(Revision(revision)))
}

fn cluster_outcome() -> impl Strategy<Value = ClusterOutcome> {
    let codes = vec![
        Code::Ok,
        Code::Invalid,
        Code::Unauthenticated,
        Code::Denied,
        Code::NotFound,
        Code::Conflict,
        Code::Exhausted,
        Code::Unavailable,
        Code::Timeout,
        Code::Internal,
    ];
    prop_oneof![
        Just(ClusterOutcome::Done),
        any::<u64>().prop_map(|id| ClusterOutcome::Admitted(NodeId(id))),
        (select(codes), any::<String>())
            .prop_map(|(code, reason)| ClusterOutcome::Refused { code, reason }),
    ]
}

/// Encodes and decodes a message.
fn transfer<M: Message + Default>(message: &M) -> M {
    M::decode(&*message.encode_to_vec()).unwrap()
}

/// Decodes the bytes as each of the messages.
macro_rules! decode {
    ($bytes:expr; $($message:ty),* $(,)?) => { $(drop(<$message>::decode($bytes));)* };
}

/// Decodes the bytes as every message type, and converts the results to the types in `model`.
fn decode_all(bytes: &[u8]) {
    if let Ok(change) = command::Change::decode(bytes) {
        let _ = Change::try_from(change);
    }
    if let Ok(response) = command::Response::decode(bytes) {
        let _ = Response::try_from(response);
    }
    if let Ok(command::Request {
        command: Some(command),
        ..
    }) = command::Request::decode(bytes)
    {
        match command {
            command::request::Command::Change(change) => {
                let _ = Change::try_from(change);
            }
            command::request::Command::Cluster(json) => {
                let _ = convert::parse_cluster_change(&json);
            }
            // The crate `raft` converts this one.
            command::request::Command::Contents(_) => {}
            command::request::Command::Usage(report) => {
                for used in report.used {
                    let _ = QuotaUsage::from(used);
                }
            }
        }
    }

    let _ = convert::parse_cluster_change(bytes);
    decode!(bytes;
        common::Header, forward::ChangeRequest, forward::ClusterChangeRequest,
        forward::ReportUsageRequest, forward::ForwardReply, forward::ChangeContentsRequest,
        raft::ChunksRequest, raft::ChunksReply, raft::ChunkBatch,
        forward::ReadIndexRequest, forward::TransferRequest, peer::JoinRequest, peer::JoinReply,
        peer::AskRequest, peer::AskReply, raft::ProbeRequest, raft::ProbeReply,
        raft::Entry, raft::AppendRequest,
        raft::AppendReply, raft::VoteRequest, raft::VoteReply, raft::PartRequest,
        raft::SnapshotRequest,
        raft::SnapshotReply, raft::TransferLeaderRequest, raft::TransferLeaderReply,
        raft::StoredMembership,
    );
}

proptest! {
    #[test]
    fn changes_survive_encoding(change in change()) {
        let message = command::Change::from(&change);
        prop_assert_eq!(Change::try_from(transfer(&message)), Ok(change));
    }

    #[test]
    fn quota_usage_survives_encoding(used in used()) {
        let message = command::QuotaUsage::from(&used);
        prop_assert_eq!(QuotaUsage::from(transfer(&message)), used);
    }

    #[test]
    fn cluster_changes_survive_encoding(change in cluster_change()) {
        prop_assert_eq!(
            convert::parse_cluster_change(&convert::cluster_change_bytes(&change)),
            Ok(change)
        );
    }

    #[test]
    fn outcomes_survive_encoding(outcome in outcome(), cluster in cluster_outcome()) {
        for response in [
            Response::None,
            Response::Change(outcome),
            Response::Cluster(cluster),
        ] {
            let message = command::Response::from(&response);
            prop_assert_eq!(Response::try_from(transfer(&message)), Ok(response));
        }
    }

    #[test]
    fn kinds_and_names_survive_encoding(kind in select(Kind::ALL.to_vec()), name in name()) {
        prop_assert_eq!(convert::parse_kind(kind.plural()), Ok(kind));
        prop_assert_eq!(convert::parse_name(name.as_str()), Ok(name));
    }

    #[test]
    fn random_bytes_never_panic(bytes in vec(any::<u8>(), 0..256)) {
        decode_all(&bytes);
    }

    /// A message with one changed byte is more likely to be decoded than random bytes.
    #[test]
    fn damaged_messages_never_panic(
        change in change(),
        cluster in cluster_change(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let cluster = command::request::Command::Cluster(convert::cluster_change_bytes(&cluster));
        let request = |command| command::Request {
            command: Some(command),
            ..Default::default()
        };
        let change = command::Change::from(&change);
        for message in [
            change.encode_to_vec(),
            request(command::request::Command::Change(change.clone())).encode_to_vec(),
            request(cluster.clone()).encode_to_vec(),
        ] {
            let mut damaged = message;
            if let Some(index) = (!damaged.is_empty()).then(|| at.index(damaged.len())) {
                damaged[index] = byte;
            }
            decode_all(&damaged);
        }
    }
}
