//! Reads the stored statistics as responses. They know the consumers of a route, but not its
//! addresses.
//!
//! So `traffic --compare` can leave out only consumers. The statistics include outages: if all
//! nodes restart during one, it becomes the baseline.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{
    Failure, Harm, Responses, Symptom,
    compare::{Baseline, UNKNOWN_ADDRESS, Z_SCORE_OF_TOTALS, compare},
    history::{is_redirect, slow_bucket},
    responses::{CONSUMERS_MAX, Key},
};
use crate::{
    Counts, NONE, RequestStats, Tally,
    names::{BLOCKED, MAINTENANCE, NONE_ID, OTHERS_ID},
};

/// Returns the responses of each route in `counts`, which cover this many `seconds`. The latencies
/// in `usual` decide which successes are slow. Without it, none are.
pub(super) fn responses<'c>(
    counts: &'c Counts,
    seconds: u64,
    usual: Option<&Counts>,
) -> BTreeMap<&'c str, Responses> {
    // The statistics only tell the gateway's refusals from the 4xx of targets.
    let [refusal, rejection] =
        [true, false].map(|is_refusal| Arc::new(Failure::stored(is_refusal)));
    let mut by_route = BTreeMap::<&str, Responses>::new();
    for ((route, consumer), caller) in &counts.callers {
        let name = counts.routes.names.name(*route);
        let Some(stats) = counts.route(name) else {
            continue;
        };
        let slow_from = usual.and_then(|usual| slow_bucket(&usual.route(name)?.durations));
        // Switches come before authentication, so their refusals have no consumer.
        let excluded = match *consumer {
            NONE_ID => count_codes(counts, stats, &[BLOCKED, MAINTENANCE]),
            _ => 0,
        };
        let consumer = match *consumer {
            NONE_ID | OTHERS_ID => None,
            id => counts.consumers.list.get(id),
        };

        let responses = by_route.entry(name).or_insert(Responses {
            rows: Vec::new(),
            seconds,
        });
        let tally = &caller.tally;
        let client_errors = tally.client_errors.saturating_sub(excluded);
        let refused = tally.refused.saturating_sub(excluded).min(client_errors);
        let mut add_row = |symptom, failure: Option<&Arc<Failure>>, count: u64| {
            let key = Key {
                address: Some(UNKNOWN_ADDRESS),
                consumer: consumer.cloned(),
                symptom,
                failure: failure.cloned(),
                ..Key::default()
            };
            if count > 0 {
                responses
                    .rows
                    .push((key, u32::try_from(count).unwrap_or(u32::MAX)));
            }
        };
        add_row(Some(Symptom::ClientErrors), Some(&refusal), refused);
        add_row(
            Some(Symptom::ClientErrors),
            Some(&rejection),
            client_errors - refused,
        );
        for (symptom, count) in estimate_outcomes(tally, stats, slow_from) {
            add_row(symptom, None, count);
        }
    }

    by_route.retain(|route, responses| {
        // Filters and redirects to HTTPS still answer during a maintenance.
        if is_mostly_in_maintenance(counts, route, responses) {
            *responses = responses.select(|key| !key.symptom.is_some_and(Symptom::can_be_added));
        }
        // All rows have the same placeholder address.
        responses.keep_busiest(1, CONSUMERS_MAX);
        !responses.rows.is_empty()
    });
    by_route
}

/// Returns the number of a route's requests that the gateway has refused with one of these codes.
fn count_codes(counts: &Counts, route: &RequestStats, codes: &[&str]) -> u64 {
    route
        .codes
        .iter()
        .filter(|(id, _)| codes.contains(&counts.codes.name(*id)))
        .fold(0, |sum, (_, count)| sum.saturating_add(count))
}

/// True if a maintenance has refused more of a route's requests than the route has served.
/// Redirects don't count as served.
fn is_mostly_in_maintenance(counts: &Counts, route: &str, responses: &Responses) -> bool {
    counts.route(route).is_some_and(|stats| {
        count_codes(counts, stats, &[MAINTENANCE]) > responses.sum().successes()
    })
}

