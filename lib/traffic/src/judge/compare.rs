//! The one comparison: have other responses replaced the successes of a baseline?
//!
//! No single client decides it. Harm must remain if any one client is left out. And a client may be
//! ignored altogether, if its requests would hide the harm to the others.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    ops::Range,
    sync::Arc,
};

use super::{
    Client, Failure, Outcomes, Responses, Symptom,
    proportion::{Proportion, z_score_of_count},
    responses::{CLIENTS_MAX, Key},
};

/// A baseline with fewer requests says little.
pub(super) const BASELINE_REQUESTS_MIN: u64 = 10;
/// The error rate to which a route without a baseline is compared.
pub(super) const ERRORS_OF_NEW_ROUTES: Proportion = Proportion { bad: 10, all: 200 };
/// The significance threshold for a single comparison of totals, in standard deviations.
pub(super) const Z_SCORE_OF_TOTALS: f64 = 4.5;
/// The address of responses from the stored statistics, which have none.
pub(super) const UNKNOWN_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Responses that have replaced successes.
#[derive(Debug, Clone, PartialEq)]
pub struct Harm {
    /// The kind of these responses.
    pub symptom: Symptom,
    /// Their share in the baseline, from 0 to 1. It is 0 if there is no baseline.
    pub usual: f64,
    /// Their share now, from 0 to 1.
    pub share: f64,
    /// What most of them have in common.
    pub failure: Failure,
    /// Set if a policy refuses only this consumer. The shares then count only its requests.
    pub consumer: Option<Arc<str>>,
    /// True if that consumer has so few requests that the route as a whole is not worse.
    pub is_minor: bool,
    /// Why the harm decides nothing.
    pub doubt: Option<Doubt>,
    /// The client whose requests would hide the harm.
    pub(super) ignored: Option<Client>,
}

/// A reason not to act on a [`Harm`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Doubt {
    /// Only this client is harmed, and may have caused that itself.
    OneClient(Client),
    /// The harm has lasted only for some seconds.
    Burst,
    /// Traffic was as bad just before the change.
    Earlier,
    /// The nodes without the change, or the stable side of the canary, do no better.
    Alike,
}

impl Harm {
    /// A third of the way from the usual share.
    pub(super) fn slice_limit(&self) -> f64 {
        self.usual + (self.share - self.usual) / 3.0
    }

    /// Returns for each slice with requests of the harmed clients whether it has the harm.
    pub(super) fn find_in_slices(&self, all: &Responses) -> Vec<bool> {
        // Bursts of one client can raise the share at will.
        let limit = self
            .slice_limit()
            .min(self.usual + 3.0 * self.symptom.margin(self.usual));
        let parts = self
            .select(all)
            .slices()
            .into_iter()
            .map(|(_, sum)| sum.part(self.symptom));
        parts
            .filter(|part| part.all > 0)
            .map(|part| part.share() > limit)
            .collect()
    }

    /// True if a revision had the same failure, and at least half of the rise, while its targets
    /// were unchanged. False if it has had too few such requests to tell.
    #[must_use]
    pub fn began_with(&self, revision: u64, sides: [&Responses; 2]) -> bool {
        let [baseline, all] = sides.map(|side| self.select(side));
        let first = all.select(|key| key.revision == revision);
        let found = compare(
            (&baseline, Baseline::Shares),
            &first,
            &[],
            Z_SCORE_OF_TOTALS,
        );
        let mut same = found
            .iter()
            .filter(|one| one.symptom == self.symptom && one.failure == self.failure);
        same.any(|one| one.doubt.is_none() && one.share * 2.0 >= self.usual + self.share)
    }

    /// Returns the responses in which the harm was found.
    #[must_use]
    pub fn select(&self, all: &Responses) -> Responses {
        all.select(|key| {
            (self.consumer.is_none() || key.consumer == self.consumer)
                && self
                    .ignored
                    .as_ref()
                    .is_none_or(|client| !key.is_from(client))
        })
    }
}

/// How a baseline relates to the responses that are compared with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Baseline {
    /// The same clients at an earlier time, so the rates can be compared too.
    Earlier,
    /// Other clients at an earlier time.
    Shares,
    /// Other clients at the same time. Each period has its own baseline.
    Concurrent,
}

/// A set of the examined clients, with a bit for each.
type Clients = u64;
const _: () =
    assert!((1 + 2 * 2 * (Symptom::ALL.len() + 1)) * CLIENTS_MAX <= Clients::BITS as usize);

/// A part of the responses.
#[derive(Debug, Clone, Copy, Default)]
struct Scope {
    /// If it is not empty, only the responses to this client count.
    only: Clients,
    ignored: Clients,
    /// The responses to this client count only if it can't have caused them.
    suspect: Clients,
}

