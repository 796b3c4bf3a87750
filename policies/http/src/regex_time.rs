//! Limits the time for which the regexes of all policies of this crate search one request.

use std::time::Duration;

use base::regex::with_time_left;
use http::Extensions;

/// The same time as for the regexes of routes. Other requests wait for the worker.
const TIME_MAX: Duration = Duration::from_millis(250);

/// The note of a request that has spent some of its time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeLeft(pub(crate) Duration);

/// Runs `search` for the request with these notes. Returns `None` if its time is up.
pub(crate) fn limit<T>(notes: &mut Extensions, search: impl FnOnce() -> T) -> Option<T> {
    let before = notes.get::<TimeLeft>().map_or(TIME_MAX, |left| left.0);
    let mut left = before;
    let result = with_time_left(&mut left, search);
    // A note allocates, and usual searches are too short to be timed.
    if left != before {
        notes.insert(TimeLeft(left));
    }
    result
}

#[cfg(test)]
mod tests {
    use base::regex::{Extent, Regex};

    use super::*;

    #[test]
    fn the_policies_of_a_request_share_one_limit() {
        let regex = Regex::new(".*a.{40}", Extent::Whole).unwrap();
        let text = "a".repeat(100);
        let mut notes = Extensions::new();
        assert_eq!(limit(&mut notes, || true), Some(true));
        assert!(notes.is_empty());

        notes.insert(TimeLeft(Duration::from_nanos(1)));
        assert_eq!(limit(&mut notes, || regex.is_match(&text)), None);
        assert_eq!(limit(&mut notes, || true), None);
    }
}
