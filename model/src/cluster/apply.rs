//! Applies committed changes to the [`Cluster`].

use base::clock::Timestamp;

use super::{
    AdminToken, Cluster, ClusterChange, ClusterMember, ClusterOutcome, ConfigFreeze, GossipKey,
    JoinToken, MemberSecrets, NODES_MAX, Secret, TOKENS_MAX,
};
use crate::{Code, Name, NodeId, drain::DRAINS_MAX};

/// How many evicted members the cluster remembers.
const EVICTED_MAX: usize = 1_024;

/// Why a change is refused.
struct Refusal {
    code: Code,
    reason: String,
}

impl Refusal {
    fn new(code: Code, reason: impl ToString) -> Self {
        Self {
            code,
            reason: reason.to_string(),
        }
    }
}

impl Cluster {
    /// Applies a committed change. `index` is the log index of the change. The result depends only
    /// on the arguments, so that all nodes agree.
    pub fn apply(
        &mut self,
        change: &ClusterChange,
        index: u64,
        proposed_at: Timestamp,
    ) -> ClusterOutcome {
        match self.try_apply(change, index, proposed_at) {
            Ok(outcome) => outcome,
            Err(Refusal { code, reason }) => ClusterOutcome::Refused { code, reason },
        }
    }

    fn try_apply(
        &mut self,
        change: &ClusterChange,
        index: u64,
        proposed_at: Timestamp,
    ) -> Result<ClusterOutcome, Refusal> {
        let proposed_at_ms = proposed_at.as_millis();
        match change {
            ClusterChange::Form {
                founding,
                node_id,
                node,
                admin_token_id,
                admin_token,
                gossip_key,
            } => {
                if self.founding.is_some() {
                    return Err(Refusal::new(Code::Conflict, "the cluster already exists"));
                }
                self.founding = Some(founding.clone());
                self.nodes.insert(*node_id, node.clone());
                self.admin_tokens
                    .insert(admin_token_id.clone(), admin_token.clone());
                self.gossip_keys = vec![gossip_key.clone()];
            }
            ClusterChange::Admit {
                token_id,
                token_digest,
                node,
                feature_level,
            } => {
                self.check_feature_level(*feature_level)
                    .map_err(|error| Refusal::new(Code::Conflict, error))?;
                // The log index is unique and the same on all nodes, so it serves as the new node's
                // id.
                let id = self.admit(token_id, token_digest, node, NodeId(index), proposed_at_ms)?;
                return Ok(ClusterOutcome::Admitted(id));
            }
            ClusterChange::Update { node_id, node } => self.update_node(*node_id, node)?,
            ClusterChange::Remove { node_id } => self.remove_node(*node_id),
            ClusterChange::Evict { node_id } => self.evict(*node_id),
            ClusterChange::Release { node_ids, secrets } => self.release(node_ids, secrets),
            ClusterChange::ReplaceSecrets {
                ca_certificate,
                ca_key,
                pepper,
                secrets,
                keeps_counts,
            } => {
                if *keeps_counts {
                    self.pin_rate_pepper();
                }
                self.rotate_all_secrets(ca_certificate, ca_key, pepper, secrets)?;
            }

            ClusterChange::PutJoinToken { id, token } => {
                self.put_join_token(id, token, proposed_at_ms)?
            }
            ClusterChange::DeleteJoinToken { id } => self.delete_join_token(id)?,
            ClusterChange::PutAdminToken { id, token } => self.put_admin_token(id, token)?,
            ClusterChange::LogIn { id, login } => self.logins.add(id, login, proposed_at_ms),
            ClusterChange::DeleteAdminToken { id } => self.delete_admin_token(id)?,

            ClusterChange::Drain { upstream, address } => self.drain(upstream, address)?,
            ClusterChange::Undrain { upstream, address } => {
                self.switches.drains.remove(upstream, address);
            }
            ClusterChange::Switch { change } => {
                self.switches
                    .apply(change, proposed_at)
                    .map_err(|limit| Refusal::new(Code::Exhausted, limit))?;
            }
            ClusterChange::Register {
                upstream,
                address,
                ttl,
            } => {
                self.leases
                    .register(upstream, *address, *ttl)
                    .map_err(|reason| Refusal::new(Code::Exhausted, reason))?;
            }
            ClusterChange::Deregister { upstream, address } => {
                self.leases.remove(upstream, *address);
            }
            ClusterChange::ExpireLeases {
                upstream,
                addresses,
                is_held,
            } => self.leases.expire(upstream, addresses, *is_held),

            ClusterChange::Order { change } => self.orders.apply(change, proposed_at),
            ClusterChange::Freeze { reason, by } => {
                self.freeze = Some(ConfigFreeze {
                    reason: reason.clone(),
                    by: by.clone(),
                    since_ms: proposed_at_ms,
                });
            }
            ClusterChange::Unfreeze => self.freeze = None,
            ClusterChange::SetDefaultGuard { guard } => self.default_guard = *guard,
            ClusterChange::SetCanary { route, progress } => {
                self.canaries.insert(route.clone(), (**progress).clone());
            }

            // These changes are applied outside `Cluster`.
            ClusterChange::Purge { .. }
            | ClusterChange::ResetUsage { .. }
            | ClusterChange::DeleteUsage { .. }
            | ClusterChange::Confirm { .. }
            | ClusterChange::ServeOnAllNodes { .. }
            | ClusterChange::RaiseFeatureLevel { .. }
            | ClusterChange::Record
            | ClusterChange::AuditDelivered { .. } => {}
        }
        Ok(ClusterOutcome::Done)
    }

