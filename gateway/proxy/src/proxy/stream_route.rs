//! Finds the route that judges an open stream after a change of the config
//! (docs/design/authentication.md#open-streams).

use std::sync::Arc;

use gateway_core::message::{host, matcher::Head, path, reading::Reading};
use gateway_routes::{Action, CompiledConfig, CompiledRoute, Matched};
use http::StatusCode;
use model::HostPattern;

/// The match by which a stream was last judged. See [`Matched`] for the fields.
#[derive(Clone)]
pub(super) struct StreamRoute {
    pub(super) route: Arc<CompiledRoute>,
    pub(super) index: usize,
    pub(super) is_respelled: bool,
}

impl From<Matched<'_>> for StreamRoute {
    fn from(matched: Matched<'_>) -> Self {
        Self {
            route: matched.route.clone(),
            index: matched.index,
            is_respelled: matched.is_respelled,
        }
    }
}

impl StreamRoute {
    pub(super) fn matched(&self) -> Matched<'_> {
        Matched {
            is_respelled: self.is_respelled,
            ..Matched::new(&self.route, self.index)
        }
    }

    /// Returns the route with this name in `compiled`, if it still has the host and the path.
    pub(super) fn find_again<'c>(
        &self,
        compiled: &'c CompiledConfig,
        request_host: &str,
        request_path: &str,
    ) -> Option<Matched<'c>> {
        let route = compiled.routes.get(&self.route.name)?;
        let mut index = self.index;
        if !Arc::ptr_eq(route, &self.route) {
            let hosts = &route.spec().hosts;
            let has_host = hosts.is_empty()
                || hosts
                    .iter()
                    .any(|name| HostPattern::new(&host::pattern(name)).contains(request_host));
            if !has_host {
                return None;
            }

            let proper = self.matched().path_for_policies(request_path);
            let equivalent = path::equivalent(&proper);
            index = route
                .matches
                .iter()
                .position(|matcher| matcher.path.matches(&equivalent))?;
        }
        Some(Matched {
            is_respelled: self.is_respelled,
            ..Matched::new(route, index)
        })
    }
}

/// Routes the first request of a stream, whose headers are unknown. Returns `None` if the route
/// depends on a header, or if its answer says nothing about access.
pub(super) fn find<'c>(compiled: &'c CompiledConfig, head: &Head<'_>) -> Option<Matched<'c>> {
    // This reading records the headers that routing examines.
    let mut reading = Reading::new(true);
    let (matched, _) = compiled.find(head, head.path, &mut reading).ok()?;
    let route = matched.route;
    let is_configured = Arc::ptr_eq(compiled.routes.get(&route.name)?, route);
    let is_silent = match route.fixed_status() {
        Some(status) => !status.is_success() && !refuses(matched),
        None => matches!(route.action, Action::Redirect(_)),
    };
    (is_configured && !is_silent && reading.take_headers().is_empty()).then_some(matched)
}

/// True if the route has a fixed 4xx response, other than the 404 of a fallback route.
pub(super) fn refuses(matched: Matched<'_>) -> bool {
    match matched.route.fixed_status() {
        Some(StatusCode::NOT_FOUND) => !matched.has_all_paths(),
        status => status.is_some_and(|status| status.is_client_error()),
    }
}
