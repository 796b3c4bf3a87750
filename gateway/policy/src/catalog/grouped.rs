//! A policy together with its variants for groups that override some of its fields.

use std::{collections::BTreeMap, sync::Arc};

use gateway_core::message::changed_body;
use model::{Name, PolicyCatalog, Violation};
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
    pub(super) base: Arc<CompiledPolicy>,
    /// The variants, each with its version.
    by_group: BTreeMap<Name, (Arc<CompiledPolicy>, u64)>,
    /// A digest of the config, and of the objects that it references.
    version: u64,
    /// When the policy runs.
    pub stage: Stage,
}

impl GroupedPolicy {
    /// Compiles the policy and its variants for groups. Keeps the previous version's statistics.
    pub fn build(
        name: &Name,
        policy: &model::Policy,
        before: Option<&Self>,
        compiler: Compiler<'_>,
    ) -> Result<Self, Vec<Violation>> {
        let previous_stats = before.map(|before| before.base.stats());
        let base = Compiler {
            previous_stats,
            ..compiler
        }
        .build(name, policy)?;
        let references = compiler.catalog.references(policy).unwrap_or_default();
        let changed = references
            .iter()
            .map(|one| Some(compiler.config?.get(one.kind, &one.name)?.changed));
        let changed: Vec<_> = changed.collect();
        let version = |overrides: Option<&Map<String, Value>>| {
            changed_body::version(
                &serde_json::to_vec(&(policy, &changed, overrides)).unwrap_or_default(),
            )
        };
        let mut by_group = BTreeMap::new();
        for (group, entry) in compiler.config.iter().flat_map(|config| &config.groups) {
            if let Some(fields) = entry.spec.policies.get(name) {
                let compiler = Compiler {
                    previous_stats: Some(base.stats()),
                    ..compiler
                };
                let variant = build_override(name, policy, group, fields, compiler)?;
                by_group.insert(group.clone(), (variant, version(Some(fields))));
            }
        }

        // The group, and so the variant, is known only after authentication.
        let stage = match compiler.catalog.get(&policy.kind) {
            Some(kind) if !base.declaration().is_early_limit || !by_group.is_empty() => kind.stage,
            _ => Stage::EarlyLimit,
        };
        Ok(Self {
            version: version(None),
            base,
            by_group,
            stage,
        })
    }

    /// Returns the variant for the first of these groups that has one.
    pub fn for_groups(&self, groups: &[Name]) -> &CompiledPolicy {
        if self.by_group.is_empty() {
            return &self.base;
        }
        self.variant(groups)
            .map_or(&self.base, |(variant, _)| variant)
    }

    fn variant(&self, groups: &[Name]) -> Option<&(Arc<CompiledPolicy>, u64)> {
        groups.iter().find_map(|group| self.by_group.get(group))
    }

    /// Returns how the policy changes messages for a caller in these groups, or `None` if it is
    /// transparent.
    pub fn effect(&self, groups: &[Name]) -> Option<Effect> {
        let version = self
            .variant(groups)
            .map_or(self.version, |(_, version)| *version);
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
        let authenticates =
            self.stage == Stage::Authenticate || self.declaration().requires_caller();
        self.declaration()
            .gives
            .as_ref()
            .map_or(authenticates, |facts| facts.contains(&fact))
    }
}

/// Compiles the variant of a policy for a group that overrides these fields. Errors in the fields
/// are reported at their path in the group.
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
        .map_or(&[][..], |kind| kind.overridable);
    let rejected = fields
        .keys()
        .filter(|field| !overridable.contains(&field.as_str()));
    let rejected: Vec<Violation> = rejected
        .map(|field| Violation {
            path: format!("{path}.{field}"),
            message: match overridable {
                [] => format!(
                    "a policy of type {} has no fields that groups can override",
                    policy.kind
                ),
                allowed => format!("groups can only override {}", allowed.join(", ")),
            },
        })
        .collect();
    if !rejected.is_empty() {
        return Err(rejected);
    }

    let policy = with_overrides(policy, fields);
    Compiler {
        group: Some(group),
        ..compiler
    }
    .build(name, &policy)
    .map_err(|violations| {
        let at = format!("policies.{name}");
        let moved =
            violations
                .into_iter()
                .map(|violation| match violation.path.strip_prefix(&at) {
                    Some(rest) => Violation {
                        path: format!("{path}{rest}"),
                        ..violation
                    },
                    None => violation,
                });
        moved.collect()
    })
}

/// Returns the config of a policy for a group that overrides these fields.
pub(super) fn with_overrides(policy: &model::Policy, fields: &Map<String, Value>) -> model::Policy {
    let mut policy = policy.clone();
    for (one, other) in EXCLUSIVE_FIELDS {
        if fields.contains_key(one) && !fields.contains_key(other) {
            policy.body.remove(other);
        }
    }
    policy.body.extend(fields.clone());
    policy
}
