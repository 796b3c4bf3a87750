//! The interface of a policy type: its name, its stage, its config, and how to compile it.

use std::{borrow::Cow, sync::Arc};

use gateway_core::{
    message::error::Error, observe::access::LogField, support::violations::Violations,
};
use model::{
    Config, Kind, Name, Violation, document,
    policy::{CredentialUse, Reference},
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::{Map, Value};

use crate::{
    BuildContext, Policy, PolicyRoute, Review, StartContext, StateMap,
    admin::Endpoint,
    cluster::{Cluster, ControlPlane},
};

/// A policy, or the errors in its config.
pub type BuildResult = Result<Arc<dyn Policy>, Vec<Violation>>;

/// A type of policy, such as `rate-limit`. Add it to a [`Catalog`](crate::Catalog) to make it
/// available in configs.
///
/// The trait has no `self`, so it is usually implemented on the struct of the compiled policy.
pub trait PolicyType: 'static {
    /// The value of `type` in the config.
    const NAME: &'static str;
    /// The fields of a typical policy as YAML, without `type`. The console and editors offer them
    /// for a new policy.
    const EXAMPLE: &'static str = "{}";
    /// When policies of this type run.
    const STAGE: Stage;
    /// True if the purpose of such policies is to keep requests from targets. `gwctl plan` reports
    /// the requests that lose one. By default, the stage decides.
    const PROTECTS: bool = matches!(
        Self::STAGE,
        Stage::Filter
            | Stage::EarlyLimit
            | Stage::Authenticate
            | Stage::Authorize
            | Stage::Limit
            | Stage::Process
            | Stage::Inspect
    );
    /// Whether such policies can refuse requests, and so have counters and the field `shadow`.
    const SHADOW: Shadow = Shadow::Optional;
    /// The fields that groups may override.
    const OVERRIDABLE: &'static [&'static str] = &[];
    /// True if steps of a composition can have such policies.
    const IS_FOR_STEPS: bool = false;
    /// True if teams may have such policies. Set it only if no config lets a policy do any of this:
    ///
    /// - Use an address, a file or an object that is not in its [`references`](Self::references).
    ///   Those don't cover the [overrides](Self::OVERRIDABLE) of groups.
    /// - Add routes, or set a caller that is not from the [directory](crate::Exchange::directory).
    /// - Send the request to a server before all required policies have run.
    /// - Overwrite an arbitrary header before the required access checks and limits have run.
    const IS_FOR_TEAMS: bool = false;
    /// Set if a route can have at most one such policy. Types with the same text exclude each other
    /// too. The text completes the error message: "has more than one policy *of type cache*".
    const ONE_PER_ROUTE: Option<&'static str> = None;
    /// True if such policies need [`Exchange::received`](crate::Exchange::received).
    const READS_RECEIVED_REQUEST: bool = false;
    /// The fields that such policies add to log lines. Their names consist of `a` to `z` and `_`.
    const LOG_FIELDS: &'static [LogField] = &[];
    /// The path prefixes of all [`routes`](Self::routes). Each must begin with `/.`. Requests for
    /// such paths may contain credentials, so taps never show their bodies.
    const PATHS: &'static [&'static str] = &[];
    /// True for a type of [`Stage::Endpoint`] that routes name. The route then also gets the
    /// requests below `/.auth/NAME`, and the policy must answer them. They are not billed.
    const HAS_ROUTE_ENDPOINTS: bool = false;
    /// True if such policies also run for the requests to [the endpoints of a
    /// route](Self::HAS_ROUTE_ENDPOINTS). These reach no target.
    const RUNS_FOR_ENDPOINTS: bool = !matches!(
        Self::STAGE,
        Stage::Cache | Stage::Transform | Stage::Forward
    );
    /// The prefixes of cookies that only this type may read. Their names must also have a dot, as
    /// in `PREFIXpolicy.part`. While the config has such a policy, the cookies of all requests move
    /// to [`Exchange::private_cookies`](crate::Exchange::private_cookies) on arrival.
    const PRIVATE_COOKIES: &'static [&'static str] = &[];
    /// What `route explain` does with such policies. By default, it runs the stages up to
    /// [`Stage::Authorize`].
    const EXPLAIN: Explain = if Self::STAGE as u8 <= Stage::Authorize as u8 {
        Explain::Run
    } else {
        Explain::Skip
    };

    /// The fields of the policy in the config, without `type` and `shadow`.
    type Spec: PolicySpec;

    /// Compiles a policy. This also runs for each check of a change, so it must have no side
    /// effects. All values of `spec` are within the ranges and lengths of its schema.
    ///
    /// # Errors
    /// All errors in the config, each with the path of its field, such as `allow[0]`. An empty path
    /// stands for the whole policy.
    fn build(spec: Self::Spec, context: BuildContext<'_>) -> BuildResult;

    /// Refuses, or warns about, fields that would not work as intended. This runs only for the
    /// policies and overrides that a change puts, so a new rule here never stops a stored config
    /// from being served. `spec` may have errors that [`build`](Self::build) reports.
    fn review(_spec: &Self::Spec, _review: &mut Review) {}

    /// Like [`review`](Self::review), for the values of the policy's secrets in `config`. This also
    /// runs if a change puts only such a secret. A message must contain no part of a value.
    /// `before` has the previous values, unless the change also puts the policy.
    fn review_secrets(
        _spec: &Self::Spec,
        _config: &Config,
        _before: Option<&Config>,
        _review: &mut Review,
    ) {
    }

    /// True if this edit ends a protection: it removes an entry of a deny list, admits everybody,
    /// or shows members that the policy has removed. Such an edit needs `--unprotect`. Shadow mode,
    /// a removed list and an optional credential count for all types.
    ///
    /// `configs` are the old and the new config. This also runs if only an address list of the
    /// policy changes.
    fn is_weakened(_old: &Self::Spec, _new: &Self::Spec, _configs: [&Config; 2]) -> bool {
        false
    }

    /// Returns the groups whose members an expression of the policy refuses, or shows less. A caller
    /// leaves such a group only with `--unprotect`. The groups in a deny list count for all types.
    fn restricted_groups(_spec: &Self::Spec) -> Vec<String> {
        Vec::new()
    }

    /// Returns the objects that a policy references. They must exist, and can't be deleted while
    /// referenced. If a referenced secret, policy, schema, rule set or address list changes, the
    /// policy is recompiled. The catalog adds the secrets that expressions name.
    fn references(_spec: &Self::Spec) -> Vec<Reference> {
        Vec::new()
    }

    /// Returns which credentials a policy accepts and issues, and which keys it needs.
    fn credentials(_name: &Name, _spec: &Self::Spec) -> CredentialUse {
        CredentialUse::default()
    }

    /// Returns the isolation in which a policy refuses all requests, as with `on_partition: deny`.
    /// `gwctl doctor` then names the policy.
    fn refuses_in(_spec: &Self::Spec) -> Option<Isolation> {
        None
    }

    /// Returns the routes that a policy adds. Only called for types with [`PATHS`](Self::PATHS).
    fn routes(_name: &Name, _spec: &Self::Spec, _config: &Config) -> Vec<PolicyRoute> {
        Vec::new()
    }

    /// Checks an object that a change puts into `config`, even if no policy uses the object yet. A
    /// type checks the objects whose content only it understands, such as rule sets.
    fn check_object(_kind: Kind, _name: &Name, _config: &Config, _violations: &mut Violations) {}

    /// Creates the state that all policies of this type share, registers metrics and starts
    /// threads. A data plane calls this once, before it compiles its first config. Checks never
    /// call it.
    ///
    /// # Errors
    /// The data plane does not start after an error.
    fn start(_node: &mut StartContext<'_>) -> Result<(), Error> {
        Ok(())
    }

    /// Adds the type's tasks and responders to the control plane. A node calls this once, after
    /// [`start`](Self::start) has filled `state`, and possibly before the node is in a cluster.
    fn connect(_state: &StateMap, _cluster: &Arc<dyn Cluster>, _control: &mut ControlPlane) {}

    /// Returns the operations that the type adds to the admin API.
    fn endpoints() -> Vec<Endpoint> {
        Vec::new()
    }
}

