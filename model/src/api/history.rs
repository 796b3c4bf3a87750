//! The JSON of the history of the config and of the audit log.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CONFIG_READ, CONFIG_WRITE, Counts, Step, WriteResult};
use crate::{
    Kind, Name, NodeId, Revision,
    duration::OptionalText,
    event::{Action, Event},
    rollout::GuardReport,
};

crate::operations! {
    /// List the changes of the config that can be undone, the newest first.
    #[derive(Default)]
    ListChanges {
        /// Which changes are listed.
        #[serde(flatten)]
        pub filter: EventFilter,
        /// Only changes of this upstream.
        pub upstream: Option<Name>,
        /// Only changes of this policy.
        pub policy: Option<Name>,
        /// Only changes of this group.
        pub group: Option<Name>,
        /// Only changes of this consumer, its groups and its keys.
        pub consumer: Option<Name>,
        /// Only changes of this route, and of the upstreams and policies that it uses.
        pub route: Option<Name>,
        /// Only changes of this TCP route.
        pub tcp_route: Option<Name>,
        /// Only changes of this sink.
        pub sink: Option<Name>,
        /// Only changes of this requirement.
        pub requirement: Option<Name>,
        /// Only changes of this floating IP.
        pub floating_ip: Option<Name>,
        /// Only changes of this site.
        pub site: Option<Name>,
        /// Only changes of this schema.
        pub schema: Option<Name>,
        /// Only changes of this rule set.
        pub rule_set: Option<Name>,
        /// Only changes of this address list.
        pub address_list: Option<Name>,
        /// Only changes of this registry.
        pub registry: Option<Name>,
    }: GET "/v1/history", Viewer => 200 HistoryReport, common = CONFIG_READ, admits_teams = true;

    /// Show the author and the objects of a change. With `wait=all`, a verdict is returned when the
    /// nodes serve its result, or after a second.
    GetChange {
        /// The revision that the change has made.
        pub revision: Revision,
    }: GET "/v1/history/{revision}", Viewer => 200 ChangeReport,
        common = &["consistency", "timeout", "wait"], admits_teams = true;

    /// List the objects that differ between two revisions.
    GetDiff {
        /// The first revision.
        pub from: Revision,
        /// The second revision. The default is the current one.
        pub to: Option<Revision>,
    }: GET "/v1/diff", Viewer => 200 DiffReport, common = CONFIG_READ, admits_teams = true;

    /// Undo one change of the config, and keep the later ones.
    Revert: POST "/v1/revert", Operator, UndoRequest => 200 WriteResult,
        common = CONFIG_WRITE, takes_if_match = true, admits_teams = true;
    /// Restore the config of a revision, for the platform or one team.
    Rollback: POST "/v1/rollback", Operator, UndoRequest => 200 WriteResult,
        common = CONFIG_WRITE, takes_if_match = true, admits_teams = true;
    /// Keep a change that would otherwise be reverted. With `unprotect`, apply the save that
    /// `gwnode serve` has refused.
    ConfirmChange: POST "/v1/confirm", Operator, ConfirmRequest => 200 Confirmed,
        common = &["timeout", "message", "unprotect"];

    /// List the actions of admins, the newest first.
    ListAuditEvents {
        /// Which actions are listed.
        #[serde(flatten)]
        pub filter: EventFilter,
    }: GET "/v1/audit", Viewer => 200 AuditReport, common = CONFIG_READ;

    /// List the requests to the admin API that the nodes have refused.
    ListRefusals {
        /// Which requests are listed.
        #[serde(flatten)]
        pub filter: EventFilter,
    }: GET "/v1/audit/refused", Viewer => 200 RefusalReport;
}

/// The parameters that select events.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct EventFilter {
    /// Only events of this recent period, such as `1d`.
    #[serde(default, with = "OptionalText")]
    pub since: Option<Duration>,
    /// Only events by the admin token with this label, or by the controller `kubernetes:REGISTRY`.
    pub by: Option<String>,
    /// The maximum number of events. The default is 100.
    #[schemars(range(min = 1))]
    pub limit: Option<usize>,
}

/// The changes of the config that can be undone, the newest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryReport {
    /// The present revision.
    pub revision: Revision,
    /// The oldest revision whose config is known.
    pub since: Revision,
    /// The oldest revision whose consumers are known, if that is later than `since`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumers_since: Option<Revision>,
    /// The change that is reverted unless somebody confirms it. `/v1/rollouts` has guarded changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<UnconfirmedChange>,
    /// The changes.
    pub items: Vec<Event>,
}

/// A change that is reverted unless somebody confirms it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnconfirmedChange {
    /// The revision that the change has made.
    pub revision: Revision,
    /// The author of the change.
    pub author: String,
    /// The time that is left, in milliseconds.
    pub left_ms: u64,
}

/// One change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeReport {
    /// The audit event of the change.
    pub event: Event,
    /// The verdict of the change's guard, once there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<GuardReport>,
    /// The number of changed objects in documents.
    pub counts: Counts,
    /// The changed objects in documents.
    pub steps: Vec<Step>,
}

/// The objects that differ between two revisions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiffReport {
    /// The first revision.
    pub from: Revision,
    /// The second revision.
    pub to: Revision,
    /// If present, consumers are left out, because they are only known from this revision on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumers_since: Option<Revision>,
    /// The number of objects that differ.
    pub counts: Counts,
    /// The objects that differ, at most 10,000.
    pub steps: Vec<Step>,
}

/// A request that reverts the change of a revision, or rolls the config back to a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UndoRequest {
    /// The revision.
    pub revision: Revision,
    /// For a rollback: leave the objects of these kinds unchanged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<Kind>,
    /// Only return the changes, without making them.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request that keeps a change that would be reverted otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmRequest {
    /// The revision that the change has made. By default, the revision that waits for a
    /// confirmation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
}

/// The response to a [`ConfirmRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Confirmed {
    /// The revision that stays.
    pub revision: Revision,
}

/// The actions of admins, the newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditReport {
    /// The actions.
    pub items: Vec<Event>,
}

/// The last requests to the admin API that the nodes have refused, the newest
/// first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RefusalReport {
    /// The requests.
    pub items: Vec<RefusedAttempt>,
    /// Nodes whose part is missing, because they did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// A request to the admin API that a node has refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RefusedAttempt {
    /// When it arrived, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// `token_missing`, `token_invalid`, `role_too_low` or `login_refused`.
    pub reason: String,
    /// The label of the token, if a token with this id exists. The secret may be wrong.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// The node that has refused the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// The request.
    #[serde(flatten)]
    pub action: Action,
}

/// Recent requests that one route takes now, and that another one would take after a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Reroute {
    /// The route that takes the requests now. `null` if no route does.
    pub from: Option<Name>,
    /// The route that would take them. `null` if no route would.
    pub to: Option<Name>,
    /// The number of such requests among the samples that the nodes keep.
    pub samples: usize,
    /// Their share of all requests of the last one to two hours, from 0 to 1.
    pub share: f64,
    /// True if fewer requests may move. Their route depends on a value that samples leave out, such
    /// as a credential.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_upper_bound: bool,
    /// Some of the requests, as `GET api.example/orders/{id}`. The most frequent is first.
    pub examples: Vec<String>,
}
