//! Maps nodes to their public keys.
//!
//! Members recognise each other by their public keys, which are part of the replicated state. A
//! certificate that the cluster's CA has signed proves nothing here, because anyone with a copy of
//! the CA's key can sign one.
//!
//! The applied state can be old, for example after a restart. So the directory also uses *member
//! probes*, in which this node asks the others for their member lists. A node that most of them
//! list is *announced*, and may make Raft calls before this node has applied its admission.
//!
//! - A node that starts accepts no calls before the first answers. A joining node gets the members'
//!   keys with its certificate.
//! - An announced node is trusted only while one of its announcers is still a member, and until a
//!   majority confirms the applied state. Otherwise a stolen node could invent its successor.
//! - Members that may lag behind an admission are left out of the vote on it.
//! - A node believes others about removals only if no majority has confirmed its state for 15 s.
//! - The answers also list nodes whose removal is not complete, because the quorum may need them.

mod certificate;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use model::{
    NodeId,
    cluster::{Cluster, NODES_MAX},
};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

pub use self::certificate::PeerCertificate;
use crate::{peer::handshakes::MemberIps, storage::Storage};

/// How long the applied state counts as current after a quorum has confirmed it. Members request a
/// confirmation every second.
const CONFIRMATION_TTL: Duration = Duration::from_secs(15);

/// Public keys of nodes: the SHA-256 digest of each SubjectPublicKeyInfo (DER), 64 hexadecimal
/// digits.
pub type PublicKeys = BTreeMap<NodeId, String>;

/// A connection to the peer port. Every request carries it in its extensions.
#[derive(Debug, Clone)]
pub struct PeerConnection {
    /// The remote address of the connection.
    pub address: SocketAddr,
    /// The certificate that the peer showed, if any. The peer has proved that it holds the
    /// certificate's key.
    pub certificate: Option<PeerCertificate>,
}

/// The status of the holder of a certificate, as far as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PeerStatus {
    /// A member.
    Member,
    /// A removed member that the Raft group still contains, or a new member that other members have
    /// announced and that the applied state does not contain yet. Only Raft needs them.
    RaftOnly,
    /// The state that is applied on this node is too old to decide.
    Unknown,
    /// The holder is no longer a member, or never was one. Contains the reason.
    Removed(String),
    /// The holder falsely claims to be a member. Contains the reason.
    Impostor(String),
}

/// The list of members that one member has returned to a member probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberReport {
    pub(crate) from: NodeId,
    /// The last log entry that the member has applied. The member knows all nodes that were
    /// admitted up to this entry.
    pub(crate) applied: u64,
    /// True if no majority has confirmed the member's state lately.
    pub(crate) may_lag: bool,
    pub(crate) members: PublicKeys,
    /// Removed nodes that the Raft group may still need.
    pub(crate) leaving: PublicKeys,
}

impl MemberReport {
    /// The public key of a node that is a member or leaving.
    pub(crate) fn public_key(&self, node: NodeId) -> Option<&String> {
        self.members.get(&node).or_else(|| self.leaving.get(&node))
    }

    /// True if the member has applied the admission of `node`, whose id is the index of that entry.
    fn has_applied_admission(&self, node: NodeId) -> bool {
        self.applied >= node.0
    }
}

/// Looks up nodes by their public keys. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Directory {
    cluster: watch::Receiver<Arc<Cluster>>,
    applied: watch::Receiver<Option<u64>>,
    reports: Arc<Mutex<PeerReports>>,
    /// True after the first member probe. Subscribers are woken after each probe.
    was_probed: watch::Sender<bool>,
    /// The last known IP addresses of the members. Never used for authentication.
    pub(crate) ips: MemberIps,
}

/// Reports of other members about changes that the applied state does not contain yet.
#[derive(Default)]
struct PeerReports {
    /// The members that have joined.
    joined: BTreeMap<NodeId, Announcement>,
    /// The nodes that were removed, including those in `gone`.
    removed: BTreeSet<NodeId>,
    /// The nodes whose removal is complete.
    gone: BTreeSet<NodeId>,
    /// True if most of the members that answered say that this node itself was removed.
    is_removed_itself: bool,
    /// When a majority last confirmed that the state applied here is the newest.
    confirmed_at: Option<Instant>,
}

/// A member that the applied state does not contain yet.
struct Announcement {
    public_key: String,
    /// The members that announced this node. A malicious member can invent nodes, so an
    /// announcement expires once all its announcers are removed.
    announcers: Vec<NodeId>,
}

/// True if `node` has completely left the cluster, or was never admitted. `applied` is the index of
/// the last entry in `cluster`. A node's id is the index of the log entry that admitted it.
pub(crate) fn is_gone(cluster: &Cluster, applied: Option<u64>, node: NodeId) -> bool {
    let is_listed = cluster.nodes.contains_key(&node) || cluster.leaving.contains_key(&node);
    cluster.founding.is_some() && !is_listed && Some(node.0) <= applied
}

