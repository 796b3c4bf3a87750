//! The replicated state in memory, which results from applying the log, and its records in the
//! store.
//!
//! The first byte of a record's key is its *space*, which says what the record contains. Applying a
//! log entry changes the state in memory, and yields the *steps* (puts and deletes) that make the
//! same change in the store.

mod cluster;
pub(crate) mod contents;
mod encoding;
pub(crate) mod history;
pub(crate) mod outcomes;
pub(crate) mod record;
mod rollouts;
mod team_starts;
pub(crate) mod types;
pub(crate) mod waiting;
pub(crate) mod wire;

use std::{collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
use cluster_proto::command;
use model::{
    Change, Code, Config, Kind, Name, Op, Outcome, Purges, Usage,
    cluster::{Cluster, ClusterChange, ClusterOutcome},
    event::OBJECTS_MAX,
    usage::QuotaUsage,
};
use openraft::EntryPayload;
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};

use self::{
    cluster::{
        changed_switch_parts, cluster_parts, has_overlong_id, lease_part, login_part, secrets,
    },
    history::{Applied, History, HistoryKey, Past, early_entries},
    outcomes::{Outcomes, StoredOutcome},
    record::{OutcomeRecord, Step},
    types::{Command, Entry, LogId, Request, Response, StoredMembership},
};
use crate::{Error, error::BadRecord};

/// How far above the old numbers a new epoch begins. This applies to log indexes, node ids (which
/// are log indexes) and revisions.
pub const EPOCH_STRIDE: u64 = 1_000_000_000;

/// The key of the record with the position of the state machine.
pub(crate) const APPLIED: &[u8] = b"a";

// The spaces.
const OBJECT: u8 = b'o';
const CLUSTER: u8 = b'k';
const OUTCOME: u8 = b'i';
pub(crate) const USAGE: u8 = b'u';
const PURGE: u8 = b'p';
const HISTORY: u8 = b'h';
/// Parts of large objects. They are read before the objects.
const PART: u8 = b'l';
/// The versions and uploads of the config's files.
const FILES: u8 = b'f';
/// All spaces, in the order in which they are loaded. The cluster is read first, because its first
/// record says whether this build is too old to read the rest.
pub(crate) const SPACES: [u8; 8] = [CLUSTER, PART, OBJECT, FILES, OUTCOME, USAGE, PURGE, HISTORY];

/// Maximum number of bytes of a document in one record: the store can't hold values of 64 KiB.
const PART_BYTES: usize = 48 << 10;

/// The replicated state, which results from applying the log. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    pub config: Config,
    /// The id of the change that produced the current config revision, or 0 before the first
    /// change.
    pub made_by: u64,
    pub cluster: Arc<Cluster>,
    pub usage: Usage,
    pub purges: Purges,
    pub history: History,
    /// The responses to recent requests, by idempotency key.
    outcomes: Outcomes,
    /// The size of the config's objects.
    object_bytes: u64,
    /// Buffered parts of large objects, until the object's own record is read.
    parts: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The key of a record.
pub(crate) fn key(space: u8, rest: &[u8]) -> Vec<u8> {
    [&[space], rest].concat()
}

/// Returns the byte that stands for a kind in keys. These values are stored, and must not change.
pub(crate) fn kind_byte(kind: Kind) -> u8 {
    match kind {
        Kind::Upstream => 1,
        Kind::Policy => 2,
        Kind::Group => 3,
        Kind::Consumer => 4,
        Kind::Route => 5,
        Kind::Key => 6,
        Kind::Certificate => 7,
        Kind::TcpRoute => 8,
        Kind::Secret => 9,
        Kind::Revocation => 10,
        Kind::RotatingKey => 11,
        Kind::Schema => 12,
        Kind::RuleSet => 13,
        Kind::Sink => 14,
        Kind::Requirement => 15,
        Kind::FloatingIp => 16,
        Kind::Sso => 17,
        Kind::Registry => 18,
        Kind::Team => 19,
        Kind::Site => 20,
        Kind::AddressList => 21,
        Kind::KeyImport => 22,
    }
}

