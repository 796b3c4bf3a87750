//! Actions of admins, for the history of the config and the audit log.

use std::fmt::Display;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    Kind, Name, Owner, Revision,
    cluster::{ClusterChange, Role},
    controller::AUTHOR_PREFIX,
    duration,
    orders::OrderChange,
    rollout::GuardReport,
    switch::{MaintenanceSubject, SwitchChange},
    usage::{self, QuotaUsage},
};

/// The maximum length of a message about a change, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1 << 10;
/// The maximum number of objects that an event names.
pub const OBJECTS_MAX: usize = 100;

/// The program that has sent a request to the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Tool {
    /// The command line client.
    Gwctl,
    /// The web console.
    Console,
    /// Another client of the admin API.
    Api,
    /// The cluster itself, for example when it reverts an unconfirmed change.
    Cluster,
}

/// The kind of change to an object.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Verb {
    /// The object is created.
    Create,
    /// The object is changed.
    Update,
    /// The object is deleted.
    Delete,
}

/// A request to the admin API, as seen by the receiving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Action {
    /// The method and path, for example `POST /v1/apply`.
    pub request: String,
    /// The program that has sent it.
    pub tool: Tool,
    /// The role of the sender. Missing if the cluster acts itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The team for which the sender acts. In the history, the team whose objects were changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
    /// The id of the sender's admin token. Empty for the local socket. The leader refuses the
    /// request if this token no longer exists.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token_id: String,
    /// The IP address of the sender. Empty for the local socket.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// The id of the request, which is also in the logs of the node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request_id: String,
    /// The sender's reason for the change.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The verdict of a guard. The guarded change has it, and the cluster's confirmation or revert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<Box<GuardReport>>,
    /// The revision that the cluster has reverted by itself. Only the event of that revert has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reverted: Option<Revision>,
}

impl Action {
    /// Returns an action of the cluster itself, with its reason.
    pub fn of_cluster(request: &str, message: String) -> Self {
        Self {
            request: request.to_owned(),
            tool: Tool::Cluster,
            role: None,
            team: None,
            token_id: String::new(),
            address: String::new(),
            request_id: String::new(),
            message,
            guard: None,
            reverted: None,
        }
    }

    /// True if the cluster itself acts, and no client of the admin API.
    pub fn is_by_cluster(&self) -> bool {
        self.tool == Tool::Cluster && self.role.is_none()
    }

    /// Returns the owner for which the `author` of this action acts. A request to the admin API has
    /// a role, so it never counts as a controller's, whatever the label of its token is.
    pub fn owner<'a>(&'a self, author: &'a str) -> Owner<'a> {
        match author.strip_prefix(AUTHOR_PREFIX) {
            Some(registry) if self.role.is_none() => Owner::Controller(registry),
            _ => Owner::from_team(self.team.as_ref()),
        }
    }
}

/// The name of an object that an action has changed. Its content is never in an [`Event`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Subject {
    /// The kind: the singular of a [`Kind`], or for example `admin_token`.
    pub kind: String,
    /// The name or id.
    pub name: String,
    /// What a change of the config has done to the object. Missing for other actions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verb: Option<Verb>,
    /// The consumer of an API key. Missing in events from before feature level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<Name>,
}

