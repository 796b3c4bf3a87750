//! Explains which route matches a request, and why other routes do not.

use std::{
    borrow::Cow,
    cmp::{Ordering, Reverse},
    sync::Arc,
};

use base::url::{self, Url};
use gateway_core::{
    message::{
        header_map,
        headers::describes_address,
        host,
        matcher::{Arrival, Head},
        path::{self, RawPath},
        reading::Reading,
        reason::Reason,
    },
    support::limits::Limits,
};
use http::{HeaderMap, HeaderValue, Method, header};
use model::{
    HostPattern, Name, Owner, Visibility,
    api::{Candidate, ExplainRequest, ExplainedPolicy, Explanation, PolicyResult},
    cluster::Role,
    route::{Listener, Scheme},
};

use crate::compiled::{
    CompiledConfig, CompiledRoute, Matched, paths::Unrouted, protected_headers::DropReason, router,
    teams::visible_name,
};

/// The maximum number of candidates in an explanation.
const CANDIDATES_MAX: usize = 100;

/// A match of a route whose host pattern matches the request.
struct ExaminedMatch<'p> {
    /// The host pattern. It is empty if the route matches any host.
    host: String,
    route: &'p Arc<CompiledRoute>,
    /// The index of the match in its route.
    index: usize,
    /// Why the match does not get the request. `None` for the winner.
    failure: Option<String>,
    distance: Distance,
}

/// How far a path pattern is from the path of the request, the closest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    Matching,
    SameFirstSegment,
    Unrelated,
}

/// The parsed request of an [`ExplainRequest`].
pub struct ParsedRequest {
    /// The method as given, which may be in lower case.
    pub method: Method,
    /// The host, without a port.
    pub host: String,
    /// The path as the client sends it.
    pub path: String,
    /// The query, without `?`.
    pub query: Option<String>,
    /// The headers that the client would send.
    pub headers: HeaderMap,
    /// The listener, port and scheme with which the request would arrive.
    pub arrival: Arrival,
}

impl CompiledConfig {
    /// Explains how the gateway would handle a request, without the decisions of policies. This
    /// examines every route, so it is too slow for real traffic.
    pub fn explain(&self, request: &ExplainRequest) -> Explanation {
        self.explain_for(request, Role::Operator, &Visibility::ALL)
    }

    /// Names the routes that claim a spelling of a path, if there are any.
    fn describe_dispute(&self, head: &Head<'_>, visibility: &Visibility) -> Option<String> {
        let matched = self.route(head)?;
        let others = self.competing_spellings(head, matched, &Reading::default());
        let guard = others
            .into_iter()
            .find(|other| self.has_more_protections(*other, matched))?;
        let [own, guard] = [matched, guard].map(|one| visible_name(&one.route.name, visibility));
        Some(format!(
            ". Route {own} matches this spelling, and route {guard} protects another one. Give \
             route {guard} the policies of route {own}, or a match for this spelling"
        ))
    }

