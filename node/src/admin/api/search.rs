//! Filters and sorts the objects of a kind, so that clients need not load 100,000 routes to show
//! 50.
//!
//! A filter is a list of terms that must all match, such as `shop upstream=orders errors>1`.

use std::{
    cmp::Ordering,
    collections::{BTreeSet, HashMap},
};

use base::clock::Timestamp;
use gateway_proxy::PathPattern;
use model::{
    Config, Dependencies, Kind, Name, PolicyCatalog, Visibility,
    api::{ListObjects, TrafficRow},
    key::{KeyOrigin, StoredKey},
    route::PathMatch,
};

use crate::admin::server::ApiError;

/// The maximum number of terms in a filter.
const TERMS_MAX: usize = 16;

/// The fields that name the objects which a route uses, each with the kind of these objects.
const DEPENDENCY_FIELDS: [(&str, Kind); 6] = [
    ("upstream", Kind::Upstream),
    ("policy", Kind::Policy),
    ("site", Kind::Site),
    ("schema", Kind::Schema),
    ("rule_set", Kind::RuleSet),
    ("address_list", Kind::AddressList),
];

/// The traffic of routes or consumers, by their names.
pub(super) type Traffic = HashMap<String, TrafficRow>;

/// Returns the searchable strings of an object as pairs of field name and value, or `None` if the
/// object does not exist. `dependencies` are the objects that a route uses.
fn searchable_texts<'c>(
    config: &'c Config,
    kind: Kind,
    name: &'c Name,
    dependencies: &'c [(Kind, Name)],
) -> Option<Vec<(&'static str, &'c str)>> {
    let mut texts = vec![("name", name.as_str())];
    match kind {
        Kind::Route => {
            let route = &config.routes.get(name)?.spec;
            texts.extend(route.hosts.iter().map(|host| ("host", host.as_str())));
            for path in route.matches.iter().filter_map(|rule| rule.path.as_ref()) {
                let (PathMatch::Exact(text)
                | PathMatch::Prefix(text)
                | PathMatch::Regex(text)
                | PathMatch::Template(text)) = path;
                texts.push(("path", text.as_str()));
            }

            for (field, wanted) in DEPENDENCY_FIELDS {
                let objects = dependencies.iter().filter(|(kind, _)| *kind == wanted);
                texts.extend(objects.map(|(_, name)| (field, name.as_str())));
            }
            texts.extend(
                route
                    .labels
                    .values()
                    .filter_map(|value| searchable_label(value)),
            );
        }
        Kind::Consumer => {
            let consumer = &config.consumers.get(name)?.spec;
            for group in &consumer.groups {
                texts.push(("group", group.as_str()));
            }
            for alias in &consumer.aliases {
                texts.push(("alias", alias.as_str()));
            }
            texts.extend(
                consumer
                    .labels
                    .values()
                    .filter_map(|value| searchable_label(value)),
            );
        }
        Kind::Upstream => {
            for target in &config.upstreams.get(name)?.spec.targets {
                let sources = target
                    .address
                    .iter()
                    .chain(&target.service)
                    .chain(&target.registered);
                texts.extend(sources.map(|source| ("target", source.as_str())));
                if let Some(registry) = &target.registry {
                    texts.push(("target", registry.as_str()));
                }
            }
        }
        Kind::Key => {
            let key = config.keys.get(name.as_str())?;
            texts.extend([
                ("consumer", key.consumer.as_str()),
                ("label", key.label()),
                ("hint", key.hint()),
                ("origin", key.origin().map_or("", KeyOrigin::as_str)),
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

/// Keeps the objects of a route that the caller may know. A team sees which policies and upstreams
/// of the platform its route has, but not the objects that these name. It could otherwise recover
/// those names by searching for ever longer prefixes.
fn visible_dependencies(
    config: &Config,
    visibility: &Visibility,
    route_name: &Name,
    mut used: Vec<(Kind, Name)>,
) -> Vec<(Kind, Name)> {
    if !visibility.is_all()
        && let Some(route) = config.routes.get(route_name)
    {
        let policies = config.policies_of(route_name, &route.spec).names();
        used.retain(|(kind, name)| match kind {
            _ if visibility.includes(name.as_str()) => true,
            Kind::Policy => policies.contains(&name),
            Kind::Upstream => route.spec.calls().any(|call| call.upstream == name),
            _ => false,
        });
    }
    used
}

/// One term of a filter.
#[derive(Debug, PartialEq)]
enum Condition<'q> {
    /// `text` or `field:text`: any field, or this field, contains the text.
    Contains(Option<&'q str>, &'q str),
    /// `field=a,b`: the field equals one of the comma-separated values.
    Equals(&'q str, &'q str),
    /// `field>1` or `field<1`: the numeric field has this ordering relative to the number.
    Compares(&'q str, Ordering, f64),
}

/// A filter and an order for the objects of a kind.
#[derive(Debug)]
pub(super) struct Search<'q> {
    kind: Kind,
    conditions: Vec<Condition<'q>>,
    order: Option<Order<'q>>,
    /// The time from which `expires_in` counts.
    now: Timestamp,
}

/// The parameter `sort`: `field`, or `-field` for descending order.
#[derive(Debug, Clone, Copy)]
struct Order<'q> {
    field: &'q str,
    is_descending: bool,
}

impl<'q> Order<'q> {
    fn parse(sort: &'q str) -> Self {
        Self {
            field: sort.strip_prefix('-').unwrap_or(sort),
            is_descending: sort.starts_with('-'),
        }
    }
}

/// An object that is tested against the filter.
struct Candidate<'a> {
    config: &'a Config,
    traffic: &'a Traffic,
    now: Timestamp,
    kind: Kind,
    name: &'a Name,
    /// The searchable strings, each after the name of its field.
    texts: Vec<(&'static str, &'a str)>,
}

impl Candidate<'_> {
    fn satisfies(&self, condition: &Condition<'_>) -> bool {
        match *condition {
            Condition::Contains(field, part) => {
                let searches_paths =
                    self.kind == Kind::Route && matches!(field, None | Some("path"));
                self.values(field)
                    .any(|text| contains_ignore_case(text, part))
                    || (searches_paths && covers_path(self.config, self.name, part))
            }
            Condition::Equals(field, values) => self
                .values(Some(field))
                .any(|text| values.split(',').any(|value| value == text)),
            Condition::Compares(field, ordering, limit) => {
                self.numeric_value(field).total_cmp(&limit) == ordering
            }
        }
    }

    /// Returns the strings of one field, or of all fields.
    fn values(&self, field: Option<&str>) -> impl Iterator<Item = &str> {
        self.texts
            .iter()
            .filter(move |(name, _)| field.is_none_or(|field| field == *name))
            .map(|(_, text)| *text)
    }

    /// Returns the value of a numeric field, or 0 if the object has none.
    fn numeric_value(&self, field: &str) -> f64 {
        if field == "changed" {
            let stored = self.config.get(self.kind, self.name);
            return stored.map_or(0.0, |stored| stored.changed.0 as f64);
        }
        if field == "expires_in" {
            let key = self.config.keys.get(self.name.as_str());
            let expires_at = key.and_then(StoredKey::expires_at);
            let seconds_left = |at: Timestamp| at.as_secs() as f64 - self.now.as_secs() as f64;
            return expires_at.map_or(f64::INFINITY, seconds_left);
        }
        self.traffic
            .get(self.name.as_str())
            .and_then(|row| traffic_statistic(row, field))
            .unwrap_or_default()
    }
}

/// An object that passes the filter, with the value of its sort field. A field is either numeric
/// or textual, so the other value is the same for all hits and does not affect the order.
struct Hit<'a> {
    name: &'a Name,
    sort_number: f64,
    sort_text: Option<String>,
}

