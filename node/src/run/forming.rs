//! Forms a cluster, or joins one.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use base::{clock::Timestamp, command_line::shell_quote, file::write_atomically};
use futures::future::BoxFuture;
use model::{
    Code,
    api::{JoinResult, NewCluster},
    cluster::{ClusterChange, REJOIN_ADVICE},
};
use resolver::Resolver;
use tokio::net::TcpListener;

use super::{Runner, member::ClusterParts};
use crate::{
    cluster::{
        handle::ClusterHandle,
        join::{self, Invitation},
    },
    identity::{self, Error, NodeIdentity, NodeInfo},
    node::Formation,
    settings::{Bootstrap, address_towards},
    tokens,
};

/// File with the first change of a new cluster, until that change is committed.
pub(super) const FORMING_FILE: &str = "forming.json";
/// How long the first join token of a cluster is valid, in milliseconds.
const FIRST_TOKEN_TTL_MS: u64 = 3_600_000;
/// How many nodes can join with the first join token.
const FIRST_TOKEN_USES: u32 = 16;
/// Time limit for storing the first join token.
const FIRST_TOKEN_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit for each attempt within [`FIRST_TOKEN_TIMEOUT`].
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Within this time, the leader contacts a node that has joined.
const JOINING_MAX: Duration = Duration::from_secs(15);

/// Atomically writes a file that only its owner can read.
pub(super) fn write_secret(file: &Path, text: &str) -> Result<(), Error> {
    write_atomically(file, text.as_bytes()).map_err(|source| Error::File {
        file: file.to_owned(),
        source,
    })
}

impl Formation for Runner {
    fn form(
        self: Arc<Self>,
        advertise: Option<String>,
    ) -> BoxFuture<'static, Result<NewCluster, Error>> {
        Box::pin(async move {
            // The work has its own task, so that it continues if the caller gives up.
            let runner = self.clone();
            let forming = tokio::spawn(async move {
                let mut formed = runner.formed.lock().await;
                if formed.is_none() {
                    *formed = Some(runner.form_alone(advertise).await?);
                }
                Ok::<_, Error>(())
            });
            forming
                .await
                .map_err(|error| Error::refused(Code::Unavailable, error.to_string()))??;

            let formed = self.formed.lock().await.take();
            formed.ok_or_else(|| {
                let reason = "another call has formed a cluster of this node";
                Error::refused(Code::Unavailable, reason)
            })
        })
    }

    fn join<'a>(
        &'a self,
        address: &'a str,
        token: &'a str,
        advertise: Option<String>,
    ) -> BoxFuture<'a, Result<JoinResult, Error>> {
        Box::pin(async move {
            if let Some(cluster) = self.node.cluster.get() {
                return self
                    .join_as_member(&cluster, address, token, advertise)
                    .await;
            }
            self.join_through(address, &Invitation::Token(token), advertise)
                .await
        })
    }
}

/// Returns the result of an ordinary join of a new node.
fn join_result(identity: &NodeIdentity) -> JoinResult {
    JoinResult {
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.node_id,
        was_member: false,
        restarts: false,
    }
}

/// True if the join token names the CA of this node's cluster.
fn is_for_own_cluster(token: &str, identity: &NodeIdentity) -> bool {
    let Ok(token) = tokens::Join::parse(token) else {
        return false;
    };
    identity.ca_sha256().is_ok_and(|ca| ca == token.ca_sha256)
}

fn already_in_progress() -> Error {
    let reason = "this node is forming or joining a cluster already";
    Error::refused(Code::Conflict, reason)
}

fn unavailable(error: anyhow::Error) -> Error {
    Error::refused(Code::Unavailable, format!("{error:#}"))
}

impl Runner {
    pub(super) fn forming_file(&self) -> PathBuf {
        self.node.settings.data.join(FORMING_FILE)
    }

    pub(super) async fn admin_listener(&self) -> anyhow::Result<TcpListener> {
        let address = self.node.settings.admin;
        TcpListener::bind(address)
            .await
            .with_context(|| format!("serve the admin API on {address}"))
    }

    /// Describes this node for the list of members. `advertise` overrides the setting.
    fn info(&self, advertise: Option<String>) -> Result<NodeInfo, Error> {
        let Some(advertise) = advertise.or_else(|| self.node.settings.advertise.clone()) else {
            let reason =
                "the address at which other nodes reach this one is missing: --advertise HOST:PORT";
            return Err(Error::refused(Code::Invalid, reason));
        };
        Ok(self.node.info(advertise))
    }

