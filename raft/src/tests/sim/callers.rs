//! Hostile callers on the peer port.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use cluster_proto::{MESSAGE_BYTES_MAX, common::Header};
use futures::{FutureExt, Stream, StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use model::{
    NodeId,
    cluster::{AdminToken, ClusterChange, Role},
    event::Action,
};
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};
use tonic::{Code, Status, service::Routes};
use tower::ServiceExt;

use super::{group::Group, runtime::seed};
use crate::{
    Command, Consensus, Edit, Error, Request, Settings,
    consensus::{forward::ForwardError, proposer::Conditions},
    peer::{
        authorize::{Authorized, PeerId},
        directory::{PeerCertificate, PeerConnection},
    },
};

const LONG: Duration = Duration::from_secs(60);

/// Forms a group of two nodes. Returns it with its leader and the id of the other node.
pub(super) async fn form_pair() -> (Group, Consensus, NodeId) {
    seed(0);
    let group = Group::new(Settings::default());
    group.form().await;
    let leader = group.running().remove(0).1.consensus;
    let second = group.join(&leader).await.expect("a second node joins");
    (group, leader, second)
}

/// Announces a message of this length, and contains two invalid bytes of it.
fn invalid_message(length: usize) -> Bytes {
    let length = u32::try_from(length).unwrap().to_be_bytes();
    [&[0][..], &length, &[0xff; 2]].concat().into()
}

/// Starts a call of this member. Its result is the code of the answer.
fn call(
    services: &Authorized,
    node_id: NodeId,
    parts: impl Stream<Item = Bytes> + Send + 'static,
) -> JoinHandle<Code> {
    let public_key = services
        .authenticator()
        .directory
        .public_key(node_id)
        .unwrap();
    let certificate = Some(PeerCertificate {
        node_id,
        public_key,
    });
    let connection = PeerConnection {
        address: ([127, 0, 0, 1], 1).into(),
        certificate,
    };
    let body = StreamBody::new(parts.map(|part| Ok::<_, Infallible>(Frame::data(part))));
    let request = http::Request::post("/phalanx.raft.Raft/Append")
        .extension(connection)
        .body(body);
    let answer = services.clone().oneshot(request.unwrap());
    tokio::spawn(answer.map(|answer| {
        Status::from_header_map(answer.unwrap().headers())
            .unwrap()
            .code()
    }))
}

