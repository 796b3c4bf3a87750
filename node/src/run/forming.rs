//! Forms a cluster, or joins one.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use base::{clock::Timestamp, file::write_atomically};
use model::{
    Code,
    api::{JoinResult, NewCluster},
    cluster::{ClusterChange, REJOIN_ADVICE},
};
use resolver::Resolver;
use tokio::net::TcpListener;

use super::{Runner, member::MemberParts};
use crate::{
    cluster::join::{self, Invitation},
    identity::{self, Error, NodeIdentity, NodeInfo},
    node::Formation,
    settings::{Bootstrap, address_towards},
    tokens,
};

/// How long the first join token of a cluster is valid, in milliseconds.
const FIRST_TOKEN_TTL_MS: u64 = 3_600_000;
/// File with the first change of a new cluster, until that change is committed.
pub(super) const FORMING_FILE: &str = "forming.json";
/// How many nodes can join with the first join token.
const FIRST_TOKEN_USES: u32 = 16;
/// Time limit for storing the first join token.
const FIRST_TOKEN_TIMEOUT: Duration = Duration::from_secs(300);
/// Within this time, the leader contacts a node that has joined.
const JOINING_MAX: Duration = Duration::from_secs(15);

/// Atomically writes a file that only its owner can read.
pub(super) fn write_secret(file: &Path, text: &str) -> Result<(), Error> {
    write_atomically(file, text.as_bytes()).map_err(|source| Error::File {
        file: file.to_owned(),
        source,
    })
}

#[async_trait::async_trait]
impl Formation for Runner {
    async fn form(self: Arc<Self>, advertise: Option<String>) -> Result<NewCluster, Error> {
        let runner = self.clone();
        let forming = tokio::spawn(async move {
            let mut formed = runner.formed.lock().await;
            if formed.is_none() {
                *formed = Some(runner.form_alone(advertise).await?);
            }
            Ok::<_, Error>(())
        });
        let unfinished = |reason: String| Error::refused(Code::Unavailable, reason);
        forming
            .await
            .map_err(|error| unfinished(error.to_string()))??;

        let formed = self.formed.lock().await.take();
        formed
            .ok_or_else(|| unfinished("another call has formed a cluster of this node".to_owned()))
    }

    async fn join(
        &self,
        address: &str,
        token: &str,
        advertise: Option<String>,
    ) -> Result<JoinResult, Error> {
        if let Some(member) = self.node.member.get() {
            member.consensus.ask_members().await;
            if member.consensus.was_removed_itself() {
                let reason = format!("this node was removed from its cluster. {REJOIN_ADVICE}");
                return Err(Error::refused(Code::Conflict, reason));
            }
            if Box::pin(self.start_move(&member, address, token, advertise)).await? {
                return Ok(JoinResult {
                    restarts: true,
                    ..join_result(&member.identity, false)
                });
            }

            let same = tokens::Join::parse(token).is_ok_and(|token| {
                member
                    .identity
                    .ca_sha256()
                    .is_ok_and(|ca| ca == token.ca_sha256)
            });
            if same
                && member.consensus.status().leader.is_none()
                && member.since.elapsed() > JOINING_MAX
            {
                let id = member.identity.node_id;
                let reason = format!(
                    "this node is a member already, as node {id}, but no leader accepts it. If \
                     the members that it knew were replaced while it was off: run `gwctl cluster \
                     remove {id}` on another node, stop this one, empty its data directory {}, \
                     start it again and join",
                    self.node.settings.data.display()
                );
                return Err(Error::refused(Code::Conflict, reason));
            }

            if same {
                // Most likely a retry of a join that worked.
                return Ok(join_result(&member.identity, true));
            }

            let reason = "this node is in another cluster. To move it: run `gwctl cluster leave` \
                          if that cluster has other members, stop gwnode, empty its data \
                          directory and start it again";
            return Err(Error::refused(Code::Conflict, reason));
        }
        self.accept(address, &Invitation::Token(token), advertise)
            .await
    }
}

fn join_result(identity: &NodeIdentity, was_member: bool) -> JoinResult {
    JoinResult {
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.node_id,
        was_member,
        restarts: false,
    }
}

fn unavailable(error: anyhow::Error) -> Error {
    Error::refused(Code::Unavailable, format!("{error:#}"))
}

impl Runner {
    pub(super) fn forming_file(&self) -> PathBuf {
        self.node.settings.data.join(FORMING_FILE)
    }

    pub(super) async fn admin_listener(&self) -> anyhow::Result<TcpListener> {
        let bound = TcpListener::bind(self.node.settings.admin).await;
        bound.with_context(|| format!("serve the admin API on {}", self.node.settings.admin))
    }

