//! Promise 5: a node without a quorum continues to serve clients, and acknowledges no writes.

use super::{Impairment, Observed};
use crate::history::{Action, Outcome};

/// Finds failed requests and acknowledged writes at nodes without a quorum.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut problems = Vec::new();
    for period in observed.periods_with(Impairment::Isolated) {
        for failure in period.failures(observed) {
            problems.push(format!(
                "{} failed a request while it had no quorum: {}",
                period.node, failure.why
            ));
        }
        for operation in &observed.history.operations {
            let within =
                period.from_us <= operation.called_us && operation.returned_us <= period.to_us;
            let acknowledged = matches!(
                (&operation.action, &operation.outcome),
                (Action::Write { .. }, Outcome::Committed(_))
            );
            if within && acknowledged && operation.node == period.node {
                problems.push(format!(
                    "{} acknowledged a write while it had no quorum: {operation}",
                    period.node
                ));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Failure, ImpairedPeriod, samples::observed},
        *,
    };

    #[test]
    fn acknowledged_writes_and_failures_without_a_quorum_are_found() {
        let mut observed = observed();
        observed.impaired_periods = vec![ImpairedPeriod {
            node: "node1".into(),
            impairment: Impairment::Isolated,
            from_us: 18,
            to_us: 30,
        }];
        assert_eq!(check(&observed).len(), 1);

        let why = "status 503".to_owned();
        observed.failures = vec![Failure {
            node: "node1".into(),
            began_us: 20,
            ended_us: 21,
            why,
        }];
        assert_eq!(check(&observed).len(), 2);
    }
}
