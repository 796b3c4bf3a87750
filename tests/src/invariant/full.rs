//! Promise 9: a node with a full disk continues to serve clients, and catches up when there is
//! space again.

use super::{Impairment, Observed};

/// Finds failed requests at nodes with full disks, and nodes that have not caught up.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut problems = Vec::new();
    for period in observed.periods_with(Impairment::DiskFull) {
        for failure in period.failures(observed) {
            problems.push(format!(
                "{} failed a request while its disk was full: {}",
                period.node, failure.why
            ));
        }
        if !observed
            .final_reads
            .iter()
            .any(|read| read.node == period.node && read.revision().is_some())
        {
            problems.push(format!(
                "{} has not caught up after its disk was full",
                period.node
            ));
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
    fn failed_requests_and_nodes_that_do_not_catch_up_are_found() {
        let mut observed = observed();
        observed.impaired_periods = vec![ImpairedPeriod {
            node: "node2".into(),
            impairment: Impairment::DiskFull,
            from_us: 18,
            to_us: 30,
        }];
        assert_eq!(check(&observed), Vec::<String>::new());

        let why = "status 503".to_owned();
        observed.failures = vec![Failure {
            node: "node2".into(),
            began_us: 20,
            ended_us: 21,
            why,
        }];
        assert_eq!(check(&observed).len(), 1);
        observed.final_reads.truncate(1);
        assert_eq!(check(&observed).len(), 2);
    }
}
