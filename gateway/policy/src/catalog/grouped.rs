//! A policy together with its variants for groups that override some of its fields.

use std::{collections::BTreeMap, sync::Arc};

use http::HeaderName;
use model::{Name, Violation};
use serde_json::{Map, Value};

use crate::{BuildContext, BuildResult, Policy, Stage, remaining_chain::Effect, stats::PolicyStats};

/// Fields that exclude each other: if a group overrides one, the other one is removed.
const EXCLUSIVE_FIELDS: [(&str, &str); 2] = [("limit", "limits"), ("limits", "limit")];

/// A policy with its variants for groups.
#[derive(Debug)]
pub struct GroupedPolicy {
    pub(super) base: Arc<dyn Policy>,
    by_group: BTreeMap<Name, Arc<dyn Policy>>,
    /// When the policy runs.
    pub stage: Stage,
}

impl GroupedPolicy {
    /// Compiles the policy and its variants for groups. Keeps the previous version's statistics.
    pub fn build(
        name: &Name,
        policy: &model::Policy,
        before: Option<&Self>,
        context: BuildContext<'_>,
    ) -> Result<Self, Vec<Violation>> {
        let previous_stats = before.and_then(|before| before.base.stats());
        let base = BuildContext { previous_stats, ..context }.build(name, policy)?;
        let mut by_group = BTreeMap::new();
        for (group, entry) in context.config.iter().flat_map(|config| &config.groups) {
            if let Some(fields) = entry.spec.policies.get(name) {
                let context = BuildContext { previous_stats: base.stats(), ..context };
                by_group.insert(group.clone(), build_override(name, policy, group, fields, context)?);
            }
        }
        // The group, and so the variant, is known only after authentication.
        let stage = match context.catalog.get(&policy.kind) {
            Some(kind) if !base.is_early_limit() || !by_group.is_empty() => kind.stage,
            _ => Stage::EarlyLimit,
        };
        Ok(Self { base, by_group, stage })
    }

    /// Returns the variant for the first of these groups that has one.
    pub fn for_groups(&self, groups: &[Name]) -> &dyn Policy {
        if self.by_group.is_empty() {
            return &*self.base;
        }
        &**groups.iter().find_map(|group| self.by_group.get(group)).unwrap_or(&self.base)
    }

    /// Returns the request headers that the policy reads.
    pub fn reads(&self) -> &[HeaderName] {
        self.base.reads()
    }

    /// Returns the request headers that can have credentials.
    pub fn credential_headers(&self) -> &[HeaderName] {
        self.base.credential_headers()
    }

    /// Returns how the policy changes messages.
    pub fn effect(&self) -> Effect {
        self.base.effect()
    }

    /// Returns the policy's statistics.
    pub fn stats(&self) -> Option<&Arc<PolicyStats>> {
        self.base.stats()
    }
}

/// Compiles the variant of a policy for a group that overrides these fields. Errors in the fields
/// are reported at their path in the group.
pub fn build_override(
    name: &Name,
    policy: &model::Policy,
    group: &Name,
    fields: &Map<String, Value>,
    context: BuildContext<'_>,
) -> BuildResult {
    let path = format!("groups.{group}.policies.{name}");
    let overridable = context.catalog.get(&policy.kind).map_or(&[][..], |kind| kind.overridable);
    let rejected = fields.keys().filter(|field| !overridable.contains(&field.as_str()));
    let rejected: Vec<Violation> = rejected
        .map(|field| Violation {
            path: format!("{path}.{field}"),
            message: match overridable {
                [] => format!("a policy of type {} has no fields that groups can override", policy.kind),
                allowed => format!("groups can only override {}", allowed.join(", ")),
            },
        })
        .collect();
    if !rejected.is_empty() {
        return Err(rejected);
    }
    let mut policy = policy.clone();
    for (one, other) in EXCLUSIVE_FIELDS {
        if fields.contains_key(one) && !fields.contains_key(other) {
            policy.body.remove(other);
        }
    }
    policy.body.extend(fields.clone());
    BuildContext { group: Some(group), ..context }.build(name, &policy).map_err(|violations| {
        let at = format!("policies.{name}");
        let moved = violations.into_iter().map(|violation| match violation.path.strip_prefix(&at) {
            Some(rest) => Violation { path: format!("{path}{rest}"), ..violation },
            None => violation,
        });
        moved.collect()
    })
}
