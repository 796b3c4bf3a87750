//! The list of the policy types that a data plane knows.
//!
//! A catalog has no state (docs/design/policies.md#policy-types). It orders types by stage, and
//! then as they were added. So a new type can't run between two built-in types of one stage.
//!
//! - **State.** A type has no instance. `start` creates its state for the whole node. A policy gets
//!   that state by its Rust type when it is compiled, so a request needs no lookup. Checks and
//!   `route explain` get a default value instead, unless the type asks for the real one. `route
//!   try` starts a data plane of its own.
//! - **Counters** that must survive a change of the config are an extension of `PolicyStats`.
//! - **Log fields** work in sinks, taps and conditions like the proxy's fields. Their names must be
//!   unique in a catalog, except for the field of address lists.
//! - **Reasons** are numbers in counters and traffic records. Built-in types share one list. Other
//!   types add theirs to a table of the process, before the workers start.
//! - **References and credentials** are declared on the parsed config, and reach checks and tasks
//!   as a `PolicyCatalog`. So a missing object is reported only once its policy parses. A change of
//!   a policy, secret, schema, rule set or address list compiles only the dependent policies.
//! - **A stored policy that the node can't parse** keeps its rotating keys. The node also refuses
//!   to delete an object whose name occurs as a value in that policy.
//! - **Routes** of a policy begin with `/.`, so other requests skip them with one comparison.
//! - **Private cookies** leave a request on arrival, before logs and routing, so no later code has
//!   to remove them.
//! - **Access tokens for upstreams** come from a `TokenSource`, which a type provides. In a build
//!   without `jwt`, `introspect` and `login`, an upstream with `token` answers 503.

pub(crate) mod build_context;
mod closed;
pub(crate) mod compiled;
pub(crate) mod compiler;
pub(crate) mod grouped;
pub(crate) mod policy_type;
pub(crate) mod review;
pub(crate) mod route;
pub(crate) mod spec;
pub(crate) mod start_context;

use std::sync::{Arc, OnceLock};

use gateway_core::{
    message::error::Error,
    observe::access::{Field, LogField},
    support::violations::Violations,
};
use model::{
    Config, Kind, Name, ObjectSchema, PolicyCatalog,
    policy::{CredentialUse, Reference},
    schema,
};
use schemars::{Schema, SchemaGenerator};

use self::spec::parse_spec;
use crate::{
    BuildContext, BuildResult, Explain, Isolation, PolicyRoute, PolicyType, Review, Shadow, Stage,
    StartContext, StateMap, addresses,
    admin::Endpoint,
    cluster::{Cluster, ControlPlane},
};

/// The paths of all routes that policies add begin with this, as in `/.well-known`.
const POLICY_PATH_PREFIX: &str = "/.";
/// The path for parsing a config whose errors are ignored, because `build` reports them.
const UNUSED_ERROR_PATH: &str = "";

/// The policy types of a data plane, in the order in which they run. A catalog has no state, and is
/// cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    types: Arc<Vec<Registration>>,
    log_fields: Arc<Vec<LogField>>,
}

