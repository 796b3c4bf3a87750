//! Copies of recent requests, with which `gwctl plan` shows the effect of a route change.
//!
//! Requests with the same route, method, host and shape of the path form a *group*. Only a few
//! requests of a group are copied, and the others are counted. The *weight* of a copy is the number
//! of requests that it stands for.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use http::{HeaderMap, HeaderName, HeaderValue, Method};
use model::{
    Config, Name,
    credential::is_credential,
    route::{Listener, Match},
};
use serde::{Deserialize, Serialize};
use traffic::path_shape;

use crate::message::{
    forwarded::X_FORWARDED_PROTO,
    matcher::{Arrival, Head},
    query_edit,
};

/// The maximum number of requests that a node keeps.
const REQUESTS_MAX: usize = 1_000;
/// The number of copies that a group keeps if room is short.
pub(super) const SIMILAR_MIN: usize = 8;
/// The number of copies that it keeps otherwise. They differ in headers, which a route can match.
const SIMILAR_MAX: usize = 64;
/// Larger requests are not kept.
const REQUEST_BYTES_MAX: usize = 4 * 1024;
/// The memory that a header needs besides its name and value.
const HEADER_OVERHEAD_BYTES: usize = 64;
/// How long a request counts as recent, in seconds.
const RECENT_S: u64 = 24 * HOUR_S;
const HOUR_S: u64 = 3_600;

/// The parts of a request on which its route depends. Credentials and long values are empty.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RecentRequest {
    method: String,
    host: String,
    /// The path as the client sent it.
    path: String,
    query: String,
    headers: Vec<(String, String)>,
    listener: Listener,
    port: u16,
    is_trusted: bool,
    weight: f64,
    /// When the request was copied, in seconds since the Unix epoch. Nodes of 0.4.0 don't say.
    #[serde(default)]
    at_s: Option<u64>,
    /// The route that has served the request.
    #[serde(default)]
    route: Option<Name>,
}

/// The names of the headers and query parameters that routes have conditions for.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MatchedNames {
    headers: BTreeSet<String>,
    parameters: BTreeSet<String>,
}

impl MatchedNames {
    /// Collects the names in all routes of these configs.
    pub fn new(configs: &[&Config]) -> Self {
        let mut names = Self::default();
        // A trusted proxy reports the scheme in this header.
        names.headers.insert(X_FORWARDED_PROTO.as_str().to_owned());
        let routes = configs.iter().flat_map(|config| config.routes.values());
        for matcher in routes.flat_map(|route| &route.spec.matches) {
            let headers = matcher.headers.keys().map(|name| name.to_ascii_lowercase());
            names.headers.extend(headers);
            names.parameters.extend(matcher.query.keys().cloned());
        }
        names
    }

    /// Returns a match with only the conditions of `spec` for these names.
    pub fn select(&self, spec: &Match) -> Match {
        let mut selected = Match {
            headers: spec.headers.clone(),
            query: spec.query.clone(),
            ..Match::default()
        };
        selected
            .headers
            .retain(|name, _| self.headers.contains(&name.to_ascii_lowercase()));
        selected
            .query
            .retain(|name, _| self.parameters.contains(name));
        selected
    }
}

/// Removes the value from a pair of a query (`name=value`) if it is a credential.
fn without_credential(pair: &str) -> &str {
    match pair.split_once('=') {
        Some((name, _)) if is_credential(&query_edit::name(pair)) => name,
        _ => pair,
    }
}

fn is_name_only(pair: &str) -> bool {
    !pair.is_empty() && !pair.contains('=')
}

fn copy_header(name: &HeaderName, value: &[u8]) -> (String, String) {
    let value = String::from_utf8_lossy(value).into_owned();
    (name.as_str().to_owned(), value)
}

impl RecentRequest {
    /// Copies a request. Returns `None` if it is too large.
    pub(super) fn new(head: &Head<'_>) -> Option<Self> {
        let query = head.query.unwrap_or_default();
        let url_bytes = head.host.len() + head.path.len() + query.len();
        let request_line_bytes = head.method.as_str().len() + url_bytes;
        let mut bytes_left = REQUEST_BYTES_MAX.checked_sub(request_line_bytes)?;

        let mut headers = Vec::new();
        for (name, value) in head.headers {
            // One long value must not cost the whole copy.
            let value = if is_credential(name.as_str()) || value.len() > bytes_left / 2 {
                &b""[..]
            } else {
                value.as_bytes()
            };
            let header_bytes = HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len();
            bytes_left = bytes_left.checked_sub(header_bytes)?;
            headers.push(copy_header(name, value));
        }

        let pairs: Vec<&str> = query.split('&').map(without_credential).collect();
        Some(Self::from_parts(head, pairs.join("&"), headers))
    }

