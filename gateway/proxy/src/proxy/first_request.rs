//! Keeps the request that has opened a stream, so that policies of access can judge it again
//! (docs/design/authentication.md#open-streams).
//!
//! Only the response shows whether a request opens a stream. So each request gets a
//! [`RequestHandle`], which needs no allocation, and only a stream gets a [`FirstRequest`].
//!
//! Why not run the policies on a copy of the request: each request would pay for the copy, and an
//! unrelated edit would end the streams whose token has expired. Why not end all streams of a
//! changed route: each new entry of an allowlist would cut all downloads.

use std::{borrow::Cow, cell::RefCell, rc::Rc, sync::Arc};

use base::clock::Timestamp;
use compact_str::CompactString;
use gateway_core::{
    client::{client_address::ClientAddress, connection::Connection},
    message::{forwarded::X_FORWARDED_PROTO, matcher::Head},
};
use gateway_routes::{CompiledConfig, CompiledRoute, Matched};
use http::{HeaderMap, HeaderValue, Method, request::Parts, uri::PathAndQuery};
use model::{Kind, Name, PolicyCatalog, route::Scheme};
use policy::{
    CompiledPolicy, Exchange, Stage, StreamVerdict,
    caller::Caller,
    host::{GroupedPolicy, HookQueue, RoutedRequest},
};

use super::{
    RequestTarget,
    owned_streams::CallerId,
    services::Services,
    stream_route::{self, StreamRoute},
};

/// A policy of a route, with its name.
type NamedPolicy<'c> = (&'c Name, &'c Arc<GroupedPolicy>);

/// The parts of a request that are cheap to hold until its response arrives. They make the future
/// of each request larger, so they leave out most of [`Matched`] and of the URI.
pub(super) struct RequestHandle<'a> {
    route: &'a Arc<CompiledRoute>,
    /// See [`Matched::index`].
    index: usize,
    /// See [`Matched::is_respelled`].
    is_respelled: bool,
    method: Method,
    scheme: Scheme,
    host: Rc<str>,
    /// The path and the query, as the client has sent them.
    sent: Option<PathAndQuery>,
    /// The normalized path, if it differs from the path of `sent`.
    normalized_path: Option<CompactString>,
    pub(super) client: ClientAddress,
    /// The time that the policies have seen, if any has run.
    judged_at: Option<Timestamp>,
    /// The headers, if a policy judges streams by them.
    headers: Option<Rc<HeaderMap>>,
}

impl<'a> RequestHandle<'a> {
    #[inline]
    pub(super) fn new(
        head: &Parts,
        matched: Matched<'a>,
        target: &RequestTarget<'_>,
        scheme: Scheme,
        client: &ClientAddress,
    ) -> Self {
        let path: &str = &target.path;
        Self {
            route: matched.route,
            index: matched.index,
            is_respelled: matched.is_respelled,
            method: head.method.clone(),
            scheme,
            host: target.host.clone(),
            sent: head.uri.path_and_query().cloned(),
            normalized_path: (path != head.uri.path()).then(|| path.into()),
            client: client.clone(),
            judged_at: None,
            headers: None,
        }
    }

    /// Keeps what a policy that has just decided needs to decide again.
    #[inline]
    pub(super) fn note_decision(&mut self, policy: &CompiledPolicy, exchange: &Exchange<'_>) {
        self.judged_at = Some(exchange.now);
        if policy.declaration().judges_streams_by_headers {
            self.headers = Some(Rc::new(exchange.headers_with_credentials().into_owned()));
        }
    }

