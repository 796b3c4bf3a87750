//! The conditions (`when`) of a route's upstreams.

use expression::{Name, Program};
use gateway_core::support::violations::Violations;
use model::{Route, cluster::Role, credential, route::SplitUpstream};
use policy::facts;

use super::{
    CompiledRoute,
    weighted::{Candidates, FIXED_RESPONSE},
};

/// Decides which entries of a route's `upstreams` may get a request. It ignores entries with the
/// weight 0.
#[derive(Debug)]
pub struct UpstreamConditions {
    /// The conditions, each with the index of its entry.
    conditions: Box<[(usize, Program)]>,
    /// The entries without a condition.
    fallback: Candidates,
}

impl UpstreamConditions {
    /// Compiles the conditions of the route at `path`. Returns `None` if it has none.
    pub(super) fn compile(spec: &Route, path: &str, violations: &mut Violations) -> Option<Self> {
        if spec.upstreams.iter().all(|split| split.when.is_none()) {
            return None;
        }

        let mut conditions = Vec::new();
        let mut fallback = Candidates::default();
        for (index, split) in spec.upstreams.iter().enumerate() {
            let when = split.when.as_deref().map(|text| {
                let path = format!("{path}.upstreams[{index}].when");
                violations.compile_program(&path, text, facts::body_scope())
            });
            match when {
                _ if split.weight == 0 => {}
                Some(compiled) => conditions.extend(compiled.map(|program| (index, program))),
                None => fallback.insert(index),
            }
        }

        Some(Self {
            conditions: conditions.into(),
            fallback,
        })
    }

    /// Returns the variables that the conditions read.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.conditions
            .iter()
            .flat_map(|(_, program)| program.names())
    }

    /// Returns the entries whose condition is true, or else the entries without a condition.
    /// Returns `None` if there are none either.
    ///
    /// # Errors
    /// If `is_true` fails.
    pub fn select<E>(
        &self,
        is_true: impl Fn(&Program) -> Result<bool, E>,
    ) -> Result<Option<Candidates>, E> {
        let mut selected = Candidates::default();
        for (index, program) in &self.conditions {
            if is_true(program)? {
                selected.insert(*index);
            }
        }
        if selected.is_empty() {
            selected = self.fallback;
        }
        Ok((!selected.is_empty()).then_some(selected))
    }
}

impl CompiledRoute {
    /// Returns the conditions of the upstreams, if any upstream has one.
    #[inline]
    pub fn conditions(&self) -> Option<&UpstreamConditions> {
        self.rare.as_ref()?.conditions.as_ref()
    }

    /// True if the route has policies or expressions to run on a request.
    #[inline]
    pub fn needs_exchange(&self) -> bool {
        !self.policies.is_empty()
            || self.expression_facts().is_some()
            || self.conditions().is_some()
    }

    /// Describes the destination, with the conditions as this role may see them.
    pub(crate) fn describe_action(&self, role: Role) -> String {
        if self.conditions().is_none() {
            return self.action.describe();
        }
        let entries: Vec<String> = self
            .spec
            .upstreams
            .iter()
            .map(|split| describe(split, role))
            .collect();
        format!("forward to {}", entries.join(", "))
    }
}

fn describe(split: &SplitUpstream, role: Role) -> String {
    let condition = match &split.when {
        Some(text) if role.may_see_values() => format!("when `{text}`"),
        Some(text) => format!("when `{}`", credential::hide_in_expression(text)),
        None => "otherwise".to_owned(),
    };
    let upstream = split
        .upstream
        .as_ref()
        .map_or(FIXED_RESPONSE, model::Name::as_str);
    format!("{upstream} (weight {}, {condition})", split.weight)
}

#[cfg(test)]
mod tests {
    use policy::Dependence;
    use serde_json::json;

    use super::*;
    use crate::compiled::route::tests::compile;

    fn with_condition(when: &str) -> String {
        json!({"upstreams": [{"upstream": "a"}, {"upstream": "b", "when": when}]}).to_string()
    }

    #[test]
    fn an_error_names_its_entry() {
        let violations = compile(&with_condition("response.status == 200")).unwrap_err();
        assert_eq!(violations[0].path, "routes.r.upstreams[1].when");
    }

    #[test]
    fn the_cache_learns_what_conditions_read() {
        for (when, dependence) in [
            ("request.query.a == '1'", Dependence::None),
            ("caller.consumer == 'a'", Dependence::Caller),
            ("request.headers['a'] == '1'", Dependence::Request),
        ] {
            assert_eq!(
                compile(&with_condition(when)).unwrap().dependence(),
                dependence,
                "{when}"
            );
        }
    }

    #[test]
    fn viewers_do_not_see_the_literals_of_conditions() {
        let route = compile(&with_condition("body.model == 'hush'")).unwrap();
        assert_eq!(
            route.describe_action(Role::Admin),
            "forward to a (weight 1, otherwise), b (weight 1, when `body.model == 'hush'`)"
        );
        assert!(!route.describe_action(Role::Viewer).contains("hush"));
    }
}
