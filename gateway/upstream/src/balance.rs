//! Load balancing: chooses the endpoint for each attempt. A login or a sticky cookie of the client
//! takes precedence. Otherwise the upstream's strategy chooses. Endpoints that are unavailable or
//! were tried before are skipped.

mod load;
mod slow_start;

use std::sync::atomic::Ordering::Relaxed;

use base::random;
use gateway_core::support::timer;
use http::{HeaderMap, HeaderValue, Request, Response};
use model::upstream::Balance;
use smallvec::SmallVec;

use crate::{
    compiled::{CompiledUpstream, affinity::Affinity},
    endpoint::{Endpoint, Level, health, levels::LevelHealth, maglev},
};
pub(crate) use load::Load;

/// After this many draws of unavailable endpoints, the next available one is used regardless of its
/// weight.
const DRAWS_MAX: usize = 16;

/// An extension of a response: the `Set-Cookie` value that binds the client to the target. It is no
/// header yet, so that a cache can store the response for other clients.
#[derive(Debug, Clone)]
pub struct StickyCookie(pub HeaderValue);

/// Chooses the endpoints for one request. Each attempt gets another endpoint.
#[derive(Debug)]
pub struct Choice<'u> {
    upstream: &'u CompiledUpstream,
    affinity: Affinity,
    /// The index of the endpoint at which the client is logged in.
    login: Option<usize>,
    tried: SmallVec<[usize; 4]>,
}

/// The endpoint for an attempt.
#[derive(Debug, Clone, Copy)]
pub struct PickedEndpoint<'u> {
    /// The endpoint.
    pub endpoint: &'u Endpoint,
    /// True if an earlier attempt used it.
    pub(crate) was_tried: bool,
}

impl<'u> Choice<'u> {
    /// Reads the request's [`Affinity`] from its extensions.
    pub(crate) fn new<B>(upstream: &'u CompiledUpstream, request: &Request<B>) -> Self {
        let affinity = match upstream.affinity {
            Some(_) => request.extensions().get().copied().unwrap_or_default(),
            None => Affinity::default(),
        };
        Self::with_affinity(upstream, affinity)
    }

    /// Creates the choice for a request with this affinity.
    pub fn with_affinity(upstream: &'u CompiledUpstream, affinity: Affinity) -> Self {
        Self {
            upstream,
            affinity,
            login: None,
            tried: SmallVec::new(),
        }
    }

    /// Prefers the endpoint at this index while it is available, even over the sticky cookie's
    /// endpoint.
    pub(crate) fn prefer(&mut self, login: Option<usize>) {
        self.login = login;
    }