impl Subject {
    fn new(kind: &str, name: impl ToString) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_string(),
            verb: None,
            consumer: None,
        }
    }

    /// Returns the name of an object of the config.
    pub fn object(kind: Kind, name: &Name) -> Self {
        Self::new(kind.singular(), name)
    }

    /// Names an admin token. The id is needed because several tokens can have the same label.
    fn admin_token(id: &str, label: &str) -> Self {
        Self::new("admin_token", format!("{id} ({label})"))
    }

    /// Names a key of a quota or rate limit.
    fn usage_key(used: &QuotaUsage) -> Self {
        let kind = if used.is_quota() {
            "quota"
        } else {
            "rate_limit"
        };
        // Viewers read the audit log, and must not see addresses or values of headers.
        let key = match usage::consumer_in(&used.by) {
            Some(consumer) => format!("consumer {consumer}"),
            None => format!("{:016x}", used.key),
        };
        Self::new(kind, format!("{} ({key})", used.policy))
    }

    /// Names these targets, and then their upstream.
    fn targets(upstream: &Name, addresses: &[impl Display]) -> Vec<Self> {
        addresses
            .iter()
            .map(|address| Self::new("target", address))
            .chain([Self::object(Kind::Upstream, upstream)])
            .collect()
    }

    /// Names the networks, the host or the route of a switch.
    fn switches(change: &SwitchChange) -> Vec<Self> {
        match change {
            SwitchChange::Block {
                networks, duration, ..
            } => {
                let duration = duration.map_or_else(|| "ever".to_owned(), duration::format);
                networks
                    .iter()
                    .map(|network| Self::new("block", format!("{network} (for {duration})")))
                    .collect()
            }
            SwitchChange::Unblock { networks } => networks
                .iter()
                .map(|network| Self::new("block", network))
                .collect(),
            SwitchChange::DeleteExpiredBlocks => Vec::new(),
            SwitchChange::StartMaintenance { scope, .. }
            | SwitchChange::StopMaintenance { scope } => match &scope.subject {
                MaintenanceSubject::Host(host) => vec![Self::new("host", host)],
                MaintenanceSubject::Route(route) => vec![Self::object(Kind::Route, route)],
            },
        }
    }
}

impl ClusterChange {
    /// Returns the names of the objects that this change concerns, for the audit log.
    pub fn subjects(&self) -> Vec<Subject> {
        match self {
            Self::Form { node_id, .. }
            | Self::Update { node_id, .. }
            | Self::Remove { node_id }
            | Self::Evict { node_id } => vec![Subject::new("node", node_id)],
            Self::Admit { node, .. } => vec![Subject::new("node", &node.name)],
            Self::PutJoinToken { id, .. } | Self::DeleteJoinToken { id } => {
                vec![Subject::new("join_token", id)]
            }
            Self::PutAdminToken { id, token } => vec![Subject::admin_token(id, &token.label)],
            Self::LogIn { id, login } => vec![Subject::admin_token(id, &login.token.label)],
            Self::DeleteAdminToken { id } => vec![Subject::new("admin_token", id)],
            Self::Order {
                change: OrderChange::Request { name, .. },
            } => {
                vec![Subject::object(Kind::Certificate, name)]
            }
            Self::Drain { upstream, address } | Self::Undrain { upstream, address } => {
                Subject::targets(upstream, &[address])
            }
            Self::Switch { change } => Subject::switches(change),
            Self::Register {
                upstream, address, ..
            }
            | Self::Deregister { upstream, address } => Subject::targets(upstream, &[address]),
            Self::ExpireLeases {
                upstream,
                addresses,
                ..
            } => Subject::targets(upstream, addresses),
            Self::SetCanary { route, .. } => vec![Subject::object(Kind::Route, route)],
            Self::ResetUsage { keys } => keys.iter().map(Subject::usage_key).collect(),
            Self::Release { .. }
            | Self::DeleteUsage { .. }
            | Self::Order { .. }
            | Self::ReplaceSecrets { .. }
            | Self::Freeze { .. }
            | Self::Unfreeze
            | Self::Confirm { .. }
            | Self::ServeOnAllNodes { .. }
            | Self::SetDefaultGuard { .. }
            | Self::RaiseFeatureLevel { .. }
            | Self::Record
            | Self::AuditDelivered { .. }
            | Self::Purge { .. } => Vec::new(),
        }
    }
}

/// A completed admin action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The number of the event. A gap means that events were dropped.
    pub number: u64,
    /// When the leader proposed the action, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The label of the sender's admin token.
    pub author: String,
    /// The request.
    #[serde(flatten, deserialize_with = "read_action")]
    pub action: Action,
    /// The changed objects, at most [`OBJECTS_MAX`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<Subject>,
    /// The number of all changed objects.
    #[serde(default)]
    pub objects_total: usize,
    /// The revision of the config that the action has made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
}

