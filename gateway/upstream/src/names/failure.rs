//! Why a name can't be resolved.

use std::time::{Duration, Instant};

use hickory_resolver::net::NetError;

use super::{Resolution, WatchedName, resolver::NO_ADDRESSES};

/// A lookup that takes longer counts as failed. With its retries, the resolver gives up much later.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Why a lookup has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupFailure {
    /// The name server says that the name has no address.
    NoAddress,
    /// The name server does not answer, or answers with this error.
    Server(String),
}

/// The state of the lookups of a name.
#[derive(Debug, Default)]
pub(super) struct LookupStatus {
    running_since: Option<Instant>,
    failure: Option<LookupFailure>,
}

impl WatchedName {
    /// Returns the DNS name.
    pub(crate) fn name(&self) -> &str {
        self.query.name()
    }

    /// Awaits a lookup of this name, and records whether it fails.
    pub(super) async fn observe<T>(
        &self,
        lookup: impl Future<Output = Result<T, NetError>>,
    ) -> Result<T, NetError> {
        self.status.lock().running_since = Some(Instant::now());
        let result = lookup.await;
        let failure = result.as_ref().err().map(|error| match error {
            NetError::Message(NO_ADDRESSES) => LookupFailure::NoAddress,
            _ if error.is_no_records_found() => LookupFailure::NoAddress,
            _ => LookupFailure::Server(error.to_string()),
        });
        *self.status.lock() = LookupStatus { running_since: None, failure };
        result
    }

    /// Returns why the last lookup has failed, and whether earlier addresses are still in use.
    pub(crate) fn failure(&self) -> Option<(LookupFailure, bool)> {
        let has_addresses = matches!(self.resolution().0, Resolution::Resolved(_));
        let status = self.status.lock();
        let is_late = status.running_since.is_some_and(|since| since.elapsed() > ANSWER_MAX);
        let late = is_late.then(|| LookupFailure::Server("no answer".to_owned()));
        Some((status.failure.clone().or(late)?, has_addresses))
    }
}
