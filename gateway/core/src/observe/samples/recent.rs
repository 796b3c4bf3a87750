//! Copies of recent requests, with which `gwctl plan` shows the effect of a route change.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use base::percent;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use model::{Config, Name, credential::is_credential, route::Listener};
use serde::{Deserialize, Serialize};
use traffic::path_shape;

use crate::message::{
    forwarded::X_FORWARDED_PROTO,
    matcher::{Arrival, Head},
};

/// The maximum number of requests that a node keeps.
const REQUESTS_MAX: usize = 1_000;
/// The maximum number of requests with the same route, method, host and shape of the path.
const SIMILAR_MAX: usize = 8;
/// Larger requests are not kept.
const REQUEST_BYTES_MAX: usize = 4 << 10;
/// The memory that a header needs besides its name and value.
const HEADER_BYTES: usize = 64;
/// How long a request counts as recent, in seconds.
const RECENT_S: u64 = 24 * 3_600;

/// The parts of a request on which its route depends. Credentials have empty values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
}

/// The names of the headers and query parameters that routes have conditions for.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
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
            names.headers.extend(matcher.headers.keys().map(|name| name.to_ascii_lowercase()));
            names.parameters.extend(matcher.query.keys().cloned());
        }
        names
    }
}

/// Returns the raw and the decoded name of a query parameter (`name=value`).
fn parameter_name(pair: &str) -> (&str, String) {
    let name = pair.split_once('=').map_or(pair, |(name, _)| name);
    (name, String::from_utf8_lossy(&percent::decode_form(name)).into_owned())
}

impl RecentRequest {
    /// Copies a request. Returns `None` if it is too large.
    fn new(head: &Head<'_>) -> Option<Self> {
        let query = head.query.unwrap_or_default();
        let mut room = REQUEST_BYTES_MAX.checked_sub(head.host.len() + head.path.len() + query.len())?;
        room = room.checked_sub(head.method.as_str().len())?;
        let mut headers = Vec::new();
        for (name, value) in head.headers {
            let value = if is_credential(name.as_str()) { &b""[..] } else { value.as_bytes() };
            room = room.checked_sub(HEADER_BYTES + name.as_str().len() + value.len())?;
            headers.push((name.as_str().to_owned(), String::from_utf8_lossy(value).into_owned()));
        }
        let pairs = query.split('&').map(|pair| match parameter_name(pair) {
            (name, decoded) if is_credential(&decoded) => name,
            _ => pair,
        });
        let Arrival { listener, port, is_trusted } = head.arrival;
        Some(Self {
            method: head.method.as_str().to_owned(),
            host: head.host.to_owned(),
            path: head.path.to_owned(),
            query: pairs.collect::<Vec<_>>().join("&"),
            headers,
            listener,
            port,
            is_trusted,
        })
    }

    /// Returns the request with only these headers and query parameters.
    pub(super) fn only(&self, names: &MatchedNames) -> Self {
        let mut request = self.clone();
        request.headers.retain(|(name, _)| names.headers.contains(name));
        let pairs = self.query.split('&').filter(|pair| names.parameters.contains(&parameter_name(pair).1));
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
            if let (Ok(name), Ok(value)) =
                (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_bytes(value.as_bytes()))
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
            arrival: Arrival { listener: self.listener, port: self.port, is_trusted: self.is_trusted },
        }))
    }
}

/// A request with the route that it matched.
pub(super) struct CopiedRequest {
    route: Option<Name>,
    request: RecentRequest,
}

impl CopiedRequest {
    /// Copies a request. Returns `None` if it is too large.
    pub(super) fn new(head: &Head<'_>, route: Option<&Name>) -> Option<Self> {
        Some(Self { route: route.cloned(), request: RecentRequest::new(head)? })
    }
}

struct StoredRequest {
    at_s: u64,
    /// Groups similar requests: they have the same description.
    description: String,
    request: Arc<RecentRequest>,
}