/// The config of a policy. Implemented for all types with `Deserialize` and `JsonSchema`.
pub trait PolicySpec: Sized {
    /// Parses the fields of the policy at `path`.
    ///
    /// # Errors
    /// A field is unknown, missing or invalid.
    fn parse(path: &str, fields: &Map<String, Value>) -> Result<Self, Vec<Violation>>;

    /// Returns the JSON schema of the fields.
    fn schema(generator: &mut SchemaGenerator) -> Schema;
}

impl<T: DeserializeOwned + JsonSchema> PolicySpec for T {
    fn parse(path: &str, fields: &Map<String, Value>) -> Result<Self, Vec<Violation>> {
        document::read_as(path, &Value::Object(fields.clone()))
    }

    fn schema(generator: &mut SchemaGenerator) -> Schema {
        T::json_schema(generator)
    }
}

/// A way in which a node is isolated from its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// No quorum confirms the node's config, so the node may miss revocations.
    NoQuorum,
    /// The datagrams of most voters don't arrive, so the node lacks their counts.
    NoDatagrams,
}

/// Whether a type has the field `shadow`. With `shadow: true`, the chain counts the requests that
/// a policy refuses, and lets them pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shadow {
    /// The type never refuses a request of a route. It has neither the field nor counters.
    Absent,
    /// The field is `false` by default.
    Optional,
    /// The field has no default, because nobody should refuse requests by accident, or wrongly
    /// believe that they do.
    Required,
}