    /// Creates a request that no client has sent, so it keeps all values. Its weight is 0.
    pub fn invented(head: &Head<'_>) -> Self {
        let query = head.query.unwrap_or_default().to_owned();
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| copy_header(name, value.as_bytes()))
            .collect();
        Self::from_parts(head, query, headers)
    }

    fn from_parts(head: &Head<'_>, query: String, headers: Vec<(String, String)>) -> Self {
        Self {
            method: head.method.as_str().to_owned(),
            host: head.host.to_owned(),
            path: head.path.to_owned(),
            query,
            headers,
            listener: head.arrival.listener,
            port: head.arrival.port,
            is_trusted: head.arrival.is_trusted,
            weight: 0.0,
            at_s: None,
            route: None,
        }
    }

    /// Returns the placeholder for the requests of routes without a copy. It has no method, so it
    /// is never routed, and only adds to the total weight.
    fn placeholder() -> Self {
        let head = Head {
            method: &Method::GET,
            host: "",
            path: "",
            query: None,
            headers: &HeaderMap::new(),
            arrival: Arrival::PLAIN,
        };
        Self {
            method: String::new(),
            ..Self::invented(&head)
        }
    }

    /// Returns the number of requests of this hour and the last that the copy stands for.
    pub fn weight(&self) -> f64 {
        self.weight
    }

    /// False if the request is known to have come before this second since the Unix epoch.
    pub fn is_since(&self, start_s: u64) -> bool {
        self.at_s.is_none_or(|at_s| at_s >= start_s)
    }

    /// Returns the route that has served the request.
    pub fn route(&self) -> Option<&Name> {
        self.route.as_ref()
    }

    /// Returns the headers and query parameters without a value, which may have been left out.
    pub fn names_without_values(&self) -> MatchedNames {
        let headers = self.headers.iter().filter(|(_, value)| value.is_empty());
        let parameters = self.query.split('&').filter(|pair| is_name_only(pair));
        MatchedNames {
            headers: headers.map(|(name, _)| name.clone()).collect(),
            parameters: parameters
                .map(|pair| query_edit::name(pair).into_owned())
                .collect(),
        }
    }

    /// Returns the request with these values where it has none, or `None` if that changes nothing.
    pub fn with_values(&self, headers: &HeaderMap, query: &str) -> Option<Self> {
        let mut request = self.clone();
        for (name, value) in &mut request.headers {
            if value.is_empty()
                && let Some(given) = headers.get(name.as_str())
            {
                *value = String::from_utf8_lossy(given.as_bytes()).into_owned();
            }
        }

        let mut pairs: Vec<&str> = self.query.split('&').collect();
        for pair in pairs.iter_mut().filter(|pair| is_name_only(pair)) {
            let name = query_edit::name(pair);
            if let Some(given) = query
                .split('&')
                .find(|given| query_edit::name(given) == name)
            {
                *pair = given;
            }
        }
        request.query = pairs.join("&");
        (request != *self).then_some(request)
    }

    pub(super) fn with_weight(&self, weight: f64) -> Self {
        Self {
            weight,
            ..self.clone()
        }
    }

    /// Returns the request with only these headers and query parameters, and with this weight.
    pub(super) fn filtered(&self, names: &MatchedNames, weight: f64) -> Self {
        let mut request = self.with_weight(weight);
        request
            .headers
            .retain(|(name, _)| names.headers.contains(name));
        let pairs = self
            .query
            .split('&')
            .filter(|pair| names.parameters.contains(&*query_edit::name(pair)));
        request.query = pairs.collect::<Vec<_>>().join("&");
        request
    }

    /// Describes the request without its ids, as `GET api.example/orders/{id}`.
    pub fn describe(&self) -> String {
        format!("{} {}{}", self.method, self.host, path_shape(&self.path))
    }

    /// Calls `read` with the head for the router. Returns `None` if the method is not valid.
    pub fn with_head<T>(&self, read: impl FnOnce(&Head<'_>) -> T) -> Option<T> {
        let method = Method::from_bytes(self.method.as_bytes()).ok()?;
        let mut headers = HeaderMap::new();
        for (name, value) in &self.headers {
            if let Ok(name) = HeaderName::from_bytes(name.as_bytes())
                && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
            {
                headers.try_append(name, value).ok()?;
            }
        }

        Some(read(&Head {
            method: &method,
            host: &self.host,
            path: &self.path,
            query: Some(&self.query),
            headers: &headers,
            arrival: Arrival {
                listener: self.listener,
                port: self.port,
                is_trusted: self.is_trusted,
            },
        }))
    }
}

