//! Promise 3: transactions are atomic. A reader sees all of a revision or none of it.

use super::Observed;
use crate::history::order;

/// Finds reads whose values differ from the writes up to their revision, such as half of a
/// transaction.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut reads = observed.reports.views.clone();
    reads.extend(observed.final_reads.iter().cloned());
    order::check_reads(&observed.history, &reads)
}

#[cfg(test)]
mod tests {
    use super::{
        super::samples::{observed, operation, read, values},
        *,
    };
    use crate::history::{Action, Condition, Outcome};

    #[test]
    fn half_of_a_transaction_is_found() {
        let mut observed = observed();
        let action = Action::Write {
            values: values(&[("a", 3), ("b", 4)]),
            only_if: Condition::Always,
        };
        observed
            .history
            .operations
            .push(operation("node1", 50, action, Outcome::Committed(3)));
        observed
            .reports
            .views
            .push(read("node2", 60, 3, &[("a", 3), ("b", 4)]));
        assert_eq!(check(&observed), Vec::<String>::new());

        observed
            .reports
            .views
            .push(read("node2", 70, 3, &[("a", 3)]));
        assert_eq!(check(&observed).len(), 1);
    }
}