/// When a policy runs. A request passes the stages in this order, and its response in the reverse
/// order. Within a stage, types run in the order in which they were added to the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Adapts the exchange to the client. These policies also shape all later refusals.
    Edge,
    /// Refuses clients by their connection, such as their address.
    Filter,
    /// Limits that protect authentication: see
    /// [`Declaration::is_early_limit`](crate::Declaration::is_early_limit).
    EarlyLimit,
    /// Identifies the caller.
    Authenticate,
    /// Decides what the caller may do.
    Authorize,
    /// Limits the size and the number of requests.
    Limit,
    /// Lets other services check and change admitted requests, and all their responses.
    Process,
    /// Answers requests from stored responses. Later stages don't see these requests.
    Cache,
    /// Checks the content of messages.
    Inspect,
    /// Changes messages.
    Transform,
    /// Runs directly before the action of the route.
    Forward,
    /// Answers the requests for its own [routes](PolicyType::routes), or for [its endpoints on a
    /// route](PolicyType::HAS_ROUTE_ENDPOINTS).
    Endpoint,
}

impl Stage {
    /// True if policies of this stage decide which clients may send requests.
    pub fn controls_access(self) -> bool {
        matches!(self, Self::Filter | Self::Authenticate | Self::Authorize)
    }

    /// Like [`Self::controls_access`], but also true if another service may decide that.
    pub fn decides_access(self) -> bool {
        self.controls_access() || self == Self::Process
    }
}

/// What `route explain` does with a policy. It must not count a request or send one to a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Explain {
    /// Runs a separate copy of the policy, and shows its decision.
    Run,
    /// Only lists the policy.
    Skip,
    /// The policy may identify the caller, but can't be run for the given reason.
    Unable(&'static str),
}

/// Parses a part of a config that can have several forms, after its form is known.
///
/// # Errors
/// The value is no valid `T`. The message lists all violations.
pub fn parse_part<T: DeserializeOwned, E: serde::de::Error>(value: &Value) -> Result<T, E> {
    document::read_as("", value).map_err(|violations| {
        let messages: Vec<String> = violations.iter().map(Violation::to_string).collect();
        E::custom(messages.join("; "))
    })
}

/// A config field with one value, or with a list of values. `MAX` is the maximum length of the
/// list.
#[derive(Debug)]
pub struct OneOrList<T, const MAX: usize>(pub Vec<T>);

impl<T, const MAX: usize> Default for OneOrList<T, MAX> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: JsonSchema, const MAX: usize> JsonSchema for OneOrList<T, MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("{}List", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let item = generator.subschema_for::<T>();
        json_schema!({"anyOf": [item, {"type": "array", "items": item, "maxItems": MAX}]})
    }
}

impl<'de, T: DeserializeOwned, const MAX: usize> Deserialize<'de> for OneOrList<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let values = match Value::deserialize(deserializer)? {
            Value::Array(values) => values,
            item => vec![item],
        };
        values
            .iter()
            .map(parse_part)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}