impl<'q> Search<'q> {
    /// Reads the parameters `q` and `sort`. The fields about traffic are only allowed with
    /// `has_traffic`, which means that the request also asks for traffic statistics.
    pub(super) fn read(
        kind: Kind,
        filter: &'q str,
        sort: Option<&'q str>,
        has_traffic: bool,
    ) -> Result<Self, ApiError> {
        let check_traffic = |field: &str| {
            if !has_traffic && ListObjects::TRAFFIC_FIELDS.contains(&field) {
                return Err(ApiError::invalid(format!(
                    "{field} needs the parameter traffic, as traffic=1h"
                )));
            }
            Ok(())
        };

        let conditions: Vec<_> = filter
            .split_whitespace()
            .map(|word| parse_condition(kind, word))
            .collect();
        if conditions.len() > TERMS_MAX {
            return Err(ApiError::invalid(format!(
                "q may have at most {TERMS_MAX} words"
            )));
        }
        for condition in &conditions {
            if let Condition::Compares(field, ..) = condition {
                check_traffic(field)?;
            }
        }

        let order = sort.map(Order::parse);
        if let Some(Order { field, .. }) = order {
            let fields = ListObjects::fields(kind);
            if !fields.contains(&field) {
                return Err(ApiError::invalid(format!(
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
            now: Timestamp::now(),
        })
    }

    /// True if a sort order other than by name was requested.
    pub(super) fn is_sorted(&self) -> bool {
        self.order.is_some()
    }

    /// True if the filter or the order depends on the traffic of the objects.
    pub(super) fn needs_traffic(&self) -> bool {
        let is_traffic = |field: &str| ListObjects::TRAFFIC_FIELDS.contains(&field);
        let compares_traffic = |condition: &Condition<'_>| match *condition {
            Condition::Compares(field, ..) => is_traffic(field),
            Condition::Contains(..) | Condition::Equals(..) => false,
        };
        self.order.is_some_and(|order| is_traffic(order.field))
            || self.conditions.iter().any(compares_traffic)
    }

    /// True if the filter or the order reads this field.
    fn reads(&self, field: &str) -> bool {
        let is_read_by = |condition: &Condition<'_>| match *condition {
            Condition::Contains(own, _) => own.is_none_or(|own| own == field),
            Condition::Equals(own, _) | Condition::Compares(own, ..) => own == field,
        };
        self.order.is_some_and(|order| order.field == field)
            || self.conditions.iter().any(is_read_by)
    }

    /// True if the search must follow the references of each route, which is slow.
    fn needs_dependencies(&self) -> bool {
        self.kind == Kind::Route && DEPENDENCY_FIELDS.iter().any(|(field, _)| self.reads(field))
    }

    /// Returns up to `limit` names that follow `after`, and the total number of matches.
    pub(super) fn page(
        &self,
        config: &Config,
        visibility: &Visibility,
        catalog: &dyn PolicyCatalog,
        traffic: &Traffic,
        after: &str,
        limit: usize,
    ) -> (Vec<Name>, usize) {
        if self.conditions.is_empty() && self.order.is_none() && visibility.is_all() {
            let page = config.names_after(self.kind, after).take(limit).collect();
            return (page, config.count(self.kind));
        }

        let names = self.find_matches(config, visibility, catalog, traffic);
        let total = names.len();
        let page = names
            .into_iter()
            .skip_while(|name| name.as_str() <= after)
            .take(limit)
            .collect();
        (page, total)
    }

    /// Returns the sorted names of the visible objects that can match. If a condition limits them
    /// to a few, no other object is read.
    fn candidates(&self, config: &Config, visibility: &Visibility, traffic: &Traffic) -> Vec<Name> {
        let narrow = |condition: &Condition<'_>| match *condition {
            Condition::Equals("consumer", consumers) if self.kind == Kind::Key => {
                let consumers = consumers.split(',').filter_map(|text| Name::new(text).ok());
                let keys = consumers.flat_map(|consumer| config.keys.of_consumer(&consumer));
                Some(BTreeSet::from_iter(keys.map(StoredKey::name)))
            }
            Condition::Equals("name", names) => {
                let names = names.split(',').filter_map(|text| Name::new(text).ok());
                let existing = names.filter(|name| config.get(self.kind, name).is_some());
                Some(BTreeSet::from_iter(existing))
            }
            // All statistics of an object without requests are 0.
            Condition::Compares(field, Ordering::Greater, limit)
                if limit >= 0.0 && ListObjects::TRAFFIC_FIELDS.contains(&field) =>
            {
                let is_above = |row: &TrafficRow| traffic_statistic(row, field) > Some(limit);
                let rows = traffic.iter().filter(|(_, row)| is_above(row));
                let names = rows.filter_map(|(name, _)| Name::new(name).ok());
                // A deleted object can still have statistics.
                let existing = names.filter(|name| config.get(self.kind, name).is_some());
                Some(BTreeSet::from_iter(existing))
            }
            _ => None,
        };

        match self.conditions.iter().find_map(narrow) {
            Some(names) => names
                .into_iter()
                .filter(|name| config.is_visible(visibility, self.kind, name))
                .collect(),
            None => config.visible_names(visibility, self.kind).collect(),
        }
    }

