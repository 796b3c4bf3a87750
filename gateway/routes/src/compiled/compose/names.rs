//! The variables available to a composition's expressions, and where their values come from.

use std::collections::BTreeSet;

use expression::{Domain, Name, Scope};
use model::{
    Compose, Route,
    route::{Match, PathMatch},
    template,
};
use policy::{
    facts,
    host::{Fact, request_facts},
};

/// Where the value of a variable comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A fact about the client's request.
    Request(Fact),
    /// A variable of the path template: its index in `Variables::names`.
    Variable(usize),
    /// The value of a step.
    Step(usize),
    /// The status of the step with this index.
    StepStatus(usize),
    /// The response headers of the step with this index.
    StepHeaders(usize),
    /// The current element of the step's `each`.
    Item,
}

/// The variables available to the expressions of one route.
pub(super) struct Names {
    pub(super) scope: Scope,
    /// The source of each variable in the scope.
    pub(super) sources: Vec<Source>,
}

impl Names {
    pub(super) fn new(compose: &Compose, variables: &Variables) -> Self {
        // A variable's index in the scope is its index in `sources`, so both grow together.
        let mut sources: Vec<Source> = request_facts().map(Source::Request).collect();
        let mut scope = facts::request_scope().clone();
        for (index, name) in variables.names.iter().enumerate() {
            scope = scope.value_in(name, Domain::Text);
            sources.push(Source::Variable(index));
        }
        for (step, name) in compose.steps.keys().enumerate() {
            scope = scope.value(name);
            sources.push(Source::Step(step));
        }
        for (step, name) in compose.steps.keys().enumerate() {
            scope = scope
                .value_in(&format!("steps.{name}.status"), Domain::Status)
                .lookup_in(&format!("steps.{name}.headers"), Domain::Header);
            sources.extend([Source::StepStatus(step), Source::StepHeaders(step)]);
        }
        Self { scope, sources }
    }
}

/// Returns the source of a variable. The `each` item is not in `sources`, because its name depends
/// on the step.
pub fn source(sources: &[Source], name: &Name) -> Source {
    sources.get(name.index()).copied().unwrap_or(Source::Item)
}

impl Source {
    /// True if the value is entirely client-controlled, so an invalid value is a client error.
    /// `is_item_client_controlled` says whether the current `each` item is.
    pub(crate) fn is_client_controlled(self, is_item_client_controlled: bool) -> bool {
        match self {
            Self::Variable(_) => true,
            Self::Item => is_item_client_controlled,
            Self::Request(fact) => !matches!(
                fact,
                Fact::Caller(_) | Fact::CallerLabels | Fact::Address | Fact::Id | Fact::Now
            ),
            Self::Step(_) | Self::StepStatus(_) | Self::StepHeaders(_) => false,
        }
    }
}

/// True if all of these variables are client-controlled.
pub fn are_client_controlled(
    sources: &[Source],
    names: &[Name],
    is_item_client_controlled: bool,
) -> bool {
    !names.is_empty()
        && names
            .iter()
            .all(|name| source(sources, name).is_client_controlled(is_item_client_controlled))
}

/// The variables of the path templates of a route.
#[derive(Debug, Default)]
pub(super) struct Variables {
    pub(super) names: Box<[Box<str>]>,
    /// For each variable, the first match of the route that lacks it.
    lacking: Box<[Option<usize>]>,
}

impl Variables {
    pub(super) fn new(route: &Route) -> Self {
        let template_variables = |matching: &Match| match &matching.path {
            Some(PathMatch::Template(text)) => template::variables(text)
                .map(|variable| variable.name.into())
                .collect(),
            _ => BTreeSet::new(),
        };
        let matches: Vec<BTreeSet<Box<str>>> =
            route.matches_or_any().map(template_variables).collect();
        let names: BTreeSet<Box<str>> = matches.iter().flatten().cloned().collect();
        let lacking = names
            .iter()
            .map(|name| matches.iter().position(|names| !names.contains(name)));
        Self {
            lacking: lacking.collect(),
            names: names.into_iter().collect(),
        }
    }

    /// Returns the first match of the route that lacks this variable.
    pub(super) fn match_without(&self, variable: usize) -> Option<usize> {
        self.lacking[variable]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_may_be_missing_in_some_matches() {
        let route = r#"{"match": [{"path": {"template": "/a/{id}/{rest...}"}}, {"path": {"template": "/{id}"}}]}"#;
        let variables = Variables::new(&serde_json::from_str(route).unwrap());
        assert_eq!(&*variables.names, ["id".into(), "rest".into()]);
        assert_eq!(
            (variables.match_without(0), variables.match_without(1)),
            (None, Some(1))
        );
    }
}
