//! Cluster startup: a member resumes, and a new node follows the `bootstrap` setting.

use std::{
    io::ErrorKind,
    sync::Arc,
    time::{Duration, Instant},
};

use base::{
    backoff::Backoff,
    secret::{Form, read_file},
};
use model::Code;

use super::{
    Runner,
    forming::{FORMING_FILE, write_secret},
    rejoin, restored,
};
use crate::{
    cluster::join::{self, Calls, Invitation},
    identity::{self, NodeIdentity},
    node::Formation,
    settings::{Bootstrap, Settings},
};

/// Refuses to form a second cluster on a node that formed one before and lost its data directory.
///
/// # Errors
/// Fails if a token file of the first cluster exists.
pub(super) fn must_be_first_init(settings: &Settings) -> anyhow::Result<()> {
    let is_unfinished = settings.data.join(FORMING_FILE).exists();
    if settings.bootstrap != Bootstrap::Init || is_unfinished || restored::is_moving(&settings.data)
    {
        return Ok(());
    }

    let files = [&settings.join_token_file, &settings.admin_token_file]
        .into_iter()
        .flatten();
    let Some(file) = files.into_iter().find(|file| file.exists()) else {
        return Ok(());
    };
    anyhow::bail!(
        "{} exists, so this node has formed a cluster before, but its data directory {} is empty. \
         A second cluster would compete with the first.\n  To bring the node back, run these \
         commands on another node and start this one with --bootstrap join:\n    gwctl cluster \
         status\n    gwctl cluster remove ID-OF-THIS-NODE\n    gwctl cluster token create\n  To \
         form a new cluster, delete the file.",
        file.display(),
        settings.data.display(),
    )
}

impl Runner {
    /// Starts the member that the data directory belongs to.
    pub(super) async fn resume(self: &Arc<Self>, identity: NodeIdentity) -> anyhow::Result<()> {
        let forming = identity::read_file(&self.node.data, FORMING_FILE)?;
        let admin = self.admin_listener().await?;
        self.become_member(identity.clone(), forming, admin, None)
            .await?;
        identity::remove_file(&self.forming_file())?;
        identity::remove_file(&self.node.settings.data.join(restored::MOVE_FILE))?;
        if self.node.settings.join_secret.is_some() && !self.node.settings.join.is_empty() {
            let runner = self.clone();
            self.node
                .tasks
                .spawn(async move { runner.rejoin_if_removed(true).await });
        }

        let runner = self.clone();
        self.node
            .tasks
            .spawn(async move { runner.resume_init(&identity).await });
        Ok(())
    }

    /// With an empty data directory: forms or joins a cluster if the settings say so.
    pub(super) fn bootstrap(self: &Arc<Self>) {
        let runner = self.clone();
        match self.node.settings.bootstrap {
            _ if restored::is_moving(&self.node.settings.data) => {
                self.node.tasks.spawn(async move {
                    if let Err(error) = runner.finish_move().await {
                        runner
                            .failed
                            .send_replace(Some(format!("join the restored cluster: {error}")));
                    }
                })
            }
            Bootstrap::None => tracing::info!(
                socket = %self.node.socket_path().display(),
                "in no cluster: gwctl cluster init, or gwctl cluster join"
            ),
            Bootstrap::Init => self.node.tasks.spawn_graceful(async move {
                if let Err(error) = runner.bootstrap_init().await {
                    runner
                        .failed
                        .send_replace(Some(format!("bootstrap init: {error:#}")));
                }
            }),
            Bootstrap::Join | Bootstrap::Auto => self.node.tasks.spawn(async move {
                match runner.node.settings.join_secret.clone() {
                    Some(secret) => {
                        runner.discover(&Calls::new(secret)).await;
                        runner.rejoin_if_removed(false).await;
                    }
                    None => {
                        runner
                            .join_with_token(&runner.node.settings.join, None, || {
                                runner.read_join_token()
                            })
                            .await
                    }
                }
            }),
        }
    }

    async fn bootstrap_init(self: &Arc<Self>) -> Result<(), identity::Error> {
        let formed = self.clone().form(None).await?;
        tracing::info!(cluster = %formed.cluster_id, "formed a cluster");
        self.share_join_token(&formed.join_token)
    }

