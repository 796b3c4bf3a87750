//! Keeps the answer to a CORS preflight from allowing the requests of other routes.
//!
//! Browsers cache an answer for the whole URL. So the router also routes the usual methods, and
//! tells the policy which of them it decides for (`PreflightScope`). Why not allow only the
//! requested method: the Gateway API's conformance tests expect the whole list.
//!
//! If GET, HEAD or POST of the URL lacks the policy, browsers may not cache the permission to send
//! headers.

use base::regex::with_time_limit;
use gateway_core::message::{matcher::Head, preflight, reading::Reading};
use http::Method;
use model::Name;
use policy::notes::PreflightScope;

use super::{CompiledConfig, Matched, paths::REGEX_TIME_MAX};

/// The methods that browsers send without a permission.
const SAFELISTED_METHODS: [Method; 3] = [Method::GET, Method::HEAD, Method::POST];
/// The methods that an answer can allow although the preflight has not asked for them.
const OTHER_METHODS: [Method; 4] = [Method::PUT, Method::PATCH, Method::DELETE, Method::OPTIONS];

impl CompiledConfig {
    /// Returns what the answer to a preflight may allow, or `None` if no policy answers this
    /// request as a preflight. `head` has the path as the client has sent it.
    #[inline]
    pub fn preflight_scope(&self, head: &Head<'_>, matched: Matched<'_>) -> Option<PreflightScope> {
        let requested = preflight::requested_method(head.method, head.headers)?;
        self.preflight_policy(matched)?;
        let search = || self.find_scope(head, matched, requested.as_bytes());
        Some(with_time_limit(REGEX_TIME_MAX, search).unwrap_or_default())
    }

    #[cold]
    fn find_scope(&self, head: &Head<'_>, own: Matched<'_>, requested: &[u8]) -> PreflightScope {
        let own_policy = self.preflight_policy(own);
        let mut scope = PreflightScope::default();
        for method in SAFELISTED_METHODS.into_iter().chain(OTHER_METHODS) {
            let Some(other) = self.route_with_method(head, &method) else {
                continue;
            };
            if self.preflight_policy(other) == own_policy {
                scope.methods.push(method);
            } else if SAFELISTED_METHODS.contains(&method) {
                scope.is_url_shared = true;
            }
        }

        if let Ok(method) = Method::from_bytes(requested)
            && !scope.methods.contains(&method)
            && self
                .route_with_method(head, &method)
                .is_none_or(|announced| self.preflight_policy(announced).is_some())
        {
            scope.methods.push(method);
        }
        scope
    }

    /// Returns the route that a request would take with another method.
    fn route_with_method(&self, head: &Head<'_>, method: &Method) -> Option<Matched<'_>> {
        let other = Head { method, ..*head };
        let found = self.find_in_all_readings(&other, head.path, &mut Reading::default());
        found.ok().map(|(matched, _)| matched)
    }

    /// Returns the policy that answers the preflights of a route.
    fn preflight_policy<'p>(&self, matched: Matched<'p>) -> Option<&'p Name> {
        matched.policies().find(|name| {
            self.policies
                .get(*name)
                .is_some_and(|policy| policy.declaration().answers_preflights)
        })
    }
}