    /// Like [`explain`](Self::explain), but hides config values that this role may not see, and
    /// the hidden routes.
    pub fn explain_for(
        &self,
        request: &ExplainRequest,
        role: Role,
        visibility: &Visibility,
    ) -> Explanation {
        let mut explanation = Explanation {
            revision: self.revision(),
            ..Explanation::default()
        };
        let mut parsed = match ParsedRequest::read(request, &self.limits) {
            Ok(parsed) => parsed,
            Err((reason, refused)) => {
                explanation.refused = Some(refused);
                explanation.reason = Some(reason.as_str().to_owned());
                return explanation;
            }
        };
        policy::host::take_private_cookies(&mut parsed.headers, &self.private_cookies);
        self.explain_admission(&mut parsed.headers, &mut explanation);

        let host = &parsed.host;
        let sent_path = &parsed.path;
        let (matched, path) = match self.find(&parsed.head(), sent_path, &mut Reading::default()) {
            Ok((matched, path)) => (Some(matched), path),
            Err(Unrouted::NoRoute) => (
                None,
                path::normalise(sent_path).unwrap_or(Cow::Borrowed(sent_path)),
            ),
            Err(refused) => {
                let mut text = refused.to_string();
                if refused == Unrouted::Guarded {
                    text.extend(self.describe_dispute(&parsed.head(), visibility));
                }
                explanation.refused = Some(text);
                explanation.reason = Some(Reason::Invalid.as_str().to_owned());
                return explanation;
            }
        };

        // Routes with `raw_path` are matched against the equivalent form of the path, so the
        // candidates must be compared with that form too.
        let is_raw = matched.is_some_and(|matched| matched.route.raw_path);
        let equivalent_path = match RawPath::read(&path) {
            Ok(raw) if is_raw => Some(raw.equivalent),
            _ => None,
        };

        let preflight = self.find_for_preflight(&parsed.head(), sent_path);
        let method = preflight
            .as_ref()
            .map_or(&parsed.method, |found| &found.method);

        // A HEAD request can fall back to the route for GET.
        let get = Method::GET;
        let route_methods = matched.map(|matched| matched.route.matches[matched.index].methods());
        let falls_back_to_get = route_methods
            .is_some_and(|methods| methods.contains(&get) && !methods.contains(method));
        let method = if falls_back_to_get { &get } else { method };
        let head = Head {
            method,
            path: equivalent_path.as_deref().unwrap_or(&path),
            ..parsed.head()
        };

        match matched {
            Some(matched) if !visibility.includes(matched.route.name.as_str()) => {
                explanation.route = Some(visible_name(&matched.route.name, visibility));
                explanation.action = Some("a route outside the team takes the request".to_owned());
            }
            Some(matched) => self.explain_route(matched, &parsed, &path, role, &mut explanation),
            None => explanation.reason = Some(Reason::NoRoute.as_str().to_owned()),
        }
        let hidden_winner = explanation
            .route
            .clone()
            .filter(|name| !visibility.includes(name.as_str()));
        (explanation.candidates, explanation.candidates_left_out) =
            self.candidates(&head, role, visibility, hidden_winner);
        if parsed.arrival.listener == Listener::ProxyTls {
            let passthrough_route = self
                .tcp
                .for_tls(Some(host), &self.certificates, &self.router);
            explanation.tcp_route =
                passthrough_route.map(|route| visible_name(&route.name, visibility));
        }
        explanation.host.clone_from(host);
        explanation.path = path.into_owned();
        explanation
    }

    /// Removes and reports the headers that admission removes. Headers about the client's address
    /// are reported but stay, so that they can simulate a client.
    fn explain_admission(&self, headers: &mut HeaderMap, explanation: &mut Explanation) {
        let sent = headers.clone();
        let hop = self.protected_headers.clean_simulated(headers);
        for name in sent.keys() {
            // The gateway writes these headers again for the target.
            let is_rewritten = name == header::TRANSFER_ENCODING
                || (name == header::TE && hop.trailers)
                || (name == header::CONNECTION && hop.upgrade);
            let is_removed = !headers.contains_key(name) || describes_address(name.as_str());
            if is_removed && !is_rewritten {
                let reason = DropReason::at_admission(name.as_str());
                explanation.add_dropped_header(name.as_str(), reason.describe());
            }
        }
    }

    /// Adds the matching route with its policies and its action.
    fn explain_route(
        &self,
        matched: Matched<'_>,
        request: &ParsedRequest,
        path: &str,
        role: Role,
        explanation: &mut Explanation,
    ) {
        let route = matched.route;
        explanation.route = Some(route.name.clone());
        if route.https_redirect && request.arrival.scheme(&request.headers) == Scheme::Http {
            explanation.action = Some("redirect to https with 308".to_owned());
        } else if self.bypasses_mtls(&request.head(), matched) {
            explanation.refused = Some("the host needs HTTPS with a client certificate".to_owned());
            explanation.reason = Some(Reason::MtlsRequired.as_str().to_owned());
        } else if let Some(reason) = self.needs_https(&request.head(), matched) {
            explanation.refused = Some("the route authenticates, so it needs HTTPS".to_owned());
            explanation.reason = Some(reason.as_str().to_owned());
        } else {
            explanation.policies = self.unchecked_policies(matched, &request.host, path);
            explanation.action = Some(match route.site() {
                Some(site) => self.describe_answer(site, matched, request, path),
                None => route.describe_action(role),
            });
            explanation.steps = route.explain_steps(role);
        }
    }

