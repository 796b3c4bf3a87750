//! Rejects Raft messages that no correct member sends.
//!
//! openraft trusts its peers. A message with the maximum term would crash this node and, through
//! the reply, the leader. Out-of-order log ids would corrupt the log.

use model::NodeId;
use tonic::Status;

use crate::state::types::{Entry, LogId, Vote, term};

/// Maximum number of terms by which a message may be ahead of this node. This covers half a year of
/// missed elections, one per second.
const TERMS_AHEAD_MAX: u64 = 1 << 24;
/// Log indexes must be lower than this, so that they can't overflow.
const INDEX_MAX: u64 = 1 << 62;

fn invalid(what: &str) -> Status {
    Status::invalid_argument(format!("no correct member sends this: {what}"))
}

/// Checks a vote that `from` sends as a candidate or leader, given the term of this node.
pub(crate) fn check_vote(vote: &Vote, from: NodeId, own_term: u64) -> Result<(), Status> {
    if vote.leader_id.voted_for != from.0 {
        return Err(invalid("the vote of another node"));
    }
    if vote.leader_id.term > own_term.saturating_add(TERMS_AHEAD_MAX) {
        return Err(invalid("a term that is too far ahead"));
    }
    Ok(())
}

/// Checks the id of a log entry that the sender of `vote` knows.
pub(crate) fn check_log_id(id: Option<&LogId>, vote: &Vote) -> Result<(), Status> {
    match id {
        Some(id) if id.index >= INDEX_MAX => Err(invalid("a log index that is too large")),
        Some(id) if term(id) > vote.leader_id.term => Err(invalid("a log entry of a later term")),
        _ => Ok(()),
    }
}

/// Checks the last log entry of a snapshot, given the last log entry that is applied here.
pub(crate) fn check_snapshot(
    last: Option<&LogId>,
    applied: Option<&LogId>,
    vote: &Vote,
) -> Result<(), Status> {
    check_log_id(last, vote)?;
    // Log ids are ordered by term first. A committed entry of a later term can't have a lower
    // index.
    if let Some(last) = last
        && let Some(applied) = applied
        && last > applied
        && last.index <= applied.index
    {
        return Err(invalid("a snapshot that contradicts what is applied"));
    }
    Ok(())
}

/// Checks that these entries continue the log after `previous`.
pub(crate) fn check_entries(
    previous: Option<&LogId>,
    entries: &[Entry],
    vote: &Vote,
) -> Result<(), Status> {
    check_log_id(previous, vote)?;
    let mut last = previous;
    for entry in entries {
        let id = &entry.log_id;
        check_log_id(Some(id), vote)?;
        let continues = match last {
            Some(last) => id.index == last.index + 1 && term(id) >= term(last),
            None => id.index == 0,
        };
        if !continues {
            return Err(invalid("log entries that don't follow each other"));
        }
        last = Some(id);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::state::types::log_id;

    fn entries(ids: &[(u64, u64)]) -> Vec<Entry> {
        ids.iter()
            .map(|(term, index)| Entry {
                log_id: log_id(*term, *index),
                payload: EntryPayload::Blank,
            })
            .collect()
    }

    #[test]
    fn votes_for_others_and_terms_far_ahead_are_rejected() {
        let check = |term, node| check_vote(&Vote::new_committed(term, node), NodeId(3), 7);
        assert!(
            check(0, 3).is_ok() && check(8, 3).is_ok() && check(7 + TERMS_AHEAD_MAX, 3).is_ok()
        );
        assert!(
            check(8, 2).is_err()
                && check(8 + TERMS_AHEAD_MAX, 3).is_err()
                && check(u64::MAX, 3).is_err()
        );
    }

    #[test]
    fn snapshots_that_contradict_the_applied_state_are_rejected() {
        let vote = Vote::new_committed(5, 1);
        let check = |last: (u64, u64)| {
            check_snapshot(Some(&log_id(last.0, last.1)), Some(&log_id(3, 9)), &vote).is_ok()
        };
        assert!(check((3, 9)) && check((2, 8)) && check((4, 10)));
        assert!(!check((4, 9)) && !check((4, 8)) && !check((6, 10)));
    }

    #[test]
    fn entries_must_be_consecutive_and_not_from_later_terms() {
        let vote = Vote::new_committed(5, 1);
        let check = |previous: Option<(u64, u64)>, ids: &[(u64, u64)]| {
            let previous = previous.map(|(term, index)| log_id(term, index));
            check_entries(previous.as_ref(), &entries(ids), &vote).is_ok()
        };
        assert!(check(None, &[]) && check(None, &[(0, 0), (1, 1)]));
        assert!(check(Some((3, 9)), &[(3, 10), (5, 11), (5, 12)]));
        assert!(!check(None, &[(1, 1)]), "the first entry is missing");
        assert!(!check(Some((3, 9)), &[(3, 11)]), "a gap");
        assert!(
            !check(Some((3, 9)), &[(2, 10)]),
            "an earlier term after a later one"
        );
        assert!(
            !check(Some((3, 9)), &[(6, 10)]),
            "a term after the leader's"
        );
        assert!(
            !check(Some((3, u64::MAX)), &[]) && !check(Some((3, INDEX_MAX - 1)), &[(3, INDEX_MAX)])
        );
    }
}