/// The constants and functions of a [`PolicyType`], with the type erased, so that one list can hold
/// all types. The public fields are meant only for the proxy.
#[derive(Debug, Clone)]
pub struct Registration {
    /// See [`PolicyType::NAME`].
    pub name: &'static str,
    /// See [`PolicyType::STAGE`].
    pub stage: Stage,
    /// See [`PolicyType::PROTECTS`].
    pub protects: bool,
    shadow: Shadow,
    example: &'static str,
    overridable: &'static [&'static str],
    /// See [`PolicyType::IS_FOR_STEPS`].
    pub is_for_steps: bool,
    is_for_teams: bool,
    /// See [`PolicyType::ONE_PER_ROUTE`].
    pub one_per_route: Option<&'static str>,
    /// See [`PolicyType::READS_RECEIVED_REQUEST`].
    pub reads_received_request: bool,
    /// See [`PolicyType::PATHS`].
    pub paths: &'static [&'static str],
    /// See [`PolicyType::HAS_ROUTE_ENDPOINTS`].
    pub has_route_endpoints: bool,
    /// See [`PolicyType::RUNS_FOR_ENDPOINTS`].
    pub runs_for_endpoints: bool,
    /// See [`PolicyType::PRIVATE_COOKIES`].
    pub private_cookies: &'static [&'static str],
    /// See [`PolicyType::EXPLAIN`].
    pub explain: Explain,
    /// Parses the config, and calls [`PolicyType::routes`]. An invalid config has no routes.
    pub routes: fn(&Name, &model::Policy, &Config) -> Vec<PolicyRoute>,
    build: fn(&model::Policy, &ObjectSchema, BuildContext<'_>) -> BuildResult,
    review: fn(&model::Policy, &mut Review),
    review_secrets: fn(&model::Policy, &Config, Option<&Config>, &mut Review),
    /// Parses both versions, and calls [`PolicyType::is_weakened`]. An invalid one lets nobody in.
    pub is_weakened: fn(&model::Policy, &model::Policy, [&Config; 2]) -> bool,
    /// Parses the config, and calls [`PolicyType::restricted_groups`].
    pub restricted_groups: fn(&model::Policy) -> Vec<String>,
    /// See [`PolicyType::check_object`].
    pub check_object: fn(Kind, &Name, &Config, &mut Violations),
    /// See [`PolicyType::start`].
    pub start: fn(&mut StartContext<'_>) -> Result<(), Error>,
    connect: fn(&StateMap, &Arc<dyn Cluster>, &mut ControlPlane),
    endpoints: fn() -> Vec<Endpoint>,
    schema: fn(&mut SchemaGenerator) -> Schema,
    /// The result of `schema`, which is generated for the first policy of the type.
    object_schema: OnceLock<Arc<ObjectSchema>>,
    references: fn(&model::Policy) -> Option<Vec<Reference>>,
    /// See [`Catalog::with_spelled_references`].
    spells_references: bool,
    credentials: fn(&Name, &model::Policy) -> Option<CredentialUse>,
    refuses_in: fn(&model::Policy) -> Option<Isolation>,
}

impl Registration {
    fn new<T: PolicyType>() -> Self {
        Self {
            name: T::NAME,
            stage: T::STAGE,
            protects: T::PROTECTS,
            shadow: T::SHADOW,
            example: T::EXAMPLE,
            overridable: T::OVERRIDABLE,
            is_for_steps: T::IS_FOR_STEPS,
            is_for_teams: T::IS_FOR_TEAMS,
            one_per_route: T::ONE_PER_ROUTE,
            reads_received_request: T::READS_RECEIVED_REQUEST,
            paths: T::PATHS,
            has_route_endpoints: T::HAS_ROUTE_ENDPOINTS,
            runs_for_endpoints: T::RUNS_FOR_ENDPOINTS,
            private_cookies: T::PRIVATE_COOKIES,
            explain: T::EXPLAIN,
            routes: |name, policy, config| match parse_spec::<T>(name, policy) {
                Ok(spec) => T::routes(name, &spec, config),
                Err(_) => Vec::new(),
            },
            build: spec::build::<T>,
            review: |policy, review| {
                if let Ok(spec) = spec::parse::<T>(UNUSED_ERROR_PATH, policy) {
                    T::review(&spec, review);
                }
            },
            review_secrets: |policy, config, before, review| {
                if let Ok(spec) = spec::parse::<T>(UNUSED_ERROR_PATH, policy) {
                    T::review_secrets(&spec, config, before, review);
                }
            },
            is_weakened: |old, new, configs| {
                let specs = [old, new].map(|policy| spec::parse::<T>(UNUSED_ERROR_PATH, policy));
                matches!(specs, [Ok(old), Ok(new)] if T::is_weakened(&old, &new, configs))
            },
            restricted_groups: |policy| {
                let spec = spec::parse::<T>(UNUSED_ERROR_PATH, policy);
                spec.map_or_default(|spec| T::restricted_groups(&spec))
            },
            check_object: T::check_object,
            start: T::start,
            connect: T::connect,
            endpoints: T::endpoints,
            schema: spec::schema::<T>,
            object_schema: OnceLock::new(),
            references: |policy| {
                let spec = spec::parse::<T>(UNUSED_ERROR_PATH, policy).ok()?;
                Some(T::references(&spec))
            },
            spells_references: false,
            credentials: |name, policy| {
                let spec = parse_spec::<T>(name, policy).ok()?;
                Some(T::credentials(name, &spec))
            },
            refuses_in: |policy| {
                let spec = spec::parse::<T>(UNUSED_ERROR_PATH, policy).ok()?;
                T::refuses_in(&spec)
            },
        }
    }

    fn object_schema(&self) -> &ObjectSchema {
        self.object_schema
            .get_or_init(|| ObjectSchema::new(self.schema).into())
    }
}

impl Catalog {
    /// Adds a type, which runs after the types of its stage that the catalog already has.
    ///
    /// # Panics
    ///
    /// Panics if the catalog has a type with the same name, if the name of a log field is taken or
    /// invalid, or if a path does not begin with `/.`.
    #[must_use]
    pub fn with<T: PolicyType>(mut self) -> Self {
        assert!(
            self.get(T::NAME).is_none(),
            "two policy types have the name {}",
            T::NAME
        );
        let has_valid_paths = T::PATHS
            .iter()
            .all(|path| path.starts_with(POLICY_PATH_PREFIX));
        assert!(has_valid_paths, "paths of {} must begin with /.", T::NAME);

        for field in T::LOG_FIELDS {
            if *field == addresses::LOG_FIELD && self.log_fields.contains(field) {
                continue;
            }
            let name = field.name();
            assert!(
                self.can_add_log_field(name),
                "the policy type {} can't add the log field {name:?}",
                T::NAME
            );
            Arc::make_mut(&mut self.log_fields).push(*field);
        }

        let position = self
            .types
            .partition_point(|earlier| earlier.stage <= T::STAGE);
        Arc::make_mut(&mut self.types).insert(position, Registration::new::<T>());
        self
    }

    /// True if the name is valid, and neither the gateway nor another type uses it.
    fn can_add_log_field(&self, name: &str) -> bool {
        let is_valid =
            !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'_'));
        // Sinks get the request headers in a member `headers`, which is not a `Field`.
        let is_taken = Field::from_name(name).is_some()
            || name == "headers"
            || self.log_fields.iter().any(|field| field.name() == name);
        is_valid && !is_taken
    }

    /// Returns the name, example and schema of each type, for the schema of a config.
    pub fn schemas(&self) -> Vec<schema::PolicyType> {
        let describe = |policy_type: &Registration| schema::PolicyType {
            name: policy_type.name,
            example: policy_type.example,
            schema: policy_type.schema,
        };
        self.iter().map(describe).collect()
    }

    /// Returns the names of the types that teams may have.
    pub fn types_for_teams(&self) -> Vec<&'static str> {
        self.iter()
            .filter(|policy_type| policy_type.is_for_teams)
            .map(|policy_type| policy_type.name)
            .collect()
    }

    /// Collects the control plane parts of all types. `state` comes from the running data plane.
    pub fn connect(&self, state: &StateMap, cluster: &Arc<dyn Cluster>) -> ControlPlane {
        let mut control = ControlPlane::default();
        for policy_type in self.iter() {
            (policy_type.connect)(state, cluster, &mut control);
        }
        control
    }

    /// Returns the operations that the types add to the admin API.
    pub fn endpoints(&self) -> impl Iterator<Item = Endpoint> {
        self.iter()
            .flat_map(|policy_type| (policy_type.endpoints)())
    }

    /// Returns the fields that the types add to log lines.
    pub fn log_fields(&self) -> &[LogField] {
        &self.log_fields
    }

    /// Returns the types in the order in which they run.
    pub fn iter(&self) -> impl Iterator<Item = &Registration> {
        self.types.iter()
    }

    /// True if a path can belong to a route of a policy.
    #[inline]
    pub fn has_path(&self, path: &str) -> bool {
        // The common prefix rules out most paths without a search.
        if !path.starts_with(POLICY_PATH_PREFIX) {
            return false;
        }
        self.iter()
            .flat_map(|policy_type| policy_type.paths)
            .any(|prefix| path.starts_with(prefix))
    }

    /// Returns the isolation in which a policy refuses all requests. A policy in shadow mode
    /// refuses none.
    pub fn refuses_in(&self, policy: &model::Policy) -> Option<Isolation> {
        if policy.is_shadow() {
            return None;
        }
        let policy_type = self.get(&policy.kind)?;
        (policy_type.refuses_in)(policy)
    }

    /// Declares that the types so far reference only objects whose names are whole values or keys
    /// in a policy's document. A change then need not parse all their policies.
    #[must_use]
    pub fn with_spelled_references(mut self) -> Self {
        for policy_type in Arc::make_mut(&mut self.types) {
            policy_type.spells_references = true;
        }
        self
    }

    /// Returns the type with this name.
    pub fn get(&self, name: &str) -> Option<&Registration> {
        self.iter().find(|policy_type| policy_type.name == name)
    }
}