    /// Forms a cluster with this node as its only member.
    async fn form_alone(&self, advertise: Option<String>) -> Result<NewCluster, Error> {
        if self.node.cluster.get().is_some() {
            let reason = format!(
                "this node is in a cluster already. If you have no admin token for it: gwctl \
                 --socket {} token create",
                shell_quote(self.node.socket_path())
            );
            return Err(Error::refused(Code::Conflict, reason));
        }

        let info = self.info(advertise)?;
        let is_in_progress = self.cluster_parts.lock().await.is_none();
        if is_in_progress {
            return Err(already_in_progress());
        }

        // Bind before writing anything, because the port may be in use.
        let admin = self.admin_listener().await.map_err(unavailable)?;
        let founded = identity::found(&self.node.data, &info)?;
        self.store_founding(&founded)?;

        let advertise = Some(info.advertise.clone());
        let first_change = Some(founded.change);
        self.become_member(founded.identity.clone(), first_change, admin, advertise)
            .await
            .map_err(unavailable)?;
        identity::remove_file(&self.forming_file())?;

        let join_token = self.create_first_join_token(&founded.identity).await?;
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

    /// Stores a new cluster. The identity comes last, because a start resumes once it exists.
    fn store_founding(&self, founded: &identity::Founded) -> Result<(), Error> {
        // Kept until the change is committed: a crash before that must not lose the cluster's
        // secrets, such as the CA's key.
        identity::write_file(&self.node.data, FORMING_FILE, &founded.change)?;

        let settings = &self.node.settings;
        if settings.bootstrap == Bootstrap::Init
            && let Some(file) = &settings.admin_token_file
        {
            write_secret(file, &founded.admin_token)?;
        }
        founded.identity.store()
    }

    /// Commits a join token and returns its text, or an empty string if the node is stopping.
    pub(super) async fn create_first_join_token(
        &self,
        identity: &NodeIdentity,
    ) -> Result<String, Error> {
        let token = tokens::Join::generate(identity.ca_sha256()?);
        let expires_at_ms = Timestamp::now().as_millis() + FIRST_TOKEN_TTL_MS;
        let change = ClusterChange::PutJoinToken {
            id: token.id.clone(),
            token: token.stored(expires_at_ms, FIRST_TOKEN_USES),
        };

        let deadline = Instant::now() + FIRST_TOKEN_TIMEOUT;
        loop {
            let Some(cluster) = self.node.cluster.get() else {
                return Ok(String::new());
            };
            let committed = cluster
                .consensus
                .cluster_change(change.clone(), "init", None, ATTEMPT_TIMEOUT)
                .await;
            match committed {
                Ok(_) => return Ok(token.text()),
                // Keep retrying: the disk may be slow, and the caller waits for the only admin
                // token.
                Err(_) if Instant::now() < deadline => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns this node's peer address, using the local IP address that routes to `member`. The
    /// leader verifies it before admitting the node.
    async fn own_address_towards(&self, member: &str) -> Option<String> {
        let peer = self.node.settings.peer;
        let mut addresses = Resolver::system().resolve(member).await.ok()?;

        // Prefer the address family of the peer socket, which gossip needs. An IPv4 socket can't
        // use IPv6 addresses at all.
        addresses.sort_by_key(|address| address.is_ipv4() != peer.is_ipv4());
        let own_ip = addresses
            .into_iter()
            .filter(|address| address.is_ipv4() || peer.is_ipv6())
            .find_map(address_towards)?;
        Some(SocketAddr::new(own_ip, peer.port()).to_string())
    }

    /// Handles a request to join on a node that is a member already. This succeeds only as a move
    /// to a restored cluster, or as a retry.
    async fn join_as_member(
        &self,
        cluster: &ClusterHandle,
        address: &str,
        token: &str,
        advertise: Option<String>,
    ) -> Result<JoinResult, Error> {
        cluster.consensus.ask_members().await;
        if cluster.consensus.was_removed_itself() {
            let reason = format!("this node was removed from its cluster. {REJOIN_ADVICE}");
            return Err(Error::refused(Code::Conflict, reason));
        }

        let is_moving = Box::pin(self.start_move(cluster, address, token, advertise)).await?;
        if is_moving {
            return Ok(JoinResult {
                restarts: true,
                ..join_result(&cluster.identity)
            });
        }

        if !is_for_own_cluster(token, &cluster.identity) {
            let reason = "this node is in another cluster. To move it: run `gwctl cluster leave` \
                          if that cluster has other members, stop gwnode, empty its data \
                          directory and start it again";
            return Err(Error::refused(Code::Conflict, reason));
        }

        if cluster.consensus.status().leader.is_none() && cluster.since.elapsed() > JOINING_MAX {
            let id = cluster.identity.node_id;
            let reason = format!(
                "this node is a member already, as node {id}, but no leader accepts it. If the \
                 members that it knew were replaced while it was off: run `gwctl cluster remove \
                 {id}` on another node, stop this one, empty its data directory {}, start it \
                 again and join",
                self.node.settings.data.display()
            );
            return Err(Error::refused(Code::Conflict, reason));
        }

        // Most likely a retry of a join that worked.
        Ok(JoinResult {
            was_member: true,
            ..join_result(&cluster.identity)
        })
    }

    /// Asks the member at `address` to admit this node, and then starts as a member.
    pub(super) async fn join_through(
        &self,
        address: &str,
        invitation: &Invitation<'_>,
        mut advertise: Option<String>,
    ) -> Result<JoinResult, Error> {
        if advertise.is_none() && self.node.settings.advertise.is_none() {
            advertise = self.own_address_towards(address).await;
        }
        let info = self.info(advertise)?;

        // Bind before the cluster admits this node, because the port may be in use.
        let admin = self.admin_listener().await.map_err(unavailable)?;
        let identity = {
            // The lock reserves the peer port, to which the leader connects back.
            let cluster_parts = self.cluster_parts.lock().await;
            let Some(ClusterParts { port, .. }) = &*cluster_parts else {
                return Err(already_in_progress());
            };
            join::join(&self.node.data, address, invitation, &info, &port.tcp).await?
        };
        let joined = join_result(&identity);

        // A half-started node could neither serve as a member nor join again.
        let becoming = Box::pin(self.become_member(identity, None, admin, Some(info.advertise)));
        panics::abort_on_panic(becoming)
            .await
            .map_err(unavailable)?;
        Ok(joined)
    }
}