/// Counts the requests of this hour and the last.
#[derive(Default)]
struct HourlyCounter {
    /// The hour of the newest count, since the Unix epoch.
    hour: u64,
    current: u64,
    previous: u64,
}

impl HourlyCounter {
    /// Returns the counter as it is in the hour of `now_s`, without the counts that are too old.
    fn advanced_to(&self, now_s: u64) -> Self {
        let hour = now_s / HOUR_S;
        let (current, previous) = match hour.saturating_sub(self.hour) {
            0 => (self.current, self.previous),
            1 => (0, self.current),
            _ => (0, 0),
        };
        Self {
            hour,
            current,
            previous,
        }
    }

    fn add(&mut self, requests: u64, now_s: u64) {
        *self = self.advanced_to(now_s);
        self.current = self.current.saturating_add(requests);
    }

    fn total(&self, now_s: u64) -> u64 {
        let counter = self.advanced_to(now_s);
        counter.current.saturating_add(counter.previous)
    }
}

struct StoredRequest {
    /// The key of its group of similar requests.
    group: u64,
    request: Arc<RecentRequest>,
}

/// The copies and counters of one route.
#[derive(Default)]
struct RouteRequests {
    /// The oldest first. Never empty.
    copies: VecDeque<StoredRequest>,
    /// A counter for each group that has a copy.
    groups: BTreeMap<u64, HourlyCounter>,
    /// All requests of the route, including requests in groups without a copy.
    requests: HourlyCounter,
}

impl RouteRequests {
    /// Returns the number of requests of a group in this hour and the last.
    fn group_requests(&self, group: u64, now_s: u64) -> u64 {
        self.groups
            .get(&group)
            .map_or(0, |counter| counter.total(now_s))
    }

    /// Removes the oldest copy among the groups with more than [`SIMILAR_MIN`]. Returns `false` if
    /// there is no such group.
    fn remove_surplus(&mut self) -> bool {
        if self.copies.len() < self.groups.len() + SIMILAR_MIN {
            return false;
        }
        let mut counts = BTreeMap::<u64, usize>::new();
        for copy in &self.copies {
            *counts.entry(copy.group).or_default() += 1;
        }
        let mut copies = self.copies.iter();
        let index = copies.position(|copy| counts[&copy.group] > SIMILAR_MIN);
        index.and_then(|index| self.copies.remove(index)).is_some()
    }

    /// Removes the oldest copy among the groups with the fewest requests.
    fn remove_rarest(&mut self, now_s: u64) -> Option<StoredRequest> {
        // Spare the newest copy, unless it is the only one: its group may not be counted yet.
        let candidates = (self.copies.len() - 1).max(1);
        let index = (0..candidates)
            .min_by_key(|index| self.group_requests(self.copies[*index].group, now_s))?;
        self.copies.remove(index)
    }

    /// Returns the copies of the last day with their weights. The copies of a group share its
    /// count. All copies share the requests of the groups that have no copy.
    fn weigh(&self, now_s: u64) -> Vec<(Arc<RecentRequest>, f64)> {
        let recent: Vec<_> = self
            .copies
            .iter()
            .filter(|copy| copy.request.is_since((now_s + 1).saturating_sub(RECENT_S)))
            .collect();
        let mut copies_per_group = BTreeMap::<u64, u32>::new();
        for copy in &recent {
            *copies_per_group.entry(copy.group).or_default() += 1;
        }

        let represented: u64 = copies_per_group
            .keys()
            .map(|group| self.group_requests(*group, now_s))
            .sum();
        let unrepresented = self.requests.total(now_s).saturating_sub(represented);

        let mut weighted = Vec::with_capacity(recent.len());
        for copy in &recent {
            let requests = self.group_requests(copy.group, now_s);
            let share_of_group = requests as f64 / f64::from(copies_per_group[&copy.group]);
            let share_of_rest = unrepresented as f64 / recent.len() as f64;
            weighted.push((copy.request.clone(), share_of_group + share_of_rest));
        }
        weighted
    }
}

