//! Tracks the revisions that this node knows of and does not serve yet.

use std::{collections::VecDeque, time::Duration};

use model::Revision;
use tokio::time::Instant;

/// How long a running node may lack a revision that other members serve.
const LAG_MAX: Duration = Duration::from_secs(10);
/// The maximum number of missing revisions whose times are kept.
const MISSING_MAX: usize = 64;

/// The revisions that other members serve and this node does not, the oldest first, with the time
/// when this node learned of each.
#[derive(Debug, Default)]
pub(super) struct Backlog(VecDeque<(Revision, Instant)>);

impl Backlog {
    /// Records the revision that this node serves, and the `newest` revision of the other members.
    pub(super) fn update(&mut self, installed: Revision, newest: Revision) {
        if installed >= newest {
            self.0.clear();
            return;
        }
        self.0
            .retain(|(missing, _)| installed < *missing && *missing <= newest);

        let is_new = self.0.back().is_none_or(|(missing, _)| *missing < newest);
        if is_new && self.0.len() < MISSING_MAX {
            self.0.push_back((newest, Instant::now()));
        }
    }

    /// The oldest missing revision.
    pub(super) fn missing(&self) -> Option<Revision> {
        self.0.front().map(|(revision, _)| *revision)
    }

    /// The oldest missing revision, if it has been missing for too long.
    pub(super) fn overdue(&self) -> Option<Revision> {
        self.0
            .front()
            .filter(|(_, since)| since.elapsed() >= LAG_MAX)
            .map(|(revision, _)| *revision)
    }
}

/// How far a new process is from serving the changes that were committed before it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum StartupPhase {
    /// No leader has sent its commit index yet.
    #[default]
    Unknown,
    /// The log must be applied up to this index.
    Applying(u64),
    /// The data plane must install this revision.
    Installing(Revision),
    CaughtUp,
}

/// The progress of this node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Position {
    /// The commit index that a leader has sent to this process, or this node's own as the leader.
    pub(super) committed: Option<u64>,
    pub(super) applied: Option<u64>,
    /// The revision in the applied state.
    pub(super) revision: Revision,
    /// The revision with which this node serves clients.
    pub(super) installed: Revision,
}

impl StartupPhase {
    /// Takes all steps that `position` allows. Later changes don't move the goal, so a node also
    /// catches up while the config changes all the time.
    pub(super) fn advance(self, position: Position) -> Self {
        let next = match (self, position.committed) {
            (Self::Unknown, Some(index)) => Self::Applying(index),
            (Self::Applying(index), _) if position.applied >= Some(index) => {
                Self::Installing(position.revision)
            }
            (Self::Installing(revision), _) if position.installed >= revision => Self::CaughtUp,
            _ => return self,
        };
        next.advance(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_revision_is_overdue_ten_seconds_after_it_became_known() {
        let mut backlog = Backlog::default();
        // Seconds since the last step, installed, newest, and the overdue revision.
        let steps = [
            (0, 1, 2, None),
            (1, 1, 3, None),
            (9, 1, 4, Some(2)),
            // Slow progress does not restart the time.
            (1, 2, 5, Some(3)),
            (1, 4, 6, None),
            (60, 4, 6, Some(5)),
            // No other member answers any more.
            (1, 4, 0, None),
        ];
        for (seconds, installed, newest, overdue) in steps {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            backlog.update(Revision(installed), Revision(newest));
            assert_eq!(
                backlog.overdue(),
                overdue.map(Revision),
                "{installed} of {newest}"
            );
        }
    }

    #[test]
    fn a_start_waits_for_the_first_commit_index_and_not_for_later_ones() {
        let at = |committed, applied, revision, installed| Position {
            committed,
            applied: Some(applied),
            revision: Revision(revision),
            installed: Revision(installed),
        };
        let start = StartupPhase::default().advance(at(None, 5, 1, 1));
        assert_eq!(start, StartupPhase::Unknown);

        let start = start
            .advance(at(Some(50), 5, 1, 1))
            .advance(at(Some(70), 55, 30, 20));
        assert_eq!(start, StartupPhase::Installing(Revision(30)));
        assert_eq!(
            start.advance(at(Some(90), 80, 60, 30)),
            StartupPhase::CaughtUp
        );
        assert_eq!(
            StartupPhase::default().advance(at(Some(5), 5, 1, 1)),
            StartupPhase::CaughtUp
        );
    }
}
