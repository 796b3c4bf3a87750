//! Load balancing: chooses the endpoint for each attempt. A login or a sticky cookie of the client
//! takes precedence. Otherwise the upstream's strategy chooses. Endpoints that are unavailable or
//! were tried before are skipped.
//!
//! Endpoints are grouped into *levels* by priority and zone. Each level gets a share of the
//! requests that depends on its health. A level with too few available endpoints is in *panic
//! mode*, and ignores health. A *login* is connection-based authentication (NTLM, Negotiate).

mod candidates;
mod load;
mod slow_start;

use std::sync::atomic::Ordering::Relaxed;

use base::random;
use gateway_core::support::timer;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use model::upstream::Balance;
use smallvec::SmallVec;

use self::candidates::Candidates;
use crate::{
    compiled::{CompiledUpstream, affinity::Affinity},
    endpoint::{Endpoint, Level, health, levels::LevelHealth, maglev},
};
pub(crate) use load::Load;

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
    /// The indexes of the endpoints that earlier attempts have used.
    tried: SmallVec<usize, 4>,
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
        // Most upstreams have no affinity, and skip the look-up.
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

    /// Returns the affinity of the request.
    pub(crate) fn affinity(&self) -> Affinity {
        self.affinity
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
        let index = match (endpoints.all(), endpoints.levels()) {
            ([], _) => {
                // Have the DNS names resolved again, in case they have addresses by now.
                self.upstream.suspect_names();
                return None;
            }
            // A single endpoint is used even if it is unhealthy, so there is nothing to choose.
            ([only], [_]) if !is_drained(only) => 0,
            _ => self.choose()?,
        };
        Some(self.take(index))
    }

    /// Returns the endpoint at this index, or else the next one.
    pub(crate) fn take_or_pick(&mut self, index: Option<usize>) -> Option<PickedEndpoint<'u>> {
        match index {
            Some(index) => Some(self.take(index)),
            None => self.pick(),
        }
    }

    /// Returns the index of another available endpoint that was not tried.
    pub(crate) fn next_untried(&self) -> Option<usize> {
        self.choose_available()
    }

    /// Marks the endpoint at this index as tried, and returns it.
    pub(crate) fn take(&mut self, index: usize) -> PickedEndpoint<'u> {
        let was_tried = self.tried.contains(&index);
        if !was_tried {
            self.tried.push(index);
        }
        PickedEndpoint {
            endpoint: &self.upstream.endpoints.all()[index],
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
        (0..self.upstream.endpoints.count_in_levels()).any(|index| self.is_untried(index))
    }

    fn is_untried(&self, index: usize) -> bool {
        !self.tried.contains(&index)
    }

    /// Adds this endpoint's [`StickyCookie`] to its response, if the upstream uses sticky cookies
    /// and the client lacks this one. A response that counts as a failure gets no cookie.
    pub(crate) fn bind<B>(&self, endpoint: &Endpoint, response: &mut Response<B>) {
        let is_failure = matches!(
            response.status(),
            StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
        );
        if let Some(cookie) = self.cookie(endpoint)
            && !is_failure
        {
            response.extensions_mut().insert(StickyCookie(cookie));
        }
    }

    fn cookie(&self, endpoint: &Endpoint) -> Option<HeaderValue> {
        let rules = self.upstream.affinity.as_ref()?;
        let index = self.upstream.endpoints.index_of(endpoint)?;
        rules.cookie(self.affinity, index)
    }

    /// Prefers an available endpoint, then any untried one, and then any at all.
    fn choose(&self) -> Option<usize> {
        self.choose_available()
            .or_else(|| self.draw(|index, _| self.is_untried(index)))
            .or_else(|| self.draw(|_, _| true))
    }

    /// Returns an available endpoint that was not tried.
    fn choose_available(&self) -> Option<usize> {
        self.refresh_shares();

        let endpoints = self.upstream.endpoints.all();
        for index in self.login.into_iter().chain(self.affinity.bound) {
            if self.is_untried(index) && is_available(&endpoints[index]) {
                return Some(index);
            }
        }

        let is_eligible = |index: usize, in_panic: bool| {
            self.is_untried(index) && (in_panic || is_available(&endpoints[index]))
        };
        let slow_start_ms = timer::millis(self.upstream.spec.slow_start);
        // Slow start does not apply to hashed requests: a key must always lead to the same target.
        if slow_start_ms > 0 && self.affinity.hash.is_none() {
            let is_accepted = |index: usize, in_panic| {
                is_eligible(index, in_panic)
                    && slow_start::accepts(&endpoints[index].state, slow_start_ms)
            };
            if let Some(index) = self.draw(is_accepted) {
                return Some(index);
            }
        }
        self.draw(is_eligible)
    }

    /// Updates each level's share of the requests from the weight of its available endpoints.
    fn refresh_shares(&self) {
        let endpoints = &self.upstream.endpoints;
        let Some(shares) = endpoints.shares() else {
            return;
        };
        let health = endpoints.levels().iter().map(|level| LevelHealth {
            available: available_weight(endpoints.in_level(level)),
            all: level.weight,
        });
        shares.refresh(self.upstream.spec.panic_percent, health);
    }

    /// Applies the strategy to the endpoints that `is_eligible` accepts. Picks a level first, and
    /// falls back to the other levels if that has no eligible endpoint. `is_eligible` gets the
    /// index of an endpoint, and whether its level is in panic mode.
    fn draw(&self, is_eligible: impl Fn(usize, bool) -> bool) -> Option<usize> {
        let levels = self.upstream.endpoints.levels();
        let Some(shares) = self.upstream.endpoints.shares() else {
            return self.draw_from_level(levels.first()?, |index| is_eligible(index, false));
        };

        let level_draw = match self.affinity.hash {
            // Draws within a level count from 0, so `u64::MAX` gives an unrelated number for the
            // level.
            Some(hash) => maglev::next_choice(hash, u64::MAX),
            None => random::number(),
        };
        let first = shares.pick(level_draw);
        let fallbacks = (0..levels.len()).filter(|level| *level != first);
        std::iter::once(first).chain(fallbacks).find_map(|level| {
            let in_panic = shares.is_in_panic(level);
            self.draw_from_level(levels.get(level)?, |index| is_eligible(index, in_panic))
        })
    }

    /// Applies the strategy within one level. `is_eligible` and the result use indexes into all
    /// endpoints of the upstream, while [`Candidates`] counts from the start of the level.
    fn draw_from_level(&self, level: &Level, is_eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let endpoints = self.upstream.endpoints.in_level(level);
        let candidates = Candidates {
            endpoints,
            level,
            is_eligible: |offset: usize| {
                !is_drained(&endpoints[offset]) && is_eligible(level.first + offset)
            },
        };

        let strategy = &self.upstream.spec.balance;
        let offset = match (strategy, self.affinity.hash, &level.table) {
            (Balance::Maglev(_), Some(hash), Some(table)) => {
                candidates.first_eligible(|draw| table.at(maglev::next_choice(hash, draw)))
            }
            // Maglev falls back to round robin for a request without its hash key.
            (Balance::RoundRobin | Balance::Maglev(_), ..) => {
                let rotation = &self.upstream.state.rotation;
                candidates.first_eligible(|_| level.draw.in_rotation(rotation.next()))
            }
            (Balance::Random, ..) => candidates.at_random(),
            (Balance::LeastRequests, ..) => candidates.better_of_two(load::has_less_load),
            (Balance::P2c, ..) => candidates
                .better_of_two(|first, second| load::is_faster(first, second, level.mean_weight)),
        };
        Some(level.first + offset?)
    }
}

/// True if a request has a sticky cookie for a target of the upstream, and any target is available.
pub fn has_session(upstream: &CompiledUpstream, headers: &HeaderMap) -> bool {
    let Some(rules) = &upstream.affinity else {
        return false;
    };
    rules.bound_endpoint(headers).is_some() && upstream.endpoints.all().iter().any(is_available)
}

fn available_weight(endpoints: &[Endpoint]) -> u64 {
    endpoints
        .iter()
        .filter(|endpoint| is_available(endpoint))
        .map(|endpoint| u64::from(endpoint.weight))
        .sum()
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
