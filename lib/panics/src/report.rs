//! A caught panic, with its log line and its counter.

use std::{
    any::Any,
    cell::Cell,
    panic::Location,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use base::log_limit::LogLimit;

/// Each kind of operation logs at most [`LINES_MAX`] panics in this time.
const LOG_WINDOW: Duration = Duration::from_secs(10);
const LINES_MAX: u32 = 5;
/// The maximum length of a logged message, in characters.
const MESSAGE_CHARS_MAX: usize = 300;

static COUNTS: [AtomicU64; Operation::ALL.len()] =
    [const { AtomicU64::new(0) }; Operation::ALL.len()];
static LOG_LIMITS: [LogLimit; Operation::ALL.len()] =
    [const { LogLimit::new(LINES_MAX, LOG_WINDOW) }; Operation::ALL.len()];

thread_local! {
    /// The details of the panic that unwinds this thread.
    static UNWINDING: Cell<Option<Box<Details>>> = const { Cell::new(None) };
}

/// The kind of operation that a panic has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Operation {
    /// A request of a client.
    Request,
    /// A connection or an HTTP/2 stream.
    Connection,
    /// A call of the admin API, or a call of another node.
    Admin,
    /// The check of a change, before it is proposed.
    Check,
    /// The installation of a config.
    Install,
    /// Work for which no caller waits.
    #[default]
    Background,
}

impl Operation {
    /// All kinds of operations.
    pub const ALL: [Self; 6] = [
        Self::Request,
        Self::Connection,
        Self::Admin,
        Self::Check,
        Self::Install,
        Self::Background,
    ];

    /// Returns the name in logs and metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns how many operations of this kind have panicked in this process.
    pub fn panic_count(self) -> u64 {
        COUNTS[self as usize].load(Relaxed)
    }
}

/// A caught panic. It is counted and logged exactly once: by [`Panic::report`], or else as
/// [`Operation::Background`] when it is dropped.
#[derive(Debug)]
pub struct Panic(Box<Details>);

#[derive(Debug, Default)]
struct Details {
    operation: Operation,
    location: String,
    message: String,
    /// Pairs such as `route=orders`.
    labels: Vec<String>,
}

/// Records the location of a panic that begins. Returns `false` if the thread already unwinds.
pub(crate) fn begin(location: Option<&Location<'_>>) -> bool {
    let location = location.map(ToString::to_string).unwrap_or_default();
    let details = Box::new(Details {
        location,
        ..Details::default()
    });
    UNWINDING
        .try_with(|unwinding| unwinding.replace(Some(details)).is_none())
        .unwrap_or(false)
}

/// Adds a label to the panic that unwinds this thread.
#[cold]
pub(crate) fn add_label(key: &str, value: &str) {
    let mut details = UNWINDING.take().unwrap_or_default();
    details.labels.push(format!("{key}={value}"));
    UNWINDING.set(Some(details));
}

impl Panic {
    #[cold]
    pub(crate) fn new(payload: Box<dyn Any + Send>) -> Self {
        let mut details = UNWINDING
            .try_with(Cell::take)
            .ok()
            .flatten()
            .unwrap_or_default();
        match payload.downcast::<Self>() {
            Ok(mut resumed) => {
                resumed.0.labels.append(&mut details.labels);
                *resumed
            }
            Err(payload) => {
                let formatted = payload.downcast_ref::<String>().map(String::as_str);
                let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
                details.message = message
                    .unwrap_or_default()
                    .chars()
                    .take(MESSAGE_CHARS_MAX)
                    .collect();
                Self(details)
            }
        }
    }

    /// Returns `file:line:column` of the panic. Empty without
    /// [`install_hook`](crate::install_hook). Unlike the message of a panic, this never contains
    /// data of a request or a config.
    pub fn location(&self) -> &str {
        &self.0.location
    }

    /// Adds `key=value` to the log line.
    #[must_use]
    pub fn label(mut self, key: &str, value: &str) -> Self {
        self.0.labels.push(format!("{key}={value}"));
        self
    }

    /// Counts the panic, and logs it subject to a rate limit.
    pub fn report(mut self, operation: Operation) {
        // `Drop` does the counting and logging.
        self.0.operation = operation;
    }

    /// Resumes the panic on this thread.
    pub(crate) fn resume(self) -> ! {
        // Unlike `resume_unwind`, this calls the hook, which aborts if nothing catches the panic.
        std::panic::panic_any(self)
    }

    pub(crate) fn log(&self) {
        let Details {
            operation,
            location,
            message,
            labels,
        } = &*self.0;
        let operation = operation.as_str();
        let context = labels.join(" ");
        tracing::error!(
            operation,
            context = context.as_str(),
            location = location.as_str(),
            panic = message.as_str(),
            "an operation has panicked. This is a bug: please report it"
        );
    }
}

impl Drop for Panic {
    fn drop(&mut self) {
        let index = self.0.operation as usize;
        COUNTS[index].fetch_add(1, Relaxed);
        if LOG_LIMITS[index].admit() {
            self.log();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{STACK_BYTES, catch, with_label, with_stack};

    #[test]
    fn a_panic_keeps_its_message_and_labels_across_threads_and_counts_once() {
        let inner = || with_label("step", || "a", || assert_eq!(1 + 1, 3, "on purpose"));
        let outer = || with_label("policy", || "b", || with_stack("test", STACK_BYTES, inner));
        let panic = catch(outer).unwrap_err().label("route", "c");
        assert!(panic.0.message.contains("on purpose"), "{panic:?}");
        assert_eq!(panic.0.labels, ["step=a", "policy=b", "route=c"]);
        panic.report(Operation::Check);
        assert_eq!(Operation::Check.panic_count(), 1);
    }
}