    /// Copies the request for a stream. Returns `None` on a route that the gateway adds itself.
    pub(super) fn keep(
        &self,
        compiled: &CompiledConfig,
        connection: &Rc<Connection>,
        caller: Option<&CallerId>,
    ) -> Option<FirstRequest> {
        let route = self.route;
        if !Arc::ptr_eq(compiled.routes.get(&route.name)?, route) {
            return None;
        }

        let mut token_groups = Vec::new();
        if let Some(caller) = caller {
            token_groups.clone_from(&caller.groups);
            if let Some((_, consumer)) = caller.consumer(compiled) {
                token_groups.retain(|group| !consumer.groups.contains(group));
            }
        }

        // The URI is copied, because it would keep the connection's read buffer alive.
        let sent = self.sent.as_ref();
        let sent_path = sent.map_or("", PathAndQuery::path);
        let path = self.normalized_path.as_deref().unwrap_or(sent_path);
        Some(FirstRequest {
            route: RefCell::new(StreamRoute {
                route: route.clone(),
                index: self.index,
                is_respelled: self.is_respelled,
            }),
            method: self.method.clone(),
            scheme: self.scheme,
            host: self.host.clone(),
            path: path.into(),
            query: sent.and_then(PathAndQuery::query).map(CompactString::from),
            headers: self.headers.clone(),
            client: self.client.clone(),
            connection: connection.clone(),
            judged_at: self.judged_at.unwrap_or_else(Timestamp::now),
            token_groups,
        })
    }
}

/// The request that has opened a stream.
pub(super) struct FirstRequest {
    /// The route that has last admitted the request.
    route: RefCell<StreamRoute>,
    method: Method,
    scheme: Scheme,
    host: Rc<str>,
    path: CompactString,
    query: Option<CompactString>,
    /// `None` unless a policy has asked for them.
    headers: Option<Rc<HeaderMap>>,
    client: ClientAddress,
    connection: Rc<Connection>,
    /// Policies always see this time, so that a rule on an expiry ends no stream.
    judged_at: Timestamp,
    /// The groups that the caller has from its credential, and not from its consumer.
    token_groups: Vec<Name>,
}

/// Omits the query and the headers, which can have credentials.
impl std::fmt::Debug for FirstRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FirstRequest")
            .field("route", &self.route.borrow().route.name)
            .finish_non_exhaustive()
    }
}

impl FirstRequest {
    /// True if the request's route in `after` accepts it, as its route in `before` has done. The
    /// policies run only if they or the caller differ. A request without a route is accepted.
    pub(super) fn is_admitted(
        &self,
        services: &Services,
        caller: Option<&CallerId>,
        before: &CompiledConfig,
        after: &CompiledConfig,
    ) -> bool {
        let last = self.route.borrow().clone();
        let Some(matched) = self
            .find_new_route(before, after)
            .or_else(|| last.find_again(after, &self.host, &self.path))
        else {
            return true;
        };
        if stream_route::refuses(matched) && !stream_route::refuses(last.matched()) {
            return false;
        }
        *self.route.borrow_mut() = matched.into();

        let policies = self.policies(after, matched.route);
        if policies.is_empty() {
            return true;
        }
        let earlier = self.policies(before, &last.route);
        let has_same_policies = policies
            .iter()
            .map(|(_, policy)| Arc::as_ptr(*policy))
            .eq(earlier.iter().map(|(_, policy)| Arc::as_ptr(*policy)));
        if has_same_policies && caller.is_none_or(|id| self.is_same_caller(id, before, after)) {
            return true;
        }

        let path = matched.path_for_policies(&self.path);
        let mut headers = self.headers.as_deref().cloned().unwrap_or_default();
        let mut body = None;
        let mut hooks = HookQueue::default();
        let id = HeaderValue::from_static("stream");
        let request = RoutedRequest {
            route: &matched.route.name,
            pattern: matched.pattern(),
            id: &id,
            method: &self.method,
            host: &self.host,
            path: &path,
            query: self.query.as_deref(),
            headers: &mut headers,
            body: &mut body,
            arrival: self.connection.arrival(),
            client: self.client.clone(),
            certificate: self
                .connection
                .certificate_for(&self.host, &after.certificates),
        };
        let mut exchange = Exchange::new(services.environment(after), request, &mut hooks);
        exchange.now = self.judged_at;
        exchange.caller = caller.map(|caller| self.present_caller(caller, before, after));
        let is_new = |name: &Name| {
            earlier.iter().all(|(known, _)| *known != name) || is_replaced(name, before, after)
        };
        self.judge(&policies, is_new, &mut exchange)
    }

