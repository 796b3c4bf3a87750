//! Changes to the membership of the simulated cluster: forming it, joins, removals and graceful
//! shutdowns.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use futures::future::join_all;
use model::{
    NodeId,
    cluster::{
        AdminToken, ClusterChange, ClusterMember, ClusterOutcome, Founding, GossipKey, JoinToken,
        Presence, Role, Secret, Voting,
    },
    feature::FEATURE_LEVEL,
};

use super::{
    disk::End,
    fuse::Fuse,
    group::{CLUSTER, Group},
    runtime::{below, ms, percent},
};
use crate::{Consensus, Error};

/// The timeout of a change to the cluster.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of members that wait for their place in the Raft group. Each of them
/// probes all members every second.
const WAITING_MAX: usize = 8;
/// From this number of nodes on, disks don't fail while the cluster grows. Each node would crash
/// many times before the run has begun.
const LARGE_FROM: usize = 8;
/// How long a cluster may take to grow, in simulated milliseconds.
const GROW_MS: u64 = 600_000;
/// The disk operations that happen only when a node is started for the first time.
const FIRST_STEPS: [&str; 5] = [
    "new mark create",
    "new mark write",
    "new mark sync",
    "new mark rename",
    "folder sync",
];

impl Group {
    fn new_entry(&self, address: &str) -> ClusterMember {
        let zone = below(self.zones.get()).to_string();
        ClusterMember {
            name: address.to_owned(),
            address: address.to_owned(),
            public_key: address.to_owned(),
            version: "0".into(),
            voting: Voting {
                zone,
                never_votes: false,
                voters_max: self.voters_max.get(),
            },
            ..ClusterMember::default()
        }
    }

