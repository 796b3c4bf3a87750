//! Routes a request, and checks every reading of it: each way in which a target could interpret it.
//!
//! Most routes get a normalised path, and routes with `raw_path` get the unchanged path. In both
//! cases, policies and the target see the same bytes, apart from case and a slash at the end.
//!
//! The Gateway API has no field for `raw_path`, so a route from Kubernetes gets the unchanged path
//! if all readings of the path belong to this route. Otherwise the path is normalised.
//!
//! A route *guards* a request against the matched route if it has an additional protection, or if
//! the gateway answers it itself. If any reading of a request belongs to such a route, the request
//! would *bypass* that route, and is refused. For example, `/db%3Adrop` must not reach a public
//! route if `/db:drop` needs a login. For case and a slash at the end, see `spellings.rs`.

use std::{borrow::Cow, sync::Arc, time::Duration};

use base::regex::with_time_limit;
use gateway_core::message::{
    matcher::Head,
    path::{self, BadPath, RawPath},
    pattern::PathPattern,
    preflight,
    reading::{Ambiguous, Reading},
};
use http::Method;
use model::Owner;

use crate::compiled::{Action, CompiledConfig, CompiledRoute, Matched};

/// The time after which no further regex searches a request. Other requests wait for the worker.
pub(super) const REGEX_TIME_MAX: Duration = Duration::from_millis(250);

/// The same limit for a request that is already refused, and whose route is only recorded.
const REFUSED_REGEX_TIME_MAX: Duration = Duration::from_millis(1);

/// Why a request is not routed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unrouted {
    /// The path is invalid for every route.
    #[error(transparent)]
    Path(BadPath),
    /// The path is valid only for routes with `raw_path`.
    #[error("{0}, which only routes with `raw_path` accept")]
    NotRaw(BadPath),
    /// Servers that ignore path parameters (`;`) would see a different path.
    #[error("the path is ambiguous: without its `;` parameters it matches another route")]
    Parameters,
    /// A target could interpret the path in a way that bypasses another route.
    #[error("the path is ambiguous: a target could read it as the path of another route")]
    Guarded,
    /// The normalised path belongs to a route with `raw_path`, but the unchanged path does not.
    #[error("the path has dot segments or double slashes that its target could read differently")]
    Changed,
    /// The readings of the path fit requirements whose policies can't be combined.
    #[error("the path is ambiguous: a target could read it as a path that needs other policies")]
    Requirements,
    /// The method contains a lowercase letter.
    #[error("the method is not in upper case")]
    MethodCase,
    /// A target could interpret the method, a header or a query parameter in a way that bypasses
    /// another route or matches no route.
    #[error(transparent)]
    Ambiguous(#[from] Ambiguous),
    /// The regular expressions have reached their time limit.
    #[error("the regular expressions of the routes take too long on this request")]
    TooSlow,
    /// No route matches.
    #[error("no route matches this request")]
    NoRoute,
}

impl From<BadPath> for Unrouted {
    fn from(error: BadPath) -> Self {
        match error {
            BadPath::Encoded | BadPath::Double => Self::NotRaw(error),
            _ => Self::Path(error),
        }
    }
}

/// The routes of a request. They differ if the path is another spelling of a protected path.
#[derive(Clone, Copy)]
struct RoutePair<'p> {
    /// The route that matches the path as it is spelled.
    matched: Matched<'p>,
    served: Matched<'p>,
}

/// The route of the request that a CORS preflight announces.
pub(super) struct PreflightRoute<'p, 'h> {
    /// The method that the preflight asks for.
    pub(super) method: Method,
    matched: Matched<'p>,
    path: Cow<'h, str>,
}

/// Returns the path that a refused request was meant for, or `None` if hidden dot segments or
/// invalid bytes leave that open. A guess could show the request to the wrong team.
fn intended_path(sent: &str) -> Option<String> {
    match path::normalise(sent) {
        Ok(path) => Some(path.into_owned()),
        Err(BadPath::Escape) => {
            let escaped = sent.replace('%', "%25");
            Some(RawPath::read(&escaped).ok()?.equivalent)
        }
        Err(_) => Some(RawPath::read(sent).ok()?.equivalent),
    }
}

