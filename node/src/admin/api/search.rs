//! Filters and sorts the objects of a kind, so that clients need not load 100,000 routes to show
//! 50.

use std::{cmp::Ordering, collections::HashMap};

use model::{
    Config, Dependencies, Kind, Name, PolicyCatalog,
    api::{ListObjects, TrafficRow},
    route::PathMatch,
};

use crate::admin::server::Refusal;

/// The maximum number of terms in a filter.
const TERMS_MAX: usize = 16;

/// The traffic of routes or consumers, by their names.
pub(super) type Traffic = HashMap<String, TrafficRow>;

/// Returns the searchable strings of an object, with their field names. `used` are the objects that
/// a route uses.
fn texts<'c>(
    config: &'c Config,
    kind: Kind,
    name: &'c Name,
    used: &'c [(Kind, Name)],
) -> Option<Vec<(&'static str, &'c str)>> {
    let mut texts = vec![("name", name.as_str())];
    match kind {
        Kind::Route => {
            let route = &config.routes.get(name)?.spec;
            texts.extend(route.hosts.iter().map(|host| ("host", host.as_str())));
            texts.extend(
                route
                    .matches
                    .iter()
                    .filter_map(|one| one.path.as_ref())
                    .map(|path| {
                        let (PathMatch::Exact(text)
                        | PathMatch::Prefix(text)
                        | PathMatch::Regex(text)
                        | PathMatch::Template(text)) = path;
                        ("path", text.as_str())
                    }),
            );

            for (field, wanted) in [("upstream", Kind::Upstream), ("policy", Kind::Policy)] {
                let objects = used.iter().filter(|(kind, _)| *kind == wanted);
                texts.extend(objects.map(|(_, name)| (field, name.as_str())));
            }
            texts.extend(route.labels.values().filter_map(|value| label(value)));
        }
        Kind::Consumer => {
            let consumer = &config.consumers.get(name)?.spec;
            texts.extend(
                consumer
                    .groups
                    .iter()
                    .map(|group| ("group", group.as_str())),
            );
            texts.extend(
                consumer
                    .aliases
                    .iter()
                    .map(|alias| ("alias", alias.as_str())),
            );
            texts.extend(consumer.labels.values().filter_map(|value| label(value)));
        }
        Kind::Upstream => {
            for target in &config.upstreams.get(name)?.spec.targets {
                let sources = target
                    .address
                    .iter()
                    .chain(&target.service)
                    .chain(&target.registered);
                texts.extend(sources.map(|source| ("target", source.as_str())));
                texts.extend(
                    target
                        .registry
                        .iter()
                        .map(|registry| ("target", registry.as_str())),
                );
            }
        }
        Kind::Key => {
            let key = config.keys.get(name.as_str())?;
            texts.extend([
                ("consumer", key.consumer.as_str()),
                ("label", key.label()),
                ("hint", key.hint()),
            ]);
        }
        Kind::Requirement => {
            let policies = &config.requirements.get(name)?.spec.policies;
            texts.extend(policies.iter().map(|policy| ("policy", policy.as_str())));
        }
        Kind::Policy => texts.push(("type", config.policies.get(name)?.spec.kind.as_str())),
        _ => {}
    }
    Some(texts)
}

/// One term of a filter.
#[derive(Debug, PartialEq)]
enum Condition<'q> {
    /// `text`, or `field:text`
    Contains(Option<&'q str>, &'q str),
    /// `field=one,other`
    Equals(&'q str, &'q str),
    /// `field>1` or `field<1`
    Compares(&'q str, Ordering, f64),
}

/// A filter and an order for the objects of a kind.
#[derive(Debug)]
pub(super) struct Search<'q> {
    kind: Kind,
    conditions: Vec<Condition<'q>>,
    /// The sort field, and true for descending order.
    order: Option<(&'q str, bool)>,
}

impl<'q> Search<'q> {
    /// Reads the parameters `q` and `sort`.
    pub(super) fn read(
        kind: Kind,
        filter: &'q str,
        sort: Option<&'q str>,
        has_traffic: bool,
    ) -> Result<Self, Refusal> {
        let check_traffic =
            |field: &str| match has_traffic || !ListObjects::NUMERIC_FIELDS[1..].contains(&field) {
                true => Ok(()),
                false => Err(Refusal::invalid(format!(
                    "{field} needs the parameter traffic, as traffic=1h"
                ))),
            };
        let conditions: Vec<_> = filter
            .split_whitespace()
            .map(|word| condition(kind, word))
            .collect();
        if conditions.len() > TERMS_MAX {
            return Err(Refusal::invalid(format!(
                "q may have at most {TERMS_MAX} words"
            )));
        }
        for condition in &conditions {
            if let Condition::Compares(field, ..) = condition {
                check_traffic(field)?;
            }
        }

        let order = sort.map(|sort| {
            sort.strip_prefix('-')
                .map_or((sort, false), |field| (field, true))
        });
        if let Some((field, _)) = order {
            let fields = [
                ListObjects::text_fields(kind),
                &ListObjects::NUMERIC_FIELDS[..],
            ]
            .concat();
            if !fields.contains(&field) {
                return Err(Refusal::invalid(format!(
                    "sort is {field:?}: say one of {}",
                    fields.join(", ")
                )));
            }
            check_traffic(field)?;
        }

        Ok(Self {
            kind,
            conditions,
            order,
        })
    }