    /// Adds a node as `new_id`, unless it is already a member. Returns its id.
    fn admit(
        &mut self,
        token_id: &str,
        digest: &str,
        node: &ClusterMember,
        new_id: NodeId,
        proposed_at_ms: u64,
    ) -> Result<NodeId, Refusal> {
        let token = match self.join_tokens.get(token_id) {
            Some(token) if token.digest == digest => token,
            _ => {
                let reason = "the join token is unknown, or was deleted or used up long ago";
                return Err(Refusal::new(Code::Unauthenticated, reason));
            }
        };

        // A node that did not receive the response to its join request sends the request again.
        // This must succeed even if the token is used up. The node is identified by its public key.
        let existing = self
            .nodes
            .iter()
            .find(|(_, member)| member.public_key == node.public_key);
        if let Some((&id, &ClusterMember { joined_at_ms, .. })) = existing {
            self.check_address(&node.address, Some(id))?;
            self.record_join(id, node, token_id, joined_at_ms);
            return Ok(id);
        }

        self.check_new_member(node, token, proposed_at_ms)?;
        if let Some(token) = self.join_tokens.get_mut(token_id) {
            token.uses_left -= 1;
        }
        self.record_join(new_id, node, token_id, proposed_at_ms);
        Ok(new_id)
    }

    /// Checks that the token is still usable, and that the cluster can take the node.
    fn check_new_member(
        &self,
        node: &ClusterMember,
        token: &JoinToken,
        proposed_at_ms: u64,
    ) -> Result<(), Refusal> {
        if token.expires_at_ms <= proposed_at_ms {
            let reason = "the join token has expired: make another";
            return Err(Refusal::new(Code::Unauthenticated, reason));
        }
        if token.uses_left == 0 {
            let reason = "the join token is used up: make another";
            return Err(Refusal::new(Code::Unauthenticated, reason));
        }
        if self.nodes.len() >= NODES_MAX {
            let reason = "the cluster already has 256 nodes, which is the maximum";
            return Err(Refusal::new(Code::Exhausted, reason));
        }
        self.check_address(&node.address, None)
    }

    /// Fails if a node other than `except` already has this address.
    fn check_address(&self, address: &str, except: Option<NodeId>) -> Result<(), Refusal> {
        for (&id, member) in &self.nodes {
            if Some(id) != except && member.address == address {
                let name = self.name_of(id);
                let reason = format!(
                    "node {name} already has the address {address}: remove that node first"
                );
                return Err(Refusal::new(Code::Conflict, reason));
            }
        }
        Ok(())
    }

    /// Stores a member, and remembers the token that it has used.
    fn record_join(&mut self, id: NodeId, node: &ClusterMember, token_id: &str, joined_at_ms: u64) {
        let member = ClusterMember {
            joined_at_ms,
            ..node.clone()
        };
        self.nodes.insert(id, member);
        if let Some(token) = self.join_tokens.get_mut(token_id) {
            token.used_by.insert(id);
        }
    }

    fn update_node(&mut self, id: NodeId, node: &ClusterMember) -> Result<(), Refusal> {
        let Some(member) = self.nodes.get(&id) else {
            return Err(Refusal::new(Code::NotFound, "no such node in the cluster"));
        };
        self.check_address(&node.address, Some(id))?;

        // The public key identifies the node, so it never changes.
        let updated = ClusterMember {
            public_key: member.public_key.clone(),
            ..node.clone()
        };
        self.nodes.insert(id, updated);
        Ok(())
    }

    /// Permanently removes a member, with the join tokens that would let it join again.
    fn remove_node(&mut self, id: NodeId) {
        if let Some(node) = self.nodes.remove(&id) {
            self.leaving.insert(id, node.public_key);
        }
        self.join_tokens
            .retain(|_, token| !token.used_by.contains(&id));
    }