    fn info(&self, advertise: Option<String>) -> Result<NodeInfo, Error> {
        let advertise = advertise.or_else(|| self.node.settings.advertise.clone()).ok_or_else(|| {
            let reason = "the address at which other nodes reach this one is missing: --advertise \
                          HOST:PORT";
            Error::refused(Code::Invalid, reason)
        })?;
        Ok(self.node.info(advertise))
    }

    async fn form_alone(&self, advertise: Option<String>) -> Result<NewCluster, Error> {
        if self.node.member.get().is_some() {
            let reason = format!(
                "this node is in a cluster already. If you have no admin token for it: gwctl \
                 --socket {} token create",
                self.node.socket_path().display()
            );
            return Err(Error::refused(Code::Conflict, reason));
        }

        let info = self.info(advertise)?;
        if self.member_parts.lock().await.is_none() {
            return Err(Error::refused(
                Code::Conflict,
                "this node is forming or joining a cluster already",
            ));
        }

        // Bind before writing anything, because the port may be in use.
        let admin = self.admin_listener().await.map_err(unavailable)?;
        let founded = identity::found(&self.node.data, &info)?;
        // Kept until the change is committed: a crash before that must not lose the CA's key or the
        // pepper.
        identity::write_file(&self.node.data, FORMING_FILE, &founded.change)?;
        if let (Bootstrap::Init, Some(file)) = (
            &self.node.settings.bootstrap,
            &self.node.settings.admin_token_file,
        ) {
            write_secret(file, &founded.admin_token)?;
        }
        founded.identity.store()?;

        let advertise = Some(info.advertise.clone());
        let becoming = self.become_member(
            founded.identity.clone(),
            Some(founded.change),
            admin,
            advertise,
        );
        becoming.await.map_err(unavailable)?;
        identity::remove_file(&self.forming_file())?;

        let join_token = self.first_join_token(&founded.identity).await?;
        Ok(NewCluster {
            cluster_id: founded.identity.cluster_id.clone(),
            node_id: founded.identity.node_id,
            ca_certificate: founded.identity.ca_pem(),
            admin: info.admin,
            admin_token: founded.admin_token,
            join_token,
            join_address: info.advertise,
        })
    }

    pub(super) async fn first_join_token(&self, identity: &NodeIdentity) -> Result<String, Error> {
        let token = tokens::Join::generate(identity.ca_sha256()?);
        let expires_at_ms = Timestamp::now().as_millis() + FIRST_TOKEN_TTL_MS;
        let change = ClusterChange::PutJoinToken {
            id: token.id.clone(),
            token: token.stored(expires_at_ms, FIRST_TOKEN_USES),
        };
        let until = Instant::now() + FIRST_TOKEN_TIMEOUT;
        loop {
            let Some(member) = self.node.member.get() else {
                return Ok(String::new());
            };
            let timeout = Duration::from_secs(10);
            match member
                .consensus
                .cluster_change(change.clone(), "init", None, timeout)
                .await
            {
                Ok(_) => return Ok(token.text()),
                // Keep retrying: the disk may be slow, and the caller waits for the only admin
                // token.
                Err(_) if Instant::now() < until => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns this node's peer address, using the local IP address that routes to `member`. The
    /// leader verifies it before admitting the node.
    async fn own_address_towards(&self, member: &str) -> Option<String> {
        let peer = self.node.settings.peer;
        let mut addresses = Resolver::system().resolve(member).await.ok()?;
        // Gossip needs addresses of the family of its socket.
        addresses.sort_by_key(|address| address.is_ipv4() != peer.is_ipv4());
        let mut usable = addresses
            .into_iter()
            .filter(|address| address.is_ipv4() || peer.is_ipv6());
        let own = usable.find_map(address_towards)?;
        Some(SocketAddr::new(own, peer.port()).to_string())
    }

    /// Accepts an invitation of the member at `address`.
    pub(super) async fn accept(
        &self,
        address: &str,
        invitation: &Invitation<'_>,
        advertise: Option<String>,
    ) -> Result<JoinResult, Error> {
        let advertise = match advertise {
            None if self.node.settings.advertise.is_none() => {
                self.own_address_towards(address).await
            }
            given => given,
        };
        let info = self.info(advertise)?;
        let admin = self.admin_listener().await.map_err(unavailable)?;
        let identity = {
            let member_parts = self.member_parts.lock().await;
            let Some(MemberParts { port, .. }) = &*member_parts else {
                let reason = "this node is forming or joining a cluster already";
                return Err(Error::refused(Code::Conflict, reason));
            };
            join::join(&self.node.data, address, invitation, &info, &port.tcp).await?
        };
        let joined = join_result(&identity, false);

        // A half-started node could neither serve as a member nor join again.
        let becoming = Box::pin(self.become_member(identity, None, admin, Some(info.advertise)));
        panics::abort_on_panic(becoming)
            .await
            .map_err(unavailable)?;
        Ok(joined)
    }
}