    /// True if a sort order other than by name was requested.
    pub(super) fn is_sorted(&self) -> bool {
        self.order.is_some()
    }

    /// Returns up to `limit` names that follow `after`, and the total number of matches.
    pub(super) fn page(
        &self,
        config: &Config,
        catalog: &dyn PolicyCatalog,
        traffic: &Traffic,
        after: &str,
        limit: usize,
    ) -> (Vec<Name>, usize) {
        if self.conditions.is_empty() && self.order.is_none() {
            return (
                config.names_after(self.kind, after).take(limit).collect(),
                config.count(self.kind),
            );
        }

        let names = self.run(config, catalog, traffic);
        let total = names.len();
        (
            names
                .into_iter()
                .skip_while(|name| name.as_str() <= after)
                .take(limit)
                .collect(),
            total,
        )
    }

    /// Returns the names of the matching objects, in the requested order.
    fn run(&self, config: &Config, catalog: &dyn PolicyCatalog, traffic: &Traffic) -> Vec<Name> {
        let names = config.names(self.kind);
        let number = |name: &Name, field: &str| match field {
            "changed" => config
                .get(self.kind, name)
                .map_or(0.0, |stored| stored.changed.0 as f64),
            _ => traffic
                .get(name.as_str())
                .and_then(|row| traffic_statistic(row, field))
                .unwrap_or_default(),
        };
        let mut found = Vec::new();
        let mut dependencies = Dependencies::new(config, catalog);
        for name in &names {
            let used = if self.kind == Kind::Route {
                dependencies.objects_of(name.as_str())
            } else {
                Vec::new()
            };
            let texts = texts(config, self.kind, name, &used).unwrap_or_default();
            let fits = |condition: &Condition<'_>| match *condition {
                Condition::Contains(field, part) => {
                    let is_searched = |has: &str| field.is_none_or(|field| field == has);
                    texts
                        .iter()
                        .any(|(has, text)| is_searched(has) && contains(text, part))
                        || (self.kind == Kind::Route
                            && is_searched("path")
                            && takes_path(config, name, part))
                }
                Condition::Equals(field, values) => texts.iter().any(|(has, text)| {
                    field == *has && values.split(',').any(|value| value == *text)
                }),
                Condition::Compares(field, ordering, limit) => {
                    number(name, field).total_cmp(&limit) == ordering
                }
            };
            if self.conditions.iter().all(fits) {
                let field = self.order.map_or("", |(field, _)| field);
                let text = texts
                    .iter()
                    .find(|(has, _)| *has == field)
                    .map(|(_, text)| (*text).to_owned());
                found.push((number(name, field), text, name));
            }
        }

        if let Some((_, is_descending)) = self.order {
            found.sort_by(|one, other| {
                let ordering = one.0.total_cmp(&other.0).then(one.1.cmp(&other.1));
                if is_descending {
                    ordering.reverse()
                } else {
                    ordering
                }
            });
        }
        found.into_iter().map(|(_, _, name)| name.clone()).collect()
    }
}

/// Parses a filter term. A term without a known field, such as `10.0.0.1:80`, is a plain substring.
fn condition(kind: Kind, word: &str) -> Condition<'_> {
    let text = Condition::Contains(None, word);
    let Some(at) = word.find([':', '=', '<', '>']) else {
        return text;
    };

    let field = &word[..at];
    let value = &word[at + 1..];
    let has_text = ListObjects::text_fields(kind).contains(&field);
    let has_number = ListObjects::NUMERIC_FIELDS.contains(&field);
    match (word.as_bytes()[at], value.parse::<f64>()) {
        (b':', _) if has_text => Condition::Contains(Some(field), value),
        (b'=', _) if has_text => Condition::Equals(field, value),
        (b'>', Ok(limit)) if has_number => Condition::Compares(field, Ordering::Greater, limit),
        (b'<', Ok(limit)) if has_number => Condition::Compares(field, Ordering::Less, limit),
        _ => text,
    }
}

