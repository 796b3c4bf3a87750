//! A policy together with its variants for groups that override some of its fields.
//!
//! A group of consumers can, for example, have a higher rate limit. Each such *variant* is compiled
//! as a policy of its own, and the caller's groups select one for each request.

use std::sync::Arc;

use gateway_core::{message::changed_body, support};
use model::{Config, Name, PolicyCatalog, Violation};
use serde_json::{Map, Value};

use crate::{
    CompiledPolicy, Declaration, Stage,
    caller::CallerFact,
    catalog::compiler::{CompileResult, Compiler},
    remaining_chain::Effect,
};

/// Fields that exclude each other: if a group overrides one, the other one is removed.
const EXCLUSIVE_FIELDS: [(&str, &str); 2] = [("limit", "limits"), ("limits", "limit")];

/// A policy with its variants for groups.
#[derive(Debug)]
pub struct GroupedPolicy {
    /// The policy without overrides, for callers whose groups have no variant.
    pub(super) base: Arc<CompiledPolicy>,
    by_group: Variants,
    /// A digest of the config, and of the objects that it references.
    version: u64,
    /// When the policy runs.
    pub stage: Stage,
}

/// The variants by their groups. A persistent map, so that the edit of a group keeps the others.
type Variants = support::Map<Name, Variant>;

/// A policy with the overrides of one group.
#[derive(Debug, Clone)]
struct Variant {
    policy: Arc<CompiledPolicy>,
    /// Like [`GroupedPolicy::version`], but it also covers the overrides.
    version: u64,
}

impl GroupedPolicy {
    /// Compiles the policy and its variants for groups. Keeps the previous version's statistics.
    ///
    /// # Errors
    ///
    /// Returns the errors of the policy, or else of the first variant that has any.
    pub fn build(
        name: &Name,
        policy: &model::Policy,
        previous: Option<&Self>,
        compiler: Compiler<'_>,
    ) -> Result<Self, Vec<Violation>> {
        let groups = overriding_groups(name, compiler.config, usize::MAX);
        let kept = Variants::default();
        Self::build_variants(name, policy, previous, kept, &groups, compiler)
    }

    /// Like [`Self::build`], but with at most one variant. That is enough to know the stage, the
    /// declaration, and whether there are variants. The result must not serve requests.
    ///
    /// # Errors
    ///
    /// Returns the errors of the policy, or else of that variant.
    pub fn build_sample(
        name: &Name,
        policy: &model::Policy,
        compiler: Compiler<'_>,
    ) -> Result<Self, Vec<Violation>> {
        let groups = overriding_groups(name, compiler.config, 1);
        Self::build_variants(name, policy, None, Variants::default(), &groups, compiler)
    }

    /// Like [`Self::build`], if only these groups have changed since `self` was built. The variants
    /// of all other groups are kept.
    ///
    /// # Errors
    ///
    /// Returns the errors of the policy, or else of the first new variant that has any.
    pub fn with_changed_groups(
        &self,
        name: &Name,
        policy: &model::Policy,
        groups: &[&Name],
        compiler: Compiler<'_>,
    ) -> Result<Self, Vec<Violation>> {
        let kept = self.by_group.clone();
        Self::build_variants(name, policy, Some(self), kept, groups, compiler)
    }

    /// Compiles the base policy, and replaces or removes the variants of `groups` in `by_group`.
    fn build_variants(
        name: &Name,
        policy: &model::Policy,
        previous: Option<&Self>,
        mut by_group: Variants,
        groups: &[&Name],
        compiler: Compiler<'_>,
    ) -> Result<Self, Vec<Violation>> {
        let base_compiler = Compiler {
            previous_stats: previous.map(|previous| previous.base.stats()),
            ..compiler
        };
        let base = base_compiler.build(name, policy)?;

        // A version also changes with each object that the policy references.
        let references = compiler.catalog.references(policy).unwrap_or_default();
        let revisions: Vec<_> = references
            .iter()
            .map(|reference| {
                let entry = compiler.config?.get(reference.kind, &reference.name)?;
                Some(entry.changed)
            })
            .collect();
        let compute_version = |overrides: Option<&Map<String, Value>>| {
            let inputs = serde_json::to_vec(&(policy, &revisions, overrides)).unwrap_or_default();
            changed_body::version(&inputs)
        };

        // All variants count in the statistics of the base policy.
        let variant_compiler = Compiler {
            previous_stats: Some(base.stats()),
            ..compiler
        };
        for &group in groups {
            let fields = compiler
                .config
                .and_then(|config| config.override_of(name, group));
            let Some(fields) = fields else {
                by_group.remove(group);
                continue;
            };
            let variant = Variant {
                policy: build_override(name, policy, group, fields, variant_compiler)?,
                version: compute_version(Some(fields)),
            };
            by_group.insert(group.clone(), variant);
        }

        // A limit with variants can't run early: the caller's group is known only after
        // authentication.
        let runs_early = base.declaration().is_early_limit && by_group.is_empty();
        let stage = match compiler.catalog.get(&policy.kind) {
            Some(policy_type) if !runs_early => policy_type.stage,
            _ => Stage::EarlyLimit,
        };
        Ok(Self {
            version: compute_version(None),
            base,
            by_group,
            stage,
        })
    }

