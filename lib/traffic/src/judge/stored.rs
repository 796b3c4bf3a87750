//! Reads the stored statistics as responses. They know the consumers of a route, but not its
//! addresses.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Failure, Harm, Responses, Symptom,
    compare::{Baseline, UNKNOWN_ADDRESS, Z_SCORE_OF_TOTALS, compare},
    history::{is_redirect, slow_bucket},
    responses::{CONSUMERS_MAX, Key},
};
use crate::{Counts, NONE, OTHERS, Tally, names::OTHERS_ID};

/// Returns the responses of each route in the statistics of `seconds`. Successes are slow compared
/// with those in `usual`.
pub(super) fn responses<'c>(
    counts: &'c Counts,
    seconds: u64,
    usual: Option<&Counts>,
) -> BTreeMap<&'c str, Responses> {
    let mut found = BTreeMap::<&str, Responses>::new();
    for ((route, consumer), caller) in &counts.callers {
        let name = counts.routes.names.name(*route);
        let Some(stats) = counts.route(name) else {
            continue;
        };

        let served = |tally: &Tally| {
            tally
                .requests
                .saturating_sub(tally.errors.saturating_add(tally.client_errors))
        };

        // Only the route's totals have statuses and durations.
        let own_part =
            |count: u64| count.saturating_mul(served(&caller.tally)) / served(&stats.tally).max(1);
        let redirects = stats
            .statuses
            .iter()
            .filter(|(status, _)| is_redirect(*status))
            .map(|(_, count)| count);
        let slow_from = usual.and_then(|usual| slow_bucket(&usual.route(name)?.durations));
        let slow = slow_from.map_or(0, |bucket| {
            stats
                .durations
                .count_from(bucket)
                .saturating_sub(stats.tally.errors)
        });
        let redirects = own_part(redirects.sum());
        let slow = own_part(slow);
        let Tally {
            errors,
            client_errors,
            refused,
            ..
        } = caller.tally;

        // Reasons and policies are not stored by their status.
        let unknown = (refused > client_errors / 2).then(|| Arc::from(OTHERS));
        let refusal = Failure {
            reason: unknown.clone(),
            policy: unknown,
            ..Failure::default()
        };
        let rows = [
            (
                None,
                served(&caller.tally).saturating_sub(redirects + slow),
                None,
            ),
            (Some(Symptom::Errors), errors, None),
            (
                Some(Symptom::ClientErrors),
                client_errors,
                Some(Arc::new(refusal)),
            ),
            (Some(Symptom::Redirects), redirects, None),
            (Some(Symptom::Slow), slow, None),
        ];
        let consumer = counts
            .consumers
            .list
            .get(*consumer)
            .filter(|_| *consumer > OTHERS_ID)
            .cloned();
        let row = |(symptom, count, failure)| {
            let key = Key {
                address: Some(UNKNOWN_ADDRESS),
                consumer: consumer.clone(),
                ..Key::default()
            };
            (
                Key {
                    symptom,
                    failure,
                    ..key
                },
                u32::try_from(count).unwrap_or(u32::MAX),
            )
        };
        let responses = found.entry(name).or_insert(Responses {
            rows: Vec::new(),
            seconds,
        });
        responses
            .rows
            .extend(rows.into_iter().filter(|(_, count, _)| *count > 0).map(row));
    }

    found
        .values_mut()
        .for_each(|responses| responses.keep_busiest(1, CONSUMERS_MAX));
    found
}

/// Compares the statistics before and after a change, each with its length in seconds. Returns the
/// worst harm of each route that has any. A route without later requests may have lost them to "no
/// route".
#[must_use]
pub fn compare_stored(before: (&Counts, u64), after: (&Counts, u64)) -> BTreeMap<String, Harm> {
    let [old, new] =
        [before, after].map(|(counts, seconds)| responses(counts, seconds, Some(before.0)));
    let judge = |(route, responses): (&&str, &Responses)| {
        let mut baseline = responses.clone();
        if !new.contains_key(route) {
            for unrouted in old.get(NONE) {
                baseline.merge(unrouted);
            }
        }

        let candidate = new.get(route).or(new.get(NONE))?;
        let harms = compare(
            (&baseline, Baseline::Earlier),
            candidate,
            &[],
            Z_SCORE_OF_TOTALS,
        );
        Some((
            (*route).to_owned(),
            harms.into_iter().find(|harm| harm.doubt.is_none())?,
        ))
    };
    old.iter().filter_map(judge).collect()
}
