//! Makes the node a member of its cluster, and starts the tasks that only members run.

use anyhow::Context;
use model::cluster::ClusterChange;
use raft::Storage;
use tokio::net::TcpListener;

use super::Runner;
use crate::{
    admin,
    cluster::{
        address,
        counters::Counters,
        gossip::Facts,
        health_gossip::HealthGossip,
        join,
        member::{Member, MemberContext, PeerPort},
        questions::Responders,
    },
    identity::{NodeIdentity, renew},
    node::Node,
    tasks::{acme, audit_log, clocks, expiry, lease, listing::Listing, quotas, rotation, windows::CatchUp},
};

/// The parts that a [`Member`] takes over when the node is in a cluster.
pub(super) struct MemberParts {
    pub(super) storage: Storage,
    pub(super) port: PeerPort,
    pub(super) counters: Counters,
    pub(super) health: HealthGossip,
    pub(super) responders: Responders,
}

impl Runner {
    /// Starts the member, and serves the admin API on `admin`. With `form`, this node is the first
    /// member and proposes this change. `advertise` is the address from gwctl.
    pub(super) async fn become_member(
        &self,
        identity: NodeIdentity,
        form: Option<ClusterChange>,
        admin: TcpListener,
        advertise: Option<String>,
    ) -> anyhow::Result<()> {
        let (node, settings) = (&self.node, &self.node.settings);
        let tls = identity.admin_tls()?;
        let parts = self.member_parts.lock().await.take().context("this node is in a cluster already")?;
        let cluster = parts.storage.cluster();
        let listed = cluster.borrow().nodes.get(&identity.node_id).map(|entry| entry.address.clone());
        let advertise = address::choose(&settings.data, advertise, settings.advertise.as_ref(), listed);
        node.advertised.get_or_init(|| advertise.unwrap_or_default());
        // Boxed, because the future is large.
        let member = Box::pin(start_member(node, parts, identity, form)).await.inspect_err(|error| {
            // The member's parts were consumed, so the process must exit. A restart resumes from
            // disk.
            self.failed.send_replace(Some(format!("become a member: {error:#}")));
        })?;
        tracing::info!(id = %member.identity.node_id, cluster = %member.identity.cluster_id, "in the cluster");
        let (failure, failed) = (member.failure(), self.failed.clone());
        self.spawn_until_stop(async move {
            failed.send_replace(Some(failure.await));
        });
        let delivered = self.audit_delivered.subscribe();
        self.spawn_until_stop(audit_log::commit_progress(member.consensus.clone(), delivered));
        if let Some(secret) = settings.join_secret.clone() {
            self.spawn_until_stop(join::keep_invitation(member.consensus.clone(), secret));
        }
        let tls = match settings.admin_certificate.clone() {
            Some(name) => admin::with_public_certificate(&tls, name, member.consensus.config()),
            None => tls,
        };
        if let Some(size) = settings.cluster_size {
            let (consensus, after) = (member.consensus.clone(), settings.remove_after);
            self.spawn_until_stop(join::remove_surplus(consensus, size, after));
        }
        let handles = acme::Handles {
            consensus: member.consensus.clone(),
            cluster: node.clone(),
            connector: node.settings.options.connector(),
        };
        *node.member.write().await = Some(member);
        self.spawn_restarted(move |_| acme::order_and_renew(handles.clone()));
        self.spawn(admin::serve_tls(node.clone(), admin, tls, node.stop.clone()));
        Ok(())
    }
}

/// Starts consensus, gossip, and the tasks that stop with them.
async fn start_member(
    node: &Node,
    parts: MemberParts,
    identity: NodeIdentity,
    form: Option<ClusterChange>,
) -> anyhow::Result<Member> {
    let MemberParts { storage, port, counters, health, responders } = parts;
    let clock_gauge = clocks::register_metric(&node.registry).context("metrics of clocks")?;
    let context = MemberContext {
        counters,
        health,
        floating: node.floating.clone(),
        responders,
        settings: &node.settings,
        catalog: node.catalog.clone(),
        installed: node.installed.clone(),
        registry: &node.registry,
        auth_failures: &node.auth_failures,
        facts: Facts { certificate_expires_at_ms: identity.certificate_expires_at_ms(), ..node.facts(None) },
        descriptors: node.descriptors,
    };
    let mut member = Member::start(storage, identity.clone(), port, form, context).await?;

    let (consensus, me) = (member.consensus.clone(), identity.node_id);
    member.spawn(renew::keep_renewed(identity.clone(), consensus.cluster()));
    member.spawn(lease::renew_periodically(consensus.clone(), node.installed.clone(), node.lease.clone()));
    member.spawn(clocks::keep_time(
        consensus.clone(),
        identity.clone(),
        node.clocks.clone(),
        member.limits.clone(),
        clock_gauge,
    ));
    member.spawn(quotas::report_periodically(
        consensus.clone(),
        member.limits.clone(),
        node.clocks.subscribe(),
    ));
    member.spawn(quotas::follow(consensus.usage(), member.limits.clone()));
    let catch_up = CatchUp {
        consensus: consensus.clone(),
        identity: identity.clone(),
        view: member.limits.clone(),
        data: node.settings.data.clone(),
    };
    member.spawn(catch_up.run(node.clocks.subscribe()));
    // The leader's tasks restart after a panic. Otherwise one config would crash each new leader.
    let (leader, time) = (consensus.clone(), node.clocks.subscribe());
    member.spawn(panics::restart(move || expiry::remove_periodically(leader.clone(), time.clone(), me)));
    let (leader, catalog, time) = (consensus.clone(), node.catalog.clone(), node.clocks.subscribe());
    member.spawn(panics::restart(move || {
        rotation::rotate_periodically(leader.clone(), catalog.clone(), time.clone(), me)
    }));
    let (cluster, failed) = (consensus.cluster(), member.failed.clone());
    let listing =
        Listing { consensus, identity, boot: member.boot.clone(), info: node.info(node.advertised()) };
    let updating = member.draining.clone().run_until_cancelled_owned(Box::pin(listing.keep_updated(cluster)));
    member.spawn(async move {
        if let Some(duplicate) = updating.await {
            failed.send_replace(Some(duplicate.to_string()));
        }
    });
    Ok(member)
}
