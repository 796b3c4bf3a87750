//! Calls between members besides Raft: confirming gossip sessions, and queries.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use cluster_proto::{
    REPLY_BYTES_MAX,
    peer::{
        AskReply, AskRequest, ConfirmStartReply, ConfirmStartRequest,
        peer_client::PeerClient,
        peer_server::{Peer, PeerServer},
    },
};
use model::{Code, NodeId};
use raft::Consensus;
use tonic::{Request, Response, Status};

use crate::{
    auth_failures::AuthFailures,
    cluster::{
        gossip::{Boot, LocalBoot, Session},
        join::{JoinService, status},
        queries::Responders,
    },
    identity::{Error, NodeIdentity},
    tokens::{self, JoinSecret},
};

/// The maximum size of a request, in bytes. A larger query is uploaded.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The services of the peer port besides Raft: joining, and calls between members.
pub(crate) fn routes(
    consensus: &Consensus,
    identity: &NodeIdentity,
    boot: LocalBoot,
    responders: Responders,
    auth_failures: Arc<AuthFailures>,
    secret: Option<JoinSecret>,
) -> tonic::service::Routes {
    let joins = JoinService::new(
        consensus.clone(),
        identity.clone(),
        consensus.cluster(),
        auth_failures,
        secret,
    );
    let peers = PeerServer::new(PeerService {
        consensus: consensus.clone(),
        boot,
        responders,
    });
    tonic::service::Routes::new(joins.server())
        .add_service(peers.max_decoding_message_size(REQUEST_BYTES_MAX))
}

/// The peer service of a member. The peer port lets only full members call it.
struct PeerService {
    consensus: Consensus,
    boot: LocalBoot,
    responders: Responders,
}

impl PeerService {
    async fn respond(&self, query: Bytes) -> Result<Bytes, Status> {
        let unknown =
            |error| Status::unimplemented(format!("this node does not know the query: {error}"));
        let pending = self.responders.respond(&query).map_err(unknown)?;
        pending
            .await
            .map(Bytes::from)
            .map_err(|reason| status(Code::Unavailable, reason.to_string()))
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<AskReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let caller = self.consensus.caller(&extensions, request.header)?;
        let respond = |query| self.respond(query);
        let answer = self
            .consensus
            .answer(caller, &request.key, request.question, respond)
            .await?;
        Ok(Response::new(AskReply { answer }))
    }

    async fn confirm_start(
        &self,
        request: Request<ConfirmStartRequest>,
    ) -> Result<Response<ConfirmStartReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let is_own_id = request
            .header
            .as_ref()
            .is_some_and(|header| header.from == header.to);
        let caller = self.consensus.caller(&extensions, request.header)?;
        if is_own_id && request.caller_nonce != self.boot.boot().nonce {
            tracing::error!(
                "another process was started with the identity of this node, probably from a copy \
                 of its data directory. It should stop by itself"
            );
        }

        let Session {
            boot: Boot { started_ms, nonce },
            secret,
        } = self.boot.session(caller);
        Ok(Response::new(ConfirmStartReply {
            started_ms,
            nonce,
            secret: secret.into(),
        }))
    }
}

/// Sends an encoded query to another member. `timeout` is the time that the member may take to
/// find the answer. The round trip and the transfer time of large data are added.
pub(crate) async fn send(
    consensus: &Consensus,
    node: NodeId,
    query: Vec<u8>,
    timeout: Duration,
) -> Result<Vec<u8>, Error> {
    // Identifies this call if its query or answer is large, and is transferred separately.
    let key = Bytes::copy_from_slice(&tokens::random::<8>());
    let mut client =
        PeerClient::new(consensus.channel(node)?).max_decoding_message_size(REPLY_BYTES_MAX);
    let request = AskRequest {
        header: Some(consensus.header(node)),
        question: Bytes::new(),
        key: key.clone(),
    };
    let call = move |query: Bytes| async move {
        let request = AskRequest {
            question: query,
            ..request
        };
        let reply = client.ask(request).await;
        reply.map(|reply| reply.into_inner().answer)
    };

    let answer = consensus.ask(node, &key, query.into(), timeout, call).await;
    let Some(answer) = answer else {
        let name = consensus.cluster().borrow().name_of(node);
        return Err(timed_out(&name, timeout));
    };
    Ok(answer?.into())
}

/// Asks another member for its current boot, and for the secret that decrypts its datagrams.
pub(crate) async fn confirm_start(
    consensus: &Consensus,
    node: NodeId,
    boot: &LocalBoot,
) -> Result<Session, Error> {
    let channel = consensus.channel(node)?;
    let request = ConfirmStartRequest {
        header: Some(consensus.header(node)),
        caller_nonce: boot.boot().nonce,
    };
    let reply = PeerClient::new(channel).confirm_start(request).await?;
    let ConfirmStartReply {
        started_ms,
        nonce,
        secret,
    } = reply.into_inner();
    Ok(Session {
        boot: Boot { started_ms, nonce },
        secret: secret.to_vec(),
    })
}

fn timed_out(node: &str, timeout: Duration) -> Error {
    Error::unreachable(
        &format!("node {node}"),
        format!("no answer within {timeout:?}"),
    )
}