/// Returns the method of a request, or the method that it announces if it is a preflight.
fn intended_method(head: &Head<'_>) -> Method {
    preflight::requested_method(head.method, head.headers)
        .and_then(|method| Method::from_bytes(method.as_bytes()).ok())
        .unwrap_or_else(|| head.method.clone())
}

impl CompiledConfig {
    /// Finds the route of a request. `sent` is the path as the client has sent it. Also returns the
    /// path for the target. `reading` must be the first reading of the request.
    ///
    /// # Errors
    /// If the request is ambiguous or has no route.
    pub fn find<'h>(
        &self,
        head: &Head<'_>,
        sent: &'h str,
        reading: &mut Reading,
    ) -> Result<(Matched<'_>, Cow<'h, str>), Unrouted> {
        with_time_limit(REGEX_TIME_MAX, || {
            if *head.method == Method::OPTIONS
                && let Some(found) = self.find_for_preflight(head, sent)
            {
                return Ok((found.matched, found.path));
            }
            self.find_in_all_readings(head, sent, reading)
        })
        .unwrap_or(Err(Unrouted::TooSlow))
    }

    /// Returns the route that a refused request was meant for. `head` has the path as the client
    /// has sent it. The route is only for records: it must not serve the request.
    #[cold]
    pub fn intended_route(&self, head: &Head<'_>) -> Option<&Arc<CompiledRoute>> {
        let path = intended_path(head.path)?;
        let method = intended_method(head);
        let intended = Head {
            method: &method,
            path: &path,
            ..*head
        };
        let matched = with_time_limit(REFUSED_REGEX_TIME_MAX, || self.route(&intended))??;
        if matched.route.team().is_some() && self.may_be_for_platform(head, &path) {
            return None;
        }
        Some(matched.route)
    }

    /// Returns the team in whose host prefix a request without a route lies, or else the platform.
    /// `head` has the path as the client has sent it.
    #[cold]
    pub fn intended_owner(&self, head: &Head<'_>) -> Owner<'_> {
        if self.config.teams.is_empty() {
            return Owner::Platform;
        }
        let Some(path) = intended_path(head.path) else {
            return Owner::Platform;
        };
        let owner = self.router.owner_of(head.host, &path);
        if owner == Owner::Platform || self.may_be_for_platform(head, &path) {
            return Owner::Platform;
        }
        owner
    }

    /// True if a refused request is meant for a route of the platform, with its `path` as it is or
    /// decoded, such as `/pay/admin/a` for `/pay/admin%2Fa`. Also true if the search is too slow,
    /// because a team can cause that with its regexes.
    fn may_be_for_platform(&self, head: &Head<'_>, path: &str) -> bool {
        let method = intended_method(head);
        let intended = Head {
            method: &method,
            path,
            ..*head
        };
        let decoded = path::fully_decoded(path);
        let search = || {
            self.is_for_platform(&intended)
                || (decoded != path && self.is_for_platform(&with_path(&intended, &decoded)))
        };
        with_time_limit(REFUSED_REGEX_TIME_MAX, search).unwrap_or(true)
    }

    /// True if a route of the platform serves a request. If it has no route, the other spellings of
    /// the platform's paths count too, such as `/Report/` for `/report`.
    fn is_for_platform(&self, head: &Head<'_>) -> bool {
        let reading = Reading::default();
        if let Some(matched) = self.route(head) {
            let served = self.choose_spelling(head, matched, &reading);
            return served.unwrap_or(matched).route.belongs_to_platform();
        }

        let has_route = |path: &str| {
            let head = with_path(head, path);
            let found = self.router.route_by(&head, &reading, |route, pattern| {
                route.belongs_to_platform() && pattern.matches_any_case(path)
            });
            found.is_some()
        };
        has_route(head.path)
            || path::toggle_final_slash(head.path).is_some_and(|toggled| has_route(&toggled))
    }

    /// Routes a CORS preflight like the request that it announces. Returns `None` if the request
    /// must be routed as any other OPTIONS request: if no policy of that route would answer it, or
    /// if its own match is only for OPTIONS. So the result never leads to a target.
    #[cold]
    pub(super) fn find_for_preflight<'h>(
        &self,
        head: &Head<'_>,
        sent: &'h str,
    ) -> Option<PreflightRoute<'_, 'h>> {
        let requested = preflight::requested_method(head.method, head.headers)?;
        let method = Method::from_bytes(requested.as_bytes()).ok()?;
        let announced = Head {
            method: &method,
            ..*head
        };
        let (matched, path) = self
            .find_in_all_readings(&announced, sent, &mut Reading::default())
            .ok()?;
        if !self
            .declarations(matched)
            .any(|policy| policy.answers_preflights)
        {
            return None;
        }

        if let Ok((own, _)) = self.find_in_all_readings(head, sent, &mut Reading::default())
            && own.route.matches[own.index].methods() == [Method::OPTIONS]
        {
            return None;
        }
        Some(PreflightRoute {
            method,
            matched,
            path,
        })
    }

    pub(super) fn find_in_all_readings<'h>(
        &self,
        head: &Head<'_>,
        sent: &'h str,
        reading: &mut Reading,
    ) -> Result<(Matched<'_>, Cow<'h, str>), Unrouted> {
        // Methods are case-sensitive (RFC 9110, section 9.1), but Django and others ignore case.
        let method = head.method.as_str();
        if method.bytes().any(|byte| byte.is_ascii_lowercase()) {
            return Err(Unrouted::MethodCase);
        }

        if !self.endpoint_routes.is_empty()
            && let Some(found) = self.find_endpoint(head, sent, reading)
        {
            return Ok(found);
        }

        let (routed, path) = self.find_by_path(head, sent, reading)?;
        let served = routed.served;
        if served.is_respelled && served.route.reaches_target() {
            self.check_respelled(head, &path, served, reading)?;
        }

        let methods = || served.route.matches[served.index].methods();
        if *head.method == Method::HEAD
            && (methods().is_empty() || methods().contains(&Method::GET))
        {
            // Targets serve HEAD with their GET handler (RFC 9110, section 9.3.2).
            let as_get = Head {
                method: &Method::GET,
                ..*head
            };
            let (get_match, get_path) =
                self.find_in_all_readings(&as_get, sent, &mut Reading::default())?;
            let needs_get_route = if methods().is_empty() {
                changes_response(get_match.route, served)
            } else {
                self.has_more_protections(get_match, served)
            };
            if needs_get_route {
                return Ok((get_match, get_path));
            }
        }

        if reading.count() > 1 {
            let equivalent = path::equivalent(&path);
            self.check_readings(&with_path(head, &equivalent), routed, reading)?;
        }
        if served.is_respelled
            && let Some(proper) = self.path_for_other_target(routed.matched, served, &path)
        {
            // The target gets this spelling, so its requirements hold too.
            let exempt = served.exempt & served.with_exemptions(head.host, &proper)?.exempt;
            return Ok((Matched { exempt, ..served }, proper.into()));
        }
        Ok((served, path))
    }

    /// Checks that no redirect or fixed response takes the route's own spelling of this path.
    #[cold]
    fn check_respelled(
        &self,
        head: &Head<'_>,
        path: &str,
        served: Matched<'_>,
        reading: &Reading,
    ) -> Result<(), Unrouted> {
        match self.find_by_path(head, &self.proper_path(served, path)?, reading) {
            Ok((proper, _)) if proper.served.route.reaches_target() => Ok(()),
            Err(Unrouted::NoRoute) => Ok(()),
            _ => Err(Unrouted::Guarded),
        }
    }

    /// Finds the route in one reading of the method, the headers and the query, and checks all
    /// readings of the path.
    #[inline]
    fn find_by_path<'h>(
        &self,
        head: &Head<'_>,
        sent: &'h str,
        reading: &Reading,
    ) -> Result<(RoutePair<'_>, Cow<'h, str>), Unrouted> {
        let normalised = path::normalise(sent);
        // A borrowed result equals `sent`. An owned one may equal it too, which is tested below.
        let may_differ = !matches!(normalised, Ok(Cow::Borrowed(_)));
        let mut raw_error = None;
        if may_differ && self.raw_routes > 0 {
            match self.find_raw(head, sent, reading) {
                Ok(Some(routed)) => return Ok((routed, Cow::Borrowed(sent))),
                Ok(None) => {}
                // Another route may still match the normalised path.
                Err(error) => raw_error = Some(error),
            }
        }

        // If both forms fail, the error of the route with `raw_path` is reported.
        let path = normalised.map_err(|error| raw_error.take().unwrap_or(error.into()))?;
        let head = with_path(head, &path);
        let Some(matched) = self.route_in(&head, reading) else {
            return Err(Unrouted::NoRoute);
        };
        let served = self.choose_spelling(&head, matched, reading)?;
        let routed = RoutePair { matched, served };

        if may_differ {
            let needs_raw_path = asks_for_raw_path(served.route);
            if needs_raw_path && path != sent {
                return Err(raw_error.unwrap_or(Unrouted::Changed));
            }
            self.check_normal(&head, routed, reading)?;
            if path == sent {
                return Ok((routed, Cow::Borrowed(sent)));
            }
        } else if memchr::memchr2(b';', b'%', path.as_bytes()).is_some() {
            // Only parameters and escapes need this check, and most paths have neither.
            self.check_normal(&head, routed, reading)?;
        }
        Ok((routed, path))
    }

    /// Finds the route with `raw_path` that matches this unchanged path, if there is one.
    ///
    /// # Errors
    /// If there is such a route, but the path is not safe to forward.
    fn find_raw(
        &self,
        head: &Head<'_>,
        sent: &str,
        reading: &Reading,
    ) -> Result<Option<RoutePair<'_>>, Unrouted> {
        let equivalent = path::equivalent(sent);
        let head = &with_path(head, &equivalent);
        let matched = self.route_in(head, reading);
        let Some(matched) = matched.filter(|matched| matched.route.raw_path) else {
            return Ok(None);
        };

        let raw = RawPath::read(sent)?;
        // In PCRE, Python and Java, `$` also matches before a final line feed, and `.` matches no
        // line feed. So a target's regexes may choose another route than ours.
        let is_regex = matches!(matched.pattern(), PathPattern::Regex(_));
        if equivalent.ends_with("%0A") || (is_regex && equivalent.contains("%0A")) {
            return Err(BadPath::LineFeed.into());
        }

        let served = self.choose_spelling(head, matched, reading)?;
        if !Arc::ptr_eq(served.route, matched.route) && !asks_for_raw_path(served.route) {
            return Err(Unrouted::Guarded);
        }
        let routed = RoutePair { matched, served };

        // The author of a route in Kubernetes has not asked for raw paths. So they must not avoid
        // anything that another rule does, nor reach a page that no rule publishes.
        let must_keep_route = matched.route.kubernetes().is_some();
        for path in raw.readings() {
            let alternative = with_path(head, path);
            let leaves_route = must_keep_route && !self.keeps_route(&alternative, routed, reading);
            if leaves_route || self.bypasses_route(&alternative, routed, reading) {
                return Err(Unrouted::Guarded);
            }
        }
        Ok(Some(routed))
    }

    /// True if this reading of a path belongs to the matched route too.
    fn keeps_route(&self, head: &Head<'_>, routed: RoutePair<'_>, reading: &Reading) -> bool {
        self.route_in(head, reading)
            .is_some_and(|other| Arc::ptr_eq(other.route, routed.matched.route))
    }

    /// Checks that targets can't interpret a normalised path as another route's path: servlet
    /// containers ignore parameters (`;`), and most targets decode `%40` to `@`. A pattern that
    /// itself requires the parameter or the escape is exempt.
    fn check_normal(
        &self,
        head: &Head<'_>,
        routed: RoutePair<'_>,
        reading: &Reading,
    ) -> Result<(), Unrouted> {
        let pattern = routed.matched.pattern();
        if let Some(path) = path::without_parameters(head.path)
            && (!pattern.contains(';') || pattern.matches(&path))
        {
            let stripped = with_path(head, &path);
            if !self.keeps_route(&stripped, routed, reading) {
                return Err(Unrouted::Parameters);
            }
            if self.bypasses_route_loosely(&stripped, routed, reading) {
                return Err(Unrouted::Guarded);
            }
        }

        if path::has_other_spelling(head.path) {
            let raw = RawPath::read(head.path)?;
            let mut paths = raw.readings().filter(|path| !is_exempt(pattern, path));
            if paths.any(|path| self.bypasses_route(&with_path(head, path), routed, reading)) {
                return Err(Unrouted::Guarded);
            }
        }
        Ok(())
    }

    /// Checks the alternative readings of each method, header or query parameter that routing has
    /// examined. Each must match a route, and must not bypass another route with any reading of the
    /// path.
    #[cold]
    fn check_readings(
        &self,
        head: &Head<'_>,
        routed: RoutePair<'_>,
        reading: &mut Reading,
    ) -> Result<(), Unrouted> {
        let pattern = routed.matched.pattern();
        while reading.advance()? {
            let path = reading.path(head.path, &[]);
            let alternative = with_path(head, &path);
            let action = &routed.served.route.action;
            let is_refused = if matches!(action, Action::Respond(_) | Action::Redirect(_)) {
                // The request reaches no target, so only policies matter.
                self.route_in(&alternative, reading).is_some_and(|other| {
                    self.avoided(other.stated(), routed.served)
                        .any(|lost| lost.policy.is_some())
                })
            } else if path == head.path {
                // Only the method, a header or the query differs in this reading.
                self.route_in(&alternative, reading).is_none()
                    || self.bypasses_route(&alternative, routed, reading)
            } else {
                let must_check_path = routed.matched.route.raw_path || !is_exempt(pattern, &path);
                must_check_path && self.bypasses_route(&alternative, routed, reading)
            };
            if is_refused {
                return Err(reading.ambiguous().into());
            }
        }
        Ok(())
    }

    /// True if another route guards this reading of a path, unchanged or with its brackets
    /// percent-encoded. The encoded form is ignored if the matched pattern itself contains a
    /// bracket.
    fn bypasses_route(&self, head: &Head<'_>, routed: RoutePair<'_>, reading: &Reading) -> bool {
        let pattern = routed.matched.pattern();
        let is_guarded = |path: &str| {
            let other = self.route_in(&with_path(head, path), reading);
            other.is_some_and(|other| self.guards(other, routed))
        };
        is_guarded(head.path)
            || path::encode_unsafe_characters(head.path)
                .is_some_and(|path| pattern.matches(&path) && is_guarded(&path))
            || self.bypasses_route_loosely(head, routed, reading)
    }

    /// True if another spelling of this reading has a protection that the request lacks.
    fn bypasses_route_loosely(
        &self,
        head: &Head<'_>,
        routed: RoutePair<'_>,
        reading: &Reading,
    ) -> bool {
        // This match was not tested against the requirements, so their policies must not count.
        self.competing_spellings(head, routed.matched.stated(), reading)
            .into_iter()
            .any(|other| self.has_more_protections(other, routed.served))
    }

    /// True if `other` guards a request against its routes.
    fn guards(&self, other: Matched<'_>, RoutePair { matched, served }: RoutePair<'_>) -> bool {
        if Arc::ptr_eq(other.route, matched.route) || Arc::ptr_eq(other.route, served.route) {
            return false;
        }
        is_answered_by_gateway(other.route) || self.has_more_protections(other, served)
    }
}