/// The interval until the next probe only starts when a probe has finished.
#[tokio::test(start_paused = true)]
async fn a_member_probe_finishes_although_the_unknown_caller_cancels_its_call() {
    let (group, leader, _) = form_pair().await;
    let unknown = PeerCertificate {
        node_id: NodeId(1 << 40),
        public_key: "unknown".to_owned(),
    };
    let services = leader.services(Routes::default(), Arc::new(|_, _| {}));
    assert!(
        services
            .authenticator()
            .authenticate(&unknown)
            .now_or_never()
            .is_none()
    );
    assert!(services.authenticator().probed_at.lock().await.is_some());
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_member_that_announces_large_messages_only_delays_its_own_calls() {
    let (group, leader, second) = form_pair().await;
    let services = leader.services(Routes::default(), Arc::new(|_, _| {}));
    let call = |node_id, length| {
        call(
            &services,
            node_id,
            stream::iter([invalid_message(length)]).chain(stream::pending()),
        )
    };
    let is_answered = async |node_id| timeout(LONG, call(node_id, 2)).await.is_ok();
    assert!(is_answered(second).await);

    for _ in 0..3 {
        call(second, MESSAGE_BYTES_MAX);
    }
    assert!(!is_answered(second).await);
    assert!(is_answered(leader.identity().node_id).await);
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_call_that_began_before_the_removal_of_its_caller_is_refused() {
    let (group, leader, second) = form_pair().await;
    let services = leader.services(Routes::default(), Arc::new(|_, _| {}));
    let empty_message = Bytes::from_static(&[0; 5]);
    // The caller holds back the message, or only the end of the body.
    let calls = [
        (Bytes::new(), Some(empty_message.clone())),
        (empty_message, None),
    ]
    .map(|(start, rest)| {
        let (finish, finished) = oneshot::channel::<()>();
        let rest = finished.map(|_| stream::iter(rest)).flatten_stream();
        (
            finish,
            call(&services, second, stream::iter([start]).chain(rest)),
        )
    });
    leader
        .remove(second, "test", None, None, LONG)
        .await
        .unwrap();
    for (finish, call) in calls {
        assert!(!call.is_finished());
        drop(finish);
        assert_eq!(call.await.unwrap(), Code::PermissionDenied);
    }
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_call_for_another_cluster_node_or_sender_is_refused() {
    let (group, leader, second) = form_pair().await;
    let peer = PeerId(second);
    let valid = || Header {
        from: second.0,
        ..leader.header(leader.identity().node_id)
    };
    assert!(crate::consensus::service::check_header(&leader, Some(&peer), Some(valid())).is_ok());

    for (peer, header, code) in [
        (Some(peer), None, Code::InvalidArgument),
        (
            Some(peer),
            Some(Header {
                cluster_id: "another".into(),
                ..valid()
            }),
            Code::FailedPrecondition,
        ),
        (
            Some(peer),
            Some(Header { to: 99, ..valid() }),
            Code::FailedPrecondition,
        ),
        (
            Some(peer),
            Some(Header {
                from: 99,
                ..valid()
            }),
            Code::PermissionDenied,
        ),
        (None, Some(valid()), Code::Unauthenticated),
    ] {
        assert_eq!(
            crate::consensus::service::check_header(&leader, peer.as_ref(), header)
                .unwrap_err()
                .code(),
            code
        );
    }

    let unknown = leader.channel(NodeId(99));
    assert!(matches!(
        unknown,
        Err(Error::Refused {
            code: model::Code::NotFound,
            ..
        })
    ));
    group.net.close();
}

fn cluster_request(change: ClusterChange) -> Request {
    Request::new("test", Command::Cluster(change))
}

fn refusal_code<T>(result: Result<T, ForwardError>) -> Option<model::Code> {
    match result {
        Err(ForwardError::Failed(Error::Refused { code, .. })) => Some(code),
        _ => None,
    }
}

#[tokio::test(start_paused = true)]
async fn queued_changes_are_refused_after_the_deletion_of_their_token() {
    let (group, leader, _) = form_pair().await;
    let token = AdminToken {
        digest: String::new(),
        role: Role::Admin,
        upstream: None,
        team: None,
        label: "thief".into(),
        expires_at_ms: None,
    };
    leader
        .cluster_change(
            ClusterChange::PutAdminToken {
                id: "t".into(),
                token,
            },
            "test",
            None,
            LONG,
        )
        .await
        .unwrap();

    let action = Some(Action {
        token_id: "t".into(),
        ..Action::of_cluster("", String::new())
    });
    let propose = |request| {
        leader
            .proposer()
            .request(request, Conditions::default(), LONG)
    };
    let change = || {
        propose(Request {
            action: action.clone(),
            ..cluster_request(ClusterChange::Unfreeze)
        })
    };
    let edit = Edit {
        action: action.clone(),
        ..Edit::default()
    };
    let deletion = propose(cluster_request(ClusterChange::DeleteAdminToken {
        id: "t".into(),
    }));

    // All four are queued together, and the deletion overtakes the first change.
    let (before, _, behind, edited) = tokio::join!(
        biased;
        change(),
        deletion,
        change(),
        leader.proposer().change(edit, Conditions::default(), LONG)
    );
    for result in [before, behind, edited, change().await] {
        assert_eq!(refusal_code(result), Some(model::Code::Unauthenticated));
    }
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn changes_are_refused_behind_the_removal_of_the_node_that_forwards_them() {
    let (group, leader, second) = form_pair().await;
    let forward = |change| {
        leader.proposer().request(
            cluster_request(change),
            Conditions::forwarded_by(second),
            LONG,
        )
    };
    let remove = || forward(ClusterChange::Remove { node_id: second });
    let (removed, behind) = tokio::join!(biased; remove(), forward(ClusterChange::Unfreeze));
    removed.unwrap();
    for result in [behind, forward(ClusterChange::Unfreeze).await] {
        assert_eq!(refusal_code(result), Some(model::Code::Unavailable));
    }
    remove().await.expect("a node may repeat its removal");
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn the_last_member_is_not_evicted_behind_the_eviction_of_the_other_one() {
    let (group, leader, second) = form_pair().await;
    let first = leader.identity().node_id;
    let evict = |node_id| {
        let request = cluster_request(ClusterChange::Evict { node_id });
        leader
            .proposer()
            .request(request, Conditions::default(), LONG)
    };
    let (evicted, behind) = tokio::join!(biased; evict(second), evict(first));
    evicted.unwrap();
    for result in [behind, evict(first).await] {
        assert_eq!(refusal_code(result), Some(model::Code::Conflict));
    }
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn waiting_removals_of_a_member_do_not_delay_its_own_removal() {
    let (group, leader, honest) = form_pair().await;
    let stolen = group.join(&leader).await.expect("a third node joins");
    let promoted = async {
        while leader.status().voters.len() < 3 {
            // Some nodes crash during their first start.
            for id in [honest, stolen] {
                group.restart(id, true).await;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(LONG, promoted).await.expect("all nodes vote");

    // While the stolen node is silent, each removal of the honest node waits for its heartbeat.
    group
        .net
        .cut(&[leader.identity().node_id, honest], &[stolen]);
    group
        .net
        .cut(&[stolen], &[leader.identity().node_id, honest]);

    let request = || cluster_request(ClusterChange::Remove { node_id: honest });
    let attacks = (0..30).map(|_| leader.commit_cluster_change(Some(stolen), request(), LONG));
    let removal = leader.remove(stolen, "test", None, None, Duration::from_secs(10));
    let (attacks, removed) = tokio::join!(biased; futures::future::join_all(attacks), removal);
    removed.unwrap();
    assert!(attacks.iter().all(Result::is_err), "{attacks:?}");
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_removal_is_checked_against_an_earlier_one_whose_caller_gave_up() {
    let (group, leader, second) = form_pair().await;
    let remove = |node_id, timeout| {
        let request = cluster_request(ClusterChange::Remove { node_id });
        leader
            .proposer()
            .request(request, Conditions::default(), timeout)
    };
    let first = leader.identity().node_id;
    group.members.borrow()[&first].disk.set_sync_ms(20_000);
    assert!(matches!(
        remove(second, Duration::from_secs(1)).await,
        Err(ForwardError::Lost)
    ));

    let last = remove(first, 2 * LONG).await;
    assert!(
        matches!(last, Err(ForwardError::NotReady | ForwardError::Failed(_))),
        "{last:?}"
    );
    group.net.close();
}

/// Makes a change with an audit record of this role.
async fn act(leader: &Consensus, role: Role, change: ClusterChange) {
    let action = Some(Action {
        role: Some(role),
        ..Action::of_cluster("", String::new())
    });
    let request = Request {
        action,
        ..cluster_request(change)
    };
    leader
        .proposer()
        .request(request, Conditions::default(), LONG)
        .await
        .unwrap();
}

/// Adds more records of a registrar than the audit log can hold.
async fn flood_audit_log(leader: &Consensus) {
    for _ in 0..=crate::EVENTS_MAX / 200 {
        let records = (0..200).map(|_| act(leader, Role::Registrar, ClusterChange::Record));
        futures::future::join_all(records).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_a_registrar_displaces_no_audit_record_of_an_admin() {
    seed(0);
    let group = Group::new(Settings::default());
    group.form().await;
    let leader = group.running().remove(0).1.consensus;

    act(&leader, Role::Admin, ClusterChange::Record).await;
    flood_audit_log(&leader).await;
    assert!(
        leader
            .past()
            .history
            .events()
            .any(|event| event.action.role == Some(Role::Admin))
    );
    group.net.close();
}