/// The kind with this byte.
pub(crate) fn kind_from_byte(byte: u8) -> Result<Kind, BadRecord> {
    let kind = Kind::ALL.into_iter().find(|kind| kind_byte(*kind) == byte);
    kind.ok_or_else(|| {
        BadRecord::Payload("an object of a kind that this version does not know".to_owned())
    })
}

/// Returns the key suffix of an object, which follows the first byte.
fn object_key(kind: Kind, name: &Name) -> Vec<u8> {
    [&[kind_byte(kind)], name.as_str().as_bytes()].concat()
}

/// Returns the key suffix of an object's part. The separator is NUL, which names can't contain.
fn part_key(object: &[u8], number: usize) -> Vec<u8> {
    let number = u16::try_from(number).expect("an object has few parts");
    [object, &[0], &number.to_be_bytes()].concat()
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the model's types are plain JSON")
}

pub(crate) fn read_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BadRecord> {
    serde_json::from_slice(bytes).map_err(BadRecord::payload)
}

impl State {
    /// The approximate size of the config and its history, which make up most of a large state.
    pub(crate) fn bytes(&self) -> u64 {
        self.object_bytes + self.history.bytes()
    }

    /// Applies a committed entry, and adds the resulting changes of the store to `steps`.
    pub(crate) fn apply(&mut self, entry: &Entry, steps: &mut Vec<Step>) -> Response {
        self.applied = Some(entry.log_id);
        match &entry.payload {
            EntryPayload::Blank => Response::None,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                Response::None
            }
            EntryPayload::Normal(request) => self.apply_request(request, entry.log_id.index, steps),
        }
    }

    /// Applies the request of the log entry `index`, unless its idempotency key has an outcome.
    fn apply_request(&mut self, request: &Request, index: u64, steps: &mut Vec<Step>) -> Response {
        // Builds below this level can't read the log from this entry on, whatever its outcome is.
        if request.feature_level.level > self.cluster.feature_level.level {
            self.change_cluster(steps, |cluster| {
                cluster.feature_level = request.feature_level.clone()
            });
        }

        // The fingerprint encodes the whole command, and only a request with a key needs it.
        let idempotency = request
            .idempotency_key
            .as_ref()
            .map(|key| (key, outcomes::fingerprint(&request.command)));
        if let Some((key, fingerprint)) = idempotency
            && let Some(recorded) = self.outcome(key, fingerprint)
        {
            // `Response::None` tells the proposer's caller that the key belongs to a different
            // request.
            return recorded.unwrap_or(Response::None);
        }

        // The keys of the history records that the request changes.
        let mut touched = Vec::new();
        let response = match &request.command {
            Command::Change(change) => {
                Response::Change(self.apply_change(change, request, steps, &mut touched))
            }
            Command::Cluster(change) => {
                let outcome =
                    self.apply_cluster_change(change, request, index, steps, &mut touched);
                Response::Cluster(outcome)
            }
            Command::Usage(report) => {
                self.apply_usage(report, steps);
                Response::Cluster(ClusterOutcome::Done)
            }
            Command::Contents(holder, change) => {
                let position = (index, Timestamp::from_millis(request.at_ms));
                Response::Cluster(self.apply_contents_change(holder, change, position, steps))
            }
        };
        self.update_canaries(&request.command, steps);
        self.record_cluster_event(request, &response, &mut touched);
        steps.extend(touched.iter().map(|key| self.history_step(key)));

        // The outcome of a revision conflict is not stored, because the edit is checked and
        // proposed again under the same key.
        if !matches!(response, Response::Change(Outcome::Conflict(_)))
            && let Some((key, fingerprint)) = idempotency
        {
            let outcome = StoredOutcome {
                key: key.clone(),
                fingerprint,
                response: response.clone(),
            };
            self.store_outcome(index, outcome, steps);
        }
        response
    }

    /// Applies a change of the config, if the leader has checked it against this very config.
    fn apply_change(
        &mut self,
        change: &Change,
        request: &Request,
        steps: &mut Vec<Step>,
        touched: &mut Vec<HistoryKey>,
    ) -> Outcome {
        if request.link.after != self.made_by {
            // The change was checked against a config that never existed: another change took that
            // revision.
            return Outcome::Conflict(self.config.revision);
        }
        if !self.is_waiting_for(request.reverts_unconfirmed, request) {
            // The change to revert was confirmed, or is already reverted.
            return Outcome::Conflict(self.config.revision);
        }

        if change.ops.iter().any(|op| self.config.lacks_files_of(op)) {
            // The files were dropped after the leader had checked the change.
            return Outcome::Conflict(self.config.revision);
        }

        let before = self.config.clone();
        let (outcome, differences) = self.config.apply_and_diff(change);
        if let Outcome::Applied(_) = outcome {
            self.made_by = request.link.id;
            for difference in &differences {
                self.add_object_steps(difference, steps);
            }
            self.revoke_grants(&change.ops, steps);

            let mut contents = self.config.contents.clone();
            let at = Timestamp::from_millis(request.at_ms);
            let configs = [&before, &self.config];
            let records = contents.follow(&change.ops, configs, &request.undoes, at);
            self.config.contents = contents;
            self.add_contents_steps(&records, steps);

            let action = rollouts::action_for_event(request);
            let mut event = event_context(request, &self.cluster);
            event.action = action.as_ref();
            let configs = (&before, &self.config);
            self.history
                .add_change(&event, &change.ops, &differences, configs, touched);
            self.record_team_starts(&change.ops, request.at_ms, steps);
        }
        self.change_unconfirmed(request, outcome, touched);
        outcome
    }

    /// Applies a change of the state besides the config, unless the change must be refused.
    fn apply_cluster_change(
        &mut self,
        change: &ClusterChange,
        request: &Request,
        index: u64,
        steps: &mut Vec<Step>,
        touched: &mut Vec<HistoryKey>,
    ) -> ClusterOutcome {
        match change {
            ClusterChange::Purge { purges } => {
                let numbers = self.purges.add(purges);
                for number in numbers.added.chain(numbers.dropped) {
                    steps.push(self.purge_step(number));
                }
                ClusterOutcome::Purged(self.purges.newest())
            }
            ClusterChange::AuditDelivered { sinks } => {
                self.history.set_delivered(sinks, touched);
                ClusterOutcome::Done
            }
            ClusterChange::DeleteUsage { keys } => {
                for key in keys {
                    self.usage.remove(*key);
                    steps.push(self.usage_step(*key));
                }
                ClusterOutcome::Done
            }
            ClusterChange::ResetUsage { keys } => {
                self.apply_usage(keys, steps);
                ClusterOutcome::Done
            }
            _ => {
                if let Some(refusal) = self.find_refusal(change, request) {
                    return refusal;
                }
                let outcome = self.apply_to_cluster(change, request, index, steps);
                self.advance_unconfirmed(change, request, touched);
                outcome
            }
        }
    }

    /// Returns the refusal of a change that breaks a rule which [`Cluster`] can't check itself.
    fn find_refusal(&self, change: &ClusterChange, request: &Request) -> Option<ClusterOutcome> {
        if has_overlong_id(change) {
            return Some(ClusterOutcome::Refused {
                code: Code::Invalid,
                reason: "the id of a token, a wait or a switch is too long".to_owned(),
            });
        }
        if let ClusterChange::LogIn { login, .. } = change
            && !self.config.upholds(login)
        {
            return Some(ClusterOutcome::Refused {
                code: Code::Unauthenticated,
                reason: format!("the sso {} has just changed: log in again", login.sso),
            });
        }
        if let ClusterChange::PutAdminToken { token, .. } = change
            && let Some(team) = &token.team
            && !self.config.has_team_of(token)
        {
            return Some(ClusterOutcome::Refused {
                code: Code::NotFound,
                reason: format!("there is no team {team}"),
            });
        }
        if let ClusterChange::Switch { change } = change
            && let Some(team) = change.needed_team()
            && !self.config.teams.contains_key(team)
        {
            return Some(ClusterOutcome::Refused {
                code: Code::NotFound,
                reason: format!("there is no team {team}"),
            });
        }
        if let Err(reason) = self.check_rollout(change, request) {
            return Some(ClusterOutcome::Refused {
                code: Code::Conflict,
                reason,
            });
        }
        None
    }

    /// Applies a change to the [`Cluster`], and updates the parts that the config has copies of.
    fn apply_to_cluster(
        &mut self,
        change: &ClusterChange,
        request: &Request,
        index: u64,
        steps: &mut Vec<Step>,
    ) -> ClusterOutcome {
        // A clone, because `change_cluster` borrows all of `self`.
        let api_keys = self.config.keys.clone();
        let outcome = self.change_cluster(steps, |cluster| {
            let outcome = cluster.apply(change, index, Timestamp::from_millis(request.at_ms));
            if matches!(change, ClusterChange::ReplaceSecrets { .. }) {
                // An old pepper is still needed while an API key is hashed with it.
                let peppers_in_use = api_keys.iter().map(|key| key.pepper()).collect();
                cluster.forget_old_peppers(&peppers_in_use);
            }
            outcome
        });

        self.config.cluster_secrets = secrets(&self.cluster);
        self.config.leases = self.cluster.leases.clone();
        outcome
    }

    fn apply_usage(&mut self, report: &[QuotaUsage], steps: &mut Vec<Step>) {
        let capacity = early_entries::usage_capacity(self.cluster.feature_level.level);
        let report = self.with_former_usage_marked(report);
        for key in self.usage.apply(&report, capacity) {
            steps.push(self.usage_step(key));
        }
    }

    /// Adds the request to the history, if it is an admin's successful change of the cluster.
    fn record_cluster_event(
        &mut self,
        request: &Request,
        response: &Response,
        touched: &mut Vec<HistoryKey>,
    ) {
        let Command::Cluster(change) = &request.command else {
            return;
        };
        let is_refused = matches!(response, Response::Cluster(ClusterOutcome::Refused { .. }));
        if is_refused || request.action.is_none() {
            return;
        }

        let mut subjects = change.subjects();
        let total = subjects.len();
        subjects.truncate(OBJECTS_MAX);
        subjects.shrink_to_fit();

        let event = event_context(request, &self.cluster);
        self.history
            .add_event(&event, (subjects, total), None, &self.config, touched);
    }

    /// Deletes the tokens and maintenances whose team these applied operations have deleted, and
    /// the logins whose SSO provider they have changed or deleted.
    fn revoke_grants(&mut self, ops: &[Op], steps: &mut Vec<Step>) {
        if ops
            .iter()
            .any(|op| matches!(op.kind(), Kind::Sso | Kind::Team))
        {
            let config = self.config.clone();
            self.change_cluster(steps, |cluster| {
                cluster.logins.retain(|login| config.upholds(login));
                cluster
                    .admin_tokens
                    .retain(|_, token| config.has_team_of(token));
                let maintenances = &mut cluster.switches.maintenances;
                maintenances.retain_teams(|team| config.teams.contains_key(team));
            });
        }
    }

    /// Returns the config with its history.
    pub(crate) fn past(&self) -> Past {
        Past {
            config: self.config.clone(),
            history: self.history.clone(),
        }
    }

    fn history_step(&self, history_key: &HistoryKey) -> Step {
        Step::set(
            key(HISTORY, &history_key.to_bytes()),
            self.history.payload(history_key),
        )
    }

    /// Returns the outcome that is stored under this idempotency key, or an error if the key was
    /// used for a different request.
    pub(crate) fn outcome(&self, key: &str, fingerprint: u32) -> Option<Result<Response, Error>> {
        self.outcomes.find(key, fingerprint)
    }

    /// Stores the outcome of the log entry `index`, and evicts the oldest outcomes.
    fn store_outcome(&mut self, index: u64, outcome: StoredOutcome, steps: &mut Vec<Step>) {
        let outcome_key = |index: u64| key(OUTCOME, &index.to_be_bytes());
        let record = OutcomeRecord::from(&outcome).encode_to_vec();
        steps.push(Step::set(outcome_key(index), Some(record)));

        self.outcomes.insert(index, outcome);
        while let Some(oldest) = self.outcomes.evict() {
            steps.push(Step::Delete(outcome_key(oldest)));
        }
    }

    /// Returns the step that stores this usage, or deletes it if it no longer exists.
    fn usage_step(&self, usage_key: u64) -> Step {
        let payload = self
            .usage
            .get(usage_key)
            .map(|used| command::QuotaUsage::from(&**used).encode_to_vec());
        Step::set(key(USAGE, &usage_key.to_be_bytes()), payload)
    }

    /// Returns the step that stores this purge, or deletes it if it no longer exists.
    fn purge_step(&self, number: u64) -> Step {
        Step::set(
            key(PURGE, &number.to_be_bytes()),
            self.purges.get(number).map(json),
        )
    }

    /// Changes the cluster state, and adds the records that have changed to `steps`.
    fn change_cluster<T>(
        &mut self,
        steps: &mut Vec<Step>,
        change: impl FnOnce(&mut Cluster) -> T,
    ) -> T {
        let before = cluster_parts(&self.cluster);
        let old_logins = self.cluster.logins.clone();
        let old_leases = self.cluster.leases.clone();
        let old_switches = self.cluster.switches.clone();
        let result = change(Arc::make_mut(&mut self.cluster));
        self.config.switches = self.cluster.switches.clone();

        let after = cluster_parts(&self.cluster);
        for part in before.keys().filter(|part| !after.contains_key(*part)) {
            steps.push(Step::Delete(key(CLUSTER, part)));
        }
        for (part, value) in after {
            if before.get(&part) != Some(&value) {
                steps.push(Step::set(key(CLUSTER, &part), Some(value)));
            }
        }

        // Switches, logins and leases are not in `cluster_parts`, so they are compared one by one.
        for (part, value) in changed_switch_parts(&old_switches, &self.cluster.switches) {
            steps.push(Step::set(key(CLUSTER, &part), value));
        }
        for (id, login) in old_logins.changes(&self.cluster.logins) {
            steps.push(Step::set(key(CLUSTER, &login_part(id)), login.map(json)));
        }

        // The difference also contains changed leases. The next loop overwrites those.
        for (upstream, address, _) in old_leases.difference(&self.cluster.leases) {
            if self.cluster.leases.find(upstream, address).is_none() {
                steps.push(Step::Delete(key(CLUSTER, &lease_part(upstream, address))));
            }
        }
        for lease @ (upstream, address, _) in self.cluster.leases.difference(&old_leases) {
            steps.push(Step::set(
                key(CLUSTER, &lease_part(upstream, address)),
                Some(json(&lease)),
            ));
        }
        result
    }
}

/// Extracts the request fields that its history event needs.
fn event_context<'a>(request: &'a Request, cluster: &Cluster) -> Applied<'a> {
    let level = cluster.feature_level.level;
    Applied {
        at_ms: request.at_ms,
        author: &request.author,
        action: request.action.as_ref(),
        level,
    }
}

#[cfg(test)]
mod tests;