/// Returns the same request with another path.
#[inline]
fn with_path<'h>(head: &Head<'h>, path: &'h str) -> Head<'h> {
    Head { path, ..*head }
}

/// True if a pattern contains a parameter or an escape that this reading of the path has dropped.
fn is_exempt(pattern: &PathPattern, path: &str) -> bool {
    (pattern.contains('%') || pattern.contains(';')) && !pattern.matches(path)
}

fn asks_for_raw_path(route: &CompiledRoute) -> bool {
    route.raw_path && route.kubernetes().is_none()
}

fn is_answered_by_gateway(route: &CompiledRoute) -> bool {
    !route.reaches_target() || matches!(route.action, Action::Compose(_))
}

/// True if the route for GET does something that the route for HEAD would leave out.
fn changes_response(get_route: &Arc<CompiledRoute>, head_match: Matched<'_>) -> bool {
    let mut policies = get_route.spec().policies.iter();
    !Arc::ptr_eq(get_route, head_match.route)
        && (is_answered_by_gateway(get_route)
            || policies.any(|name| !head_match.stated().runs(name)))
}

#[cfg(test)]
mod tests {
    use gateway_core::message::matcher::Arrival;
    use http::HeaderMap;
    use model::{Config, Kind, Name, Revision, config::StoredObject};