/// Returns the number of a consumer's responses with each outcome except client errors. Only the
/// route's totals have statuses and durations, so the consumer gets its share of the redirects and
/// slow responses.
fn estimate_outcomes(
    consumer: &Tally,
    route: &RequestStats,
    slow_from: Option<usize>,
) -> [(Option<Symptom>, u64); 4] {
    let all_redirects: u64 = route
        .statuses
        .iter()
        .filter(|(status, _)| is_redirect(*status))
        .map(|(_, count)| count)
        .sum();
    // The durations also cover errors, which have their own symptom.
    let all_slow = slow_from
        .map_or(0, |bucket| route.durations.count_from(bucket))
        .saturating_sub(route.tally.errors);

    let share = |count: u64| count.saturating_mul(served(consumer)) / served(&route.tally).max(1);
    let redirects = share(all_redirects);
    let slow = share(all_slow);
    [
        (None, served(consumer).saturating_sub(redirects + slow)),
        (Some(Symptom::Errors), consumer.errors),
        (Some(Symptom::Redirects), redirects),
        (Some(Symptom::Slow), slow),
    ]
}

/// Returns the number of requests without an error.
fn served(tally: &Tally) -> u64 {
    let errors = tally.errors.saturating_add(tally.client_errors);
    tally.requests.saturating_sub(errors)
}

/// Compares the statistics before and after a change, each with its length. Returns the
/// worst harm of each route that has any.
///
/// Each of the `pools` has routes that exchange requests, and is judged as a sum. Its harm is
/// listed for the route that adds most to it.
#[must_use]
pub fn compare_stored(
    (before, before_length): (&Counts, Duration),
    (after, after_length): (&Counts, Duration),
    pools: &[Vec<String>],
) -> BTreeMap<String, Harm> {
    let old = responses(before, before_length.as_secs(), Some(before));
    let new = responses(after, after_length.as_secs(), Some(before));

    let mut groups: Vec<Vec<&str>> = pools
        .iter()
        .map(|pool| pool.iter().map(String::as_str).collect())
        .collect();
    let pooled: BTreeSet<&str> = groups.iter().flatten().copied().collect();
    let singles = old.keys().filter(|route| !pooled.contains(*route));
    groups.extend(singles.map(|route| vec![*route]));

    let mut worst = BTreeMap::new();
    for routes in groups {
        let [before_sum, after_sum] = [&old, &new].map(|side| add_up(side, &routes));
        let find_harm = |relation| {
            let harms = compare(&before_sum, relation, &after_sum, &[], Z_SCORE_OF_TOTALS);
            harms.into_iter().find(|harm| harm.doubt.is_none())
        };
        // Few requests can't prove that successes have fallen. So the share is enough if none are
        // left, or if the gateway itself refuses moved requests.
        let is_moved = routes.len() > 1 && !routes.contains(&NONE);
        let is_clear = |harm: &Harm| {
            after_sum.sum().successes() == 0 || (is_moved && harm.failure.reason.is_some())
        };
        let harm =
            find_harm(Baseline::Earlier).or_else(|| find_harm(Baseline::Shares).filter(is_clear));
        let Some(harm) = harm else {
            continue;
        };

        let excesses = routes.iter().map(|&route| {
            let [before, after] = [&old, &new].map(|side| add_up(side, &[route]));
            (route, harm.excess(&before, &after, after_length.as_secs()))
        });
        if let Some((route, _)) = excesses.max_by(|(_, left), (_, right)| left.total_cmp(right)) {
            worst.insert(route.to_owned(), harm);
        }
    }
    worst
}

fn add_up(by_route: &BTreeMap<&str, Responses>, routes: &[&str]) -> Responses {
    let mut sum = Responses::default();
    sum.merge_all(routes.iter().filter_map(|route| by_route.get(*route)));
    sum
}