    /// Returns the names of the matching objects, in the requested order.
    fn find_matches(
        &self,
        config: &Config,
        visibility: &Visibility,
        catalog: &dyn PolicyCatalog,
        traffic: &Traffic,
    ) -> Vec<Name> {
        let names = self.candidates(config, visibility, traffic);
        // No field has an empty name, so without an order the sort values stay empty.
        let sort_field = self.order.map_or("", |order| order.field);
        let mut hits = Vec::new();
        let mut dependencies = Dependencies::new(config, catalog);
        let needs_dependencies = self.needs_dependencies();
        let text_fields = ListObjects::text_fields(self.kind);
        let needs_texts = text_fields.iter().any(|field| self.reads(field));
        for name in &names {
            let used = if needs_dependencies {
                let used = dependencies.objects_of(name.as_str());
                visible_dependencies(config, visibility, name, used)
            } else {
                Vec::new()
            };
            let texts = if needs_texts {
                searchable_texts(config, self.kind, name, &used).unwrap_or_default()
            } else {
                Vec::new()
            };
            let candidate = Candidate {
                config,
                traffic,
                now: self.now,
                kind: self.kind,
                name,
                texts,
            };
            let is_match = self.conditions.iter().all(|term| candidate.satisfies(term));
            if is_match {
                hits.push(Hit {
                    name,
                    sort_number: candidate.numeric_value(sort_field),
                    sort_text: candidate.values(Some(sort_field)).next().map(str::to_owned),
                });
            }
        }

        if let Some(order) = self.order {
            // The sort is stable, so ties stay in the order of their names.
            hits.sort_by(|left, right| {
                let by_number = left.sort_number.total_cmp(&right.sort_number);
                let ordering = by_number.then(left.sort_text.cmp(&right.sort_text));
                if order.is_descending {
                    ordering.reverse()
                } else {
                    ordering
                }
            });
        }
        hits.into_iter().map(|hit| hit.name.clone()).collect()
    }
}

