//! Messages between nodes. Each message, and the model value created from it, must round-trip. The
//! first byte selects the message type.

use std::fmt::Debug;

use cluster_proto::{
    codec, command, common,
    convert::{self, Response},
    forward, peer, raft as wire,
};
use model::Change;
use prost::Name;
use raft::fuzzing;

use crate::Input;

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    let sort = input.byte();
    let bytes = input.0;
    match sort % 16 {
        0 => change(bytes),
        1 => response(bytes),
        2 => request(bytes),
        3 => cluster_change(bytes),
        4 => entry(bytes),
        5 => membership(bytes),
        6 => append(bytes),
        7 => check_round_trip::<wire::PartRequest>(bytes),
        8 => check_round_trip::<forward::ChangeRequest>(bytes),
        9 => cluster_change_request(bytes),
        10 => check_round_trip::<forward::ForwardReply>(bytes),
        11 => check_round_trip::<peer::JoinRequest>(bytes),
        12 => check_round_trip::<peer::JoinReply>(bytes),
        13 => vote(bytes),
        _ => others(bytes),
    }
}

/// Decodes a message, and checks that it round-trips.
fn round_trip<M: Name + Default + PartialEq + Debug>(bytes: &[u8]) -> Option<M> {
    let message = codec::decode::<M>(bytes);
    assert_eq!(
        message,
        M::decode(bytes),
        "a message this short can't have too many fields"
    );
    let message = message.ok()?;
    let written = message.encode_to_vec();
    assert_eq!(written.len(), message.encoded_len());
    assert_eq!(M::decode(&written[..]).as_ref(), Ok(&message));
    Some(message)
}

/// Checks a message that has no type in the model.
fn check_round_trip<M: Name + Default + PartialEq + Debug>(bytes: &[u8]) {
    let _: Option<M> = round_trip(bytes);
}

fn change(bytes: &[u8]) {
    let Some(mut message) = round_trip::<command::Change>(bytes) else {
        return;
    };
    let Ok(change) = Change::try_from(message.clone()) else {
        return;
    };

    // An operation that has a document ignores `created`.
    for op in &mut message.ops {
        if op.doc.is_some() {
            op.created = None;
        }
    }
    let written = command::Change::from(&change);
    assert_eq!(written, message, "the model changes the message");
    assert_eq!(Change::try_from(written), Ok(change));
}

fn response(bytes: &[u8]) {
    let Some(message) = round_trip::<command::Response>(bytes) else {
        return;
    };
    let Ok(response) = Response::try_from(message) else {
        return;
    };
    assert_eq!(
        Response::try_from(command::Response::from(&response)),
        Ok(response)
    );
}

fn request(bytes: &[u8]) {
    let Some(message) = round_trip::<command::Request>(bytes) else {
        return;
    };
    if let Ok(request) = raft::Request::try_from(message) {
        assert_eq!(
            raft::Request::try_from(command::Request::from(&request)),
            Ok(request)
        );
    }
}

fn cluster_change(json: &[u8]) {
    if let Ok(change) = convert::parse_cluster_change(json) {
        assert_eq!(
            convert::parse_cluster_change(&convert::cluster_change_bytes(&change)),
            Ok(change)
        );
    }
}

fn entry(bytes: &[u8]) {
    if let Some(entry) = round_trip::<wire::Entry>(bytes) {
        one_entry(entry);
    }
}

fn one_entry(message: wire::Entry) {
    if let Ok(written) = fuzzing::reencode_wire_entry(message) {
        assert_eq!(fuzzing::reencode_wire_entry(written.clone()), Ok(written));
    }
}

fn append(bytes: &[u8]) {
    let message = round_trip::<wire::AppendRequest>(bytes);
    for entry in message.into_iter().flat_map(|message| message.entries) {
        one_entry(entry);
    }
}

fn cluster_change_request(bytes: &[u8]) {
    let message = round_trip::<forward::ClusterChangeRequest>(bytes);
    if let Some(message) = message {
        cluster_change(&message.change);
    }
}

fn membership(bytes: &[u8]) {
    let Some(message) = round_trip::<wire::StoredMembership>(bytes) else {
        return;
    };
    if let Ok(written) = fuzzing::reencode_wire_membership(message) {
        assert_eq!(
            fuzzing::reencode_wire_membership(written.clone()),
            Ok(written)
        );
    }
}

fn vote(bytes: &[u8]) {
    if let Some(message) = round_trip::<wire::Vote>(bytes) {
        assert_eq!(fuzzing::reencode_wire_vote(message), message);
    }
}

/// Reads the bytes as each of these types.
macro_rules! each {
    ($bytes:expr; $($message:ty),* $(,)?) => { $(check_round_trip::<$message>($bytes);)* };
}

fn others(bytes: &[u8]) {
    each!(bytes;
        common::Header, forward::ReadIndexRequest, forward::TransferRequest, forward::ForwardReply,
        peer::AskRequest, peer::AskReply, wire::AppendReply, wire::VoteRequest, wire::VoteReply,
        wire::SnapshotRequest, wire::SnapshotReply, wire::TransferLeaderRequest,
        wire::TransferLeaderReply,
    );
}
