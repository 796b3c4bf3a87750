//! The clock and the blocking threads. Simulations replace both, so that a run can be repeated.

pub(crate) mod blocking;
#[cfg(test)]
pub(crate) mod simulated;

#[cfg(not(test))]
pub(crate) fn now() -> base::clock::Timestamp {
    base::clock::Timestamp::now()
}

#[cfg(test)]
pub(crate) use self::simulated::now;