    /// On a restarted founder: writes the file with the join token if it is missing, because the
    /// node may have crashed before that.
    async fn resume_init(&self, identity: &NodeIdentity) {
        let missing = self
            .node
            .settings
            .join_token_file
            .as_ref()
            .is_some_and(|file| !file.exists());
        if !missing || !matches!(self.node.settings.bootstrap, Bootstrap::Init) {
            return;
        }
        while let Err(error) = self
            .first_join_token(identity)
            .await
            .and_then(|token| self.share_join_token(&token))
        {
            tracing::info!(%error, "the join token is not created yet");
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    }

    fn share_join_token(&self, token: &str) -> Result<(), identity::Error> {
        self.node
            .settings
            .join_token_file
            .as_ref()
            .map_or(Ok(()), |file| write_secret(file, token))
    }

    /// Reads the file with the join token.
    fn read_join_token(&self) -> Result<String, identity::Error> {
        match self
            .node
            .settings
            .join_token_file
            .as_ref()
            .map(|file| read_file(file, Form::Token))
        {
            Some(Ok(token)) => Ok(token),
            Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
                let reason = format!("can't use the file with the join token: {error}");
                Err(identity::Error::refused(Code::Invalid, reason))
            }
            _ => Err(identity::Error::refused(
                Code::NotFound,
                "the file with the join token does not exist yet",
            )),
        }
    }

    /// Tries the `addresses` in turn, until this node is a member. Calls `token` for each attempt.
    pub(super) async fn join_with_token(
        &self,
        addresses: &[String],
        advertise: Option<String>,
        token: impl Fn() -> Result<String, identity::Error>,
    ) {
        let backoff = Backoff {
            base: Duration::from_millis(200),
            max: Duration::from_secs(5),
        };
        for (retry, address) in (0..).zip(addresses.iter().cycle()) {
            let joined = match token() {
                _ if self.node.member.get().is_some() => return,
                Ok(token) => {
                    self.accept(address, &Invitation::Token(&token), advertise.clone())
                        .await
                }
                Err(error) => Err(error),
            };
            let Err(error) = joined else { return };
            tracing::info!(%error, %address, "not joined yet");
            tokio::time::sleep(backoff.jittered_delay(retry)).await;
        }
    }

    /// Joins the cluster of a member that calls, of one of the nodes in `join`, or of a former
    /// member. If there is none, the first node forms it, but only with `bootstrap = "auto"`.
    async fn discover(self: &Arc<Self>, calls: &Calls) {
        let nodes = &self.node.settings.join;
        let began = Instant::now();
        let is_own = |node: &&String| Some(*node) == self.node.settings.advertise.as_ref();
        let former = rejoin::former_members(&self.node.data);
        let may_form = self.node.settings.bootstrap == Bootstrap::Auto
            && nodes.first().as_ref().is_some_and(is_own)
            && former.is_empty()
            && !rejoin::has_old_data(&self.node.settings.data);
        while self.node.member.get().is_none() {
            let mut without_cluster = 0;
            let mut has_found_member = false;
            let caller = calls.caller().filter(|caller| !nodes.contains(caller));
            for address in caller
                .iter()
                .chain(nodes)
                .chain(&former)
                .filter(|node| !is_own(node))
            {
                match self.accept(address, &Invitation::Secret(calls), None).await {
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

            // Only form a cluster if a majority, including this node, is in no cluster. So a
            // single node that has lost its data forms no second cluster, even if it is
            // partitioned. A member without a leader can't admit nodes, but has the config from
            // which an admin can restore the cluster. A cluster that has moved to other addresses
            // calls this node.
            let is_uncalled = began.elapsed() >= join::LISTEN_TIME && calls.caller().is_none();
            if may_form && calls.may_have_missed_call() {
                tracing::warn!(
                    "no cluster is formed while a flood on the peer port may hide an existing one"
                );
            } else if may_form
                && is_uncalled
                && !has_found_member
                && without_cluster >= nodes.len() / 2
            {
                match self.bootstrap_init().await {
                    Ok(()) => return,
                    Err(error) => tracing::warn!(%error, "no cluster was formed yet"),
                }
            }
            self.wait_to_join(Duration::from_secs(1), calls).await;
        }
    }

    /// Sleeps, and meanwhile signals to connecting nodes that this node is in no cluster.
    async fn wait_to_join(&self, time: Duration, calls: &Calls) {
        let parts = self.member_parts.lock().await;
        let waiting = tokio::time::sleep(time);
        match parts
            .as_ref()
            .map(|parts| join::answer_without_cluster(&parts.port.tcp, calls))
        {
            Some(Ok(answering)) => tokio::select! {
                () = waiting => {}
                () = answering => {}
            },
            _ => waiting.await,
        }
    }
}
