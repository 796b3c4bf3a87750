//! Keeps the *further causes* of a problem: the blamed revisions other than its `revision`.
//!
//! They are listed in `involves`, and become a text only in the report. By then, those that the
//! caller may not see are gone.

use std::collections::BTreeSet;

use model::{
    Revision,
    api::{FoundProblem, ProblemSubject},
};

use super::list_names;

/// The maximum number of further causes of a problem.
const CAUSES_MAX: usize = 20;

/// Returns the further causes, the newest first.
pub(super) fn further(problem: &FoundProblem) -> Vec<Revision> {
    let subjects = problem.involves.iter();
    subjects
        .filter_map(|subject| match subject {
            ProblemSubject::Revision { revision } => Some(*revision),
            _ => None,
        })
        .collect()
}

/// Adds further causes. The problem's own revision is left out.
pub(super) fn add(problem: &mut FoundProblem, revisions: impl IntoIterator<Item = Revision>) {
    let mut all = take(problem);
    all.extend(revisions);
    all.retain(|revision| Some(*revision) != problem.revision);

    let newest = all.into_iter().rev().take(CAUSES_MAX);
    let subjects = newest.map(|revision| ProblemSubject::Revision { revision });
    problem.involves.extend(subjects);
}

/// Removes the further causes, and returns them.
fn take(problem: &mut FoundProblem) -> BTreeSet<Revision> {
    let revisions = further(problem).into_iter().collect();
    problem
        .involves
        .retain(|subject| !matches!(subject, ProblemSubject::Revision { .. }));
    revisions
}

/// Names the further causes that are in effect. If the problem has no revision, as in the summary
/// for a team, the newest one that can be reverted becomes its revision.
pub(super) fn mention(
    problem: &mut FoundProblem,
    is_undone: impl Fn(Revision) -> bool,
    can_revert: impl Fn(Revision) -> bool,
) {
    let mut revisions = take(problem);
    revisions.retain(|revision| !is_undone(*revision));
    if problem.revision.is_none()
        && let Some(&newest) = revisions.iter().rfind(|revision| can_revert(**revision))
    {
        problem.advise_revert(&format!(". To undo revision {newest}: "), newest);
    }
    add(problem, revisions);

    let numbers: Vec<String> = further(problem).iter().map(Revision::to_string).collect();
    let noun = match numbers.len() {
        0 => return,
        1 => "revision",
        _ => "revisions",
    };
    let lead_in = if problem.revision.is_some() {
        "Also caused by"
    } else {
        "Caused by"
    };
    problem.next += &format!(". {lead_in} {noun} {}", list_names(&numbers));
}

#[cfg(test)]
mod tests {
    use model::api::ProblemKind;

    use super::*;

    #[test]
    fn the_report_names_the_further_causes_that_are_in_effect() {
        // Revision 3 is undone, and revision 4 can't be reverted.
        let advice = |revision: Option<u64>, others: &[u64]| {
            let about = ProblemSubject::None;
            let mut problem = FoundProblem::new(ProblemKind::TargetsOut, about, "", "", "Look");
            problem.revision = revision.map(Revision);
            add(&mut problem, others.iter().copied().map(Revision));
            mention(&mut problem, |one| one.0 == 3, |one| one.0 != 4);
            problem.next.to_string()
        };
        assert_eq!(advice(Some(5), &[5, 3]), "Look");
        assert_eq!(
            advice(Some(5), &[1, 2, 3]),
            "Look. Also caused by revisions 2, 1"
        );
        assert_eq!(advice(None, &[4]), "Look. Caused by revision 4");
        assert_eq!(
            advice(None, &[2, 4]),
            "Look. To undo revision 2: gwctl revert 2. Also caused by revision 4"
        );
    }
}