impl PolicyCatalog for Catalog {
    fn regexes_in_expressions(&self, text: &str) -> Vec<String> {
        expression::find_regexes(text)
    }

    fn references(&self, policy: &model::Policy) -> Option<Vec<Reference>> {
        let policy_type = self.get(&policy.kind)?;
        let mut references = (policy_type.references)(policy)?;
        debug_assert!(
            !policy_type.spells_references || {
                let names = policy.possible_names();
                references
                    .iter()
                    .all(|used| names.contains(used.name.as_str()))
            },
            "a policy of type {} refers to an object that it does not name",
            policy.kind
        );

        // Add the secrets that the policy's expressions name, as in `secret('NAME')`.
        let fields = policy.body.clone().into();
        let secrets = model::expressions::secret_references(policy_type.object_schema(), &fields);
        for reference in secrets {
            if !references.contains(&reference) {
                references.push(reference);
            }
        }
        Some(references)
    }

    fn types_with_implied_references(&self) -> Vec<&str> {
        let implying = self.iter().filter(|known| !known.spells_references);
        implying.map(|known| known.name).collect()
    }

    fn credentials(&self, name: &Name, policy: &model::Policy) -> Option<CredentialUse> {
        let policy_type = self.get(&policy.kind)?;
        (policy_type.credentials)(name, policy)
    }

    fn schema(&self, policy_type: &str) -> Option<&ObjectSchema> {
        self.get(policy_type).map(Registration::object_schema)
    }

    fn is_closed_to_teams(&self, policy_type: &str) -> bool {
        self.get(policy_type)
            .is_some_and(|policy_type| !policy_type.is_for_teams)
    }
}
