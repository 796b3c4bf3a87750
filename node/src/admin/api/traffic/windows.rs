//! Chooses the minutes that a comparison uses on each side of a revision.

use std::ops::Range;

use model::Revision;

use crate::traffic::MINUTE_S;

/// The maximum length of a window.
const WINDOW_S: u64 = 10 * MINUTE_S;

/// Whole minutes, in seconds since the Unix epoch. The minute of a revision is in neither window,
/// because it has traffic from both configs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Windows {
    pub(super) before_s: Range<u64>,
    pub(super) after_s: Range<u64>,
    /// The revisions whose effects no window can leave out.
    pub(super) together_with: Vec<Revision>,
}

impl Windows {
    pub(super) fn around(installed_s: u64) -> Self {
        let start_s = start_of_minute(installed_s);
        let end_s = start_s + MINUTE_S;
        Self {
            before_s: start_s.saturating_sub(WINDOW_S)..start_s,
            after_s: end_s..end_s + WINDOW_S,
            together_with: Vec::new(),
        }
    }

    /// True if a revision at this time can change the traffic of a window.
    pub(super) fn spans(&self, at_s: u64) -> bool {
        (self.before_s.start..self.after_s.end).contains(&at_s)
    }

    /// Shortens a window so that another revision has no effect in it, unless no minute would be
    /// left.
    pub(super) fn exclude(&mut self, revision: Revision, at_s: u64) {
        let start_s = start_of_minute(at_s);
        let end_s = start_s + MINUTE_S;
        if end_s < self.before_s.end {
            self.before_s.start = self.before_s.start.max(end_s);
        } else if start_s > self.after_s.start {
            self.after_s.end = self.after_s.end.min(start_s);
        } else {
            self.together_with.push(revision);
        }
    }
}

fn start_of_minute(at_s: u64) -> u64 {
    at_s / MINUTE_S * MINUTE_S
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_ends_at_the_nearest_other_revision() {
        let mut windows = Windows::around(6_010);
        assert_eq!(windows.before_s, 5_400..6_000);
        assert_eq!(windows.after_s, 6_060..6_660);

        for at_s in [5_879, 5_500, 6_120, 6_500] {
            windows.exclude(Revision(1), at_s);
        }
        assert_eq!(windows.before_s, 5_880..6_000);
        assert_eq!(windows.after_s, 6_060..6_120);
        assert_eq!(windows.together_with, []);
    }

    #[test]
    fn a_revision_without_a_whole_minute_in_between_is_named() {
        for at_s in [5_940, 6_011, 6_119] {
            let mut windows = Windows::around(6_010);
            windows.exclude(Revision(7), at_s);
            let expected = Windows {
                together_with: vec![Revision(7)],
                ..Windows::around(6_010)
            };
            assert_eq!(windows, expected);
        }
    }
}
