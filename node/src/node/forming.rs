//! Forms or joins a cluster, as requested by gwctl or the settings.

use std::{
    fs::OpenOptions,
    io::Write,
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use model::{
    Code,
    api::{JoinResult, NewCluster},
    cluster::ClusterChange,
};
use tokio::net::TcpListener;

use super::{MemberParts, Node};
use crate::{
    admin,
    cluster::{
        address,
        gossip::Facts,
        join::{self, Invitation},
        member::{Member, MemberContext},
        questions,
    },
    identity::{self, NodeIdentity, Place},
    settings::{Bootstrap, Settings, address_towards},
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

/// Writes a file that only its owner can read, completely or not at all.
fn write_secret(file: &Path, text: &str) -> Result<(), identity::Error> {
    let temporary = file.with_extension("new");
    // A file that an earlier attempt left behind would keep its mode. Usually there is none.
    let _ = std::fs::remove_file(&temporary);
    let write = || {
        let mut to = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        to.write_all(text.as_bytes())?;
        to.sync_all()?;
        std::fs::rename(&temporary, file)
    };
    write().map_err(|source| identity::Error::File { file: file.to_owned(), source })
}

impl Node {
    pub(super) async fn admin_listener(&self) -> anyhow::Result<TcpListener> {
        let bound = TcpListener::bind(self.settings.admin).await;
        bound.with_context(|| format!("serve the admin API on {}", self.settings.admin))
    }

    fn place(&self, advertise: Option<String>) -> Result<Place, identity::Error> {
        let advertise = advertise.or_else(|| self.settings.advertise.clone()).ok_or_else(|| {
            let reason = "the address at which other nodes reach this one is missing: --advertise HOST:PORT"
                .to_owned();
            identity::Error::Refused { code: Code::Invalid, reason }
        })?;
        Ok(Place {
            name: self.settings.name.clone(),
            advertise,
            admin: self.settings.admin_advertise.clone(),
        })
    }

    pub(super) async fn become_member(
        self: &Arc<Self>,
        identity: NodeIdentity,
        form: Option<ClusterChange>,
        admin: TcpListener,
        advertise: Option<String>,
    ) -> anyhow::Result<()> {
        let tls = identity.admin_tls()?;
        let member_parts = self.member_parts.lock().await.take();
        let MemberParts { storage, port, counters, findings, logouts } =
            member_parts.context("this node is in a cluster already")?;
        let listed = {
            let cluster = storage.cluster();
            let cluster = cluster.borrow();
            cluster.nodes.get(&identity.node_id).map(|node| node.address.clone())
        };
        let settings = self.settings.advertise.as_ref();
        let advertise = address::choose(&self.settings.data, advertise, settings, listed).unwrap_or_default();
        self.advertised.get_or_init(|| advertise.clone());
        let place = Place {
            name: self.settings.name.clone(),
            advertise,
            admin: self.settings.admin_advertise.clone(),
        };
        let facts = self.facts(None);
        let facts = Facts { certificate_expires_at_ms: identity.certificate_expires_at_ms(), ..facts };
        let context = MemberContext {
            counters,
            findings,
            logouts,
            settings: &self.settings,
            installed: self.installed.clone(),
            lease: &self.lease,
            registry: &self.registry,
            logins: &self.logins,
            answering: questions::answering(self),
            facts,
            place,
            descriptors: self.descriptors,
        };
        let started = Member::start(storage, identity, port, form, context).await;
        let member = started.inspect_err(|error| {
            // The parts of the member are used up. The next start continues with the data on the
            // disk.
            self.failed.send_replace(Some(format!("become a member: {error:#}")));
        })?;
        tracing::info!(id = %member.identity.node_id, cluster = %member.identity.cluster_id, "in the cluster");
        let (failure, failed) = (member.failure(), self.failed.clone());
        let stop = self.stop.clone();
        self.spawn(async move {
            tokio::select! {
                why = failure => drop(failed.send_replace(Some(why))),
                () = stop.cancelled() => {}
            }
        });
        if let Some(secret) = self.settings.join_secret.clone() {
            self.spawn(join::keep_invitation(member.consensus.clone(), secret, self.stop.clone()));
        }
        let tls = match self.settings.admin_certificate.clone() {
            Some(name) => admin::with_public_certificate(&tls, name, member.consensus.config()),
            None => tls,
        };
        if let Some(size) = self.settings.cluster_size {
            let (consensus, after) = (member.consensus.clone(), self.settings.remove_after);
            self.spawn(join::remove_surplus(consensus, size, after, self.stop.clone()));
        }
        *self.member.write().await = Some(member);
        self.spawn(admin::serve_tls(self.clone(), admin, tls, self.stop.clone()));
        Ok(())
    }

    /// Forms a cluster of this node. This continues if the caller gives up, for example because the
    /// disk is slow. The next call returns the result, with the only copy of the admin token.
    pub(crate) async fn form(
        self: &Arc<Self>,
        advertise: Option<String>,
    ) -> Result<NewCluster, identity::Error> {
        let node = self.clone();
        let forming = tokio::spawn(async move {
            let mut formed = node.formed.lock().await;
            if formed.is_none() {
                *formed = Some(node.form_alone(advertise).await?);
            }
            Ok::<_, identity::Error>(())
        });
        let unfinished = |reason: String| identity::Error::Refused { code: Code::Unavailable, reason };
        forming.await.map_err(|error| unfinished(error.to_string()))??;
        let formed = self.formed.lock().await.take();
        formed.ok_or_else(|| unfinished("another call has formed a cluster of this node".to_owned()))
    }

    async fn form_alone(self: &Arc<Self>, advertise: Option<String>) -> Result<NewCluster, identity::Error> {
        let refused = |code, reason: String| identity::Error::Refused { code, reason };
        if self.member.read().await.is_some() {
            let reason = format!(
                "this node is in a cluster already. If you have no admin token for it: gwctl --socket {} token create",
                self.socket_path().display()
            );
            return Err(refused(Code::Conflict, reason));
        }
        let place = self.place(advertise)?;
        let failed = |error: anyhow::Error| refused(Code::Unavailable, format!("{error:#}"));
        if self.member_parts.lock().await.is_none() {
            return Err(refused(Code::Conflict, "this node is forming or joining a cluster already".into()));
        }
        // Before anything is written, because the port may be in use.
        let admin = self.admin_listener().await.map_err(failed)?;
        let founded = identity::found(&self.settings.data, &place)?;
        // Kept until the change is committed: a crash before that must not lose the CA's key or the
        // pepper.
        identity::write_file(&self.forming_file(), &founded.change)?;
        if let (Bootstrap::Init, Some(file)) = (&self.settings.bootstrap, &self.settings.admin_token_file) {
            write_secret(file, &founded.admin_token)?;
        }
        founded.identity.store()?;
        let advertise = Some(place.advertise.clone());
        let becoming = self.become_member(founded.identity.clone(), Some(founded.change), admin, advertise);
        becoming.await.map_err(failed)?;
        identity::remove_file(&self.forming_file())?;
        let join_token = self.first_join_token(&founded.identity).await?;
        Ok(NewCluster {
            cluster_id: founded.identity.cluster_id.clone(),
            node_id: founded.identity.node_id,
            ca_certificate: founded.identity.ca_pem(),
            admin: place.admin,
            admin_token: founded.admin_token,
            join_token,
            join_address: place.advertise,
        })
    }

    async fn first_join_token(&self, identity: &NodeIdentity) -> Result<String, identity::Error> {
        let token = tokens::Join::generate(identity.ca_sha256()?);
        let expires_at_ms = identity::now_ms() + FIRST_TOKEN_TTL_MS;
        let change = ClusterChange::PutJoinToken {
            id: token.id.clone(),
            token: token.stored(expires_at_ms, FIRST_TOKEN_USES),
        };
        let until = Instant::now() + FIRST_TOKEN_TIMEOUT;
        loop {
            let member = self.member.read().await;
            let Some(member) = &*member else { return Ok(String::new()) };
            let timeout = Duration::from_secs(10);
            match member.consensus.cluster_change(change.clone(), "init", None, timeout).await {
                Ok(_) => return Ok(token.text()),
                // The disk may be slow, and the caller waits for the only copy of the admin token.
                Err(_) if Instant::now() < until => {}
                Err(error) => {
                    return Err(identity::Error::Refused { code: error.code(), reason: error.to_string() });
                }
            }
        }
    }

    /// Joins the cluster of the member at `address`.
    pub(crate) async fn join(
        self: &Arc<Self>,
        address: &str,
        token: &str,
        advertise: Option<String>,
    ) -> Result<JoinResult, identity::Error> {
        if let Some(member) = &*self.member.read().await {
            member.consensus.ask_members().await;
            if member.consensus.was_removed_itself() {
                let reason = format!(
                    "this node was removed from its cluster. Stop it, empty its data folder {}, start it again and join",
                    self.settings.data.display()
                );
                return Err(identity::Error::Refused { code: Code::Conflict, reason });
            }
            let same = tokens::Join::parse(token)
                .is_ok_and(|token| member.identity.ca_sha256().is_ok_and(|ca| ca == token.ca_sha256));
            if same && member.consensus.status().leader.is_none() && member.since.elapsed() > JOINING_MAX {
                let id = member.identity.node_id;
                let reason = format!(
                    "this node is a member already, as node {id}, but no leader accepts it. If the members that it knew were \
                     replaced while it was off: run `gwctl cluster remove {id}` on another node, stop this one, empty its \
                     data folder {}, start it again and join",
                    self.settings.data.display()
                );
                return Err(identity::Error::Refused { code: Code::Conflict, reason });
            }
            if same {
                // Most likely a retry of a join that worked. But a restored cluster has the same CA.
                let identity = &member.identity;
                return Ok(JoinResult {
                    cluster_id: identity.cluster_id.clone(),
                    node_id: identity.node_id,
                    was_member: true,
                });
            }
            let reason = "this node is in another cluster. To move it: run `gwctl cluster leave` if that cluster has \
                          other members, stop gwnode, empty its data folder and start it again";
            return Err(identity::Error::Refused { code: Code::Conflict, reason: reason.into() });
        }
        self.accept(address, &Invitation::Token(token), advertise).await
    }

    /// Returns the peer port at the address from which this machine reaches a member. The leader
    /// checks it before the node is admitted.
    async fn own_address_towards(&self, member: &str) -> Option<String> {
        let peer = self.settings.peer;
        let mut addresses = tokio::net::lookup_host(member).await.ok()?;
        let own = address_towards(addresses.find(|address| address.is_ipv4() || peer.is_ipv6())?)?;
        Some(SocketAddr::new(own, peer.port()).to_string())
    }

    /// Accepts an invitation of the member at `address`.
    async fn accept(
        self: &Arc<Self>,
        address: &str,
        invitation: &Invitation<'_>,
        advertise: Option<String>,
    ) -> Result<JoinResult, identity::Error> {
        let advertise = match advertise {
            None if self.settings.advertise.is_none() => self.own_address_towards(address).await,
            given => given,
        };
        let place = self.place(advertise)?;
        let failed = |error: anyhow::Error| identity::Error::Refused {
            code: Code::Unavailable,
            reason: format!("{error:#}"),
        };
        let admin = self.admin_listener().await.map_err(failed)?;
        let identity = {
            let member_parts = self.member_parts.lock().await;
            let Some(MemberParts { port, .. }) = &*member_parts else {
                let reason = "this node is forming or joining a cluster already".into();
                return Err(identity::Error::Refused { code: Code::Conflict, reason });
            };
            join::join(&self.settings.data, address, invitation, &place, &port.tcp).await?
        };
        let joined = JoinResult {
            cluster_id: identity.cluster_id.clone(),
            node_id: identity.node_id,
            was_member: false,
        };
        // A node with half of its parts running could neither serve as a member nor join again.
        let becoming = Box::pin(self.become_member(identity, None, admin, Some(place.advertise)));
        panics::abort_on_panic(becoming).await.map_err(failed)?;
        Ok(joined)
    }

    /// Refuses to form a second cluster on a node that formed one before and lost its data folder.
    ///
    /// # Errors
    /// Fails if a token file of the first cluster exists.
    pub(super) fn must_be_first_init(settings: &Settings) -> anyhow::Result<()> {
        let is_unfinished = settings.data.join(FORMING_FILE).exists();
        if settings.bootstrap != Bootstrap::Init || is_unfinished {
            return Ok(());
        }
        let files = [&settings.join_token_file, &settings.admin_token_file].into_iter().flatten();
        let Some(file) = files.into_iter().find(|file| file.exists()) else { return Ok(()) };
        anyhow::bail!(
            "{} exists, so this node has formed a cluster before, but its data folder {} is empty. A second cluster \
             would compete with the first.\n  To bring the node back, run these commands on another node and start \
             this one with --bootstrap join:\n    gwctl cluster status\n    gwctl cluster remove ID-OF-THIS-NODE\n    \
             gwctl cluster token create\n  To form a new cluster, delete the file.",
            file.display(),
            settings.data.display(),
        )
    }

    /// With an empty data folder: forms or joins a cluster if the settings say so.
    pub(super) fn bootstrap(self: &Arc<Self>) {
        let node = self.clone();
        match self.settings.bootstrap.clone() {
            Bootstrap::None => tracing::info!(
                socket = %self.socket_path().display(),
                "in no cluster: gwctl cluster init, or gwctl cluster join"
            ),
            Bootstrap::Init => self.spawn(async move {
                if let Err(error) = node.bootstrap_init().await {
                    node.failed.send_replace(Some(format!("bootstrap init: {error:#}")));
                }
            }),
            Bootstrap::Join(address) => self.spawn(async move {
                tokio::select! {
                    () = node.bootstrap_join(&address) => {}
                    () = node.stop.cancelled() => {}
                }
            }),
            Bootstrap::Auto(nodes) => self.spawn(async move {
                tokio::select! {
                    () = node.bootstrap_auto(&nodes) => {}
                    () = node.stop.cancelled() => {}
                }
            }),
        }
    }

    async fn bootstrap_init(self: &Arc<Self>) -> Result<(), identity::Error> {
        let formed = self.form(None).await?;
        tracing::info!(cluster = %formed.cluster_id, "formed a cluster");
        self.share_join_token(&formed.join_token)
    }

    /// On a restarted founder: writes the file with the join token if it is missing, because the
    /// node may have crashed before that.
    pub(super) async fn resume_init(&self, identity: &NodeIdentity) {
        let missing = self.settings.join_token_file.as_ref().is_some_and(|file| !file.exists());
        if !missing || !matches!(self.settings.bootstrap, Bootstrap::Init) {
            return;
        }
        while let Err(error) =
            self.first_join_token(identity).await.and_then(|token| self.share_join_token(&token))
        {
            tracing::info!(%error, "the join token is not created yet");
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    }

    fn share_join_token(&self, token: &str) -> Result<(), identity::Error> {
        self.settings.join_token_file.as_ref().map_or(Ok(()), |file| write_secret(file, token))
    }

    async fn bootstrap_join(self: &Arc<Self>, address: &str) {
        let mut wait = Duration::from_millis(200);
        loop {
            let token =
                self.settings.join_token_file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
            let joined = match (&self.settings.join_secret, &token) {
                (Some(secret), _) => self.accept(address, &Invitation::Secret(secret), None).await.map(drop),
                (None, Some(token)) => self.join(address, token.trim(), None).await.map(drop),
                (None, None) => {
                    let reason = "the file with the join token does not exist yet".to_owned();
                    Err(identity::Error::Refused { code: Code::NotFound, reason })
                }
            };
            let tried = joined.map_err(|error| error.to_string());
            match tried {
                Ok(()) => return,
                Err(error) => tracing::info!(%error, %address, "not joined yet"),
            }
            tokio::time::sleep(wait).await;
            wait = (wait * 2).min(Duration::from_secs(5));
        }
    }

    /// Joins the cluster of one of these nodes. If there is none, the first node forms it.
    async fn bootstrap_auto(self: &Arc<Self>, nodes: &[String]) {
        let Some(secret) = &self.settings.join_secret else { return };
        let is_own = |node: &&String| Some(*node) == self.settings.advertise.as_ref();
        let is_first = nodes.first().as_ref().is_some_and(is_own);
        while self.member.read().await.is_none() {
            let (mut without_cluster, mut has_found_member) = (0, false);
            for address in nodes.iter().filter(|node| !is_own(node)) {
                match self.accept(address, &Invitation::Secret(secret), None).await {
                    Ok(_) => return,
                    Err(error) => {
                        tracing::info!(%error, address, "not joined yet");
                        let is_without_cluster = error.code() == Code::NotFound;
                        without_cluster += usize::from(is_without_cluster);
                        has_found_member |=
                            !is_without_cluster && matches!(error, identity::Error::Refused { .. });
                    }
                }
            }
            // Together with this node, a majority is in no cluster. So a node that has lost its data never
            // forms a second cluster, even if it can't reach the others. A member without a leader
            // can't admit nodes, but has the config from which an admin can restore the cluster.
            if is_first && !has_found_member && without_cluster >= nodes.len() / 2 {
                match self.bootstrap_init().await {
                    Ok(()) => return,
                    Err(error) => tracing::warn!(%error, "no cluster was formed yet"),
                }
            }
            self.wait_to_join(Duration::from_secs(1)).await;
        }
    }

    /// Waits, and tells the nodes that ask for a cluster that this one is in none.
    async fn wait_to_join(&self, time: Duration) {
        let parts = self.member_parts.lock().await;
        let waiting = tokio::time::sleep(time);
        match parts.as_ref().map(|parts| join::answer_strangers(&parts.port.tcp)) {
            Some(Ok(answering)) => tokio::select! {
                () = waiting => {}
                () = answering => {}
            },
            _ => waiting.await,
        }
    }
}
