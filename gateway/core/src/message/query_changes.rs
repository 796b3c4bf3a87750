//! Changes to the query of a request.

use std::borrow::Cow;

use expression::{Facts, Name, Scope, Spelling, Template};
use model::{TextOrSecret, cluster::Secret, route::QueryChanges};

use crate::{
    message::{
        changes, path, query_edit,
        secrets::{self, Secrets},
    },
    support::{DIAGNOSTIC, violations::Violations},
};

/// The compiled changes to the query.
#[derive(Debug, Default)]
pub struct CompiledQuery {
    removed: Vec<String>,
    added: Vec<(String, QueryText)>,
}

/// The value of a parameter.
#[derive(Debug)]
enum QueryText {
    Template(Template),
    Secret(Secret<String>),
}

impl QueryText {
    fn compile(
        spec: &TextOrSecret,
        scope: &Scope,
        stored_secrets: &Secrets,
        path: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        match spec {
            TextOrSecret::Text(text) => {
                let scope = secrets::extend_scope(scope, stored_secrets);
                violations
                    .compile_template(path, text, &scope)
                    .map(Self::Template)
            }
            TextOrSecret::Secret(secret) => {
                let text = secrets::text(secret, stored_secrets, path, violations)?;
                Some(Self::Secret(Secret(text)))
            }
        }
    }
}

/// The changes to the query of one request.
#[derive(Debug, Default)]
pub struct ChangedQuery {
    removed: Vec<String>,
    added: Vec<(String, String)>,
    /// Why expressions have failed.
    pub failures: Vec<expression::Reason>,
}

impl CompiledQuery {
    /// Compiles changes whose values are templates with expressions in braces, or secrets.
    pub fn compile(
        spec: &QueryChanges,
        scope: &Scope,
        stored_secrets: &Secrets,
        path: &str,
        violations: &mut Violations,
    ) -> Self {
        let mut added = Vec::new();
        for (field, values) in [("set", &spec.set), ("add", &spec.add)] {
            for (name, value) in values {
                let path = format!("{path}.{field}.{name}");
                if let Some(text) =
                    QueryText::compile(value, scope, stored_secrets, &path, violations)
                {
                    added.push((name.clone(), text));
                }
            }
        }
        let removed = spec.remove.iter().chain(spec.set.keys()).cloned().collect();
        Self { removed, added }
    }

    /// True if there are no changes.
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.added.is_empty()
    }

    /// Returns the names of the parameters that are set, added or removed.
    pub fn parameters(&self) -> impl Iterator<Item = &String> {
        self.added().chain(&self.removed)
    }

    /// Returns the names of the parameters that are set, and so lose the client's values.
    pub fn written(&self) -> impl Iterator<Item = &String> {
        let names = self.added.iter().map(|(name, _)| name);
        names.filter(|name| self.removed.contains(name))
    }

    /// Returns the names of the parameters that are added beside other values.
    pub fn added(&self) -> impl Iterator<Item = &String> {
        let names = || self.added.iter().map(|(name, _)| name);
        names().filter(move |name| {
            !self.removed.contains(name) || names().filter(|other| other == name).count() > 1
        })
    }

    /// Returns the variables that the expressions read.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.added.iter().flat_map(|(_, text)| match text {
            QueryText::Template(template) => template.names(),
            QueryText::Secret(_) => &[][..],
        })
    }

    /// Returns the names of the parameters whose values are secrets.
    pub(super) fn secret_names(&self) -> impl Iterator<Item = &str> {
        self.added
            .iter()
            .filter(|(_, text)| matches!(text, QueryText::Secret(_)))
            .map(|(name, _)| name.as_str())
    }

    /// Returns changes that only remove: every parameter that would be removed or set is dropped.
    pub fn removals(&self) -> ChangedQuery {
        ChangedQuery {
            removed: self.removed.clone(),
            ..ChangedQuery::default()
        }
    }

    /// Returns the changes for one request. Parameters whose expression fails are left out.
    pub fn render(&self, facts: &dyn Facts, cost_max: u64) -> ChangedQuery {
        let mut added = Vec::with_capacity(self.added.len());
        let mut failures = Vec::new();
        // Divide the cost limit among all expressions.
        let cost_per_value = cost_max / u64::try_from(self.added.len().max(1)).unwrap_or(u64::MAX);
        for (name, text) in &self.added {
            let values = match text {
                QueryText::Template(template) => {
                    changes::render_limited(template, facts, cost_per_value)
                }
                QueryText::Secret(secret) => Ok(vec![secret.0.clone()]),
            };
            match values {
                Ok(values) => added.extend(values.into_iter().map(|value| (name.clone(), value))),
                Err(failure) => {
                    tracing::debug!(
                        target: DIAGNOSTIC,
                        parameter = name,
                        %failure,
                        "an expression has failed"
                    );
                    failures.push(failure.reason());
                }
            }
        }

        ChangedQuery {
            removed: self.removed.clone(),
            added,
            failures,
        }
    }
}

impl ChangedQuery {
    /// Applies the changes to a query. Returns `None` if there are no changes, `Some(None)` if no
    /// parameters are left, and otherwise the new query.
    pub fn apply(self, query: Option<&str>) -> Option<Option<String>> {
        if self.removed.is_empty() && self.added.is_empty() {
            return None;
        }

        let is_removed = |sent: &str| {
            self.removed
                .iter()
                .any(|name| Spelling::Parameter.matches(sent, name))
        };
        let kept = query_edit::without(query.unwrap_or_default(), is_removed);
        let added = self.added.iter().map(|(name, value)| {
            Cow::Owned(format!("{}={}", path::encode(name), path::encode(value)))
        });

        // A target may ignore the end of a long query, so the added parameters come first there.
        let pairs: Vec<Cow<'_, str>> = if kept.len() < query_edit::PARAMETERS_READ_MIN {
            kept.into_iter().chain(added).collect()
        } else {
            added.chain(kept).collect()
        };
        Some((!pairs.is_empty()).then(|| pairs.join("&")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_removed_by_their_decoded_names() {
        let changed = |removed: &[&str], added: &[(&str, &str)], query: Option<&str>| {
            let removed = removed.iter().map(|name| (*name).to_owned()).collect();
            let added = added
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect();
            ChangedQuery {
                removed,
                added,
                ..ChangedQuery::default()
            }
            .apply(query)
        };
        assert_eq!(changed(&[], &[], Some("a=1")), None);
        assert_eq!(
            changed(&["a b"], &[], Some("a+b=1&a%20b&c")),
            Some(Some("c".into()))
        );
        assert_eq!(changed(&["a"], &[], Some("a=1")), Some(None));
        assert_eq!(
            changed(&["a"], &[("a", "x&y z")], Some("a=1&b=%2")),
            Some(Some("b=%2&a=x%26y%20z".into()))
        );
        assert_eq!(
            changed(&[], &[("a", "1"), ("a", "2")], None),
            Some(Some("a=1&a=2".into()))
        );

        let long = "b&".repeat(1_000);
        assert!(
            changed(&["a"], &[("a", "1")], Some(&*long))
                .unwrap()
                .unwrap()
                .starts_with("a=1&b&")
        );
    }
}
