//! A member of a cluster: Raft, gossip, certificate renewal and the other tasks that start and stop
//! together.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use anyhow::Context;
use model::{
    Change, Config, NodeId, Revision, Violation,
    cluster::{Cluster, ClusterChange},
    feature::{FEATURE_LEVEL, FeatureLevel, supported_level},
};
use raft::{Admission, Command, Consensus, OnRefusal, Storage};
use tokio::{
    net::{TcpListener, UdpSocket},
    sync::{mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{
    auth_failures::{PEER_PORT, RefusedLogins},
    cluster::{
        counters::{Counters, View},
        gossip::{self, Ask, Facts, Gossip, LocalBoot, RemovedSenderLog},
        health_gossip::Findings,
        peer_service,
        questions::Answering,
    },
    identity::{NodeIdentity, Place, renew},
    os::descriptors::Descriptors,
    settings::Settings,
    tasks::{clocks, expiry, lease, listing::Listing, logouts, quotas, rotation},
};

/// The peer port: Raft and joining over TCP, gossip over UDP.
pub(crate) struct PeerPort {
    pub(crate) tcp: TcpListener,
    pub(crate) udp: UdpSocket,
}

impl PeerPort {
    /// Binds a TCP and a UDP socket to the same port.
    pub(crate) async fn bind(settings: &Settings) -> anyhow::Result<Self> {
        let what = || format!("listen for other nodes on {}", settings.peer);
        let tcp = TcpListener::bind(settings.peer).await.with_context(what)?;
        let udp = UdpSocket::bind(tcp.local_addr()?).await.with_context(what)?;
        Ok(Self { tcp, udp })
    }
}

/// A node that is in a cluster.
pub(crate) struct Member {
    pub(crate) consensus: Consensus,
    pub(crate) identity: NodeIdentity,
    pub(crate) gossip: Gossip,
    /// The usage of the rate limits.
    pub(crate) limits: Arc<View>,
    /// When this process joined the other members.
    pub(crate) since: Instant,
    stop: CancellationToken,
    failed: watch::Sender<Option<String>>,
    tasks: JoinSet<anyhow::Result<()>>,
}

/// The parts of the node that a member uses.
pub(crate) struct MemberContext<'a> {
    pub(crate) counters: Counters,
    pub(crate) findings: Findings,
    pub(crate) logouts: mpsc::Receiver<gateway::Logout>,
    pub(crate) settings: &'a Settings,
    pub(crate) installed: watch::Receiver<Revision>,
    pub(crate) lease: &'a Arc<gateway::Lease>,
    pub(crate) registry: &'a gateway::Registry,
    pub(crate) logins: &'a Arc<RefusedLogins>,
    pub(crate) answering: Answering,
    pub(crate) facts: Facts,
    pub(crate) place: Place,
    pub(crate) descriptors: Descriptors,
}

/// Checks changes on the leader by the rules of the model and the data plane.
struct Checks;

impl Admission for Checks {
    fn check(&self, config: &Config, change: &Change) -> Vec<Violation> {
        violations(config, change)
    }

    fn feature_level(&self, command: &Command) -> FeatureLevel {
        match command {
            // The new feature of the later release that a debug build can simulate.
            Command::Cluster(ClusterChange::Freeze { .. }) if supported_level() > FEATURE_LEVEL => {
                FeatureLevel { level: supported_level(), version: "99.0.0".to_owned() }
            }
            _ => FeatureLevel::first_release(),
        }
    }
}

/// Returns all violations that the model and the data plane find in a change, ordered by path. A
/// violation found by the data plane is left out if the model has found one at the same path, or
/// one with the same message at a part of that path.
///
/// The check blocks this thread, and runs on another one with a small stack.
pub(crate) fn violations(config: &Config, change: &Change) -> Vec<Violation> {
    panics::with_stack("check", panics::CHECK_STACK_BYTES, || find_violations(config, change))
}

fn find_violations(config: &Config, change: &Change) -> Vec<Violation> {
    let mut violations = model::check::check(config, change);
    let found: BTreeSet<(String, String)> =
        violations.iter().map(|found| (found.path.clone(), found.message.clone())).collect();
    let is_found = |violation: &Violation| {
        let part = format!("{}.", violation.path);
        let at = |path: &str| found.range((path.to_owned(), String::new())..);
        at(&violation.path).next().is_some_and(|(path, _)| *path == violation.path)
            || at(&part)
                .take_while(|(path, _)| path.starts_with(&part))
                .any(|(_, same)| *same == violation.message)
    };
    violations.extend(
        gateway::check(&gateway::standard_policies(), config, change)
            .into_iter()
            .filter(|violation| !is_found(violation)),
    );
    violations.sort();
    violations.dedup();
    violations
}

impl Member {
    /// Joins the other members. With `form`, this node is the first member and proposes this
    /// change.
    pub(crate) async fn start(
        storage: Storage,
        identity: NodeIdentity,
        port: PeerPort,
        form: Option<ClusterChange>,
        context: MemberContext<'_>,
    ) -> anyhow::Result<Self> {
        let cluster = storage.cluster();
        let tls = identity.peer_tls()?;
        let settings = raft::Settings {
            promote_after: context.settings.promote_after,
            descriptors_end: context.descriptors.peer_end,
            ..raft::Settings::default()
        };
        let who = identity.raft_identity(context.facts.advertise.clone());
        let members = (*identity.members).clone();
        let consensus = Consensus::start(storage, who, &tls, members, Arc::new(Checks), settings).await?;
        let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
        let boot = gossip::begin(&context.settings.data)?;
        let (installed, logins) = (context.installed.clone(), context.logins.clone());
        let (answering, secret) = (context.answering, context.settings.join_secret.clone());
        let routes =
            peer_service::routes(&consensus, &identity, boot.clone(), installed, answering, (logins, secret));
        let (serving, stopping) = (consensus.clone(), stop.clone());
        let logins = context.logins.clone();
        let on_refusal: OnRefusal =
            Arc::new(move |address, reason| logins.refuse(PEER_PORT, address, None, reason));
        let failed = watch::Sender::new(None);
        let failing = failed.clone();
        tasks.spawn(async move {
            let served = serving.serve(port.tcp, &tls, routes, on_refusal, stopping).await;
            if let Err(error) = &served {
                failing.send_replace(Some(format!("the peer port has failed: {error}")));
            }
            Ok(served?)
        });
        if let Some(form) = form {
            let address = context.facts.advertise.clone();
            consensus.form(&address, form).await.context("form the cluster")?;
        }
        let keeping = renew::keep_renewed(identity.clone(), cluster.clone(), stop.clone());
        tasks.spawn(async move {
            keeping.await;
            Ok(())
        });
        let keeping =
            lease::keep(consensus.clone(), context.installed.clone(), context.lease.clone(), stop.clone());
        tasks.spawn(async move {
            keeping.await;
            Ok(())
        });
        let gauge = clocks::register_metric(context.registry).context("metrics of clocks")?;
        let (offsets, stopping) = (consensus.clock_offsets(), stop.clone());
        tasks.spawn(async move {
            tokio::select! {
                () = clocks::watch(gauge, offsets) => {}
                () = stopping.cancelled() => {}
            }
            Ok(())
        });
        tasks.spawn(restarted(expiry::keep, consensus.clone(), identity.node_id, stop.clone()));
        tasks.spawn(restarted(rotation::keep, consensus.clone(), identity.node_id, stop.clone()));
        let keeping = logouts::keep(
            consensus.clone(),
            identity.clone(),
            context.installed,
            context.logouts,
            stop.clone(),
        );
        tasks.spawn(async move {
            keeping.await;
            Ok(())
        });
        let limits = context.counters.view();
        let mut counters = context.counters;
        counters.follow(consensus.usage(), cluster.borrow().nodes.len());
        let keeping = quotas::keep(consensus.clone(), limits.clone(), stop.clone());
        tasks.spawn(async move {
            keeping.await;
            Ok(())
        });
        let listing = Listing {
            consensus: consensus.clone(),
            identity: identity.clone(),
            boot: boot.clone(),
            place: context.place,
        };
        let (listed, stopping, failing) = (cluster.clone(), stop.clone(), failed.clone());
        tasks.spawn(async move {
            tokio::select! {
                duplicate = listing.keep(listed) => drop(failing.send_replace(Some(duplicate.to_string()))),
                () = stopping.cancelled() => {}
            }
            Ok(())
        });
        let asking = ask(&consensus, &identity, &boot);
        let members = consensus.clone();
        let starting = Gossip::start(
            identity.node_id,
            &identity.cluster_id,
            boot,
            asking,
            RemovedSenderLog::new(move |node| members.is_gone(node)),
            port.udp,
            cluster,
            context.facts,
            (counters, context.findings),
            context.registry,
        );
        // On the heap, since the future contains everything that gossip is made of.
        let gossip = Box::pin(starting).await.context("start gossip")?;
        tracing::info!(address = %gossip.address(), "gossiping");
        Ok(Self { consensus, identity, gossip, limits, since: Instant::now(), stop, failed, tasks })
    }

    /// Returns the reason when a part has failed for good. Then the process must end.
    pub(crate) fn failure(&self) -> impl Future<Output = String> + use<> {
        let (mut consensus, mut gossip) = (self.consensus.fatal(), self.gossip.failed());
        let mut other = self.failed.subscribe();
        async move {
            tokio::select! {
                why = first_reason(&mut consensus) => format!("consensus has stopped: {why}"),
                why = first_reason(&mut other) => why,
                why = first_reason(&mut gossip) => format!("gossip has stopped: {why}"),
            }
        }
    }

    /// Reports the usage of quotas, transfers the leadership, leaves gossip, and stops.
    /// Acknowledged writes are already on the disk.
    pub(crate) async fn stop(mut self) {
        quotas::report_last(&self.consensus, &self.limits).await;
        if let Err(error) = self.consensus.shutdown().await {
            tracing::warn!(%error, "consensus did not stop cleanly");
        }
        tracing::info!(dropped = ?self.gossip.dropped(), "leaving gossip");
        self.gossip.leave().await;
        self.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            if let Ok(Err(error)) = ended {
                tracing::warn!(error = %format!("{error:#}"), "a task did not end cleanly");
            }
        }
    }
}

