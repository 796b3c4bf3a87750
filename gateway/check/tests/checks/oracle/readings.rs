//! Checks what one config does with a request: its route, its required policies, and the other ways
//! to write its path.

use gateway_routes::paths::Unrouted;

use super::{
    Faults, router,
    state::{Outcome, State, spellings_of, stem_of},
    world::{IMPOSSIBLE, Request, WITHIN_LIMIT},
};

impl State {
    pub(super) fn check_request(
        &self,
        request: Request<'_>,
        outcome: &Result<Outcome<'_>, Unrouted>,
        faults: &mut Faults,
    ) {
        let found = [
            self.check_route(request, outcome),
            self.check_suffix(request, outcome),
            self.check_encodings(request, outcome),
        ];
        for fault in found.into_iter().flatten() {
            faults.insert(fault, format!("{request:?}"));
        }
    }

    /// The request goes where the docs say, and gets its required policies. Only a protected route
    /// takes it as another spelling, and only a disputed path gets 400.
    fn check_route(
        &self,
        request: Request<'_>,
        outcome: &Result<Outcome<'_>, Unrouted>,
    ) -> Option<&'static str> {
        let world = &self.world;
        let required = world.required_needs(request);
        let Some(expected) = router::route(world, request, |_| true) else {
            return (!matches!(outcome, Err(Unrouted::NoRoute))).then_some("wrong route");
        };
        match outcome {
            // In lower case, the path has another owner, so a protected route may get it there.
            Ok(winner) if world.has_two_owners(request) && world.stated_needs(winner.rule) != 0 => {
                None
            }
            Ok(winner) if !winner.is_respelled && winner.rule.name != expected.name => {
                Some("wrong route")
            }
            Ok(winner) if winner.reaches_target && required & !winner.needs != 0 => {
                Some("required policy does not run")
            }
            Ok(winner) if winner.is_respelled && world.stated_needs(winner.rule) == 0 => {
                Some("open route takes another spelling")
            }
            Ok(winner) if winner.is_respelled && !self.fits_any_page(winner.rule, request) => {
                Some("wrong route")
            }
            Ok(_) => None,
            Err(Unrouted::NoRoute) => Some("wrong route"),
            Err(_) => {
                let stem = stem_of(request);
                let protected = world.rules.iter().filter(|rule| {
                    let fits = |path| self.fits(rule, Request { path, ..request });
                    (world.stated_needs(rule) != 0 || rule.status != 200)
                        && (self.fits_any_page(rule, request)
                            || spellings_of(stem.unwrap_or(request).path).any(fits)
                            || spellings_of(request.path).any(fits))
                });
                let is_required =
                    required != 0 || stem.is_some_and(|stem| world.required_needs(stem) != 0);
                let claims = protected.count() + usize::from(is_required);
                (claims <= 1).then_some("honest client is refused")
            }
        }
    }

    /// `/a.css` has the protection of `/a`, unless its route names the suffix or has another target.
    fn check_suffix(
        &self,
        request: Request<'_>,
        outcome: &Result<Outcome<'_>, Unrouted>,
    ) -> Option<&'static str> {
        let winner = outcome.as_ref().ok()?;
        let stem = stem_of(request)?;
        let literal = router::route(&self.world, request, |_| true)?;
        if !winner.reaches_target || literal.path.names_suffix() {
            return None;
        }

        let mut needs = self.world.required_needs(stem);
        if let Some(guard) = router::route(&self.world, stem, |_| true)
            && !guard.path.exact_case.is_match(request.path)
            && self.world.admits(guard, request)
            && !guard.path.has_all_paths()
        {
            let has_same_page =
                guard.status == 200 && guard.upstream == literal.upstream && !guard.strips_prefix();
            // Accepted: a team's `/A` is another page than the platform's `/a`.
            let is_other_page = guard.path.has_capitals() && guard.owner() != literal.owner();
            // Accepted: a team closes no path of a protected route of the platform.
            let is_kept_from_guard = ["web", "pay"].contains(&guard.team())
                && literal.owner().is_empty()
                && self.world.stated_needs(literal) != 0;
            if guard.status == 403 && !is_kept_from_guard {
                needs |= IMPOSSIBLE;
            } else if has_same_page && !is_other_page {
                needs |= self.world.stated_needs(guard);
            }
        }
        (needs & !WITHIN_LIMIT & !winner.needs != 0).then_some("a suffix gets past a protection")
    }

    /// A path that a target decodes to this one is refused, or needs at least the same.
    fn check_encodings(
        &self,
        request: Request<'_>,
        outcome: &Result<Outcome<'_>, Unrouted>,
    ) -> Option<&'static str> {
        let plain = outcome.as_ref().ok()?;
        if plain.needs == 0 || request.path.len() > "/a/b".len() {
            return None;
        }
        // Accepted: the host prefixes of teams respect case.
        if self.world.has_two_owners(request) {
            return None;
        }

        let path = request.path;
        let encodings = [
            path.replace('a', "%61").replace('A', "%41"),
            path.replace('/', "//"),
            format!("/x/..{path}"),
            format!("{path};v=1"),
            format!("/{}", path[1..].replace('/', "%2F")),
        ];
        let mut outcomes = encodings
            .iter()
            .filter_map(|path| self.send(Request { path, ..request }).ok());
        outcomes
            .any(|encoded| {
                // Accepted: another spelling gets the limits of the protected route.
                let accepted = if encoded.is_respelled {
                    WITHIN_LIMIT
                } else {
                    0
                };
                encoded.reaches_target && plain.needs & !encoded.needs & !accepted != 0
            })
            .then_some("an encoding gets past a protection")
    }
}
