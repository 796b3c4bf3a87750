//! The list of the policy types that a data plane knows.

use std::sync::Arc;

use model::{Name, schema};
use schemars::{Schema, SchemaGenerator};

use super::{BuildContext, BuildResult, Explain, PolicySpec, PolicyType, Stage, StartContext};
use crate::message::error::Error;

/// The policy types of a data plane, in the order in which they run. A catalog has no state, and is
/// cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    types: Arc<Vec<Registration>>,
}

/// The constants and functions of a [`PolicyType`], as a value.
#[derive(Debug, Clone)]
pub(crate) struct Registration {
    pub(crate) name: &'static str,
    pub(crate) stage: Stage,
    pub(crate) overridable: &'static [&'static str],
    pub(crate) is_for_steps: bool,
    pub(crate) is_one_per_route: bool,
    pub(crate) offers_operations: bool,
    pub(crate) explain: Explain,
    pub(super) build: fn(&Name, &model::Policy, BuildContext<'_>) -> BuildResult,
    pub(crate) start: fn(&mut StartContext<'_>) -> Result<(), Error>,
    schema: fn(&mut SchemaGenerator) -> Schema,
}

impl Catalog {
    /// Adds a type, which runs after the types of its stage that the catalog already has.
    ///
    /// # Panics
    /// If the catalog has a type with the same name.
    #[must_use]
    pub(crate) fn with<T: PolicyType>(mut self) -> Self {
        assert!(self.get(T::NAME).is_none(), "two policy types have the name {}", T::NAME);
        let registration = Registration {
            name: T::NAME,
            stage: T::STAGE,
            overridable: T::OVERRIDABLE,
            is_for_steps: T::IS_FOR_STEPS,
            is_one_per_route: T::IS_ONE_PER_ROUTE,
            offers_operations: T::OFFERS_OPERATIONS,
            explain: T::EXPLAIN,
            build: |name, policy, context| T::build(name, parse_spec::<T>(name, policy)?, context),
            start: T::start,
            schema: T::schema,
        };
        let position = self.types.partition_point(|earlier| earlier.stage <= T::STAGE);
        Arc::make_mut(&mut self.types).insert(position, registration);
        self
    }

    /// Returns the name and the schema of each type, for the schema of a config.
    pub fn schemas(&self) -> Vec<schema::PolicyType> {
        self.iter().map(|one| schema::PolicyType { name: one.name, schema: one.schema }).collect()
    }

    /// Returns the types in the order in which they run.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Registration> {
        self.types.iter()
    }

    /// Returns the type with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&Registration> {
        self.iter().find(|one| one.name == name)
    }

    /// Returns the position of the type with this name in the order in which types run.
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.iter().position(|one| one.name == name)
    }
}

/// Parses the config of a policy of the type `T`.
pub(crate) fn parse_spec<T: PolicyType>(
    name: &Name,
    policy: &model::Policy,
) -> Result<T::Spec, Vec<model::Violation>> {
    <T::Spec as PolicySpec>::parse(&format!("policies.{name}"), &policy.body)
}