    /// Lists the policies of a request, with no decision yet.
    fn unchecked_policies(
        &self,
        matched: Matched<'_>,
        host: &str,
        path: &str,
    ) -> Vec<ExplainedPolicy> {
        let kind = |name: &Name| Some(self.config.policies.get(name)?.spec.kind.clone());
        let unchecked = |name: &Name| ExplainedPolicy {
            name: name.clone(),
            kind: kind(name).unwrap_or_default(),
            required_by: self.required_by(matched, name, host, path),
            result: PolicyResult::NotChecked,
            status: None,
            reason: None,
            why: None,
            caller: None,
        };
        matched.policies().map(unchecked).collect()
    }

    /// Returns all matches of the routes whose host pattern fits the request.
    fn examine(&self, head: &Head<'_>) -> Vec<ExaminedMatch<'_>> {
        let mut examined = Vec::new();
        for route in self.routes.values() {
            for host in route.hosts().map(host::pattern) {
                if !HostPattern::new(&host).contains(head.host) {
                    continue;
                }
                for (index, matcher) in route.matches.iter().enumerate() {
                    let distance = if matcher.path.matches(head.path) {
                        Distance::Matching
                    } else if matcher.path.first_segment() == head.path.split('/').nth(1) {
                        Distance::SameFirstSegment
                    } else {
                        Distance::Unrelated
                    };
                    examined.push(ExaminedMatch {
                        host: host.clone(),
                        route,
                        index,
                        failure: None,
                        distance,
                    });
                }
            }
        }
        examined
    }

    /// Returns the closest candidates in order of precedence, and the number of omitted ones.
    /// `hidden_winner` stands for a hidden route that takes the request.
    fn candidates(
        &self,
        head: &Head<'_>,
        role: Role,
        visibility: &Visibility,
        hidden_winner: Option<Name>,
    ) -> (Vec<Candidate>, usize) {
        let mut examined = self.examine(head);
        examined.retain(|candidate| visibility.includes(candidate.route.name.as_str()));
        // The distance decides which matches are kept, and the precedence how they are listed.
        examined.sort_by(|a, b| {
            a.distance
                .cmp(&b.distance)
                .then_with(|| a.cmp_precedence(b))
        });
        let left_out = examined.len().saturating_sub(CANDIDATES_MAX);
        examined.truncate(CANDIDATES_MAX);
        examined.sort_by(ExaminedMatch::cmp_precedence);

        let owner = self.router.owner_of(head.host, head.path);
        for candidate in &mut examined {
            candidate.failure = candidate.explain_mismatch(head, owner, role);
        }

        // The first match wins. Later ones are outranked.
        let mut matching = examined
            .iter_mut()
            .filter(|candidate| candidate.failure.is_none());
        let winner = hidden_winner.or_else(|| Some(matching.next()?.route.name.clone()));
        if let Some(winner) = winner {
            for candidate in matching {
                candidate.failure = Some(format!("outranked by {winner}"));
            }
        }

        let candidates = examined
            .into_iter()
            .map(|candidate| candidate.into_candidate(role))
            .collect();
        (candidates, left_out)
    }
}

impl ExaminedMatch<'_> {
    /// Returns why the request does not fit this match, or `None` if it does.
    fn explain_mismatch(&self, head: &Head<'_>, owner: Owner<'_>, role: Role) -> Option<String> {
        if !self.route.serves(owner) {
            return Some(format!("the request belongs to {owner}"));
        }
        if !self.route.is_attached(head) {
            let listener = head.arrival.listener.as_str();
            let host = head.host;
            return Some(format!(
                "not attached to a Gateway's listener that owns {host} on {listener}"
            ));
        }
        self.route.matches[self.index].explain_mismatch(head, role)
    }

    /// Orders matches as the router does: the winner comes first.
    fn cmp_precedence(&self, other: &Self) -> Ordering {
        let rank = |host: &str| Reverse(HostPattern::new(host).specificity());
        rank(&self.host)
            .cmp(&rank(&other.host))
            .then_with(|| router::precedence((self.route, self.index), (other.route, other.index)))
    }

