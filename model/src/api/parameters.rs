//! Decodes an operation's parameters from a request target, and encodes them into one.

use std::{str::FromStr, time::Duration};

use http::Method;
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

use super::{Declaration, GuardChoice, Operation, Signature, operation::join};
use crate::{
    Kind, Name, NodeId, Violation,
    cluster::Role,
    document,
    duration::OptionalText,
    object_schema::walk::{entries, items},
    schema,
};

/// The common parameters of an operation that reads the config.
pub const CONFIG_READ: &[&str] = &["consistency", "timeout"];
/// The common parameters of an operation that changes the config.
pub const CONFIG_WRITE: &[&str] = &[
    "consistency",
    "timeout",
    "message",
    "wait",
    "confirm_within",
    "guard",
    "one_node_first",
    "unprotect",
];
/// The common parameters of an operation that changes the cluster or its tokens.
pub const CLUSTER_WRITE: &[&str] = &["timeout", "message"];

/// The common parameter of each operation that admits teams.
pub const TEAM_PARAMETER: &str = "team";

/// Query parameters that many operations share. [`Declaration::common`] lists the ones that an
/// operation accepts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CommonParameters {
    /// Which config the node reads. The default is `local`.
    pub consistency: Option<Consistency>,
    /// The time limit for waiting for other nodes. The default is 10s, and the maximum is 1m.
    #[serde(default, with = "OptionalText")]
    pub timeout: Option<Duration>,
    /// The reason for the change, for the history and the audit log.
    pub message: Option<String>,
    /// The nodes that must use the change before the response is sent: `all`, `quorum`, `none`, or
    /// the id of a node.
    #[schemars(with = "Option<String>", extend("pattern" = "^(all|quorum|none|[0-9]+)$"))]
    pub wait: Option<WaitFor>,
    /// Revert the change after this time, from 1s to 1h, unless somebody confirms it.
    #[serde(default, with = "OptionalText")]
    pub confirm_within: Option<Duration>,
    /// Watch the traffic for this time, from 10s to 1h, and revert the change if traffic becomes
    /// worse. `off` makes the change without the cluster's default guard.
    #[schemars(with = "Option<String>")]
    pub guard: Option<GuardChoice>,
    /// Serve a guarded change on one node first: `true` for the healthy node with the most
    /// requests, the name or id of a node, or `false`.
    pub one_node_first: Option<String>,
    /// Confirm that this change ends the protection of these routes, or these policies. Separate
    /// the names by commas. The error `unprotected` and a dry run list them.
    pub unprotect: Option<String>,
    /// Act as this team: see and change only its objects. The default is the team of the token.
    pub team: Option<Name>,
}

/// Which config a node reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    /// The config of the node, which may lack the newest changes.
    Local,
    /// The config with every change that was committed before the request. This needs a quorum.
    Linearizable,
}

/// The nodes that must use a change before the response is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum WaitFor {
    /// No node.
    Nobody,
    /// A majority of the members.
    Quorum,
    /// All members.
    All,
    /// This member.
    Node(NodeId),
}

/// A text is not a valid value of the parameter `wait`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("must be all, quorum or the id of a node")]
pub struct ParseWaitForError;

impl FromStr for WaitFor {
    type Err = ParseWaitForError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "none" => Ok(Self::Nobody),
            "quorum" => Ok(Self::Quorum),
            "all" => Ok(Self::All),
            _ => {
                let id = text.parse().map_err(|_| ParseWaitForError)?;
                Ok(Self::Node(NodeId(id)))
            }
        }
    }
}

