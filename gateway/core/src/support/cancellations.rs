//! Limits how many HTTP/2 requests a client may cancel (rapid reset, CVE-2023-44487). Cancellations
//! are counted for each connection and for each address, because a client can open a new connection
//! at any time.
//!
//! Each connection has a token bucket, its [`Allowance`]. An address is *busy* if it has recently
//! opened many connections or cancelled many requests. Its new connections start with fewer tokens.

use std::{
    cell::Cell,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::atomic::{
        AtomicU64,
        Ordering::{AcqRel, Relaxed},
    },
};

use base::address::network;

use crate::support::timer::CoarseInstant;

/// A connection's allowance grows by one cancellation per this many milliseconds.
const REFILL_INTERVAL_MS: u64 = 100;
/// A new connection begins with the maximum allowance divided by this number.
const INITIAL_DIVISOR: u64 = 4;
/// A new connection from a busy address begins with the maximum allowance divided by this number.
const BUSY_INITIAL_DIVISOR: u64 = 20;
/// An address is busy if its count exceeds this multiple of the maximum allowance.
const BUSY_FACTOR: u64 = 5;
/// An address's count decays by one per this many milliseconds.
const DECAY_INTERVAL_MS: u64 = 10;

/// The number of rows of the count-min sketch.
const ROWS: u64 = 2;
/// The number of cells in each row.
const CELLS: u64 = 1 << 14;

/// The number of requests that the client may still cancel on a connection. The allowance grows
/// with time and with each answered request, up to a maximum.
#[derive(Debug, Default)]
pub struct Allowance {
    left: Cell<u64>,
    max: Cell<u64>,
    /// When the allowance was last refilled.
    refilled_at_ms: Cell<u64>,
    may_be_cancelled: Cell<bool>,
}

impl Allowance {
    /// Sets the allowance of a new connection. `max` is the maximum allowance.
    pub fn reset(&self, max: u64, is_busy: bool, now: CoarseInstant) {
        let divisor = if is_busy {
            BUSY_INITIAL_DIVISOR
        } else {
            INITIAL_DIVISOR
        };
        self.left.set(max.div_ceil(divisor));
        self.max.set(max);
        self.refilled_at_ms.set(now.as_millis());
        self.may_be_cancelled.set(is_busy);
    }

    /// Counts an answered request.
    pub fn earn(&self) {
        self.left.set(self.max.get().min(self.left.get() + 1));
    }

    /// Counts a cancelled request. Returns `false` if the allowance was already used up.
    pub fn spend(&self, now: CoarseInstant) -> bool {
        self.may_be_cancelled.set(true);

        let earned = now.as_millis().saturating_sub(self.refilled_at_ms.get()) / REFILL_INTERVAL_MS;
        // Advance by whole intervals only, so that the remainder counts towards the next token.
        self.refilled_at_ms
            .set(self.refilled_at_ms.get() + earned * REFILL_INTERVAL_MS);

        let left = self.max.get().min(self.left.get().saturating_add(earned));
        self.left.set(left.saturating_sub(1));
        left > 0
    }

    /// True if the next request may have been cancelled before the gateway handles it, because the
    /// client has cancelled others or its address is busy.
    pub fn may_be_cancelled(&self) -> bool {
        self.may_be_cancelled.get()
    }
}

/// The number of HTTP/2 connections that each address has recently opened, plus the number of
/// requests that it has recently cancelled.
///
/// A count-min sketch (Cormode and Muthukrishnan, 2005) needs the same memory for any number of
/// addresses. The count is too high for an address that shares both of its cells with other
/// addresses.
#[derive(Debug)]
pub struct CancellationsByAddress {
    /// Each cell has a count in its lower 32 bits, and the time of that count in its upper 32 bits,
    /// in units of [`DECAY_INTERVAL_MS`].
    cells: Box<[AtomicU64]>,
    hasher: RandomState,
    /// An address is busy if its count exceeds this number.
    busy_threshold: u64,
}

impl CancellationsByAddress {
    /// Creates the counters. `max` is the maximum allowance of a connection.
    pub fn new(max: u64) -> Self {
        let cells = (0..ROWS * CELLS).map(|_| AtomicU64::new(0)).collect();
        Self {
            cells,
            hasher: RandomState::new(),
            busy_threshold: max.saturating_mul(BUSY_FACTOR).min(u32::MAX.into()),
        }
    }

    /// Adds to the count of an address. Returns `true` if the address is busy.
    pub fn add(&self, address: IpAddr, count: u64, now: CoarseInstant) -> bool {
        // Only 32 bits of the time fit into a cell. They wrap around after 497 days.
        let tick = (now.as_millis() / DECAY_INTERVAL_MS) & u64::from(u32::MAX);
        let hash = self.hasher.hash_one(network(address));

        let mut lowest = u64::MAX;
        for row in 0..ROWS {
            // Each of the two rows uses one half of the hash.
            let index = row * CELLS + (hash >> (row * 32)) % CELLS;
            let cell = &self.cells[usize::try_from(index).unwrap_or(0)];
            let update = |old| Some((tick << 32) | self.next_count(old, count, tick));
            let (Ok(old) | Err(old)) = cell.try_update(AcqRel, Relaxed, update);
            lowest = lowest.min(self.next_count(old, count, tick));
        }
        lowest > self.busy_threshold
    }

    /// Returns the count of a cell after its decay until `tick`, plus `added`.
    fn next_count(&self, cell: u64, added: u64, tick: u64) -> u64 {
        let decay = tick.saturating_sub(cell >> 32);
        let count = (cell & u64::from(u32::MAX)).saturating_sub(decay);
        // The count is capped near the limit, so that an address recovers soon after an attack.
        (count + added).min(self.busy_threshold + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(millis: u64) -> CoarseInstant {
        CoarseInstant::from_millis(millis)
    }

    #[test]
    fn an_allowance_grows_with_time_and_with_answers() {
        let spent = |allowance: &Allowance, now_ms| {
            (0..1_000)
                .take_while(|_| allowance.spend(time(now_ms)))
                .count()
        };
        let allowance = Allowance::default();
        allowance.reset(200, false, time(1_000));
        assert!(!allowance.may_be_cancelled());
        assert_eq!(spent(&allowance, 1_000), 50);
        assert!(allowance.may_be_cancelled());
        assert_eq!(spent(&allowance, 2_050), 10);

        for _ in 0..7 {
            allowance.earn();
        }
        assert_eq!(spent(&allowance, 2_050), 7);
        assert_eq!(
            spent(&allowance, 2_100),
            1,
            "time since the last growth counts"
        );
        assert_eq!(spent(&allowance, 1_000_000), 200);

        allowance.reset(200, true, time(0));
        assert!(allowance.may_be_cancelled());
        assert_eq!(spent(&allowance, 0), 10);
        allowance.reset(1, true, time(0));
        assert_eq!(spent(&allowance, 0), 1);
    }

    #[test]
    fn an_address_is_busy_until_its_counts_are_forgotten() {
        let counts = CancellationsByAddress::new(200);
        let one = "192.0.2.1".parse().unwrap();
        let other = "192.0.2.2".parse().unwrap();
        assert!((0..1_000).all(|_| !counts.add(one, 1, time(5_000))));
        assert!(counts.add(one, 1, time(5_000)));
        assert!(!counts.add(other, 1, time(5_000)));
        assert!(counts.add(one, 5_000_000, time(5_000)));
        assert!(counts.add(one, 0, time(5_009)));
        assert!(
            !counts.add(one, 0, time(5_010)),
            "more cancellations don't prolong the busy time"
        );
        assert!(!counts.add(one, 900, time(15_010)));
    }
}