/// Runs a task of the leader until `stop`, and starts it again after a panic. Otherwise the same config
/// would end one leader after the other.
async fn restarted<F: Future<Output = ()>>(
    start: fn(Consensus, NodeId, CancellationToken) -> F,
    consensus: Consensus,
    me: NodeId,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    stop.run_until_cancelled(panics::restart(|| start(consensus.clone(), me, stop.clone()))).await;
    Ok(())
}

/// Returns the function that asks other members for their current session.
pub(crate) fn ask(consensus: &Consensus, identity: &NodeIdentity, boot: &LocalBoot) -> Ask {
    let (consensus, identity, boot) = (consensus.clone(), identity.clone(), boot.clone());
    Arc::new(move |node| {
        let (consensus, identity, boot) = (consensus.clone(), identity.clone(), boot.clone());
        Box::pin(async move { Ok(peer_service::confirm_start(&consensus, &identity, node, &boot).await?) })
    })
}

/// Waits for the first reason that is sent. Never returns if the sender is dropped before.
pub(crate) async fn first_reason(why: &mut watch::Receiver<Option<String>>) -> String {
    let reason = why.wait_for(Option::is_some).await.map(|why| why.clone().unwrap_or_default()).ok();
    match reason {
        Some(why) => why,
        None => std::future::pending().await,
    }
}

/// The members besides this node.
pub(crate) fn others(cluster: &Cluster, me: NodeId) -> Vec<NodeId> {
    cluster.nodes.keys().copied().filter(|id| *id != me).collect()
}

#[cfg(test)]
mod tests {
    use model::{Kind, Name, Op, document};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_violation_that_both_find_is_reported_once() {
        let spec = json!({"targets": [{"address": "10.0.0.1"}]});
        let name = Name::new("u").unwrap();
        let doc = document::canonical(&spec);
        let change = Change { base: Revision(0), ops: vec![Op::Put { kind: Kind::Upstream, name, doc }] };
        assert!(!gateway::check(&gateway::standard_policies(), &Config::default(), &change).is_empty());
        let found = violations(&Config::default(), &change);
        let places: Vec<&str> = found.iter().map(|violation| violation.path.as_str()).collect();
        assert_eq!(places, ["upstreams.u.targets[0].address"], "{found:?}");
    }
}