    /// Returns the next endpoint. Available, untried endpoints come first, then other untried ones,
    /// then any. Returns `None` if the upstream has no endpoints, or only drained ones.
    pub fn pick(&mut self) -> Option<PickedEndpoint<'u>> {
        let endpoints = &self.upstream.endpoints;
        let at = match (endpoints.all(), endpoints.levels()) {
            ([], _) => {
                self.upstream.suspect_names();
                return None;
            }
            ([only], [_]) if !is_drained(only) => 0,
            _ => self.choose()?,
        };
        Some(self.take(at))
    }

    /// Returns the index of another available endpoint that was not tried.
    pub(crate) fn next_untried(&self) -> Option<usize> {
        self.choose_available()
    }

    /// Marks the endpoint at this index as tried, and returns it.
    pub(crate) fn take(&mut self, at: usize) -> PickedEndpoint<'u> {
        let was_tried = self.tried.contains(&at);
        if !was_tried {
            self.tried.push(at);
        }
        PickedEndpoint {
            endpoint: &self.upstream.endpoints.all()[at],
            was_tried,
        }
    }

    /// True if a cookie or a login decides which endpoint gets the request.
    pub(crate) fn is_bound(&self) -> bool {
        self.login.is_some() || self.affinity.bound.is_some()
    }

    /// True if an endpoint is left that was not tried. Endpoints that only get requests with a
    /// sticky cookie do not count.
    pub(crate) fn has_untried(&self) -> bool {
        (0..self.upstream.endpoints.count_in_levels()).any(|at| !self.tried.contains(&at))
    }

    /// Adds this endpoint's [`StickyCookie`] to its response, if the upstream uses sticky cookies
    /// and the client lacks this one. A response that counts as a failure gets no cookie.
    pub(crate) fn bind<B>(&self, answered: &Endpoint, response: &mut Response<B>) {
        let is_failure = matches!(response.status().as_u16(), 502..=504);
        if let Some(cookie) = self.cookie(answered).filter(|_| !is_failure) {
            response.extensions_mut().insert(StickyCookie(cookie));
        }
    }

    fn cookie(&self, answered: &Endpoint) -> Option<HeaderValue> {
        let affinity = self.upstream.affinity.as_ref()?;
        affinity.cookie(self.affinity, self.upstream.endpoints.index_of(answered)?)
    }

    fn choose(&self) -> Option<usize> {
        let is_untried = |at: usize| !self.tried.contains(&at);
        let available = self.choose_available();
        available
            .or_else(|| self.draw(|at, _| is_untried(at)))
            .or_else(|| self.draw(|_, _| true))
    }

    /// Returns an available endpoint that was not tried.
    fn choose_available(&self) -> Option<usize> {
        let endpoints = &self.upstream.endpoints;
        let spec = &self.upstream.spec;
        if let Some(shares) = endpoints.shares() {
            let health = endpoints.levels().iter().map(|level| {
                let available = endpoints
                    .in_level(level)
                    .iter()
                    .filter(|endpoint| is_available(endpoint));
                let available = available.map(|endpoint| u64::from(endpoint.weight)).sum();
                LevelHealth {
                    available,
                    all: level.weight,
                }
            });
            shares.refresh(spec.panic_percent, health);
        }

        let is_untried = |at: usize| !self.tried.contains(&at);
        let all = endpoints.all();
        let mut bound = self.login.into_iter().chain(self.affinity.bound);
        if let Some(at) = bound.find(|at| is_untried(*at) && is_available(&all[*at])) {
            return Some(at);
        }

        let is_eligible =
            |at: usize, in_panic: bool| is_untried(at) && (in_panic || is_available(&all[at]));
        let window_ms = timer::millis(spec.slow_start);
        // Slow start does not apply to hashed requests: a key must always lead to the same target.
        if window_ms > 0 && self.affinity.hash.is_none() {
            let is_accepted = |at: usize, in_panic| {
                is_eligible(at, in_panic) && slow_start::accepts(&all[at].state, window_ms)
            };
            if let Some(at) = self.draw(is_accepted) {
                return Some(at);
            }
        }
        self.draw(is_eligible)
    }

    /// Applies the strategy to the endpoints that `is_eligible` accepts. Picks a level first, and
    /// falls back to the other levels if that has no eligible endpoint.
    fn draw(&self, is_eligible: impl Fn(usize, bool) -> bool) -> Option<usize> {
        let levels = self.upstream.endpoints.levels();
        let Some(shares) = self.upstream.endpoints.shares() else {
            return self.draw_from_level(levels.first()?, |at| is_eligible(at, false));
        };

        let number = self
            .affinity
            .hash
            .map_or_else(random::number, |hash| maglev::next_choice(hash, u64::MAX));
        let first = shares.pick(number);
        std::iter::once(first)
            .chain((0..levels.len()).filter(|second| *second != first))
            .find_map(|level| {
                let in_panic = shares.is_in_panic(level);
                self.draw_from_level(levels.get(level)?, |at| is_eligible(at, in_panic))
            })
    }

    fn draw_from_level(&self, level: &Level, is_eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let endpoints = self.upstream.endpoints.in_level(level);
        let draw = &level.draw;
        let is_eligible =
            |index: &usize| !is_drained(&endpoints[*index]) && is_eligible(level.first + *index);
        let first_of = |choices: &mut dyn Iterator<Item = usize>| {
            let mut last = 0;
            let found = choices.inspect(|index| last = *index).find(&is_eligible);
            found.or_else(|| (last..draw.count()).chain(0..last).find(is_eligible))
        };
        let in_rotation =
            || (0..DRAWS_MAX).map(|_| draw.in_rotation(self.upstream.state.rotation.next()));
        let at_random = || (0..DRAWS_MAX).map(|_| draw.at_random());
        let better_of_two = |is_better: &dyn Fn(&Endpoint, &Endpoint) -> bool| {
            let (mut first, mut second) = draw.two_at_random();
            if !is_eligible(&first) || !is_eligible(&second) {
                // Both candidates must be available endpoints.
                (first, second) = (first_of(&mut at_random())?, first_of(&mut at_random())?);
            }
            let is_first = first == second || is_better(&endpoints[first], &endpoints[second]);
            Some(if is_first { first } else { second })
        };
        let index = match (
            &self.upstream.spec.balance,
            self.affinity.hash,
            &level.table,
        ) {
            (Balance::Maglev(_), Some(hash), Some(table)) => {
                let choices = 0..DRAWS_MAX as u64;
                first_of(&mut choices.map(|choice| table.at(maglev::next_choice(hash, choice))))
            }
            (Balance::RoundRobin | Balance::Maglev(_), ..) => first_of(&mut in_rotation()),
            (Balance::Random, ..) => first_of(&mut at_random()),
            (Balance::LeastRequests, ..) => better_of_two(&load::has_less_load),
            (Balance::P2c, ..) => {
                better_of_two(&|first, second| load::is_faster(first, second, level.mean_weight))
            }
        };
        Some(level.first + index?)
    }
}

/// True if a request has a sticky cookie for a target of the upstream, and any target is available.
pub fn has_session(upstream: &CompiledUpstream, headers: &HeaderMap) -> bool {
    let Some(rules) = &upstream.affinity else {
        return false;
    };
    rules.bound_endpoint(headers).is_some() && upstream.endpoints.all().iter().any(is_available)
}

/// True if requests may go to the endpoint.
fn is_available(endpoint: &Endpoint) -> bool {
    !health::is_unavailable(&endpoint.state) && !is_drained(endpoint)
}

/// True if the endpoint was drained after its upstream was compiled.
fn is_drained(endpoint: &Endpoint) -> bool {
    endpoint.state.is_drained.load(Relaxed)
}

#[cfg(test)]
mod tests;
