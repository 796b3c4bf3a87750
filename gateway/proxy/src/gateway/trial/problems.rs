//! Collects the failures in a trial, which the data plane reports only in its log.

use std::{fmt, sync::Arc};

use gateway_core::support::DIAGNOSTIC;
use parking_lot::Mutex;
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
};

/// The maximum number of problems that a trial reports.
const PROBLEMS_MAX: usize = 100;

/// The problems of a trial.
#[derive(Debug, Clone, Default)]
pub(super) struct Problems(Arc<Mutex<Vec<String>>>);

impl Problems {
    /// Returns the `tracing` dispatcher for the trial's workers.
    pub(super) fn log(&self) -> Dispatch {
        Dispatch::new(self.clone())
    }

    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Subscriber for Problems {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::DEBUG && metadata.target() == DIAGNOSTIC
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = Text::default();
        event.record(&mut text);
        let mut problems = self.0.lock();
        if problems.len() < PROBLEMS_MAX {
            problems.push(text.finish());
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        // Spans are ignored, so all get the same id. It must not be 0.
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// A log message as one line: `an expression has failed (header x-a): body.a is missing`.
#[derive(Default)]
struct Text {
    message: String,
    location: String,
    reasons: String,
}

impl Text {
    fn finish(self) -> String {
        [self.message, self.location, self.reasons].concat()
    }
}

impl Visit for Text {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            "failure" | "error" | "reason" | "detail" | "problem" => {
                self.reasons += &format!(": {value:?}")
            }
            name => self.location += &format!(" ({name} {value:?})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reasons_of_failures_are_collected() {
        let problems = Problems::default();
        tracing::dispatcher::with_default(&problems.log(), || {
            tracing::debug!(target: DIAGNOSTIC, policy = "p", error = "no JSON", "it has failed");
            tracing::debug!(target: "gateway_proxy::server", "a connection ended");
            tracing::warn!(target: DIAGNOSTIC, "something else");
        });
        assert_eq!(problems.take(), ["it has failed (policy p): no JSON"]);
    }

    #[test]
    fn the_fields_of_an_event_are_kept_apart() {
        let problems = Problems::default();
        tracing::dispatcher::with_default(&problems.log(), || {
            tracing::debug!(
                target: DIAGNOSTIC,
                policy = "p",
                reason = "denied",
                detail = "No.",
                "refused"
            );
            tracing::debug!(target: DIAGNOSTIC, policy = "p", problem = "no JSON", "invalid");
            tracing::debug!(target: DIAGNOSTIC, step = "s", header = "h", "dropped");
        });

        let expected = [
            "refused (policy p): denied: No.",
            "invalid (policy p): no JSON",
            "dropped (step s) (header h)",
        ];
        assert_eq!(problems.take(), expected);
    }
}
