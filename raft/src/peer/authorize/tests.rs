//! Tests which callers reach the services of the peer port.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, channel::mpsc};
use http_body_util::{BodyExt, Empty, StreamBody};

use super::*;
use crate::peer::directory::{
    Directory, PublicKeys,
    tests::{answer, certificate, directory},
};

const READ_PATH: &str = "/test.Reader/Read";
const VOTE_PATH: &str = "/phalanx.raft.Raft/Vote";
/// The answer to an authorized call of a service that these tests don't have.
const PASSED: Code = Code::Unimplemented;

/// A service that succeeds if it can read the whole body.
#[derive(Clone)]
struct Reader;

impl tonic::server::NamedService for Reader {
    const NAME: &'static str = "test.Reader";
}

impl Service<Request<tonic::body::Body>> for Reader {
    type Response = Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        Box::pin(async move {
            let error = request.into_body().collect().await.err();
            Ok(error.unwrap_or_else(|| Status::ok("")).into_http())
        })
    }
}

/// A peer port on which node 1 is a member, node 2 was removed, and node 3 is leaving.
struct Port {
    services: Authorized,
    directory: Directory,
    probes: Arc<AtomicUsize>,
}

impl Port {
    fn before_first_probe() -> Self {
        let directory = directory(PublicKeys::new());
        let probes = Arc::new(AtomicUsize::new(0));
        let counter = probes.clone();
        let authenticator = Authenticator {
            cluster_id: "c".into(),
            directory: directory.clone(),
            probe: Arc::new(move || {
                counter.fetch_add(1, Ordering::SeqCst);
                std::future::ready(()).boxed()
            }),
            probed_at: Arc::default(),
        };
        let routes = Routes::new(Reader);
        Self {
            services: Authorized::new(authenticator, routes, Arc::default(), Arc::new(|_, _| {})),
            directory,
            probes,
        }
    }

    fn new() -> Self {
        let port = Self::before_first_probe();
        port.directory.update(&[], 0);
        port
    }

    fn call_with<B>(
        &self,
        path: &str,
        certificate: Option<PeerCertificate>,
        body: B,
    ) -> BoxFuture<'static, Status>
    where
        B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
    {
        let connection = PeerConnection {
            address: ([192, 0, 2, 1], 1).into(),
            certificate,
        };
        let request = Request::post(path).extension(connection).body(body);
        let calling = self.services.clone().call(request.unwrap());
        Box::pin(async move {
            let Ok(response) = calling.await;
            Status::from_header_map(response.headers()).unwrap()
        })
    }

    fn call(&self, path: &str, certificate: Option<PeerCertificate>) -> BoxFuture<'static, Status> {
        self.call_with(path, certificate, Empty::<Bytes>::new())
    }
}

#[tokio::test]
async fn anyone_can_join_leaving_nodes_call_only_raft_and_members_call_everything() {
    let port = Port::new();
    let join_path = format!("/{}/Join", join_server::SERVICE_NAME);
    let near_join_path = format!("/{}2/Join", join_server::SERVICE_NAME);
    let denied = Code::PermissionDenied;
    for (caller, raft, other) in [
        (None, Code::Unauthenticated, Code::Unauthenticated),
        (Some(certificate(1, "one")), PASSED, PASSED),
        (Some(certificate(3, "three")), PASSED, denied),
        (Some(certificate(1, "forged")), denied, denied),
        (Some(certificate(2, "two")), denied, denied),
        (Some(certificate(11, "unknown")), denied, denied),
    ] {
        let is_removed = caller == Some(certificate(2, "two"));
        for (path, code) in [
            (join_path.as_str(), PASSED),
            (near_join_path.as_str(), other),
            (VOTE_PATH, raft),
            (PROBE_PATH, raft),
            ("/test.Other/Call", other),
        ] {
            let status = port.call(path, caller.clone()).await;
            assert_eq!(status.code(), code, "{path} by {caller:?}");
            assert_eq!(is_removal_refusal(&status), is_removed && code == denied);
        }
    }
}

#[tokio::test]
async fn after_a_start_only_probes_are_answered_before_the_removals_are_known() {
    let port = Port::before_first_probe();
    let member = Some(certificate(1, "one"));
    let probed = port.call(PROBE_PATH, member.clone()).now_or_never();
    assert_eq!(probed.unwrap().code(), PASSED);

    let mut voting = port.call(VOTE_PATH, member);
    assert!((&mut voting).now_or_never().is_none());
    port.directory.update(&[answer(4, 20, &[])], 0);
    assert!(is_removal_refusal(&voting.await));
}

#[tokio::test]
async fn a_call_fails_if_its_caller_is_removed_before_the_end_of_its_body() {
    let mut leaving = answer(4, 20, &[]);
    leaving.leaving.insert(NodeId(1), "one".to_owned());
    for (report, code) in [
        (answer(4, 20, &[(1, "one")]), Code::Ok),
        (leaving, Code::PermissionDenied),
        (answer(4, 20, &[]), Code::PermissionDenied),
    ] {
        let port = Port::new();
        let (sender, frames) = mpsc::unbounded::<Result<Frame<Bytes>, Infallible>>();
        let body = StreamBody::new(frames);
        let mut calling = port.call_with(READ_PATH, Some(certificate(1, "one")), body);
        assert!((&mut calling).now_or_never().is_none());

        port.directory.update(&[report], 0);
        drop(sender);
        assert_eq!(calling.await.code(), code);
    }
}

#[tokio::test(start_paused = true)]
async fn only_unknown_callers_cause_probes_and_only_a_few_in_a_second() {
    let port = Port::new();
    let probes_after = async |node: u64, key: &str| {
        port.call(VOTE_PATH, Some(certificate(node, key))).await;
        port.probes.load(Ordering::SeqCst)
    };
    assert_eq!(probes_after(1, "forged").await, 0);
    assert_eq!(probes_after(2, "two").await, 0);
    assert_eq!(probes_after(11, "unknown").await, 1);

    tokio::time::advance(Duration::from_millis(200)).await;
    assert_eq!(probes_after(12, "unknown").await, 1);
    tokio::time::advance(Duration::from_millis(100)).await;
    assert_eq!(probes_after(12, "unknown").await, 2);
}
