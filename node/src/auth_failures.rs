//! Counts rejected logins and logs them with the caller's address, so that operators notice someone
//! who tries stolen tokens.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use base::log_limit::LogLimit;
use gateway_proxy::Registry;
use parking_lot::Mutex;
use prometheus::{IntCounterVec, Opts};

/// The admin port, in the log and in metrics.
pub(crate) const ADMIN_PORT: &str = "admin";
/// The peer port, where nodes join.
pub(crate) const PEER_PORT: &str = "peer";

/// Each address is logged at most once per interval.
const INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of addresses logged per interval, so that attackers can't fill the disk.
const ADDRESSES_MAX: u32 = 20;

/// Counts and logs refused logins.
pub(crate) struct AuthFailures {
    total: IntCounterVec,
    logged: Mutex<LogWindow>,
}

/// Decides which failures are logged.
struct LogWindow {
    limit: LogLimit,
    /// When each address was last logged. Entries expire after one interval.
    addresses: BTreeMap<IpAddr, Instant>,
    /// The number of failures that were suppressed since the last log record.
    omitted: u64,
}

impl AuthFailures {
    /// Creates a counter of rejected logins, with its metric in `registry`.
    ///
    /// # Errors
    /// Fails if the registry already has a metric with this name.
    pub(crate) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let help = "Refused logins to the ports `admin` and `peer`.";
        let total = IntCounterVec::new(Opts::new("phalanx_refused_logins_total", help), &["port"])?;
        registry.register(Box::new(total.clone()))?;
        // Initialize the counters to 0, so that the first failure shows as an increase.
        for port in [ADMIN_PORT, PEER_PORT] {
            total.with_label_values(&[port]);
        }
        Ok(Self {
            total,
            logged: Mutex::new(LogWindow::new()),
        })
    }

    /// Counts and logs a rejected login. `who` names the caller if it is known, for example by the
    /// label of an expired token.
    pub(crate) fn refuse(
        &self,
        port: &'static str,
        address: IpAddr,
        who: Option<&str>,
        reason: &str,
    ) {
        self.total.with_label_values(&[port]).inc();
        let mut logged = self.logged.lock();
        if let Some(omitted) = logged.admit(address, Instant::now()) {
            drop(logged);
            tracing::warn!(port, %address, who, reason, omitted, "a login was refused");
        }
    }
}

impl LogWindow {
    fn new() -> Self {
        Self {
            limit: LogLimit::new(ADDRESSES_MAX, INTERVAL),
            addresses: BTreeMap::new(),
            omitted: 0,
        }
    }

    /// Returns `None` if this failure must not be logged. Otherwise returns the number of failures
    /// that were suppressed since the last log record.
    fn admit(&mut self, address: IpAddr, now: Instant) -> Option<u64> {
        self.addresses
            .retain(|_, logged_at| now < *logged_at + INTERVAL);
        if self.addresses.contains_key(&address) || !self.limit.admit_at(now) {
            self.omitted += 1;
            return None;
        }
        self.addresses.insert(address, now);
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_are_limited_per_address_and_in_total() {
        let begun = Instant::now();
        let mut logged = LogWindow::new();
        let address = |last: usize| -> IpAddr { format!("192.0.2.{last}").parse().unwrap() };
        assert_eq!(logged.admit(address(0), begun), Some(0));
        assert_eq!(logged.admit(address(0), begun), None);
        assert_eq!(logged.admit(address(1), begun), Some(1));
        let lines = (0..100)
            .filter(|last| logged.admit(address(*last), begun).is_some())
            .count();
        assert_eq!(lines, ADDRESSES_MAX as usize - 2);
        assert_eq!(logged.admit(address(0), begun + INTERVAL), Some(80));
    }
}