impl TryFrom<String> for WaitFor {
    type Error = ParseWaitForError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<WaitFor> for String {
    fn from(wait: WaitFor) -> Self {
        match wait {
            WaitFor::Nobody => "none".to_owned(),
            WaitFor::Quorum => "quorum".to_owned(),
            WaitFor::All => "all".to_owned(),
            WaitFor::Node(id) => id.to_string(),
        }
    }
}

/// The names and decoded values of the path parameters.
pub type PathValues = Vec<(&'static str, String)>;

/// Returns the name in a segment such as `{id}`.
fn placeholder(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

impl Declaration {
    /// Returns the values of the placeholders, or `None` if this is not the path of the operation.
    pub fn match_path(&self, path: &str) -> Option<PathValues> {
        let mut segments = path.split('/');
        let mut values = Vec::new();
        for pattern in self.path.split('/') {
            let segment = segments.next()?;
            match placeholder(pattern) {
                Some(name @ "kind") => {
                    // The path has the plural, but the parameter is deserialized from the singular.
                    let kind = Kind::ALL
                        .into_iter()
                        .find(|kind| kind.plural() == segment)?;
                    values.push((name, kind.singular().to_owned()));
                }
                Some(name) if !segment.is_empty() => {
                    let value = percent_decode_str(segment).decode_utf8_lossy();
                    values.push((name, value.into_owned()));
                }
                _ if segment == pattern => {}
                _ => return None,
            }
        }
        // The path must have no further segments.
        segments.next().is_none().then_some(values)
    }

    /// Returns the role that a request for this path needs. An `sso` grants roles, so all
    /// operations on it need the highest one.
    pub fn role_at(&self, path: &str) -> Option<Role> {
        if self.has_kind_at(path, Kind::Sso) {
            Some(Role::Admin)
        } else {
            self.role
        }
    }

    /// True if a team may send a request for this path. It can read its own definition, and can't
    /// use the other kinds of objects that only the platform has.
    pub fn admits_teams_at(&self, path: &str) -> bool {
        let is_open =
            |kind: Kind| kind.is_for_teams() || (kind == Kind::Team && self.method == Method::GET);
        let mut closed_kinds = Kind::ALL.into_iter().filter(|kind| !is_open(*kind));
        self.admits_teams && !closed_kinds.any(|kind| self.has_kind_at(path, kind))
    }

    /// Returns the names of all [`CommonParameters`] that the operation takes.
    fn common_names(&self) -> impl Iterator<Item = &'static str> {
        let team = self.admits_teams.then_some(TEAM_PARAMETER);
        self.common.iter().copied().chain(team)
    }

    /// True if the handler of a request for this path gets this kind as its parameter.
    pub(super) fn has_kind_at(&self, path: &str, kind: Kind) -> bool {
        self.match_path(path)
            .is_some_and(|values| values.contains(&("kind", kind.singular().to_owned())))
    }

    /// True if this parameter is a placeholder in the path.
    pub(super) fn is_in_path(&self, name: &str) -> bool {
        self.path
            .split('/')
            .any(|segment| placeholder(segment) == Some(name))
    }
}

/// Why the parameters of a request are invalid.
#[derive(Debug, thiserror::Error)]
pub enum ParameterError {
    /// The request has a query, but the operation takes none.
    #[error("this operation takes no query parameters")]
    UnexpectedQuery,
    /// A parameter is unknown. The text names it, and suggests known ones.
    #[error("the query parameter {0}")]
    Unknown(String),
    /// This parameter is a field of the body.
    #[error("{0} belongs in the body, not in the query; nothing was done")]
    BelongsInBody(String),
    /// This parameter occurs more than once.
    #[error("the query has the parameter {0} twice")]
    Repeated(String),
    /// This required parameter is absent.
    #[error("the query parameter {0} is missing")]
    Missing(String),
    /// This parameter is neither `true` nor `false`.
    #[error("{0} must be true or false")]
    NotBoolean(String),
    /// A parameter is not an integer in its range.
    #[error("{name} must be an integer from {}", format_range(*min, *max))]
    NotInRange {
        /// The name of the parameter.
        name: String,
        /// The minimum value.
        min: u64,
        /// The maximum value, if there is one.
        max: Option<u64>,
    },
    /// The values don't fit the type of the operation.
    #[error("{}", join(.0))]
    Invalid(Vec<Violation>),
}

/// Completes "an integer from …": `1 to 5`, or `1` if there is no maximum.
fn format_range(min: u64, max: Option<u64>) -> String {
    match max {
        Some(max) => format!("{min} to {max}"),
        None => min.to_string(),
    }
}

impl Signature {
    /// Returns the schema of all parameters, including the common ones. Its description is the
    /// summary of the operation.
    pub(super) fn parameter_schema(&self) -> Value {
        let mut combined = schema::inline(self.parameters);
        let common = schema::inline(CommonParameters::json_schema);
        for name in self.declaration.common_names() {
            combined["properties"][name] = common["properties"][name].clone();
        }
        combined
    }

    /// Decodes the parameters of a request. Returns the common ones, and the others as a JSON
    /// object for [`read_parameters`].
    ///
    /// # Errors
    /// Fails if a parameter is unknown, repeated, missing or invalid.
    pub fn decode(
        &self,
        path: PathValues,
        query: &str,
    ) -> Result<(CommonParameters, Value), ParameterError> {
        let schema = self.parameter_schema();
        let mut common = Map::new();
        let mut specific = Map::new();
        for (name, text) in path {
            let value = to_json(name, &text, &schema["properties"][name])?;
            specific.insert(name.to_owned(), value);
        }

        for (name, text) in form_urlencoded::parse(query.as_bytes()) {
            let property = match schema["properties"].get(&*name) {
                Some(property) if !self.declaration.is_in_path(&name) => property,
                _ => return Err(self.describe_unknown(&name, &schema)),
            };
            let value = to_json(&name, &text, property)?;

            let values = if self.declaration.common_names().any(|common| common == name) {
                &mut common
            } else {
                &mut specific
            };
            let previous = values.insert(name.to_string(), value);
            if previous.is_some() {
                return Err(ParameterError::Repeated(name.to_string()));
            }
        }

        let mut required = items(&schema["required"]).filter_map(Value::as_str);
        if let Some(name) = required.find(|name| !specific.contains_key(*name)) {
            return Err(ParameterError::Missing(name.to_owned()));
        }
        let common_parameters = read_parameters(&Value::Object(common))?;
        Ok((common_parameters, Value::Object(specific)))
    }

    /// Returns the most helpful error for a query parameter that the operation does not take.
    fn describe_unknown(&self, name: &str, schema: &Value) -> ParameterError {
        if schema::inline(self.body)["properties"].get(name).is_some() {
            return ParameterError::BelongsInBody(name.to_owned());
        }

        let query_names: Vec<&str> = entries(&schema["properties"])
            .map(|(name, _)| name.as_str())
            .filter(|name| !self.declaration.is_in_path(name))
            .collect();
        if query_names.is_empty() {
            return ParameterError::UnexpectedQuery;
        }
        ParameterError::Unknown(document::unknown_word(name, &query_names))
    }
}

/// Converts decoded parameters to their type with the strict reader.
///
/// # Errors
/// Returns all invalid parameters.
pub fn read_parameters<T: DeserializeOwned>(values: &Value) -> Result<T, ParameterError> {
    document::read_as("", values).map_err(ParameterError::Invalid)
}

/// Converts the text of a parameter to the JSON type in its schema.
fn to_json(name: &str, text: &str, schema: &Value) -> Result<Value, ParameterError> {
    match schema["type"].as_str() {
        Some("boolean") => text
            .parse()
            .map(Value::Bool)
            .map_err(|_| ParameterError::NotBoolean(name.to_owned())),
        Some("integer") => {
            let min = schema["minimum"].as_u64().unwrap_or(0);
            let max = schema["maximum"].as_u64();
            let range = min..=max.unwrap_or(u64::MAX);
            match text.parse::<u64>() {
                Ok(number) if range.contains(&number) => Ok(number.into()),
                _ => Err(ParameterError::NotInRange {
                    name: name.to_owned(),
                    min,
                    max,
                }),
            }
        }
        _ => Ok(text.into()),
    }
}

/// Returns the path and the query of a request for this operation.
pub fn request_target<O: Operation>(operation: &O, common: &CommonParameters) -> String {
    write_target(&O::declaration(), [json!(operation), json!(common)])
}

/// Fills the placeholders in the path from two JSON objects. The other members become the query.
fn write_target(declaration: &Declaration, parameters: [Value; 2]) -> String {
    let mut path = declaration.path.to_owned();
    let mut query = Vec::new();
    for (name, value) in parameters.iter().filter_map(Value::as_object).flatten() {
        let text = match value {
            Value::Null => continue,
            // A kind is serialized as its singular, but the path has the plural.
            _ if name == "kind" && declaration.is_in_path(name) => {
                Kind::deserialize(value).map_or("", Kind::plural).to_owned()
            }
            Value::String(text) => base::percent::encode_component(text).to_string(),
            other => other.to_string(),
        };
        if declaration.is_in_path(name) {
            path = path.replace(&format!("{{{name}}}"), &text);
        } else {
            query.push(format!("{name}={text}"));
        }
    }

    if query.is_empty() {
        path
    } else {
        format!("{path}?{}", query.join("&"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{
        Apply, ExplainAttack, GetCa, GetDiff, GetObject, GetTraffic, ListObjects, PutObject,
    };

    fn read<O: Operation>(target: &str) -> Result<(CommonParameters, O), ParameterError> {
        let signature = Signature::new::<O>();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (common, own) =
            signature.decode(signature.declaration.match_path(path).unwrap(), query)?;
        Ok((common, read_parameters(&own)?))
    }

    fn error<O: Operation>(target: &str) -> String {
        read::<O>(target).map(drop).unwrap_err().to_string()
    }

    #[test]
    fn the_role_follows_the_kind_at_any_position_in_the_path() {
        let operation = Declaration {
            path: "/v1/{name}/{kind}",
            ..GetObject::declaration()
        };
        assert_eq!(operation.role_at("/v1/a/sso"), Some(Role::Admin));
        assert_eq!(operation.role_at("/v1/sso/routes"), Some(Role::Viewer));
    }

    #[test]
    fn a_path_matches_only_with_all_its_segments() {
        let values = |path| GetObject::declaration().match_path(path);
        assert_eq!(
            values("/v1/routes/a%2Db"),
            Some(vec![("kind", "route".into()), ("name", "a-b".into())])
        );
        for other in [
            "/v1/routes",
            "/v1/routes/",
            "/v1/routes/a/b",
            "/v1//a",
            "/v1/cluster/ca",
        ] {
            assert_eq!(values(other), None, "{other}");
        }
    }

    #[test]
    fn only_two_hexadecimal_digits_are_an_escape() {
        for (query, decoded) in [
            ("x%20y+z&&", "x y z"),
            ("%+1", "% 1"),
            ("%zz", "%zz"),
            ("7", "7"),
        ] {
            let (_, list) = read::<ListObjects>(&format!("/v1/routes?q={query}")).unwrap();
            assert_eq!(list.q.unwrap(), decoded);
        }
    }

    #[test]
    fn unknown_parameters_are_refused_with_advice() {
        assert!(
            error::<Apply>("/v1/apply?dry_run=true").starts_with("dry_run belongs in the body")
        );
        assert_eq!(
            error::<PutObject>("/v1/consumers/b?confirm_whithin=5m"),
            "the query parameter \"confirm_whithin\" is not known: did you mean confirm_within?"
        );
        assert!(error::<GetObject>("/v1/routes/a?name=b").contains("one of consistency, "));
        assert!(error::<GetObject>("/v1/routes/a?wait=all").contains("is not known"));
        assert_eq!(
            error::<GetCa>("/v1/cluster/ca?a"),
            "this operation takes no query parameters"
        );
    }

    #[test]
    fn errors_name_the_parameter() {
        let list = |query| error::<ListObjects>(&format!("/v1/routes?{query}"));
        assert_eq!(list("limit=0"), "limit must be an integer from 1 to 10000");
        assert_eq!(list("last_use=yes"), "last_use must be true or false");
        assert_eq!(list("q=a&q=b"), "the query has the parameter q twice");
        assert!(list("traffic=soon").starts_with("traffic: \"soon\" is not a duration"));
        assert!(list("consistency=linearisable").ends_with("did you mean linearizable?"));
        assert!(error::<Apply>("/v1/apply?wait=some").starts_with("wait: must be all, quorum"));
        assert_eq!(
            error::<GetDiff>("/v1/diff?to=1"),
            "the query parameter from is missing"
        );
        assert_eq!(
            error::<GetTraffic>("/v1/traffic?to_s=-1"),
            "to_s must be an integer from 0"
        );
    }

    #[test]
    fn a_node_reads_what_a_client_writes() {
        let visible: String = (' '..='~').chain(['ü']).collect();
        let common = CommonParameters {
            message: Some(visible.clone()),
            wait: Some(WaitFor::Node(NodeId(7))),
            timeout: Some(Duration::from_secs(3)),
            ..CommonParameters::default()
        };
        let target = request_target(
            &PutObject {
                kind: Kind::TcpRoute,
                name: "a.b".parse().unwrap(),
            },
            &common,
        );
        assert!(
            target.starts_with("/v1/tcp_routes/a.b?") && target.parse::<http::Uri>().is_ok(),
            "{target}"
        );

        let (read_common, put) = read::<PutObject>(&target).unwrap();
        assert_eq!((read_common, put.kind), (common, Kind::TcpRoute));
        let target = request_target(
            &ExplainAttack {
                id: visible.clone(),
            },
            &CommonParameters::default(),
        );
        assert_eq!(read::<ExplainAttack>(&target).unwrap().1.id, visible);
    }
}