/// Deserializes the action of an event. Releases up to 0.4.0 name the reverted revision only in the
/// message, as in "revision 12 was reverted" and "nobody has confirmed revision 12 within 1m".
fn read_action<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Action, D::Error> {
    let mut action = Action::deserialize(deserializer)?;
    if action.reverted.is_none()
        && action.is_by_cluster()
        && action.request == "POST /v1/revert"
        && let Some((_, rest)) = action.message.split_once("revision ")
        && let Some((number, _)) = rest.split_once(' ')
    {
        action.reverted = number.parse().ok().map(Revision);
    }
    Ok(action)
}

impl Event {
    /// Returns the owner of the changed objects.
    pub fn owner(&self) -> Owner<'_> {
        self.action.owner(&self.author)
    }

    /// True if a controller has made this change.
    pub fn is_by_controller(&self) -> bool {
        self.owner().is_controller()
    }
}

/// Why a message about a change is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message has this many bytes, which exceeds the limit.
    #[error("the message may have at most {MESSAGE_BYTES_MAX} bytes; this one has {0}")]
    TooLong(usize),
    /// The message has a control character, such as a line break.
    #[error("the message must be one line without control characters; this one has {0:?}")]
    ControlCharacter(char),
}

/// Checks a message about a change.
///
/// # Errors
/// Fails if the message is too long, or has a control character.
pub fn check_message(message: &str) -> Result<(), MessageError> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(MessageError::TooLong(message.len()));
    }
    match message.chars().find(|character| character.is_control()) {
        Some(character) => Err(MessageError::ControlCharacter(character)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_one_line_of_limited_length() {
        assert_eq!(check_message("new orders target — für ana"), Ok(()));
        assert!(
            check_message(&"a".repeat(MESSAGE_BYTES_MAX + 1))
                .unwrap_err()
                .to_string()
                .contains("1025")
        );
        for bad in ["a\nb", "\u{1b}[2J", "a\u{0}"] {
            assert!(
                check_message(bad)
                    .unwrap_err()
                    .to_string()
                    .contains("control characters"),
                "{bad:?}"
            );
        }
    }

    #[test]
    fn a_label_does_not_make_a_request_a_controllers() {
        let action = Action::of_cluster("", String::new());
        assert_eq!(
            (action.owner("kubernetes:prod"), action.owner("cluster")),
            (Owner::Controller("prod"), Owner::Platform)
        );
        assert_eq!(
            Action {
                role: Some(Role::Admin),
                ..action
            }
            .owner("kubernetes:prod"),
            Owner::Platform
        );
    }

    #[test]
    fn a_revert_by_a_cluster_of_an_earlier_release_gets_the_reverted_revision() {
        for (tool, request, message, expected) in [
            (
                "cluster",
                "revert",
                "revision 7 was reverted after 9s",
                Some(7),
            ),
            (
                "cluster",
                "revert",
                "nobody has confirmed revision 7 within 1s",
                Some(7),
            ),
            ("cluster", "confirm", "revision 7 has passed", None),
            ("gwctl", "revert", "revision 7 is wrong", None),
        ] {
            let stored = serde_json::json!({
                "number": 3, "at_ms": 1, "author": "a", "revision": 9,
                "tool": tool, "request": format!("POST /v1/{request}"), "message": message,
            });
            let event: Event = serde_json::from_value(stored).unwrap();
            assert_eq!(event.action.reverted, expected.map(Revision), "{message}");
        }
    }

    #[test]
    fn an_event_survives_json() {
        let action = Action {
            reverted: Some(Revision(7)),
            ..Action::of_cluster("POST /v1/revert", "revision 5 was better".into())
        };
        let event = Event {
            number: 3,
            at_ms: 1,
            author: "cluster".into(),
            action,
            objects: vec![Subject {
                kind: "route".into(),
                name: "orders".into(),
                verb: Some(Verb::Create),
                consumer: None,
            }],
            objects_total: 1,
            revision: Some(Revision(8)),
        };
        let json = serde_json::to_string(&event).unwrap();
        assert!(
            json.contains(r#""tool":"cluster""#) && !json.contains("role"),
            "{json}"
        );
        assert_eq!(serde_json::from_str::<Event>(&json).unwrap(), event);
    }
}
