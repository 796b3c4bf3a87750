//! Which parameters of a query belong to the key of a response.

use std::borrow::Cow;

use policy::{
    Review,
    message::query_edit::{self, PARAMETERS_READ_MIN},
};
use schemars::JsonSchema;
use serde::Deserialize;

/// The maximum number of entries in a list of the config.
pub(crate) const LIST_MAX: usize = 64;

/// The parameters that distinguish responses. The target gets only these too. Otherwise a client
/// could have its own values of the others stored for everyone.
#[derive(Debug, Deserialize, JsonSchema, Default)]
#[serde(
    deny_unknown_fields,
    default,
    expecting = "for example {ignore: [\"utm_*\"]}"
)]
#[schemars(inline)]
pub(crate) struct QueryRules {
    /// Remove these parameters. A name can end with `*`.
    #[schemars(length(max = LIST_MAX), extend("x-text" = "plain"))]
    pub(crate) ignore: Vec<String>,
    /// Remove all other parameters.
    #[schemars(length(max = LIST_MAX), extend("x-text" = "plain"))]
    pub(crate) only: Option<Vec<String>>,
    /// The order of the parameters has no meaning.
    pub(crate) sort: bool,
}

impl QueryRules {
    /// Refuses lists that would not select the parameters that they seem to.
    pub(crate) fn review(&self, review: &mut Review) {
        if self.only.as_ref().is_some_and(Vec::is_empty) {
            let message =
                "an empty list would keep all parameters: to remove all, write `ignore: [\"*\"]`";
            review.refuse("query.only", message);
        }

        let only = self.only.as_deref().unwrap_or_default();
        for (field, names) in [
            ("query.only", only),
            ("query.ignore", self.ignore.as_slice()),
        ] {
            if names.iter().any(|name| has_unsupported_wildcard(name)) {
                review.refuse(
                    field,
                    "the only wildcard is a `*` at the end of a name, as in utm_*",
                );
            }
        }
    }

    /// Returns the query with only the keyed parameters. Names are decoded first; otherwise
    /// `ten%61nt=a` could pass a rule for `tenant` and then be removed.
    pub(crate) fn apply<'q>(&self, query: &'q str) -> Cow<'q, str> {
        let only = self.only.as_deref().unwrap_or_default();
        if self.ignore.is_empty() && only.is_empty() && !self.sort {
            return Cow::Borrowed(query);
        }

        let is_kept = |pair: &&str| {
            let name = query_edit::name(pair);
            let is_in = |names: &[String]| names.iter().any(|pattern| matches(pattern, &name));
            (only.is_empty() || is_in(only)) && !is_in(&self.ignore)
        };
        let is_unchanged = !self.sort && query.split('&').all(|pair| is_kept(&pair));
        if is_unchanged {
            return Cow::Borrowed(query);
        }

        let mut kept: Vec<&str> = query.split('&').filter(is_kept).collect();
        // Don't sort long queries. Targets read only a limited number of parameters, and sorting
        // could move a parameter that a policy has checked past that limit.
        if self.sort && kept.len() <= PARAMETERS_READ_MIN {
            // Values of the same parameter keep their order.
            kept.sort_by_cached_key(|pair| query_edit::name(pair));
        }
        Cow::Owned(kept.join("&"))
    }
}

fn has_unsupported_wildcard(pattern: &str) -> bool {
    let prefix = pattern.strip_suffix('*').unwrap_or(pattern);
    prefix.contains(['*', '^'])
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parameters_that_count_are_kept() {
        let list = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<Vec<_>>()
        };
        let ignore = QueryRules {
            ignore: list(&["utm_*", "id"]),
            ..QueryRules::default()
        };
        assert_eq!(ignore.apply("a=1&utm_source=x&id&idx=2&utm_"), "a=1&idx=2");
        assert!(matches!(ignore.apply("a=1&b"), Cow::Borrowed("a=1&b")));

        let only = QueryRules {
            only: Some(list(&["page"])),
            ..QueryRules::default()
        };
        assert_eq!(only.apply("a=1&page=2&PAGE=3"), "page=2");
        assert_eq!(only.apply("a=1"), "");

        let sort = QueryRules {
            sort: true,
            ..QueryRules::default()
        };
        assert_eq!(sort.apply("b=2&a=2&b=1&a=1"), "a=2&a=1&b=2&b=1");
    }

    #[test]
    fn a_target_reads_the_same_values_in_the_parameters_that_count() {
        let only = QueryRules {
            only: Some(vec!["a".into(), "ids[]".into()]),
            sort: true,
            ..QueryRules::default()
        };
        assert_eq!(
            only.apply("ids%5B%5D=1&a=1&%61=2&b=1;a=3"),
            "a=1&%61=2&ids%5B%5D=1"
        );
        let long = format!("ids[]=1{}", "&a".repeat(1_000));
        assert_eq!(only.apply(&long), long);
    }
}
