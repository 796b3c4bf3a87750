//! Maps nodes to their public keys.
//!
//! Members recognise each other by their public keys, which are part of the replicated state. A
//! certificate that the cluster's CA has signed proves nothing here, because anyone with a copy of
//! the CA's key can sign one.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use aws_lc_rs::digest;
use model::{NodeId, cluster::Cluster};
use rustls::server::ParsedCertificate;
use rustls_pki_types::CertificateDer;
use tokio::{sync::watch, time::Instant};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

use crate::{handshakes::MemberIps, peers, roll_call::Answer};

/// How long the applied state counts as the newest after a majority has confirmed it. Members ask
/// for this every second.
const CURRENT_FOR: Duration = Duration::from_secs(15);
/// The most new members that the applied state does not contain yet. Nodes join one after the
/// other, so there are few.
const NEW_MAX: usize = 8;
/// The most members that a node learns from others as long as it has no state of its own.
const FIRST_MAX: usize = 1_000;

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

/// The identity that a certificate claims. Anyone can create such a certificate, so only its public
/// key proves the identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The node that the certificate names.
    pub node_id: NodeId,
    /// See [`PublicKeys`].
    pub public_key: String,
}

impl PeerCertificate {
    /// Reads a certificate; `None` if it names no node of this cluster.
    pub(crate) fn read(der: &CertificateDer<'_>, cluster_id: &str) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        let node_id = names.value.general_names.iter().find_map(|name| match name {
            GeneralName::DNSName(name) => peers::node_of(name, cluster_id),
            _ => None,
        })?;
        // The key is read with the parser of rustls, not with x509-parser, because the TLS
        // handshake has verified exactly this key.
        let public_key = ParsedCertificate::try_from(der).ok()?.subject_public_key_info();
        let digest = digest::digest(&digest::SHA256, &public_key);
        let public_key = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Some(Self { node_id, public_key })
    }
}

/// The status of the holder of a certificate, as far as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A member.
    Member,
    /// A removed member that the Raft group still contains, or a new member that other members have
    /// announced and that the applied state does not contain yet. Only Raft needs them.
    RaftOnly,
    /// The state that is applied on this node is too old to decide.
    Unknown,
    /// The holder is no longer a member, or never was one, for this reason.
    Removed(String),
    /// The holder only claims to be a member, for this reason.
    Stranger(String),
}

/// Looks up nodes by their public keys. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Directory {
    cluster: watch::Receiver<Arc<Cluster>>,
    applied: watch::Receiver<Option<u64>>,
    hearsay: Arc<Mutex<PeerReports>>,
    /// True once the other members were asked for the first time.
    was_asked: watch::Sender<bool>,
    /// Where the members were last seen. These addresses identify nobody.
    pub(crate) ips: MemberIps,
}

/// Reports of other members about changes that the applied state does not contain yet.
#[derive(Default)]
struct PeerReports {
    new: PublicKeys,
    removed: BTreeSet<NodeId>,
    /// True if most of the members that answered say that this node itself was removed.
    is_removed_itself: bool,
    /// When a majority last confirmed that the state applied here is the newest.
    confirmed_at: Option<Instant>,
}

impl PeerReports {
    /// True if a majority has just confirmed the applied state, so that it outweighs what others
    /// say about removals.
    fn is_state_current(&self) -> bool {
        self.confirmed_at.is_some_and(|at| at.elapsed() < CURRENT_FOR)
    }
}

impl Directory {
    /// A directory that follows the applied state. `announced` are the members that the cluster
    /// named when this node joined.
    pub(crate) fn new(
        cluster: watch::Receiver<Arc<Cluster>>,
        applied: watch::Receiver<Option<u64>>,
        announced: PublicKeys,
    ) -> Self {
        let hearsay = PeerReports { new: announced, ..PeerReports::default() };
        Self {
            cluster,
            applied,
            hearsay: Arc::new(Mutex::new(hearsay)),
            was_asked: watch::Sender::new(false),
            ips: MemberIps::default(),
        }
    }

    pub(crate) fn standing(&self, certificate: &PeerCertificate) -> Standing {
        let PeerCertificate { node_id, public_key } = certificate;
        let cluster = self.cluster.borrow();
        let applied = *self.applied.borrow();
        let hearsay = self.hearsay();
        let (known, standing) = if hearsay.removed.contains(node_id) && !hearsay.is_state_current() {
            return Standing::Removed(format!("the other members say that node {node_id} was removed"));
        } else if let Some(node) = cluster.nodes.get(node_id) {
            (node.public_key.clone(), Standing::Member)
        } else if let Some(key) = cluster.leaving.get(node_id) {
            (key.clone(), Standing::RaftOnly)
        } else if cluster.founding.is_some() && Some(node_id.0) <= applied {
            // A node's id is the index of the log entry that admitted it.
            let reason =
                format!("node {node_id} is not a member of the cluster: it was removed or never joined");
            return Standing::Removed(reason);
        } else if let Some(key) = hearsay.new.get(node_id) {
            (key.clone(), Standing::RaftOnly)
        } else {
            return Standing::Unknown;
        };
        if known == *public_key {
            return standing;
        }
        Standing::Stranger(format!(
            "the certificate names node {node_id}, but its public key is not that node's"
        ))
    }

