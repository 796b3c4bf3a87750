//! The clock and the blocking threads. Simulations replace both, so that a run can be repeated.

pub(crate) mod blocking;
#[cfg(test)]
pub(crate) mod simulated;

#[cfg(test)]
pub(crate) use self::simulated::now_ms;

/// The current time, in milliseconds since the Unix epoch.
#[cfg(not(test))]
pub(crate) fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