    use super::*;

    fn compiled_config() -> CompiledConfig {
        let mut config = Config::default();
        for (kind, name, doc) in [
            (Kind::Upstream, "u", r#"{"targets":[{"address":"a:1"}]}"#),
            (
                Kind::Policy,
                "inside",
                r#"{"allow":["10.0.0.0/8"],"type":"ip"}"#,
            ),
            (Kind::Route, "store", r#"{"raw_path":true,"upstream":"u"}"#),
            (
                Kind::Route,
                "project",
                r#"{"match":[{"path":{"template":"/projects/{id}"}}],"raw_path":true,"upstream":"u"}"#,
            ),
            (
                Kind::Route,
                "package",
                r#"{"match":[{"path":{"exact":"/@scope%2fname"}}],"raw_path":true,"upstream":"u"}"#,
            ),
            (
                Kind::Route,
                "admin",
                r#"{"match":[{"path":{"prefix":"/admin"}}],"policies":["inside"],"upstream":"u"}"#,
            ),
            (
                Kind::Route,
                "closed",
                r#"{"match":[{"path":{"prefix":"/closed"}}],"respond":{"status":404}}"#,
            ),
            (
                Kind::Route,
                "list",
                r#"{"match":[{"path":{"exact":"/plain/a[0]"}}],"respond":{"status":404}}"#,
            ),
            (
                Kind::Route,
                "map",
                r#"{"match":[{"path":{"exact":"/plain/b%7B0%7D"}}],"respond":{"status":404}}"#,
            ),
            (
                Kind::Route,
                "open",
                r#"{"match":[{"path":{"exact":"/admin/a[0]"}}],"upstream":"u"}"#,
            ),
            (
                Kind::Route,
                "plain",
                r#"{"match":[{"path":{"prefix":"/plain"}}],"upstream":"u"}"#,
            ),
        ] {
            let created = Revision(1);
            let changed = Revision(1);
            config.insert(
                kind,
                Name::new(name).unwrap(),
                StoredObject::new(Kind::Route, created, changed, doc.as_bytes().into()),
            );
        }
        CompiledConfig::empty().install(&config).unwrap()
    }

    #[test]
    fn a_refused_path_has_an_intended_route_unless_it_could_lead_anywhere() {
        let compiled = compiled_config();
        let headers = HeaderMap::new();
        for (path, expected) in [
            ("/plain/a%2Fb", Some("plain")),
            ("/%70lain/a%2520b", Some("plain")),
            ("/plain/100%", Some("plain")),
            ("/plain/../admin/a", Some("admin")),
            ("/plain/../admin/a%2Fb", None),
            ("/plain/%2e%2e/admin/100%", None),
            ("/plain/..;/admin", None),
            ("/plain/%00", None),
        ] {
            let head = Head {
                method: &Method::GET,
                host: "a",
                path,
                query: None,
                headers: &headers,
                arrival: Arrival::PLAIN,
            };
            let route = compiled.intended_route(&head);
            assert_eq!(route.map(|route| route.name.as_str()), expected, "{path}");
        }
    }

    #[test]
    fn only_routes_with_raw_path_get_unchanged_paths() {
        let compiled = compiled_config();
        let headers = HeaderMap::new();
        let head = Head {
            method: &Method::GET,
            host: "a",
            path: "",
            query: None,
            headers: &headers,
            arrival: Arrival::PLAIN,
        };
        for (sent, found) in [
            (
                "/bucket/dir//two.txt",
                Ok(("store", "/bucket/dir//two.txt")),
            ),
            ("/bucket/a%2520b%2Fc", Ok(("store", "/bucket/a%2520b%2Fc"))),
            ("/projects/a%2fb", Ok(("project", "/projects/a%2fb"))),
            ("/projects/a/b", Ok(("store", "/projects/a/b"))),
            ("/%40scope%2Fname", Ok(("store", "/%40scope%2Fname"))),
            ("/@scope%2Fname", Ok(("package", "/@scope%2Fname"))),
            ("/plain//a%7e", Ok(("plain", "/plain/a~"))),
            ("/plain/a%2Fb", Err(Unrouted::NotRaw(BadPath::Encoded))),
            // For some targets, these paths belong to other routes.
            ("//admin", Ok(("admin", "/admin"))),
            ("/%61dmin", Ok(("admin", "/admin"))),
            ("/admin%2Fusers", Err(Unrouted::Guarded)),
            ("/x%2F..%2Fadmin", Err(Unrouted::Path(BadPath::Dots))),
            ("/%2561dmin", Err(Unrouted::Guarded)),
            ("//closed", Ok(("closed", "/closed"))),
            ("/admin;x", Err(Unrouted::Parameters)),
            ("//admin;x", Err(Unrouted::Guarded)),
            ("/plain/..//projects/a", Err(Unrouted::Changed)),
            // Targets read brackets alike with and without an escape.
            ("/plain/a[0]", Ok(("list", "/plain/a[0]"))),
            ("/plain/a%5B0%5D", Err(Unrouted::Guarded)),
            ("/plain/a[0%5d", Err(Unrouted::Guarded)),
            ("/plain/b%7B0%7D", Ok(("map", "/plain/b%7B0%7D"))),
            ("/plain/b{0}", Err(Unrouted::Guarded)),
            ("/plain/b{0%7D", Err(Unrouted::Guarded)),
            ("/plain/a[1]%7B", Ok(("plain", "/plain/a[1]%7B"))),
            ("/admin/a[0]", Ok(("open", "/admin/a[0]"))),
            ("/bucket/a[0]", Ok(("store", "/bucket/a[0]"))),
            ("/bucket/a%0Ab", Ok(("store", "/bucket/a%0Ab"))),
            ("/bucket/a%0a", Err(Unrouted::Path(BadPath::LineFeed))),
            // These must not reach the store under another name.
            ("/bucket/../two.txt", Err(Unrouted::Path(BadPath::Dots))),
            ("/bucket/./two.txt", Err(Unrouted::Path(BadPath::Dots))),
        ] {
            let found_route = compiled.find(&head, sent, &mut Reading::default());
            let shown = found_route
                .as_ref()
                .map(|(matched, path)| (matched.route.name.as_str(), &**path));
            assert_eq!(shown.map_err(Unrouted::clone), found, "{sent}");
        }
    }
}
