//! Which registries fail on this node, since when, and why.
//!
//! `gwctl doctor` reports `RegistryDown` after 10 s, or after up to 50 s if the registry hangs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use base::text::shorten;
use model::Name;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A failure this soon after a recovery continues the previous failure. So a server that answers
/// lists but refuses each watch counts as down.
const RELAPSE_WINDOW: Duration = Duration::from_secs(2);
/// The maximum length of a reason, which can quote a server.
const REASON_CHARS_MAX: usize = 400;

/// The failures of all registries on one node. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Failures(Arc<Mutex<Vec<Weak<Part>>>>);

/// The longest current failure of a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The part that fails, such as `EndpointSlices` or `service billing`.
    pub part: String,
    /// The reason of the last failed attempt.
    pub reason: String,
    /// The time since the first failed attempt.
    pub duration: Duration,
}

/// A part of a registry's client that can fail by itself, such as one watch.
#[derive(Debug)]
struct Part {
    registry: Name,
    name: String,
    outage: Mutex<Option<Outage>>,
}

#[derive(Debug)]
struct Outage {
    began: Instant,
    ended: Option<Instant>,
    reason: String,
}

impl Outage {
    /// True if a failure at this moment continues the outage.
    fn is_recent(&self) -> bool {
        self.ended
            .is_none_or(|ended| ended.elapsed() < RELAPSE_WINDOW)
    }
}

impl Failures {
    /// Returns the reporter for one part of a registry.
    pub(crate) fn reporter(&self, registry: &Name, part: &str) -> Reporter {
        let part = Arc::new(Part {
            registry: registry.clone(),
            name: part.to_owned(),
            outage: Mutex::default(),
        });
        let mut parts = self.0.lock();
        parts.retain(|part| part.strong_count() > 0);
        parts.push(Arc::downgrade(&part));
        Reporter(part)
    }

    /// Returns the longest current failure of each registry that has one.
    pub fn current(&self) -> BTreeMap<Name, Failure> {
        let now = Instant::now();
        let mut longest = BTreeMap::<Name, Failure>::new();
        let parts = self.0.lock();
        for part in parts.iter().filter_map(Weak::upgrade) {
            let outage = part.outage.lock();
            let Some(Outage {
                began,
                ended: None,
                reason,
            }) = &*outage
            else {
                continue;
            };

            let duration = now.saturating_duration_since(*began);
            let longest_so_far = longest.get(&part.registry);
            if longest_so_far.is_none_or(|failure| failure.duration < duration) {
                let failure = Failure {
                    part: part.name.clone(),
                    reason: reason.clone(),
                    duration,
                };
                longest.insert(part.registry.clone(), failure);
            }
        }
        longest
    }
}

/// Reports whether one part of a registry works, and logs when it begins to fail.
/// Dropping it clears the part.
#[derive(Debug)]
pub(crate) struct Reporter(Arc<Part>);

impl Reporter {
    /// Records a failed attempt.
    pub(crate) fn fail(&self, reason: String) {
        let reason = shorten(&reason.replace(char::is_control, " "), REASON_CHARS_MAX);
        let mut outage = self.0.outage.lock();
        let previous = outage.take().filter(Outage::is_recent);
        if previous.is_none() {
            tracing::warn!(
                registry = %self.0.registry,
                part = %self.0.name,
                %reason,
                "a registry fails"
            );
        }

        let began = previous.map_or_else(Instant::now, |last| last.began);
        *outage = Some(Outage {
            began,
            ended: None,
            reason,
        });
    }

    /// Records a successful attempt.
    pub(crate) fn recover(&self) {
        let mut outage = self.0.outage.lock();
        if let Some(outage) = outage.as_mut() {
            outage.ended.get_or_insert_with(Instant::now);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failure_lasts_until_a_lasting_recovery_or_the_end_of_its_reporter() {
        let failures = Failures::default();
        let prod = Name::new("prod").unwrap();
        let current = || {
            failures
                .current()
                .remove("prod")
                .map(|one| (one.reason, one.duration.as_secs()))
        };
        let slices = failures.reporter(&prod, "slices");
        let routes = failures.reporter(&prod, "routes");
        slices.fail("refused".to_owned());
        advance(Duration::from_secs(7)).await;
        slices.recover();
        assert_eq!(current(), None);

        routes.fail("no\nanswer".to_owned());
        slices.fail("forbidden".to_owned());
        assert_eq!(current(), Some(("forbidden".to_owned(), 7)));

        slices.recover();
        advance(RELAPSE_WINDOW).await;
        slices.fail("forbidden".to_owned());
        assert_eq!(current(), Some(("no answer".to_owned(), 2)));
        drop((slices, routes));
        assert_eq!(current(), None);
    }
}
