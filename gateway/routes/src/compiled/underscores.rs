//! Drops request headers whose names contain `_`, `.` or any other punctuation except `-`. Many
//! servers treat `x_user` as `x-user`, so a client could forge a header that only the target knows.

use gateway_core::message::{grpc::Call, headers};
use http::{HeaderMap, HeaderName, Method};
use model::{
    Name,
    upstream::{Balance, HashKey, Hashing, Protocol},
};
use policy::Declaration;

use crate::compiled::{Action, CompiledConfig, CompiledRoute, Matched, route::CompiledCanary};

impl CompiledConfig {
    /// Drops the headers with punctuation in their names, and returns these names. Keeps headers
    /// that the route, its policies or its upstreams name, and the metadata of gRPC calls to an
    /// HTTP/2 upstream.
    #[cold]
    pub fn drop_punctuated(
        &self,
        matched: Matched<'_>,
        method: &Method,
        headers: &mut HeaderMap,
    ) -> Vec<HeaderName> {
        let route = matched.route;
        if Call::from_request(method, headers).is_some() && self.can_forward_grpc(route) {
            return Vec::new();
        }

        let read_by_policies: Vec<HeaderName> = self
            .declarations(matched)
            .flat_map(Declaration::read_headers)
            .collect();
        let variables = self
            .declarations(matched)
            .flat_map(|policy| &policy.variables)
            .chain(route.variables());
        // The headers that expressions look up by name, or by which upstreams balance.
        let mut keys: Vec<&str> = variables
            .filter(|name| name.as_str() == "request.headers")
            .filter_map(|name| name.key())
            .collect();
        for upstream in route.upstreams() {
            keys.extend(self.hashed_header(upstream));
        }

        let is_named = |name: &HeaderName| {
            let is_key = |key: &&str| key.eq_ignore_ascii_case(name.as_str());
            read_by_policies.contains(name) || route.names_header(name) || keys.iter().any(is_key)
        };
        let dropped: Vec<HeaderName> = headers
            .keys()
            .filter(|name| headers::has_punctuation(name.as_str()) && !is_named(name))
            .cloned()
            .collect();
        for name in &dropped {
            headers.remove(name);
        }
        dropped
    }

    /// Returns the header by which an upstream chooses its targets.
    fn hashed_header(&self, upstream: &Name) -> Option<&str> {
        match &self.upstream(upstream)?.spec.balance {
            Balance::Maglev(Hashing {
                by: HashKey::Header(name),
            }) => Some(name.as_str()),
            _ => None,
        }
    }

    /// True if all upstreams of the route may speak HTTP/2. Any client can claim to send gRPC.
    fn can_forward_grpc(&self, route: &CompiledRoute) -> bool {
        let Action::Forward(weighted) = &route.action else {
            return false;
        };
        weighted
            .upstreams()
            .chain(route.canary().map(CompiledCanary::upstream))
            .all(|name| {
                self.upstream(name)
                    .is_some_and(|upstream| upstream.spec.protocol != Protocol::Http1)
            })
    }
}