    /// Returns once the holder of the certificate was removed, or `None` if this node stops first.
    pub(crate) async fn wait_for_removal(&self, certificate: &PeerCertificate) -> Option<()> {
        let mut cluster = self.cluster.clone();
        while !matches!(self.standing(certificate), Standing::Removed(_)) {
            cluster.changed().await.ok()?;
        }
        Some(())
    }

    /// The public key of a node that this one may call.
    pub(crate) fn public_key(&self, node: NodeId) -> Option<String> {
        let cluster = self.cluster.borrow();
        let known = cluster.nodes.get(&node).map(|node| &node.public_key);
        known
            .or_else(|| cluster.leaving.get(&node))
            .cloned()
            .or_else(|| self.hearsay().new.get(&node).cloned())
    }

    /// The members that others have announced, and that the applied state does not contain yet.
    pub(crate) fn announced(&self) -> Vec<NodeId> {
        self.hearsay().new.keys().copied().collect()
    }

    /// Updates the list of joined and removed nodes from the answers of the other members, if most
    /// of them agree. `refusals` is the number of members that gave no answer because this node
    /// itself was removed.
    pub(crate) fn update(&self, answers: &[Answer], refusals: usize) {
        let cluster = self.cluster.borrow();
        // Answers of a node about itself don't count, and a member knows nothing about nodes that
        // were admitted later.
        let removed_for_most = |node: NodeId| {
            let votes = answers.iter().filter(|answer| answer.from != node && answer.applied >= node.0);
            let (yes, no): (Vec<_>, Vec<_>) = votes.partition(|answer| answer.members.contains_key(&node));
            no.len() > yes.len()
        };
        let removed = cluster.nodes.keys().copied().filter(|node| removed_for_most(*node));
        let removed = removed.collect();
        // Most members must name a new member, because a single one could invent it. Members that
        // don't know it yet are asked again later.
        let announced_by_most = |node: NodeId, key: &String| {
            let yes = answers.iter().filter(|answer| answer.members.get(&node) == Some(key)).count();
            2 * yes > answers.len()
        };
        let others = answers.iter().flat_map(|answer| &answer.members);
        let new =
            others.filter(|(node, key)| !cluster.nodes.contains_key(node) && announced_by_most(**node, key));
        let new: PublicKeys = new.map(|(node, key)| (*node, key.clone())).collect();
        let new_max = if cluster.founding.is_some() { NEW_MAX } else { FIRST_MAX };
        let new: PublicKeys = new.into_iter().take(new_max).collect();
        let mut hearsay = self.hearsay();
        hearsay.removed = removed;
        // Without an answer, nothing new is known.
        if answers.len() + refusals > 0 {
            hearsay.is_removed_itself = refusals > answers.len();
        }
        // Without an answer, what the cluster said when this node joined still counts.
        if !answers.is_empty() {
            hearsay.new = new;
        }
        drop(hearsay);
        self.was_asked.send_replace(true);
    }

    /// Returns once the other members were asked for the first time since this node has started.
    pub(crate) async fn first_roll_call(&self) {
        if !*self.was_asked.borrow() {
            // An error means that the node is stopping.
            let _ = self.was_asked.subscribe().wait_for(|was_asked| *was_asked).await;
        }
    }

    /// Records that a majority has just confirmed that the applied state is the newest. For a
    /// while, a single member can't make this node believe that others were removed.
    pub(crate) fn confirm_state(&self) {
        self.hearsay().confirmed_at = Some(Instant::now());
    }

    /// True if the other members say that this node itself was removed from the cluster.
    pub(crate) fn is_removed_itself(&self) -> bool {
        let hearsay = self.hearsay();
        hearsay.is_removed_itself && !hearsay.is_state_current()
    }

    fn hearsay(&self) -> MutexGuard<'_, PeerReports> {
        self.hearsay.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use model::cluster::{Founding, Node, Secret};

    use super::*;

    fn certificate(node: u64, key: &str) -> PeerCertificate {
        PeerCertificate { node_id: NodeId(node), public_key: key.into() }
    }

    fn node(key: &str) -> Node {
        Node {
            name: String::new(),
            address: key.into(),
            admin: String::new(),
            public_key: key.into(),
            version: String::new(),
            joined_at_ms: 0,
        }
    }