    /// Returns the stand-in for a stored policy that can't be compiled. It refuses all requests,
    /// and needs no caller for that.
    pub fn closed(name: &Name, policy: &model::Policy, compiler: Compiler<'_>) -> Self {
        Self {
            base: compiler.build_closed(name, policy),
            by_group: Variants::default(),
            version: 0,
            stage: Stage::EarlyLimit,
        }
    }

    /// Returns the variant for the first of these groups that has one, or else the base policy.
    pub fn for_groups(&self, groups: &[Name]) -> &CompiledPolicy {
        if self.by_group.is_empty() {
            return &self.base;
        }
        self.variant(groups)
            .map_or(&self.base, |variant| &variant.policy)
    }

    fn variant(&self, groups: &[Name]) -> Option<&Variant> {
        groups.iter().find_map(|group| self.by_group.get(group))
    }

    /// Returns how the policy changes messages for a caller in these groups, or `None` if it is
    /// transparent.
    pub fn effect(&self, groups: &[Name]) -> Option<Effect> {
        let version = self
            .variant(groups)
            .map_or(self.version, |variant| variant.version);
        Some(Effect {
            version,
            dependence: self.base.declaration().assumed_dependence()?,
        })
    }

    /// Returns what the policy reads, adds and removes. Overrides of groups don't change this.
    pub fn declaration(&self) -> &Declaration {
        self.base.declaration()
    }

    /// True if a group overrides fields of the policy.
    pub fn has_variants(&self) -> bool {
        !self.by_group.is_empty()
    }

    /// True if the policy may set this fact about the caller.
    pub fn may_give(&self, fact: CallerFact) -> bool {
        let declaration = self.declaration();
        match &declaration.gives {
            Some(facts) => facts.contains(&fact),
            // Without a declared list, a policy that deals with callers may set any fact.
            None => self.stage == Stage::Authenticate || declaration.requires_caller(),
        }
    }
}

/// Returns the first groups that override a policy.
fn overriding_groups<'c>(
    policy: &'c Name,
    config: Option<&'c Config>,
    count_max: usize,
) -> Vec<&'c Name> {
    let Some(config) = config else {
        return Vec::new();
    };
    let groups = config.overrides_of(policy).map(|(group, _)| group);
    groups.take(count_max).collect()
}

/// Compiles the variant of a policy for a group that overrides these fields.
///
/// # Errors
///
/// Fails if a field is invalid, or if groups can't override it. The paths of the errors point into
/// the group.
pub fn build_override(
    name: &Name,
    policy: &model::Policy,
    group: &Name,
    fields: &Map<String, Value>,
    compiler: Compiler<'_>,
) -> CompileResult {
    let path = format!("groups.{group}.policies.{name}");
    let overridable = compiler
        .catalog
        .get(&policy.kind)
        .map_or(&[][..], |policy_type| policy_type.overridable);
    let rejected: Vec<Violation> = fields
        .keys()
        .filter(|field| !overridable.contains(&field.as_str()))
        .map(|field| {
            Violation::new(
                format!("{path}.{field}"),
                not_overridable_message(&policy.kind, overridable),
            )
        })
        .collect();
    if !rejected.is_empty() {
        return Err(rejected);
    }

    let compiler = Compiler {
        group: Some(group),
        ..compiler
    };
    let mut result = compiler.build(name, &with_overrides(policy, fields));
    if let Err(violations) = &mut result {
        // Report the errors at the group, whose override has caused them.
        let policy_path = format!("policies.{name}");
        for violation in violations {
            if let Some(field_path) = violation.path.strip_prefix(&policy_path) {
                violation.path = format!("{path}{field_path}");
            }
        }
    }
    result
}

fn not_overridable_message(policy_type: &str, overridable: &[&str]) -> String {
    if overridable.is_empty() {
        format!("a policy of type {policy_type} has no fields that groups can override")
    } else {
        format!("groups can only override {}", overridable.join(", "))
    }
}

/// Returns the config of a policy for a group that overrides these fields.
pub(super) fn with_overrides(policy: &model::Policy, fields: &Map<String, Value>) -> model::Policy {
    let mut policy = policy.clone();
    for (field, excluded) in EXCLUSIVE_FIELDS {
        if fields.contains_key(field) && !fields.contains_key(excluded) {
            policy.body.remove(excluded);
        }
    }
    policy.body.extend(fields.clone());
    policy
}