/// The clients of a row, and whether its server was unreachable.
type Origin = (Clients, bool);

impl Scope {
    fn contains(self, (clients, is_unreachable): Origin) -> bool {
        clients & self.only == self.only
            && clients & self.ignored == 0
            && (clients & self.suspect == 0 || is_unreachable)
    }
}

/// Responses, added up by their origin.
struct Sums(BTreeMap<Origin, Outcomes>);

impl Sums {
    fn new(responses: &Responses, times_s: &Range<u64>, clients: &[Client]) -> Self {
        let mut sums = BTreeMap::<Origin, Outcomes>::new();
        for (key, count) in responses
            .rows
            .iter()
            .filter(|(key, _)| times_s.contains(&key.at_s))
        {
            sums.entry(origin(key, clients))
                .or_default()
                .add(key.symptom, *count);
        }
        Self(sums)
    }

    fn sum(&self, scope: Scope) -> Outcomes {
        let mut sum = Outcomes::default();
        self.0
            .iter()
            .filter(|(origin, _)| scope.contains(**origin))
            .for_each(|(_, part)| sum += *part);
        sum
    }
}

fn origin(key: &Key, clients: &[Client]) -> Origin {
    let bits = clients
        .iter()
        .enumerate()
        .filter(|(_, client)| key.is_from(client))
        .map(|(at, _)| 1 << at);
    (
        bits.sum(),
        key.failure
            .as_ref()
            .is_some_and(|failure| failure.is_unreachable),
    )
}

/// Returns the harm in `candidate`, the worst first. Each of the `periods` must be worse than the
/// baseline by `z_score_min` standard deviations. Without periods, the totals must be.
pub(super) fn compare(
    (baseline, relation): (&Responses, Baseline),
    candidate: &Responses,
    periods: &[Range<u64>],
    z_score_min: f64,
) -> Vec<Harm> {
    let comparison = Comparison::new((baseline, relation), candidate, periods, z_score_min);
    let mut found: Vec<Harm> = Symptom::ALL
        .into_iter()
        .filter_map(|one| comparison.find_harm(one))
        .collect();
    sort(&mut found);
    found
}

/// Puts certain harm first, and harm to many clients before the lockout of one consumer.
pub(super) fn sort(harms: &mut [Harm]) {
    harms.sort_by_key(|harm| (harm.doubt.is_some(), harm.consumer.is_some(), harm.symptom));
}

/// Returns what most of the new responses with this symptom have in common.
pub(super) fn find_failure(
    baseline: &Responses,
    candidate: &Responses,
    symptom: Symptom,
) -> Option<Failure> {
    Comparison::new((baseline, Baseline::Shares), candidate, &[], 0.0)
        .find_failure(symptom, Scope::default())
}

struct Comparison<'r> {
    baseline: &'r Responses,
    candidate: &'r Responses,
    relation: Baseline,
    z_score_min: f64,
    clients: Vec<Client>,
    before: Sums,
    after: Sums,
    /// The candidate in each period, and the period's own baseline if it has one.
    periods: Vec<(Sums, Option<Sums>)>,
}

