//! Finds fields of policies that compile, but would not work as intended.
//!
//! A new or changed policy is refused for these kinds of fields:
//!
//! - A wildcard where names are compared exactly: `x-auth-*` in `take` or `remove`, `ANY` in
//!   `methods`, `guest:*` in `scopes` of a `deny` rule, `$.password` in `edit`.
//! - An empty list that would mean "all": `allow` of `ip`, `query.only` of `cache`.
//! - A field that another field cancels: `allow` within a wider `deny` of `ip`, `session.idle`
//!   above `session.lifetime`, `partition_after` without `on_partition`.
//! - A claim that is never there: `groups: claims.roles`, if `session.claims` or `take` lacks
//!   `roles`.

use std::collections::BTreeSet;

use model::{Config, Group, Kind, Name, Op, Violation, ViolationKind};

use crate::{
    Catalog,
    catalog::{grouped::with_overrides, spec::with_parent},
};

/// The result of [`PolicyType::review`](crate::PolicyType::review).
#[derive(Debug, Default)]
pub struct Review {
    /// The errors, for which the change is refused.
    pub refusals: Vec<Violation>,
    /// The warnings, which `check`, `plan` and `apply` show.
    pub warnings: Vec<Violation>,
}

impl Review {
    /// Refuses the field at `path`, such as `allow[0]`. An empty path stands for the whole policy.
    pub fn refuse(&mut self, path: impl Into<String>, message: impl Into<String>) {
        self.refusals.push(Violation::new(path, message));
    }

    /// Like [`refuse`](Self::refuse), for a credential that the policy never accepts, not even if
    /// an earlier release has stored it. `message` ends with the remedy.
    pub fn refuse_credential(&mut self, path: impl Into<String>, message: &str) {
        let message = format!("{message}. Until then, nobody can authenticate with it");
        let refusal = Violation::new(path, message).with_kind(ViolationKind::DisabledCredential);
        self.refusals.push(refusal);
    }

    /// Warns about the field at `path`.
    pub fn warn(&mut self, path: impl Into<String>, message: impl Into<String>) {
        self.warnings.push(Violation::new(path, message));
    }

    /// Refuses each name with a `*` in the list at `path`, whose names are compared exactly.
    pub fn refuse_wildcards(&mut self, path: &str, names: &[String]) {
        for (index, name) in names.iter().enumerate() {
            if name.contains('*') {
                self.refuse(
                    format!("{path}[{index}]"),
                    "`*` is not a wildcard here: list each name",
                );
            }
        }
    }

    /// Refuses the entries of the list at `path` that are not the method of any request.
    pub fn refuse_unused_methods(&mut self, path: &str, methods: &[String]) {
        for (index, method) in methods.iter().enumerate() {
            if matches!(method.as_str(), "ANY" | "ALL") || method.contains(['*', '|']) {
                let message = format!("{method} is not a wildcard here: list each method");
                self.refuse(format!("{path}[{index}]"), message);
            } else if *method != method.to_ascii_uppercase() {
                self.refuse(
                    format!("{path}[{index}]"),
                    "methods are case-sensitive: write upper case",
                );
            }
        }
    }

    /// Adds the review of the object at `parent`.
    fn append(&mut self, parent: &str, child: Self) {
        self.refusals.extend(with_parent(parent, child.refusals));
        self.warnings.extend(with_parent(parent, child.warnings));
    }
}

impl Catalog {
    /// Reviews the policies, their secrets and the overrides of groups that `ops` put. `after` is
    /// the config with `ops` applied.
    pub fn review(&self, after: &Config, ops: &[Op]) -> Review {
        self.review_change(&Config::default(), after, ops)
    }

    /// Like [`review`](Self::review), but a policy may tolerate the parts of a secret that it
    /// already serves in `before`.
    pub fn review_change(&self, before: &Config, after: &Config, ops: &[Op]) -> Review {
        let mut review = Review::default();
        for (kind, name) in ops.iter().map(Op::target) {
            if kind == Kind::Policy
                && let Some(policy) = after.policies.get(name)
            {
                review.append(
                    &format!("policies.{name}"),
                    self.review_policy(&policy.spec),
                );
            }
            if kind == Kind::Group
                && let Some(group) = after.groups.get(name)
            {
                self.review_overrides(after, name, &group.spec, &mut review);
            }
        }
        self.review_secrets(before, after, ops, &mut review);
        review
    }

    /// Reviews the secrets of a policy if `ops` put the policy or any of its secrets.
    fn review_secrets(&self, before: &Config, after: &Config, ops: &[Op], review: &mut Review) {
        let names_of = |wanted: Kind| {
            ops.iter()
                .filter(|op| op.kind() == wanted)
                .map(Op::name)
                .collect::<BTreeSet<&Name>>()
        };
        let secrets = names_of(Kind::Secret).into_iter();
        let secrets: BTreeSet<(Kind, &Name)> = secrets.map(|name| (Kind::Secret, name)).collect();
        let put_policies = names_of(Kind::Policy);
        let mut policies = put_policies.clone();
        policies.extend(after.policies_using(&secrets, self));

        for name in policies {
            if let Some(policy) = after.policies.get(name)
                && let Some(policy_type) = self.get(&policy.spec.kind)
            {
                let mut found = Review::default();
                let served = (!put_policies.contains(name)).then_some(before);
                (policy_type.review_secrets)(&policy.spec, after, served, &mut found);
                review.append(&format!("policies.{name}"), found);
            }
        }
    }

    fn review_policy(&self, policy: &model::Policy) -> Review {
        let mut review = Review::default();
        if let Some(policy_type) = self.get(&policy.kind) {
            (policy_type.review)(policy, &mut review);
        }
        review
    }

    fn review_overrides(&self, config: &Config, name: &Name, group: &Group, review: &mut Review) {
        for (policy, fields) in &group.policies {
            let Some(entry) = config.policies.get(policy) else {
                continue;
            };
            let base = self.review_policy(&entry.spec);
            let mut variant = self.review_policy(&with_overrides(&entry.spec, fields));

            // An error in a stored policy must not block a change of the group.
            variant
                .refusals
                .retain(|refusal| !base.refusals.contains(refusal));
            variant
                .warnings
                .retain(|warning| !base.warnings.contains(warning));
            review.append(&format!("groups.{name}.policies.{policy}"), variant);
        }
    }
}