    /// Node 1 is a member, node 3 is leaving, and entries up to 10 are applied.
    fn directory(announced: PublicKeys) -> Directory {
        let founding = Founding {
            cluster_id: "c".into(),
            epoch: 1,
            ca_certificate: String::new(),
            ca_key: Secret(String::new()),
            pepper: Secret(String::new()),
            pepper_number: 0,
        };
        let cluster = Cluster {
            founding: Some(founding),
            nodes: BTreeMap::from([(NodeId(1), node("one"))]),
            leaving: BTreeMap::from([(NodeId(3), "three".into())]),
            ..Cluster::default()
        };
        let (_, cluster) = watch::channel(Arc::new(cluster));
        let (_, applied) = watch::channel(Some(10));
        Directory::new(cluster, applied, announced)
    }

    #[test]
    fn only_the_key_that_the_cluster_knows_makes_a_member() {
        let directory = directory(PublicKeys::new());
        assert_eq!(directory.standing(&certificate(1, "one")), Standing::Member);
        assert_eq!(directory.standing(&certificate(3, "three")), Standing::RaftOnly);
        for (node, key) in [(1, "new"), (1, "three"), (3, "one"), (2, "two"), (10, "one")] {
            let standing = directory.standing(&certificate(node, key));
            let is_refused = matches!(standing, Standing::Stranger(_) | Standing::Removed(_));
            assert!(is_refused, "node {node} with key {key}: {standing:?}");
        }
    }

    fn answer(from: u64, applied: u64, members: &[(u64, &str)]) -> Answer {
        let members = members.iter().map(|(node, key)| (NodeId(*node), (*key).to_owned()));
        Answer { from: NodeId(from), applied, members: members.collect() }
    }

    #[test]
    fn most_of_the_other_members_decide_who_was_removed() {
        let directory = directory(PublicKeys::new());
        let is_member = || directory.standing(&certificate(1, "one")) == Standing::Member;
        let (with, without) = ([(1, "one"), (4, "four")], [(4, "four")]);
        directory.update(&[answer(4, 20, &without), answer(5, 20, &without), answer(6, 20, &with)], 0);
        assert!(!is_member());
        directory.update(&[answer(4, 20, &without), answer(5, 20, &with)], 0);
        assert!(is_member(), "one member alone can't exclude another");
        directory.update(&[answer(1, 20, &with), answer(4, 20, &without)], 0);
        assert!(!is_member(), "answers of a node about itself don't count");
        directory.update(&[answer(4, 0, &without)], 0);
        assert!(is_member(), "that member has not applied the entry that admitted the node");
    }

    #[test]
    fn a_node_admitted_after_the_applied_state_needs_to_be_announced() {
        let directory = directory(PublicKeys::new());
        assert_eq!(directory.standing(&certificate(11, "eleven")), Standing::Unknown);
        directory.update(&[answer(1, 11, &[(11, "eleven"), (2, "two")])], 0);
        assert_eq!(directory.standing(&certificate(11, "eleven")), Standing::RaftOnly);
        assert!(matches!(directory.standing(&certificate(11, "new")), Standing::Stranger(_)));
        // The applied state knows better about a node that was admitted before it.
        assert!(matches!(directory.standing(&certificate(2, "two")), Standing::Removed(_)));
    }

    #[test]
    fn a_single_member_can_t_invent_others() {
        let directory = directory(PublicKeys::new());
        let invented: Vec<(u64, &str)> = (0..100).map(|n| ((1 << 40) + n, "invented")).collect();
        let (liar, honest) = (answer(4, 1 << 62, &invented), answer(5, 20, &[(5, "five")]));
        directory.update(&[liar.clone(), honest], 0);
        assert_eq!(directory.standing(&certificate(1 << 40, "invented")), Standing::Unknown);
        directory.update(&[liar], 0);
        assert_eq!(directory.hearsay().new.len(), NEW_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn while_the_state_is_current_others_can_t_exclude_a_member() {
        let directory = directory(PublicKeys::new());
        directory.update(&[answer(4, 20, &[])], 2);
        let is_excluded = || {
            let is_member = directory.standing(&certificate(1, "one")) == Standing::Member;
            (!is_member, directory.is_removed_itself())
        };
        assert_eq!(is_excluded(), (true, true));
        directory.confirm_state();
        assert_eq!(is_excluded(), (false, false));
        tokio::time::advance(CURRENT_FOR).await;
        assert_eq!(is_excluded(), (true, true));
    }

    #[test]
    fn a_node_that_most_members_refuse_was_removed() {
        let directory = directory(PublicKeys::new());
        let answers = [answer(4, 20, &[]), answer(5, 20, &[])];
        for (count, refusals, is_removed) in
            [(0, 0, false), (1, 1, false), (0, 1, true), (0, 0, true), (1, 2, true), (2, 1, false)]
        {
            directory.update(&answers[..count], refusals);
            assert_eq!(directory.is_removed_itself(), is_removed, "{count} answers, {refusals} refusals");
        }
    }
}
