//! The clock and the blocking threads. Simulations replace both, so that a run can be repeated.

pub(crate) mod blocking;
#[cfg(test)]
pub(crate) mod simulated;

#[cfg(not(test))]
pub(crate) use base::clock::unix_ms as now_ms;

#[cfg(test)]
pub(crate) use self::simulated::now_ms;