    /// Forms a cluster with one node.
    pub(crate) async fn form(&self) {
        let id = NodeId(1);
        let address = self.next_address();
        self.add_new(id, address.clone());
        let change = ClusterChange::Form {
            founding: Founding {
                cluster_id: CLUSTER.into(),
                epoch: 1,
                ca_certificate: String::new(),
                ca_key: Secret(String::new()),
                pepper: Secret("ab".repeat(32)),
                pepper_number: 0,
                restored_revision: 0,
            },
            node_id: id,
            node: self.new_entry(&address),
            admin_token_id: "a".into(),
            admin_token: AdminToken {
                digest: String::new(),
                role: Role::Admin,
                upstream: None,
                team: None,
                label: "first".into(),
                expires_at_ms: None,
            },
            gossip_key: GossipKey {
                id: 1,
                secret: Secret("cd".repeat(32)),
            },
        };
        while let Err(why) = self.form_once(id, &address, change.clone()).await {
            self.log(format!("the cluster is not formed yet: {why}"));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Tries to form the cluster, or continues where an earlier process of the first node stopped.
    async fn form_once(
        &self,
        id: NodeId,
        address: &str,
        change: ClusterChange,
    ) -> Result<(), Error> {
        self.restart(id, true).await;
        let Some((_, process)) = self.running().pop() else {
            return Err(Error::NoQuorum);
        };
        process.consensus.form(address, change).await?;

        let token = JoinToken {
            digest: "d".into(),
            expires_at_ms: u64::MAX,
            uses_left: 1_000,
            used_by: BTreeSet::new(),
        };
        let change = ClusterChange::PutJoinToken {
            id: "j".into(),
            token,
        };
        process
            .consensus
            .cluster_change(change, "sim", None, CHANGE_TIMEOUT)
            .await
            .map(drop)
    }

    /// Adds a node that has never been started. Some of these nodes crash during their first start.
    fn add_new(&self, id: NodeId, address: String) {
        self.add(id, address);
        if percent(30) {
            let step =
                FIRST_STEPS[usize::try_from(below(FIRST_STEPS.len() as u64)).unwrap_or_default()];
            self.members.borrow()[&id]
                .disk
                .set_fuse(Fuse::Step(step, 1));
        }
    }

    /// Lets nodes join until the cluster has `count` members.
    pub(super) async fn grow(&self, count: usize) {
        let until = self.now() + GROW_MS;
        while self.ids().len() < count {
            let size = self.ids().len();
            if self.now() > until {
                return self.violate(format!(
                    "the cluster has grown to only {size} of {count} nodes"
                ));
            }
            if size >= LARGE_FROM {
                for member in self.members.borrow().values() {
                    member.disk.stop_failures();
                }
            }

            let through = self
                .running()
                .into_iter()
                .map(|(_, process)| process.consensus)
                .find(|node| {
                    let status = node.status();
                    size < status.voters.len() + status.learners.len() + WAITING_MAX
                });
            if let Some(through) = through
                && self.join(&through).await.is_some()
            {
                continue;
            }

            // Voters may have crashed, or a node was admitted and the answer was lost.
            for id in self.ids() {
                self.restart(id, true).await;
            }
            self.update_members().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        for member in self.members.borrow().values() {
            member.disk.resume_failures();
        }
    }

    /// Lets a new node join. Returns its id if it was admitted in time.
    pub(crate) async fn join(&self, through: &Consensus) -> Option<NodeId> {
        let address = self.next_address();
        let admit = ClusterChange::Admit {
            token_id: "j".into(),
            token_digest: "d".into(),
            node: self.new_entry(&address),
            feature_level: FEATURE_LEVEL,
        };
        match through
            .cluster_change(admit, "sim", None, CHANGE_TIMEOUT)
            .await
        {
            Ok(ClusterOutcome::Admitted(id)) => {
                self.log(format!("node {id} is admitted at {address}"));
                self.add_new(id, address);
                self.start(id).await;
                Some(id)
            }
            other => {
                self.log(format!("a node is not admitted: {other:?}"));
                None
            }
        }
    }

    /// Updates the list of members from the replicated state, because a join or removal may have
    /// happened although its answer was lost.
    pub(crate) async fn update_members(&self) {
        let newest = self
            .running()
            .into_iter()
            .max_by_key(|(_, process)| process.consensus.status().applied_index);
        let Some((_, newest)) = newest else { return };

        let nodes = newest.consensus.cluster().borrow().nodes.clone();
        let applied = newest.consensus.status().applied_index;
        for (id, member) in &mut *self.members.borrow_mut() {
            // A node that the Raft group still needs must keep running. Otherwise the group may
            // lose its quorum.
            let is_in = nodes.contains_key(id) || newest.consensus.is_in_group(*id);
            if member.removed || is_in || Some(id.0) > applied {
                continue;
            }
            self.log(format!("node {id} turns out to be removed"));
            member.removed = true;
        }

        for (id, node) in nodes {
            if !self.members.borrow().contains_key(&id) {
                self.log(format!("node {id} turns out to be admitted"));
                self.add_new(id, node.address);
                self.start(id).await;
            }
        }
    }

    /// Ends the processes of removed nodes.
    pub(crate) fn end_removed(&self) {
        for (id, member) in &mut *self.members.borrow_mut() {
            if let Some(process) = member.process.take_if(|_| member.removed) {
                process.alive.store(false, Ordering::SeqCst);
                self.log(format!("node {id} is removed"));
                tokio::spawn(async move { process.consensus.abandon().await });
            }
        }
    }

    /// Removes nodes that recognise no other member, because they have no state yet and all members
    /// that they knew when they joined were removed. docs/recipes/operations.md tells operators to
    /// do this.
    pub(crate) async fn remove_lost(&self) {
        let running = self.running();
        let Some((_, through)) = running
            .iter()
            .find(|(_, process)| process.consensus.status().quorum)
        else {
            return;
        };

        let lost = running.iter().filter(|(id, process)| {
            let members = self.members.borrow();
            let mut announced = members[id].announced.keys().filter(|known| *known != id);
            process.consensus.status().applied_index.is_none()
                && announced.all(|known| members.get(known).is_none_or(|member| member.removed))
        });
        for (id, _) in lost {
            self.remove(&through.consensus, *id).await;
        }
    }

    /// Shuts these nodes down gracefully at about the same time, as `node/src/run.rs` does.
    pub(super) async fn shut_down(&self, ids: &[NodeId]) {
        let running = self
            .running()
            .into_iter()
            .filter(|(id, _)| ids.contains(id));
        join_all(running.map(|(id, process)| async move {
            let _ = process.consensus.announce(Presence::Draining).await;
            tokio::time::sleep(ms(1, 300)).await;
            let announced = process.consensus.announce(Presence::Stopped).await;
            self.log(format!("node {id} shuts down: {announced:?}"));
            // A process that has crashed meanwhile may already have a successor.
            if process.alive.load(Ordering::SeqCst) {
                self.end(id, End::Kill);
            }
        }))
        .await;
    }

    /// Lets restarted nodes announce that they run, as `node/src/tasks/listing.rs` does. They do
    /// so at the same time, because each waits a second if there is no quorum.
    pub(super) async fn announce_starts(&self) {
        join_all(
            self.running()
                .into_iter()
                .map(|(node_id, process)| async move {
                    let listed = process
                        .consensus
                        .cluster()
                        .borrow()
                        .nodes
                        .get(&node_id)
                        .cloned();
                    let Some(listed) = listed.filter(|node| node.presence != Presence::Running)
                    else {
                        return;
                    };

                    let change = ClusterChange::Update {
                        node_id,
                        node: ClusterMember {
                            presence: Presence::Running,
                            ..listed
                        },
                    };
                    let _ = process
                        .consensus
                        .cluster_change(change, "sim", None, Duration::from_secs(1))
                        .await;
                }),
        )
        .await;
    }

    /// True if all members run, know each other and a leader, and expect no change of the voters.
    pub(super) fn has_final_voters(&self) -> bool {
        let ids = self.ids();
        let running = self.running();
        let is_running = |id: &NodeId| running.iter().any(|(running, _)| running == id);
        ids.iter().all(is_running)
            && running.iter().all(|(_, process)| {
                let status = process.consensus.status();
                let cluster = process.consensus.cluster().borrow().clone();
                status.leader.is_some()
                    && cluster.nodes.keys().eq(&ids)
                    && cluster
                        .nodes
                        .values()
                        .all(|node| node.presence == Presence::Running)
                    && status.voters.len() + status.learners.len() == ids.len()
                    && status.voter_sets == [process.consensus.planned_voters(|_| true)]
            })
    }

    /// Removes a node from the cluster.
    pub(crate) async fn remove(&self, through: &Consensus, id: NodeId) {
        let removed = through.remove(id, "sim", None, None, CHANGE_TIMEOUT).await;
        self.log(format!("node {id} is to go: {removed:?}"));
        if matches!(removed, Ok(ClusterOutcome::Done))
            && let Some(member) = self.members.borrow_mut().get_mut(&id)
        {
            member.removed = true;
        }
    }
}