    /// Routes the request again, if the change can have given it another route.
    fn find_new_route<'c>(
        &self,
        before: &CompiledConfig,
        after: &'c CompiledConfig,
    ) -> Option<Matched<'c>> {
        let old = &before.config;
        let new = &after.config;
        if old.routes.ptr_eq(&new.routes) && old.teams.ptr_eq(&new.teams) {
            return None;
        }

        let arrival = self.connection.arrival();
        let mut headers = HeaderMap::new();
        // A trusted proxy has reported the scheme.
        if arrival.scheme(&headers) != self.scheme {
            headers.insert(
                X_FORWARDED_PROTO,
                HeaderValue::from_static(self.scheme.as_str()),
            );
        }
        let head = Head {
            method: &self.method,
            host: &self.host,
            path: &self.path,
            query: self.query.as_deref(),
            headers: &headers,
            arrival,
        };
        stream_route::find(after, &head)
    }

    /// Returns the policies of access that the route with this route's name has in `compiled`.
    fn policies<'c>(
        &self,
        compiled: &'c CompiledConfig,
        route: &CompiledRoute,
    ) -> Vec<NamedPolicy<'c>> {
        compiled
            .access_policies(&route.name, &self.host, &self.path)
            .unwrap_or_default()
    }

    /// True if no policy refuses the stream. A policy `is_new` unless it has accepted the stream,
    /// perhaps with other fields.
    fn judge(
        &self,
        policies: &[NamedPolicy<'_>],
        is_new: impl Fn(&Name) -> bool,
        exchange: &mut Exchange<'_>,
    ) -> bool {
        let mut is_authenticated = false;
        for (name, grouped) in policies {
            // No policy of the route would identify the caller of a new request either.
            if grouped.stage > Stage::Authenticate && !is_authenticated {
                exchange.caller = None;
            }
            let policy = grouped.for_groups(exchange.groups());
            if policy.requires_stream_headers() && self.headers.is_none() {
                return false;
            }

            match policy.judge_stream(exchange, is_new(name)) {
                StreamVerdict::Refused => return false,
                StreamVerdict::Accepted => is_authenticated |= grouped.stage == Stage::Authenticate,
                StreamVerdict::Unknown => {}
            }
        }
        true
    }

    /// True if the caller has the same name and groups in both configs.
    fn is_same_caller(
        &self,
        id: &CallerId,
        before: &CompiledConfig,
        after: &CompiledConfig,
    ) -> bool {
        let [old, new] = [before, after].map(|compiled| {
            let (name, consumer) = id.consumer(compiled)?;
            Some((name, &consumer.groups))
        });
        let mut token_groups = self.token_groups.iter();
        old == new && token_groups.all(|group| after.config.groups.contains_key(group))
    }

    /// Returns the caller with the name and the groups that it has in `after`.
    fn present_caller<'c>(
        &self,
        id: &CallerId,
        before: &CompiledConfig,
        after: &'c CompiledConfig,
    ) -> Caller<'c> {
        // A policy of another type has not identified the caller, even if it has the same name.
        let found_by = id.found_by.clone().filter(|name| {
            let [old, new] = [before, after].map(|compiled| {
                let entry = compiled.config.policies.get(name.as_str())?;
                Some(&entry.spec.kind)
            });
            old == new
        });
        let mut caller = Caller {
            key: id.key.clone(),
            token: id.token.clone(),
            found_by,
            ..Caller::default()
        };
        if let Some((name, consumer)) = id.consumer(after) {
            caller.consumer = Some(name.clone());
            caller.groups = Cow::Borrowed(&consumer.groups);
        }
        let token_groups = self.token_groups.iter();
        caller.add_groups(token_groups.filter(|group| after.config.groups.contains_key(*group)));
        caller
    }
}

/// True if a policy's earlier acceptance of a stream says nothing any more: the policy has another
/// type or mode, or has lost a member, which may have been the one to accept the stream.
fn is_replaced(name: &Name, before: &CompiledConfig, after: &CompiledConfig) -> bool {
    let [old, new] = [before, after].map(|compiled| {
        let spec = &compiled.config.policies.get(name)?.spec;
        let references = compiled.catalog.references(spec).into_iter().flatten();
        let members = references.filter(|used| used.kind == Kind::Policy);
        let members: Vec<Name> = members.map(|used| used.name).collect();
        Some(((&spec.kind, spec.is_shadow()), members))
    });
    old.zip(new)
        .is_none_or(|((old_role, old_members), (new_role, new_members))| {
            old_role != new_role || old_members.iter().any(|one| !new_members.contains(one))
        })
}