/// The newest requests of each route. A busy route does not displace the requests of a quiet one,
/// and a frequent request does not displace the other requests of its route.
#[derive(Default)]
pub(super) struct RecentRequests {
    /// The key `None` is for requests that matched no route.
    by_route: BTreeMap<Option<Name>, RouteRequests>,
    /// The number of copies of all routes.
    copies: usize,
    /// All requests, including requests to routes without a copy.
    requests: HourlyCounter,
}

impl RecentRequests {
    /// Adds a copy. `group` is the key of its group of similar requests.
    pub(super) fn add(
        &mut self,
        route: Option<Name>,
        group: u64,
        request: RecentRequest,
        now_s: u64,
    ) {
        let RouteRequests { copies, groups, .. } = self.by_route.entry(route.clone()).or_default();
        let similar_copies = copies.iter().filter(|copy| copy.group == group).count();
        if similar_copies >= SIMILAR_MAX
            && let Some(oldest) = copies.iter().position(|copy| copy.group == group)
        {
            copies.remove(oldest);
            self.copies -= 1;
        }

        copies.push_back(StoredRequest {
            group,
            request: Arc::new(RecentRequest {
                at_s: Some(now_s),
                route,
                ..request
            }),
        });
        groups.entry(group).or_default();
        self.copies += 1;
        if self.copies > REQUESTS_MAX {
            self.evict_one(now_s);
        }
    }

    /// Counts requests of a group.
    pub(super) fn count(&mut self, route: &Option<Name>, group: u64, requests: u64, now_s: u64) {
        self.requests.add(requests, now_s);
        let Some(route) = self.by_route.get_mut(route) else {
            return;
        };
        route.requests.add(requests, now_s);
        if let Some(counter) = route.groups.get_mut(&group) {
            counter.add(requests, now_s);
        }
    }

    /// Evicts a surplus copy, or else a rare request from the route that has the highest
    /// number of copies. So a scanner that tries random paths doesn't displace real traffic.
    fn evict_one(&mut self, now_s: u64) {
        if self
            .by_route
            .values_mut()
            .any(RouteRequests::remove_surplus)
        {
            self.copies -= 1;
            return;
        }

        // In a tie, the route with the oldest copy loses one.
        let fullest = self.by_route.iter_mut().max_by_key(|(_, route)| {
            let oldest_s = route.copies.front().map(|copy| copy.request.at_s);
            (route.copies.len(), Reverse(oldest_s))
        });
        let Some((name, route)) = fullest else { return };
        let Some(evicted) = route.remove_rarest(now_s) else {
            return;
        };

        self.copies -= 1;
        if route.copies.is_empty() {
            let name = name.clone();
            self.by_route.remove(&name);
        } else if route.copies.iter().all(|copy| copy.group != evicted.group) {
            route.groups.remove(&evicted.group);
        }
    }