/// The newest requests of each route. A busy route does not displace the requests of a quiet one,
/// and a frequent request does not displace the other requests of its route.
#[derive(Default)]
pub(super) struct RecentRequests {
    /// The oldest first. No list is empty.
    by_route: BTreeMap<Option<Name>, VecDeque<StoredRequest>>,
    count: usize,
}

impl RecentRequests {
    pub(super) fn add(&mut self, CopiedRequest { route, request }: CopiedRequest, now_s: u64) {
        let description = request.describe();
        let list = self.by_route.entry(route).or_default();
        let is_similar = |kept: &StoredRequest| kept.description == description;
        if list.iter().filter(|kept| is_similar(kept)).count() >= SIMILAR_MAX
            && let Some(oldest) = list.iter().position(is_similar)
        {
            list.remove(oldest);
            self.count -= 1;
        }
        list.push_back(StoredRequest { at_s: now_s, description, request: Arc::new(request) });
        self.count += 1;
        if self.count > REQUESTS_MAX {
            self.evict_one();
        }
    }

    /// Evicts the oldest request of the route with the most requests.
    fn evict_one(&mut self) {
        let oldest_s = |list: &VecDeque<StoredRequest>| list.front().map(|kept| kept.at_s);
        let lists = self.by_route.iter_mut();
        let longest = lists.max_by_key(|(_, list)| (list.len(), std::cmp::Reverse(oldest_s(list))));
        let Some((route, list)) = longest else { return };
        list.pop_front();
        self.count -= 1;
        if list.is_empty() {
            let route = route.clone();
            self.by_route.remove(&route);
        }
    }

    /// The requests of the last day.
    pub(super) fn list(&self, now_s: u64) -> Vec<Arc<RecentRequest>> {
        let recent = self.by_route.values().flatten().filter(|kept| kept.at_s + RECENT_S > now_s);
        recent.map(|kept| kept.request.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(route: &str, target: &str, headers: &[(&'static str, &str)]) -> Option<CopiedRequest> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        let headers: HeaderMap = headers.iter().map(header).collect();
        let (method, query, arrival) = (&Method::GET, Some(query), Arrival::PLAIN);
        let head = Head { method, host: "a", path, query, headers: &headers, arrival };
        CopiedRequest::new(&head, Name::new(route).ok().as_ref())
    }

    #[test]
    fn credentials_and_large_requests_are_not_kept() {
        let headers = [("authorization", "Bearer hush"), ("x-beta", "1")];
        let request = copy("a", "/?v=2&api%5Fkey=hush&page=3", &headers).unwrap().request;
        assert_eq!(request.query, "v=2&api%5Fkey&page=3");
        assert!(!format!("{request:?}").contains("hush"), "{request:?}");
        let names = MatchedNames { headers: ["x-beta".into()].into(), parameters: ["v".into()].into() };
        let request = request.only(&names);
        assert_eq!(request.query, "v=2");
        assert_eq!(request.headers, [("x-beta".to_owned(), "1".to_owned())]);
        assert!(copy("a", "/", &[("x-long", &"x".repeat(REQUEST_BYTES_MAX))]).is_none());
    }

    #[test]
    fn floods_do_not_displace_rare_requests() {
        let mut recent = RecentRequests::default();
        recent.add(copy("quiet", "/yearly", &[]).unwrap(), 0);
        recent.add(copy("busy", "/report", &[]).unwrap(), 0);
        for number in 0..3_000_u32 {
            recent.add(copy("busy", &format!("/orders/{number}"), &[]).unwrap(), 1);
            let invented: String = number.to_string().chars().flat_map(|digit| ['/', 'x', digit]).collect();
            recent.add(copy("", &invented, &[]).unwrap(), 1);
        }
        let requests = recent.list(1);
        let count = |start: &str| requests.iter().filter(|request| request.path.starts_with(start)).count();
        assert_eq!(requests.len(), REQUESTS_MAX);
        assert_eq!((count("/yearly"), count("/report"), count("/orders")), (1, 1, SIMILAR_MAX));
        assert_eq!(recent.list(RECENT_S).len(), REQUESTS_MAX - 2);
    }
}