/// True if most answers don't list `node`. Its own answer does not count, nor do members that have
/// not applied its admission.
fn is_missing_for_most(
    answers: &[MemberReport],
    node: NodeId,
    is_listed: fn(&MemberReport, NodeId) -> bool,
) -> bool {
    let votes = answers
        .iter()
        .filter(|answer| answer.from != node && answer.has_applied_admission(node));
    let (listed, missing): (Vec<_>, Vec<_>) = votes.partition(|answer| is_listed(answer, node));
    missing.len() > listed.len()
}

/// Returns the announcement of a new node if most answers name it, because a single member could
/// invent it. Members that may lag behind its admission don't count. Otherwise two nodes that
/// return together would keep each other from accepting a new leader.
fn announced_by_most(
    answers: &[&MemberReport],
    node: NodeId,
    public_key: &String,
) -> Option<Announcement> {
    let mut announcers = Vec::new();
    let mut objections = 0;
    for answer in answers {
        if answer.public_key(node) == Some(public_key) {
            announcers.push(answer.from);
        } else if !answer.may_lag || answer.has_applied_admission(node) {
            objections += 1;
        }
    }

    (announcers.len() > objections).then(|| Announcement {
        public_key: public_key.clone(),
        announcers,
    })
}

/// Returns the nodes that most answers name, and that `cluster` does not contain yet.
fn find_new_members(
    answers: &[&MemberReport],
    cluster: &Cluster,
) -> BTreeMap<NodeId, Announcement> {
    // A set, because most answers name the same nodes, and each check reads all answers.
    let unknown: BTreeSet<_> = answers
        .iter()
        .flat_map(|answer| answer.members.iter().chain(&answer.leaving))
        .filter(|(node, _)| {
            !cluster.nodes.contains_key(node) && !cluster.leaving.contains_key(node)
        })
        .collect();

    let mut new_members = BTreeMap::new();
    for (node, public_key) in unknown {
        if let Some(announced) = announced_by_most(answers, *node, public_key) {
            new_members.insert(*node, announced);
        }
    }
    // The limit can't be lower: in a cluster that scales, all members may be new to a node that was
    // down.
    new_members.into_iter().take(NODES_MAX).collect()
}

impl PeerReports {
    /// Returns the public key of an announced member, unless all its announcers were removed.
    fn announced_key(
        &self,
        node: NodeId,
        cluster: &Cluster,
        applied: Option<u64>,
    ) -> Option<String> {
        let Announcement {
            public_key,
            announcers,
        } = self.joined.get(&node)?;
        announcers
            .iter()
            .any(|announcer| !is_gone(cluster, applied, *announcer))
            .then(|| public_key.clone())
    }

    /// True if a quorum recently confirmed the applied state. It then overrides peer reports of
    /// removals.
    fn is_state_current(&self) -> bool {
        self.confirmed_at
            .is_some_and(|at| at.elapsed() < CONFIRMATION_TTL)
    }
}

impl Directory {
    /// Returns a directory that follows the applied state in `storage`. `announced` is the member
    /// list that this node received when it joined.
    pub(crate) fn following(storage: &Storage, announced: PublicKeys) -> Self {
        Self::new(
            storage.cluster(),
            storage.state_machine.applied(),
            announced,
        )
    }

    fn new(
        cluster: watch::Receiver<Arc<Cluster>>,
        applied: watch::Receiver<Option<u64>>,
        announced: PublicKeys,
    ) -> Self {
        let mut reports = PeerReports::default();
        for (node, public_key) in announced {
            // These members come from the join reply. Each counts as its own announcer, so its
            // announcement expires when it is removed.
            let announcement = Announcement {
                public_key,
                announcers: vec![node],
            };
            reports.joined.insert(node, announcement);
        }

        Self {
            cluster,
            applied,
            reports: Arc::new(Mutex::new(reports)),
            was_probed: watch::Sender::new(false),
            ips: MemberIps::default(),
        }
    }

    /// Decides whether the holder of a certificate is a member.
    pub(crate) fn status(&self, certificate: &PeerCertificate) -> PeerStatus {
        let PeerCertificate {
            node_id,
            public_key,
        } = certificate;
        let cluster = self.cluster.borrow();
        let applied = *self.applied.borrow();
        let reports = self.reports.lock();
        // The reports of other members count only while the applied state may be old.
        let is_reported =
            |nodes: &BTreeSet<NodeId>| nodes.contains(node_id) && !reports.is_state_current();

        if is_reported(&reports.gone) {
            return PeerStatus::Removed(format!(
                "the other members say that node {node_id} was removed"
            ));
        }

        let (expected_key, status) = if let Some(node) = cluster.nodes.get(node_id) {
            let status = if is_reported(&reports.removed) {
                PeerStatus::RaftOnly
            } else {
                PeerStatus::Member
            };
            (node.public_key.clone(), status)
        } else if let Some(key) = cluster.leaving.get(node_id) {
            (key.clone(), PeerStatus::RaftOnly)
        } else if is_gone(&cluster, applied, *node_id) {
            let reason = format!(
                "node {node_id} is not a member of the cluster: it was removed or never joined"
            );
            return PeerStatus::Removed(reason);
        } else if let Some(key) = reports.announced_key(*node_id, &cluster, applied) {
            (key, PeerStatus::RaftOnly)
        } else {
            return PeerStatus::Unknown;
        };

        if expected_key == *public_key {
            return status;
        }
        PeerStatus::Impostor(format!(
            "the certificate names node {node_id}, but its public key is not that node's"
        ))
    }