/// Parses a filter term. A term without a known field, such as `10.0.0.1:80`, is a plain substring.
fn parse_condition(kind: Kind, word: &str) -> Condition<'_> {
    let substring = Condition::Contains(None, word);
    let Some(operator_index) = word.find([':', '=', '<', '>']) else {
        return substring;
    };

    let field = &word[..operator_index];
    let value = &word[operator_index + 1..];
    let is_text_field = ListObjects::text_fields(kind).contains(&field);
    let is_numeric_field = ListObjects::numeric_fields(kind).contains(&field);
    match (word.as_bytes()[operator_index], value.parse::<f64>()) {
        (b':', _) if is_text_field => Condition::Contains(Some(field), value),
        (b'=', _) if is_text_field => Condition::Equals(field, value),
        (b'>', Ok(limit)) if is_numeric_field => {
            Condition::Compares(field, Ordering::Greater, limit)
        }
        (b'<', Ok(limit)) if is_numeric_field => Condition::Compares(field, Ordering::Less, limit),
        _ => substring,
    }
}

/// True if a prefix or a template of the route covers `path`. The prefix `/` does not count,
/// because it would match every search for a path.
fn covers_path(config: &Config, route: &Name, path: &str) -> bool {
    if !path.starts_with('/') {
        return false;
    }
    let Some(route) = config.routes.get(route) else {
        return false;
    };
    route.spec.matches.iter().any(|rule| match &rule.path {
        Some(spec @ (PathMatch::Prefix(text) | PathMatch::Template(text))) if text != "/" => {
            PathPattern::compile(Some(spec), route.spec.raw_path, "", &mut Default::default())
                .is_some_and(|pattern| pattern.matches(path))
        }
        _ => false,
    })
}