    /// Removes a member that may join again, so its join tokens stay valid.
    fn evict(&mut self, id: NodeId) {
        if let Some(node) = self.nodes.remove(&id) {
            self.leaving.insert(id, node.public_key);
            self.evicted.insert(0, id);
            self.evicted.truncate(EVICTED_MAX);
        }
        for token in self.join_tokens.values_mut() {
            token.used_by.remove(&id);
        }
    }

    /// Forgets removed nodes that have left the Raft group, and rotates the secrets that they know.
    fn release(&mut self, node_ids: &[NodeId], secrets: &MemberSecrets) {
        // After a leader change, the new leader may propose the same release again.
        let leaving_before = self.leaving.len();
        self.leaving.retain(|id, _| !node_ids.contains(id));
        if self.leaving.len() < leaving_before {
            self.rotate_member_secrets(secrets);
        }
    }

    /// Keeps the current pepper for the keys of limits, unless an earlier one is kept already.
    fn pin_rate_pepper(&mut self) {
        if self.rate_pepper.is_none()
            && let Some(founding) = &self.founding
        {
            self.rate_pepper = Some(founding.pepper.clone());
        }
    }

    /// Replaces the cluster's CA, its pepper and the secrets of its members.
    fn rotate_all_secrets(
        &mut self,
        ca_certificate: &str,
        ca_key: &Secret<String>,
        pepper: &Secret<String>,
        secrets: &MemberSecrets,
    ) -> Result<(), Refusal> {
        let Some(founding) = &mut self.founding else {
            let reason = "the cluster is not formed yet";
            return Err(Refusal::new(Code::Unavailable, reason));
        };
        ca_certificate.clone_into(&mut founding.ca_certificate);
        founding.ca_key = ca_key.clone();

        // The old pepper is kept under its number, for the digests that were made with it.
        let old_pepper = std::mem::replace(&mut founding.pepper, pepper.clone());
        self.old_peppers.insert(founding.pepper_number, old_pepper);
        founding.pepper_number += 1;

        // Join tokens pin the old CA.
        self.join_tokens.clear();
        self.rotate_member_secrets(secrets);
        Ok(())
    }

    /// Rotates the secrets that all members know. The old ones are invalid at once.
    fn rotate_member_secrets(&mut self, secrets: &MemberSecrets) {
        let id = self
            .gossip_keys
            .first()
            .map_or(1, |key| key.id.wrapping_add(1));
        self.gossip_keys = vec![GossipKey {
            id,
            secret: secrets.gossip.clone(),
        }];
        self.ticket_secret = Some(secrets.tickets.clone());
    }

    fn put_join_token(
        &mut self,
        id: &str,
        token: &JoinToken,
        proposed_at_ms: u64,
    ) -> Result<(), Refusal> {
        // Expired and used-up tokens don't count towards the limit.
        self.join_tokens
            .retain(|_, token| token.expires_at_ms > proposed_at_ms && token.uses_left > 0);
        if self.join_tokens.len() >= TOKENS_MAX && !self.join_tokens.contains_key(id) {
            let reason = "there are already 1,000 join tokens: delete some first";
            return Err(Refusal::new(Code::Exhausted, reason));
        }

        self.join_tokens.insert(id.to_owned(), token.clone());
        Ok(())
    }

    fn delete_join_token(&mut self, id: &str) -> Result<(), Refusal> {
        match self.join_tokens.remove(id) {
            Some(_) => Ok(()),
            None => Err(Refusal::new(Code::NotFound, "no such join token")),
        }
    }

    fn put_admin_token(&mut self, id: &str, token: &AdminToken) -> Result<(), Refusal> {
        if self.admin_tokens.len() >= TOKENS_MAX && !self.admin_tokens.contains_key(id) {
            let reason = "there are already 1,000 admin tokens: delete some first";
            return Err(Refusal::new(Code::Exhausted, reason));
        }

        self.admin_tokens.insert(id.to_owned(), token.clone());
        Ok(())
    }

    /// Deletes an admin token, whether it was created directly or by a login.
    fn delete_admin_token(&mut self, id: &str) -> Result<(), Refusal> {
        let is_deleted = self.admin_tokens.remove(id).is_some() || self.logins.remove(id);
        if !is_deleted {
            return Err(Refusal::new(Code::NotFound, "no such admin token"));
        }
        Ok(())
    }

    fn drain(&mut self, upstream: &Name, address: &str) -> Result<(), Refusal> {
        let drains = &mut self.switches.drains;
        if drains.iter().count() >= DRAINS_MAX && !drains.contains(upstream, address) {
            let reason = "1,000 targets are already drained: undrain some first";
            return Err(Refusal::new(Code::Exhausted, reason));
        }

        drains.insert(upstream.clone(), address.to_owned());
        Ok(())
    }
}