    /// True if the certificate's holder is a member, or is about to join or leave.
    pub(crate) fn may_call_raft(&self, certificate: &PeerCertificate) -> bool {
        matches!(
            self.status(certificate),
            PeerStatus::Member | PeerStatus::RaftOnly
        )
    }

    /// Waits until the certificate's holder may no longer call this node. Returns `None` if this
    /// node stops first.
    pub(crate) async fn wait_for_removal(&self, certificate: &PeerCertificate) -> Option<()> {
        let mut cluster = self.cluster.clone();
        let mut probes = self.was_probed.subscribe();
        while self.may_call_raft(certificate) {
            tokio::select! {
                changed = cluster.changed() => changed.ok()?,
                changed = probes.changed() => changed.ok()?,
            }
        }
        Some(())
    }

    /// The public key of a node that this one may call.
    pub(crate) fn public_key(&self, node: NodeId) -> Option<String> {
        let cluster = self.cluster.borrow();
        let applied = *self.applied.borrow();
        if let Some(member) = cluster.nodes.get(&node) {
            return Some(member.public_key.clone());
        }
        if let Some(public_key) = cluster.leaving.get(&node) {
            return Some(public_key.clone());
        }

        let reports = self.reports.lock();
        reports.announced_key(node, &cluster, applied)
    }

    /// The members that others have announced, and that the applied state does not contain yet.
    pub(crate) fn announced(&self) -> Vec<NodeId> {
        self.reports.lock().joined.keys().copied().collect()
    }

    /// Updates the list of joined and removed nodes from the answers of the other members, if most
    /// of them agree. `refusals` is the number of members that gave no answer because this node
    /// itself was removed.
    pub(crate) fn update(&self, answers: &[MemberReport], refusals: usize) {
        let cluster = self.cluster.borrow();
        let missing_from = |is_listed: fn(&MemberReport, NodeId) -> bool| -> BTreeSet<NodeId> {
            let nodes = cluster.nodes.keys().chain(cluster.leaving.keys()).copied();
            nodes
                .filter(|node| is_missing_for_most(answers, *node, is_listed))
                .collect()
        };
        let removed = missing_from(|answer, node| answer.members.contains_key(&node));
        let gone = missing_from(|answer, node| answer.public_key(node).is_some());

        // Ignore the reports of removed nodes, which could announce an invented successor.
        let trusted: Vec<&MemberReport> = answers
            .iter()
            .filter(|answer| !gone.contains(&answer.from))
            .collect();
        let new_members = find_new_members(&trusted, &cluster);

        let mut reports = self.reports.lock();
        reports.removed = removed;
        reports.gone = gone;

        // Without an answer, nothing new is known.
        if answers.len() + refusals > 0 {
            reports.is_removed_itself = refusals > answers.len();
        }
        // Without any answer, keep the known announcements, such as those from the join.
        if !answers.is_empty() {
            reports.joined = new_members;
        }
        drop(reports);
        self.was_probed.send_replace(true);
    }

    /// Waits until the first member probe of this process has finished.
    pub(crate) async fn wait_for_first_probe(&self) {
        if !*self.was_probed.borrow() {
            // An error means that the node is stopping.
            let _ = self
                .was_probed
                .subscribe()
                .wait_for(|was_probed| *was_probed)
                .await;
        }
    }

    /// Records that a majority has just confirmed that the applied state is the newest. For a
    /// while, a single member can't make this node believe that others were removed. Announced
    /// members are forgotten, because this state contains the real ones.
    pub(crate) fn confirm_state(&self) {
        let mut reports = self.reports.lock();
        reports.confirmed_at = Some(Instant::now());
        reports.joined.clear();
    }

    /// True if a majority has confirmed the applied state lately.
    pub(crate) fn is_state_current(&self) -> bool {
        self.reports.lock().is_state_current()
    }

    /// True if the other members say that this node itself was removed from the cluster.
    pub(crate) fn is_removed_itself(&self) -> bool {
        let reports = self.reports.lock();
        reports.is_removed_itself && !reports.is_state_current()
    }
}

#[cfg(test)]
pub(super) mod tests;
