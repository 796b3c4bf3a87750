//! Checks whether the error rate or latency of a route has risen.

use model::api::{FoundProblem, ProblemKind};
use traffic::{Trace, Worse};

use super::CheckContext;

/// The maximum number of routes that are reported.
const ROUTES_MAX: usize = 20;

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    visit.worse.iter().take(ROUTES_MAX).map(|Trace { route, worse, .. }| describe(route, *worse)).collect()
}

fn describe(route: &str, worse: Worse) -> FoundProblem {
    let (what, clients) = match worse {
        Worse::Errors { from, to } => {
            let percent = |share: f64| format!("{:.1} %", share * 100.0);
            let (from, to) = (percent(from), percent(to));
            (format!("the errors of route {route} have risen from {from} to {to}"), "get more errors")
        }
        Worse::Slower { from_us, to_us } => {
            let (from_ms, to_ms) = (from_us / 1e3, to_us / 1e3);
            let what = format!(
                "route {route} has become slower: 99 % of the requests took up to {from_ms:.0} ms, and now {to_ms:.0} ms"
            );
            (what, "wait longer")
        }
    };
    let next = "gwctl traffic says since when, and after which change";
    FoundProblem::new(ProblemKind::ErrorsUp, route, what, clients, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_that_has_become_worse_is_described_with_numbers() {
        let found = describe("orders", Worse::Errors { from: 0.001, to: 0.042 });
        assert_eq!(found.what, "the errors of route orders have risen from 0.1 % to 4.2 %");
        let found = describe("orders", Worse::Slower { from_us: 20_000.0, to_us: 81_000.0 });
        assert!(found.what.ends_with("took up to 20 ms, and now 81 ms"), "{}", found.what);
    }
}