impl<'r> Comparison<'r> {
    fn new(
        (baseline, relation): (&'r Responses, Baseline),
        candidate: &'r Responses,
        periods: &[Range<u64>],
        z_score_min: f64,
    ) -> Self {
        let mut clients: Vec<Client> = candidate
            .most_refused()
            .into_iter()
            .map(Client::Consumer)
            .collect();
        for side in [candidate, baseline] {
            let consumers = side
                .busiest(CLIENTS_MAX, |key| key.consumer.clone())
                .into_iter()
                .map(Client::Consumer);
            let addresses = side
                .busiest(CLIENTS_MAX, |key| key.address)
                .into_iter()
                .map(Client::Address);
            for client in consumers.chain(addresses) {
                if !clients.contains(&client) {
                    clients.push(client);
                }
            }
        }

        let sums = |responses, times_s: &Range<u64>| Sums::new(responses, times_s, &clients);
        let period = |times_s| {
            (
                sums(candidate, times_s),
                (relation == Baseline::Concurrent).then(|| sums(baseline, times_s)),
            )
        };
        let always = 0..u64::MAX;
        let periods = if periods.is_empty() {
            std::slice::from_ref(&always)
        } else {
            periods
        };
        let before = sums(baseline, &always);
        let after = sums(candidate, &always);
        let periods = periods.iter().map(period).collect();
        Self {
            baseline,
            candidate,
            relation,
            z_score_min,
            before,
            after,
            periods,
            clients,
        }
    }

    fn each_client(&self) -> impl Iterator<Item = (Clients, &Client)> {
        self.clients
            .iter()
            .enumerate()
            .map(|(at, client)| (1 << at, client))
    }

    /// Returns the clients that may have brought their failures on themselves.
    fn suspects(&self) -> Vec<(Clients, &Client)> {
        let unknown = self
            .each_client()
            .find(|(_, client)| **client == Client::Address(UNKNOWN_ADDRESS));
        let unknown = unknown.map_or(0, |(bit, _)| bit);
        let successes = |sums: &Sums, only, ignored| {
            sums.sum(Scope {
                only,
                ignored,
                suspect: 0,
            })
            .good(Symptom::Errors)
        };
        let is_only_client = |bit, client: &Client| {
            let unknown = if matches!(client, Client::Address(_)) {
                unknown
            } else {
                0
            };
            let own = successes(&self.before, bit, 0);
            let others = successes(&self.before, 0, bit | unknown);
            let was_alone =
                self.relation == Baseline::Earlier && own > 0 && others < BASELINE_REQUESTS_MIN;
            // Rare other clients, such as a monitor, prove nothing unless they are served now.
            own >= 9 * others && (was_alone || successes(&self.after, 0, bit) < 3)
        };
        self.each_client()
            .filter(|(bit, client)| *bit != unknown && !is_only_client(*bit, client))
            .collect()
    }

    fn find_harm(&self, symptom: Symptom) -> Option<Harm> {
        if self.after.sum(Scope::default()).bad(symptom) == 0 {
            return None;
        }
        let suspects = self.suspects();
        let all = Scope::default();
        let is_worse = |ignored, suspect| {
            self.is_worse(
                symptom,
                Scope {
                    only: 0,
                    ignored,
                    suspect,
                },
            )
        };
        let many = std::iter::once(0)
            .chain(self.each_client().map(|(bit, _)| bit))
            .find(|ignored| {
                is_worse(*ignored, 0)
                    && suspects
                        .iter()
                        .all(|(suspect, _)| is_worse(*ignored, *suspect))
            });
        let lockout = self.each_client().find_map(|(bit, client)| {
            let Client::Consumer(name) = client else {
                return None;
            };
            // The route's only consumer is no suspect, so its lockout is also harm to "many".
            let is_alone = many.is_none_or(|ignored| !is_worse(ignored, bit));
            let harm = (is_alone && self.is_locked_out(symptom, bit))
                .then(|| self.harm(symptom, bit, 0))?;
            // A consumer can also send invalid requests, or leave early.
            let is_refusal = harm.failure.policy.is_some();
            is_refusal.then(|| Harm {
                consumer: Some(name.clone()),
                is_minor: !is_worse(0, 0),
                ..harm
            })
        });
        lockout
            .or_else(|| many.map(|ignored| self.harm(symptom, 0, ignored)))
            .or_else(|| {
                let own = |bit| self.after.sum(Scope { only: bit, ..all }).bad(symptom);
                let causes = suspects
                    .iter()
                    .filter(|(bit, _)| is_worse(0, 0) && !is_worse(0, *bit));
                let (_, client) = causes.rev().max_by_key(|(bit, _)| own(*bit))?;
                Some(Harm {
                    doubt: Some(Doubt::OneClient((*client).clone())),
                    ..self.harm(symptom, 0, 0)
                })
            })
    }

    /// True if a client has lost most of its successes to client errors.
    fn is_locked_out(&self, symptom: Symptom, only: Clients) -> bool {
        let scope = Scope {
            only,
            ..Scope::default()
        };
        symptom == Symptom::ClientErrors
            && self.after.sum(scope).part(symptom).share() > 0.5
            && self.is_worse(symptom, scope)
    }

    fn is_worse(&self, symptom: Symptom, scope: Scope) -> bool {
        let before = self.before.sum(scope);
        let all = self.before.sum(Scope::default());
        let is_new =
            all.requests() < BASELINE_REQUESTS_MIN && all.good(Symptom::Errors) == all.requests();

        // Without a client there are fewer requests, and the harm is already known.
        let z_score_min = self.z_score_min - if scope.suspect == 0 { 0.0 } else { 0.75 };
        let has_risen = |(after, own): &(Sums, Option<Sums>)| {
            let usual = match own {
                _ if is_new => ERRORS_OF_NEW_ROUTES,
                Some(own) => own.sum(scope).part(symptom),
                None => before.part(symptom),
            };
            after
                .sum(scope)
                .part(symptom)
                .has_risen(symptom, usual, z_score_min)
        };

        // Any client can add client errors and redirects.
        let can_be_added = matches!(symptom, Symptom::ClientErrors | Symptom::Redirects);
        (!is_new || symptom == Symptom::Errors)
            && self.periods.iter().all(has_risen)
            && !self.after.sum(scope).is_better_than(before)
            && (!can_be_added
                || self.relation != Baseline::Earlier
                || self.has_replaced(symptom, scope, z_score_min + 0.5))
    }

    /// True if the rate of successes has fallen, and not just because their clients pause.
    fn has_replaced(&self, symptom: Symptom, scope: Scope, z_score_min: f64) -> bool {
        let before = self.before.sum(scope);
        let after = self.after.sum(scope);
        let [before_s, after_s] =
            [self.baseline, self.candidate].map(|side| side.seconds.max(1) as f64);

        // The change of a rate, or 0 if chance can explain it.
        let change = |before: u64, after: u64| {
            let z_score = z_score_of_count(after, before + after, after_s / (before_s + after_s));
            if z_score < z_score_min {
                0.0
            } else {
                after as f64 / after_s - before as f64 / before_s
            }
        };

        // A burst of errors also lowers the successes.
        let others = |sum: Outcomes| sum.good(symptom) + sum.bad(Symptom::Errors);
        let usual = others(before) as f64 / before_s;
        let fall = -change(others(before), others(after));
        let rise = change(before.bad(symptom), after.bad(symptom));
        let has_turned = |only| {
            let before = self.before.sum(Scope { only, ..scope });
            let after = self.after.sum(Scope { only, ..scope });
            before.good(symptom) >= BASELINE_REQUESTS_MIN
                && after.bad(symptom) > 2 * (after.good(symptom) + 1)
        };

        // Scanners send no preflights. Their failure has no status.
        let are_preflights = || {
            symptom == Symptom::Redirects
                && self
                    .find_failure(symptom, scope)
                    .is_some_and(|one| one.status.is_none())
        };
        match rise > 0.0 {
            // One client that still sends requests does not pause.
            _ if scope.only != 0 && after.good(symptom) == 0 => true,
            true => fall > 0.0 && fall >= rise.min(usual) / 2.0,
            false => {
                fall > usual / 2.0
                    && (self.each_client().any(|(bit, _)| has_turned(bit)) || are_preflights())
            }
        }
    }

    fn harm(&self, symptom: Symptom, only: Clients, ignored: Clients) -> Harm {
        let scope = Scope {
            only,
            ignored,
            suspect: 0,
        };
        let [usual, share] =
            [&self.before, &self.after].map(|side| side.sum(scope).part(symptom).share());
        let failure = self.find_failure(symptom, scope).unwrap_or_default();
        let ignored = self
            .each_client()
            .find(|(bit, _)| *bit == ignored)
            .map(|(_, client)| client.clone());
        Harm {
            symptom,
            usual,
            share,
            failure,
            consumer: None,
            is_minor: false,
            doubt: None,
            ignored,
        }
    }

    /// Returns the failure that has risen most, also without the suspect that has most of it.
    fn find_failure(&self, symptom: Symptom, scope: Scope) -> Option<Failure> {
        let mut failures = BTreeMap::<&Failure, [Sums; 2]>::new();
        for (side, responses) in [self.baseline, self.candidate].into_iter().enumerate() {
            for (key, count) in responses
                .rows
                .iter()
                .filter(|(key, _)| key.symptom == Some(symptom))
            {
                let Some(failure) = key.failure.as_deref() else {
                    continue;
                };
                let sums = failures
                    .entry(failure)
                    .or_insert_with(|| [(); 2].map(|()| Sums(BTreeMap::new())));
                sums[side]
                    .0
                    .entry(origin(key, &self.clients))
                    .or_default()
                    .add(key.symptom, *count);
            }
        }

        let [before_s, after_s] =
            [self.baseline, self.candidate].map(|side| side.seconds.max(1) as f64);
        let suspects = self.suspects();
        let rank = |[before, after]: &[Sums; 2]| {
            let rise = |suspect| {
                let count = |sums: &Sums| sums.sum(Scope { suspect, ..scope }).requests() as f64;
                count(after) / after_s - count(before) / before_s
            };
            (
                suspects
                    .iter()
                    .map(|(bit, _)| rise(*bit))
                    .fold(rise(0), f64::min)
                    .max(0.0),
                rise(0),
            )
        };
        let present = failures
            .iter()
            .filter(|(_, [_, after])| after.sum(scope).requests() > 0);
        let ranked = present.map(|(failure, sums)| (rank(sums), failure));
        let best = ranked.max_by(|(one, _), (other, _)| {
            one.0.total_cmp(&other.0).then(one.1.total_cmp(&other.1))
        });
        best.map(|(_, failure)| Failure::clone(failure))
    }
}
