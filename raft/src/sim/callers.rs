//! Hostile callers on the peer port.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use cluster_proto::MESSAGE_BYTES_MAX;
use futures::{FutureExt, StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use model::NodeId;
use tokio::time::timeout;
use tower::ServiceExt;

use super::{group::Group, runtime::seed};
use crate::{
    Consensus, Settings,
    authorize::recognise,
    directory::{PeerCertificate, PeerConnection},
};

/// Forms a group of two nodes. Returns it with its leader and the id of the other node.
async fn form_pair() -> (Group, Consensus, NodeId) {
    seed(0);
    let group = Group::new(Settings::default());
    group.form().await;
    let leader = group.running().remove(0).1.consensus;
    let second = group.join(&leader).await.expect("a second node joins");
    (group, leader, second)
}

/// Only a finished roll call starts the pause before the next one.
#[tokio::test(start_paused = true)]
async fn a_roll_call_finishes_although_the_stranger_cancels_its_call() {
    let (group, leader, _) = form_pair().await;
    let unknown = PeerCertificate { node_id: NodeId(1 << 40), public_key: "unknown".to_owned() };
    *leader.members_asked().lock().await = None;
    assert!(recognise(&leader, &unknown).now_or_never().is_none());
    assert!(leader.members_asked().lock().await.is_some());
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_member_that_announces_large_messages_only_delays_its_own_calls() {
    let (group, leader, second) = form_pair().await;
    let services = leader.services(tonic::service::Routes::default(), Arc::new(|_, _| {}));
    // Announces a message of this length, and sends two invalid bytes of it.
    let call = |node_id: NodeId, length: usize| {
        let length = u32::try_from(length).unwrap().to_be_bytes();
        let start = Frame::data(Bytes::from([&[0][..], &length, &[0xff; 2]].concat()));
        let body = StreamBody::new(stream::iter([Ok::<_, Infallible>(start)]).chain(stream::pending()));
        let public_key = leader.directory().public_key(node_id).unwrap();
        let certificate = Some(PeerCertificate { node_id, public_key });
        let connection = PeerConnection { address: ([127, 0, 0, 1], 1).into(), certificate };
        let request = http::Request::post("/phalanx.raft.Raft/Append").extension(connection).body(body);
        tokio::spawn(services.clone().oneshot(request.unwrap()))
    };
    let is_answered = async |node_id| timeout(Duration::from_secs(60), call(node_id, 2)).await.is_ok();
    assert!(is_answered(second).await);
    for _ in 0..3 {
        call(second, MESSAGE_BYTES_MAX);
    }
    assert!(!is_answered(second).await);
    assert!(is_answered(leader.identity().node_id).await);
    group.net.close();
}
