//! Finds the targets that cause an incident while the other targets of their upstream work well.
//!
//! Passive health checks miss a target that is slow, that hangs until clients leave, or that
//! answers 500.

use base::clock::Timestamp;
use traffic::{By, Columns, Quantiles, Query, Row, Sum, Symptom};

use super::{Incident, describe::is_abandoned};
use crate::{
    cluster::member::Member,
    doctor::Doctor,
    node::Node,
    traffic::{Span, ask_for, summaries},
};

/// Targets are compared by the attempts of at most this time, in seconds.
const COMPARED_S: u64 = 30;
/// A target with fewer bad attempts is not named.
const BAD_MIN: u64 = 3;
/// The other targets work well if they have a tenth of the bad attempts that the outliers would
/// have in their place. They must have enough attempts for this many bad ones.
const EXPECTED_MIN: f64 = 10.0;
/// A slow target takes twice the p95 of the other targets, and at least this many microseconds
/// more.
const SLOWER_US: f64 = 50_000.0;

/// The attempts at one target.
struct Attempts {
    target: String,
    all: u64,
    /// The attempts that have failed in the way of the incident.
    bad: u64,
    times: Option<Quantiles>,
}

/// Updates the targets of the open incidents from the statistics of all nodes.
pub(in crate::doctor) async fn find_outliers(doctor: &Doctor, node: &Node, member: &Member) {
    let since_s = doctor
        .incidents
        .lock()
        .0
        .iter()
        .filter(|one| one.needs_outliers())
        .map(|one| one.regression.since.as_secs())
        .min();
    let Some(since_s) = since_s else { return };

    let now_s = Timestamp::now().as_secs();
    let times_s = since_s.max(now_s.saturating_sub(COMPARED_S))..now_s + 1;
    let answers = ask_for(
        &node.traffic,
        member,
        Span::new(times_s, Query::new(By::Target).parts()),
    )
    .await
    .answers;
    let mut sum = Sum::default();
    for (_, summary) in summaries(&answers, 0) {
        sum.add("", summary);
    }
    for incident in doctor
        .incidents
        .lock()
        .0
        .iter_mut()
        .filter(|one| one.needs_outliers())
    {
        let route = incident.row.routes.first().cloned();
        let upstream = incident
            .harm()
            .failure
            .upstream
            .as_deref()
            .map(str::to_owned);
        let query = Query {
            route,
            upstream,
            top: usize::MAX,
            ..Query::new(By::Target)
        };
        let Ok(answer) = query.answer(&sum, |_| None) else {
            continue;
        };

        let is_late = is_abandoned(incident.harm().failure.reason.as_deref());
        incident.only_targets = select(
            answer.rows,
            if is_late {
                Symptom::Slow
            } else {
                incident.harm().symptom
            },
        );
    }
}

impl Incident {
    /// True if the incident may come from some targets. During the recovery, the last result stays.
    fn needs_outliers(&self) -> bool {
        let regression = &self.regression;
        regression.ended_at.is_none()
            && regression.harm.share * 2.0 >= regression.peak()
            && self.row.routes.len() == 1
            && self.harm().failure.upstream.is_some()
            && self.harm().failure.policy.is_none()
            && self.dependency.is_none()
    }
}

/// Returns the targets that have the symptom, or none if the targets are alike.
fn select(rows: Vec<Row>, symptom: Symptom) -> Vec<String> {
    let targets = rows.into_iter().filter_map(
        |Row {
             keys,
             requests,
             columns,
             ..
         }| {
            let Columns::Part {
                client_errors,
                errors,
                times,
            } = columns
            else {
                return None;
            };
            let bad = if symptom == Symptom::ClientErrors {
                client_errors
            } else {
                errors
            };
            Some(Attempts {
                target: keys.into_iter().next()?,
                all: requests,
                bad,
                times,
            })
        },
    );
    let targets: Vec<Attempts> = targets.collect();
    let slow = if symptom == Symptom::Slow {
        find_slow(&targets)
    } else {
        None
    };

    // A timeout at one target, and a retry at another, also make a response slow.
    let outliers = slow.or_else(|| find_failing(&targets)).unwrap_or_default();
    let mut names: Vec<String> = outliers.iter().map(|one| one.target.clone()).collect();
    names.sort_unstable();
    names
}

/// Splits the targets into those whose `badness` is over half of the highest, and the others.
fn split(targets: &[Attempts], badness: fn(&Attempts) -> f64) -> (Vec<&Attempts>, Vec<&Attempts>) {
    let highest = targets.iter().map(badness).fold(0.0, f64::max);
    targets.iter().partition(|one| badness(one) * 2.0 > highest)
}

fn find_failing(targets: &[Attempts]) -> Option<Vec<&Attempts>> {
    let (failing, others) = split(targets, |one| {
        if one.bad < BAD_MIN {
            0.0
        } else {
            one.bad as f64 / one.all as f64
        }
    });
    let add_up = |group: &[&Attempts]| {
        group.iter().fold((0.0, 0.0), |(bad, all), one| {
            (bad + one.bad as f64, all + one.all as f64)
        })
    };
    let (bad, all) = add_up(&failing);
    let (others_bad, others_all) = add_up(&others);
    let expected = others_all * bad / f64::max(all, 1.0);
    (expected >= EXPECTED_MIN && others_bad * 10.0 <= expected).then_some(failing)
}

fn find_slow(targets: &[Attempts]) -> Option<Vec<&Attempts>> {
    let median = |one: &Attempts| {
        one.times
            .filter(|_| one.all >= BAD_MIN)
            .map_or(0.0, |times| times.p50)
    };
    let (slow, others) = split(targets, median);
    let usual = others
        .iter()
        .filter(|one| one.all >= BAD_MIN)
        .filter_map(|one| Some(one.times?.p95))
        .reduce(f64::max)?;
    let limit = f64::max(2.0 * usual, usual + SLOWER_US);
    (!slow.is_empty() && slow.iter().all(|one| median(one) > limit)).then_some(slow)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each target has 20 attempts, and is given by its errors and its response time in
    /// milliseconds.
    fn outliers(symptom: Symptom, targets: &[(u64, f64)]) -> String {
        let rows = ('a'..='z').zip(targets).map(|(name, &(errors, ms))| {
            let times = Some(Quantiles {
                p50: ms * 1_000.0,
                p95: ms * 1_500.0,
                p99: ms * 2_000.0,
            });
            Row {
                keys: vec![name.to_string()],
                requests: 20,
                cost: 0,
                columns: Columns::Part {
                    client_errors: 0,
                    errors,
                    times,
                },
            }
        });
        select(rows.collect(), symptom).concat()
    }

    #[test]
    fn targets_are_named_only_if_the_others_work_well() {
        assert_eq!(
            outliers(Symptom::Errors, &[(0, 5.0), (20, 5.0), (1, 5.0), (18, 5.0)]),
            "bd"
        );
        assert_eq!(
            outliers(Symptom::Errors, &[(4, 5.0), (12, 5.0), (5, 900.0)]),
            ""
        );
        assert_eq!(outliers(Symptom::Errors, &[(20, 5.0)]), "");
        assert_eq!(outliers(Symptom::Slow, &[(0, 5.0), (0, 900.0)]), "b");
        assert_eq!(outliers(Symptom::Slow, &[(0, 5.0), (20, 5.0)]), "b");
        assert_eq!(outliers(Symptom::Slow, &[(0, 400.0), (0, 900.0)]), "");
        assert_eq!(outliers(Symptom::Slow, &[(0, 1.0), (0, 9.0)]), "");
    }
}