/// True if a prefix or a template of the route covers `path`. The prefix `/` does not count,
/// because it would match every search for a path.
fn takes_path(config: &Config, route: &Name, path: &str) -> bool {
    let Some(route) = config.routes.get(route).filter(|_| path.starts_with('/')) else {
        return false;
    };
    route.spec.matches.iter().any(|one| match &one.path {
        Some(PathMatch::Prefix(prefix)) if prefix != "/" => path
            .strip_prefix(prefix.trim_end_matches('/'))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        Some(PathMatch::Template(template)) => {
            let mut segments = path.split('/');
            let fits = |wanted: &str| {
                segments
                    .next()
                    .is_some_and(|has| has == wanted || wanted.starts_with('{'))
            };
            template.split('/').all(fits)
                && (template.ends_with("...}") || segments.next().is_none())
        }
        _ => false,
    })
}

/// True if `text` contains `part`, ignoring ASCII case.
fn contains(text: &str, part: &str) -> bool {
    part.is_empty()
        || text
            .as_bytes()
            .windows(part.len())
            .any(|bytes| bytes.eq_ignore_ascii_case(part.as_bytes()))
}

/// Returns a traffic statistic of an object. Rates are in percent, and durations in milliseconds.
fn traffic_statistic(row: &TrafficRow, field: &str) -> Option<f64> {
    let percent = |part: u64| 100.0 * part as f64 / row.requests.max(1) as f64;
    match field {
        "requests" => Some(row.requests as f64),
        "4xx" => row.client_errors.map(percent),
        "errors" => row.errors.map(percent),
        "p99" => row.ms.map(|ms| ms.p99),
        "average" => row.average_ms,
        "last_use" => row.last_s.map(|at_s| at_s as f64),
        _ => None,
    }
}

/// Returns a label for the search, unless it has a credential. Viewers could otherwise guess it by
/// its prefixes.
fn label(value: &str) -> Option<(&'static str, &str)> {
    (model::credential::hide_in_urls(value) == value).then_some(("label", value))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::{Change, Op};

    use super::*;

    fn find(filter: &str, sort: Option<&str>) -> String {
        let put = |(name, text): (&str, &str)| Op::Put {
            kind: Kind::Route,
            name: Name::new(name).unwrap(),
            doc: Arc::from(text.as_bytes()),
        };
        let routes = [
            (
                "a",
                r#"{"hosts":["shop.example"],"match":[{"path":{"prefix":"/Orders:8"}}],"upstream":"orders"}"#,
            ),
            (
                "b",
                r#"{"hosts":["api.example"],"match":[{"path":{"template":"/users/{id}"}}],"upstream":"orders-v2","policies":["keys"]}"#,
            ),
            (
                "c",
                r#"{"upstream":"shop","compose":{"steps":{"one":{"upstream":"stock","policies":["stored"]}}},"request":{"headers":{"set":{"authorization":"hush"}}}}"#,
            ),
        ];
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops: routes.map(put).into(),
        });
        assert_eq!(config.routes.len(), 3);

        let row = |requests, errors| TrafficRow {
            requests,
            errors: Some(errors),
            ..TrafficRow::default()
        };
        let traffic = Traffic::from([
            ("a".to_owned(), row(1_000, 20)),
            ("c".to_owned(), row(10, 5)),
        ]);
        let names = Search::read(Kind::Route, filter, sort, true).unwrap().run(
            &config,
            &policies_standard::standard(),
            &traffic,
        );
        names.iter().map(Name::as_str).collect()
    }

    #[test]
    fn all_words_must_fit() {
        for (filter, expected) in [
            ("", "abc"),
            ("SHOP", "ac"),
            ("shop /orders:8", "a"),
            ("/Orders:8/7", "a"),
            ("/Orders:87", ""),
            ("api.example path:/users/7", "b"),
            ("/users/7/cart", ""),
            ("host:shop", "a"),
            ("policy:", "bc"),
            ("policy=stored upstream=stock", "c"),
            ("upstream=orders,shop", "ac"),
            ("errors>2", "c"),
            ("requests<1", "b"),
            ("errors>many", ""),
        ] {
            assert_eq!(find(filter, None), expected, "{filter}");
        }
    }

    #[test]
    fn credentials_cannot_be_searched() {
        assert_eq!(find("hush", None), "");
    }

    #[test]
    fn objects_are_sorted_by_texts_and_numbers() {
        for (sort, expected) in [
            ("-name", "cba"),
            ("host", "cba"),
            ("-requests", "acb"),
            ("-errors", "cab"),
        ] {
            assert_eq!(find("", Some(sort)), expected, "{sort}");
        }
    }

    #[test]
    fn mistakes_say_what_is_possible() {
        let error = |filter, sort| {
            format!(
                "{:?}",
                Search::read(Kind::Consumer, filter, sort, false).unwrap_err()
            )
        };
        assert!(error("", Some("host")).contains("name, group, alias, label, changed"));
        assert!(
            error("errors>1", None).contains("traffic=1h")
                && error("", Some("-p99")).contains("traffic=1h")
        );
    }
}