    fn into_candidate(self, role: Role) -> Candidate {
        let host = if self.host.is_empty() {
            "any host"
        } else {
            &self.host
        };
        let matcher = format!("{host} {}", self.route.matches[self.index].describe(role));
        Candidate {
            route: self.route.name.clone(),
            index: self.index,
            matcher,
            is_close: self.distance != Distance::Unrelated,
            failed: self.failure,
        }
    }
}

/// Returns the listener and the port at which a request for this URL would arrive.
fn simulated_arrival(url: &str, authority: &str) -> Arrival {
    let (listener, default_port) = if url::has_scheme(url, "https") {
        (Listener::ProxyTls, 443)
    } else {
        (Listener::Proxy, 80)
    };
    let (_, port) = url::split_port(authority);
    let named_port = port.and_then(|port| port.parse().ok());
    Arrival {
        listener,
        port: named_port.unwrap_or(default_port),
        // The user can set `X-Forwarded-Proto` to simulate a trusted proxy that terminates TLS.
        is_trusted: true,
    }
}

impl ParsedRequest {
    /// Parses the request like the proxy.
    ///
    /// # Errors
    /// If the proxy would reject the request: the reason and a message.
    pub fn read(request: &ExplainRequest, limits: &Limits) -> Result<Self, (Reason, String)> {
        let invalid = |text: String| (Reason::Invalid, text);
        let method = &request.method;
        let method = Method::from_bytes(method.as_bytes())
            .map_err(|_| invalid(format!("{method:?} is not a valid method")))?;

        let (authority, rest) = match Url::split(&request.url) {
            Some(url) if url.is_web() => (Some(url.authority), url.rest),
            Some(_) => return Err(invalid("the scheme must be http or https".to_owned())),
            None => (None, request.url.as_str()),
        };
        // Clients don't send the fragment.
        let target = rest.split_once('#').map_or(rest, |(target, _)| target);
        let target = path::encode_non_ascii(target);
        if target.len() > limits.target_bytes_max {
            let text = format!(
                "the path and the query may have at most {} bytes",
                limits.target_bytes_max
            );
            return Err((Reason::TargetTooLong, text));
        }

        let has_too_many_headers = request.headers.len() > limits.headers_max;
        let mut headers =
            header_map::parse(&request.headers, limits.headers_max).map_err(|error| {
                let text = error.to_string();
                if has_too_many_headers {
                    (Reason::HeadersTooLarge, text)
                } else {
                    invalid(text)
                }
            })?;

        let from_header = headers
            .get(header::HOST)
            .and_then(|value| value.to_str().ok());
        let authority = authority
            .or(request.host.as_deref())
            .or(from_header)
            .ok_or_else(|| invalid("the URL needs a host: write https://HOST/PATH".to_owned()))?;
        let host = host::canonical(authority)
            .ok_or_else(|| invalid(format!("{authority:?} is not a valid host")))?
            .into_owned();
        let host_value =
            base::header_value::from_text(authority).map_err(|error| invalid(error.to_string()))?;

        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query.to_owned())),
            None => (&*target, None),
        };
        let path = if path.is_empty() { "/" } else { path };
        let arrival = simulated_arrival(&request.url, authority);

        // Add the headers that a real client would send.
        headers.insert(header::HOST, host_value);
        if !request.body.is_empty() {
            headers
                .entry(header::CONTENT_TYPE)
                .or_insert(HeaderValue::from_static("application/json"));
            if !headers.contains_key(header::TRANSFER_ENCODING) {
                headers.insert(header::CONTENT_LENGTH, request.body.len().into());
            }
        }

        Ok(Self {
            method,
            host,
            path: path.to_owned(),
            query,
            headers,
            arrival,
        })
    }

    /// Returns the head for the router.
    pub fn head(&self) -> Head<'_> {
        Head {
            method: &self.method,
            host: &self.host,
            path: &self.path,
            query: self.query.as_deref(),
            headers: &self.headers,
            arrival: self.arrival,
        }
    }
}

#[cfg(test)]
mod tests;