/// True if `text` contains `part`, ignoring ASCII case.
fn contains_ignore_case(text: &str, part: &str) -> bool {
    // `windows` panics for a length of 0.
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

/// Returns a label for the search, unless it contains a credential. A viewer could otherwise
/// recover the credential by searching for ever longer prefixes.
fn searchable_label(value: &str) -> Option<(&'static str, &str)> {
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
        let names = Search::read(Kind::Route, filter, sort, true)
            .unwrap()
            .find_matches(
                &config,
                &Visibility::ALL,
                &policies_standard::standard(),
                &traffic,
            );
        names.iter().map(Name::as_str).collect()
    }

    #[test]
    fn a_team_cant_search_for_the_objects_behind_a_shared_policy() {
        let put = |kind, name: &str, text: &str| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: Arc::from(text.as_bytes()),
        };
        let config = Config::default().with_ops(&[
            put(Kind::Team, "pay", "{}"),
            put(
                Kind::Route,
                "pay.r",
                r#"{"policies":["any"],"upstream":"shared"}"#,
            ),
            put(
                Kind::Policy,
                "any",
                r#"{"type":"any-of","policies":["inner"]}"#,
            ),
            put(
                Kind::Policy,
                "inner",
                r#"{"type":"forward-auth","upstream":"auth"}"#,
            ),
        ]);
        let catalog = policies_standard::standard();
        let team = Visibility::new(Name::new("pay").ok());
        for (filter, is_hidden) in [
            ("policy=any", false),
            ("upstream=shared", false),
            ("policy=inner", true),
            ("upstream=auth", true),
        ] {
            let search = Search::read(Kind::Route, filter, None, false).unwrap();
            let finds = |visibility: &Visibility| {
                let names = search.find_matches(&config, visibility, &catalog, &Traffic::new());
                !names.is_empty()
            };
            assert!(finds(&Visibility::ALL), "{filter}");
            assert_eq!(finds(&team), !is_hidden, "{filter}");
        }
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

    /// Returns a config with a key for each id, consumer, origin and expiry.
    fn with_keys(keys: &[(&str, &str, &str, Option<u64>)]) -> Config {
        let mut ops = vec![Op::Put {
            kind: Kind::Team,
            name: Name::new("pay").unwrap(),
            doc: b"{}".as_slice().into(),
        }];
        for (id, consumer, origin, expires_at_s) in keys {
            let key = serde_json::json!({
                "consumer": consumer,
                "digest": "0".repeat(64),
                "hint": "",
                "issued_at_s": 1,
                "origin": origin,
                "expires_at_s": expires_at_s,
            });
            ops.push(Op::Put {
                kind: Kind::Key,
                name: Name::new(id).unwrap(),
                doc: model::document::canonical(&key),
            });
        }
        Config::default().with_ops(&ops)
    }

    fn join(names: &[Name]) -> String {
        names.iter().map(Name::as_str).collect()
    }

    #[test]
    fn keys_are_found_by_their_origin_and_expiry() {
        let config = with_keys(&[
            ("a", "ann", "created", None),
            ("b", "ann", "self_service", Some(1_000)),
            ("c", "bob", "imported", Some(1_001)),
        ]);
        let catalog = policies_standard::standard();
        for (filter, expected) in [
            ("origin=self_service,imported", "bc"),
            ("expires_in<1", "b"),
            ("expires_in>0", "ac"),
            ("expires_in>0 expires_in<60", "c"),
            ("consumer=ann expires_in>0", "a"),
        ] {
            let mut search = Search::read(Kind::Key, filter, None, false).unwrap();
            search.now = Timestamp::from_secs(1_000);
            let names = search.find_matches(&config, &Visibility::ALL, &catalog, &Traffic::new());
            assert_eq!(join(&names), expected, "{filter}");
        }
    }

    #[test]
    fn a_search_for_consumers_reads_only_their_visible_keys() {
        let config = with_keys(&[
            ("a", "pay.bob", "created", None),
            ("b", "ann", "created", None),
            ("c", "ann-2", "created", None),
            ("d", "pay.bob", "created", None),
        ]);
        let search = Search::read(Kind::Key, "consumer=ann,pay.bob,ann,", None, false).unwrap();
        for (team, expected) in [(None, "abd"), (Name::new("pay").ok(), "ad")] {
            let names = search.candidates(&config, &Visibility::new(team), &Traffic::new());
            assert_eq!(join(&names), expected);
        }
    }

    #[test]
    fn a_search_for_errors_reads_only_the_objects_that_have_some() {
        let config = Config::default().with_ops(&["a", "b", "c"].map(|name| Op::Put {
            kind: Kind::Consumer,
            name: Name::new(name).unwrap(),
            doc: b"{}".as_slice().into(),
        }));
        let rows = [("a", 0), ("b", 1), ("deleted", 1)].map(|(name, errors)| {
            let row = TrafficRow {
                requests: 9,
                errors: Some(errors),
                ..TrafficRow::default()
            };
            (name.to_owned(), row)
        });
        let traffic = Traffic::from(rows);
        for (filter, expected) in [("errors>0", "b"), ("errors>-1", "abc"), ("errors<1", "abc")] {
            let search = Search::read(Kind::Consumer, filter, None, true).unwrap();
            let names = search.candidates(&config, &Visibility::ALL, &traffic);
            assert_eq!(join(&names), expected, "{filter}");
        }
    }

    #[test]
    fn only_a_search_by_statistics_needs_the_traffic_of_all_objects() {
        for (filter, sort, expected) in [
            ("errors group=a changed>1", Some("-name"), false),
            ("errors<1", None, true),
            ("", Some("-requests"), true),
        ] {
            let search = Search::read(Kind::Consumer, filter, sort, true).unwrap();
            assert_eq!(search.needs_traffic(), expected, "{filter}");
        }
    }

    #[test]
    fn a_search_for_names_reads_only_these_objects_if_they_are_visible() {
        let config = with_keys(&[
            ("a", "pay.bob", "created", None),
            ("b", "ann", "created", None),
            ("c", "pay.bob", "created", None),
        ]);
        let search = Search::read(Kind::Key, "name=b,a,missing,b,", None, false).unwrap();
        for (team, expected) in [(None, "ab"), (Name::new("pay").ok(), "a")] {
            let names = search.candidates(&config, &Visibility::new(team), &Traffic::new());
            assert_eq!(join(&names), expected);
        }
    }

    #[test]
    fn only_a_search_by_used_objects_follows_the_references_of_routes() {
        for (filter, sort, expected) in [
            ("host:shop name=a errors>1", Some("-requests"), false),
            ("shop", None, true),
            ("policy=keys", None, true),
            ("", Some("upstream"), true),
        ] {
            let search = Search::read(Kind::Route, filter, sort, true).unwrap();
            assert_eq!(search.needs_dependencies(), expected, "{filter}");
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