    /// Returns the requests of the last day, each with its weight.
    pub(super) fn list(&self, now_s: u64) -> Vec<(Arc<RecentRequest>, f64)> {
        let mut list: Vec<_> = self
            .by_route
            .values()
            .flat_map(|route| route.weigh(now_s))
            .collect();

        let represented: f64 = list.iter().map(|(_, weight)| weight).sum();
        let unrepresented = self.requests.total(now_s) as f64 - represented;
        // Less than half a request is only a rounding error of the weights.
        if unrepresented > 0.5 {
            list.push((Arc::new(RecentRequest::placeholder()), unrepresented));
        }
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(target: &str, headers: &[(&'static str, &str)]) -> Option<RecentRequest> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let header = |(name, value): &(&'static str, &str)| {
            (
                HeaderName::from_static(name),
                base::header_value::from_text(*value).unwrap(),
            )
        };
        let headers: HeaderMap = headers.iter().map(header).collect();
        let method = &Method::GET;
        let query = Some(query);
        let arrival = Arrival::PLAIN;
        let head = Head {
            method,
            host: "a",
            path,
            query,
            headers: &headers,
            arrival,
        };
        RecentRequest::new(&head)
    }

    fn add(recent: &mut RecentRequests, route: &str, group: u64, path: &str, now_s: u64) {
        recent.add(
            Name::new(route).ok(),
            group,
            copy(path, &[]).unwrap(),
            now_s,
        );
    }

    #[test]
    fn credentials_and_large_requests_are_not_kept() {
        let headers = [("authorization", "Bearer hush"), ("x-beta", "1")];
        let request = copy("/?v=2&api%5Fkey=hush&page=3", &headers).unwrap();
        assert_eq!(request.query, "v=2&api%5Fkey&page=3");
        assert!(!format!("{request:?}").contains("hush"), "{request:?}");
        let names = MatchedNames {
            headers: ["x-beta".into()].into(),
            parameters: ["v".into()].into(),
        };
        let request = request.filtered(&names, 1.0);
        assert_eq!(request.query, "v=2");
        assert_eq!(request.headers, [("x-beta".to_owned(), "1".to_owned())]);

        let long = "x".repeat(REQUEST_BYTES_MAX);
        assert_eq!(copy("/", &[("x-long", &long)]).unwrap().headers[0].1, "");
        assert!(copy(&format!("/{long}"), &[]).is_none());
    }

    #[test]
    fn a_copy_knows_whether_it_has_come_since_a_change() {
        let mut recent = RecentRequests::default();
        add(&mut recent, "a", 0, "/before", 9);
        add(&mut recent, "a", 1, "/after", 10);
        let requests = recent.list(10);
        let is_since = requests.iter().map(|(request, _)| request.is_since(10));
        assert_eq!(Vec::from_iter(is_since), [false, true]);
    }

    #[test]
    fn similar_requests_fill_the_room_that_is_left() {
        let mut recent = RecentRequests::default();
        for _ in 0..100 {
            add(&mut recent, "a", 0, "/", 0);
        }
        assert_eq!(recent.list(0).len(), SIMILAR_MAX);
    }

    #[test]
    fn floods_do_not_displace_rare_requests() {
        let mut recent = RecentRequests::default();
        add(&mut recent, "quiet", 0, "/yearly", 0);
        add(&mut recent, "busy", 1, "/report", 0);
        for number in 0..3_000 {
            add(&mut recent, "busy", 2, &format!("/orders/{number}"), 1);
            add(&mut recent, "", 3 + number, "/invented", 1);
        }

        let requests = recent.list(1);
        let count = |start: &str| {
            requests
                .iter()
                .filter(|(one, _)| one.path.starts_with(start))
                .count()
        };
        assert_eq!(requests.len(), REQUESTS_MAX);
        assert_eq!(
            (count("/yearly"), count("/report"), count("/orders")),
            (1, 1, SIMILAR_MIN)
        );
        assert_eq!(recent.list(RECENT_S).len(), REQUESTS_MAX - 2);
        assert!(recent.by_route[&None].groups.len() < REQUESTS_MAX);
    }

    #[test]
    fn invented_paths_do_not_displace_the_traffic_of_their_route() {
        let mut recent = RecentRequests::default();
        let route = Name::new("a").ok();
        for (group, path, requests) in (0..3_000).map(|group| {
            if group == 0 {
                (0, "/real", 250)
            } else {
                (group, "/invented", 1)
            }
        }) {
            add(&mut recent, "a", group, path, 0);
            recent.count(&route, group, requests, 0);
        }
        assert!(
            recent
                .list(0)
                .iter()
                .any(|(one, weight)| one.path == "/real" && *weight >= 250.0)
        );
    }

    #[test]
    fn weights_add_up_to_the_requests_of_this_hour_and_the_last() {
        let mut recent = RecentRequests::default();
        let route = Name::new("a").ok();
        for (group, path) in [(0, "/1"), (0, "/2"), (1, "/rare")] {
            add(&mut recent, "a", group, path, 0);
        }
        recent.count(&route, 0, 100, 0);
        recent.count(&route, 1, 5, HOUR_S);

        // A group and a route without copies.
        recent.count(&route, 2, 3, HOUR_S);
        recent.count(&None, 3, 7, HOUR_S);
        let weights = |now_s| {
            recent
                .list(now_s)
                .into_iter()
                .map(|(_, weight)| weight)
                .collect::<Vec<_>>()
        };
        assert_eq!(weights(HOUR_S), [51.0, 51.0, 6.0, 7.0]);
        assert_eq!(weights(2 * HOUR_S), [1.0, 1.0, 6.0, 7.0]);
        assert_eq!(weights(3 * HOUR_S), [0.0, 0.0, 0.0]);
        assert!(RecentRequest::placeholder().with_head(|_| ()).is_none());
    }
}
