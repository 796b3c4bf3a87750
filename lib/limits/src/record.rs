//! The messages that nodes send each other about a key.

use std::num::NonZeroU64;

use crate::Rule;

/// The counters of one node for one key. A later record replaces all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Record {
    /// The digest of the key, which is the same on all nodes.
    pub key: NonZeroU64,
    /// The number of the time window or calendar period.
    pub window: u32,
    /// The number of requests that the sender admitted in this window.
    pub current: u32,
    /// The number of requests that the sender admitted in the previous window.
    pub previous: u32,
    /// When the sender admitted the requests of both windows: first for the window with the even
    /// number, then for the other. 0 if unknown. The module `timeline` explains the bits.
    pub timelines: [u64; 2],
    /// Requests that the sender admits per second.
    pub admitted_rate: f32,
    /// Requests that the sender receives per second.
    pub request_rate: f32,
    /// For a small limit: when the sender admitted its last request, in units of 128 µs since the
    /// Unix epoch. Wraps around. 0 if unknown.
    pub last_at: u32,
    /// For a small limit: how many requests the sender admitted at about `last_at`, from 1 to
    /// [`Rule::SMALL_LIMIT_MAX`].
    pub last_count: u32,
    /// The limit, if it is small or has a long window. With it, a node that gets no requests for
    /// the key knows how long to keep the counts.
    pub rule: Option<Rule>,
    /// How often the key was reset before these requests were counted.
    pub resets: u32,
    /// How often the sender has refunded a cost of the key. Of two records of one window, the one with
    /// more refunds is the later one. With equally many, it is the one with the larger count.
    pub refunds: u32,
}

impl Record {
    /// The maximum of [`Self::refunds`]. After that many refunds, peers keep the largest count.
    pub const REFUNDS_MAX: u32 = u32::MAX >> 1;

    /// Returns the record of a node that has counted `current` requests, and is idle now.
    pub fn new(key: NonZeroU64, window: u32, current: u32) -> Self {
        Self {
            key,
            window,
            current,
            previous: 0,
            timelines: [0; 2],
            admitted_rate: 0.0,
            request_rate: 0.0,
            last_at: 0,
            last_count: 1,
            rule: None,
            resets: 0,
            refunds: 0,
        }
    }
}

/// Asks a peer for its counts of a key with large costs, and to lower its allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Query {
    /// The digest of the key.
    pub key: NonZeroU64,
    /// Identifies the exchange. The reply repeats it.
    pub number: u32,
    /// The allowance that the peer may keep.
    pub share: u32,
    /// True if the sender keeps the counts in the reply. The peer must then push them, and its refunds.
    pub is_stored: bool,
}

/// The reply to a [`Query`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Reply {
    /// The number of the query.
    pub number: u32,
    /// How much the sender may still admit without an exchange.
    pub allowance: u32,
    /// The counts of the sender.
    pub record: Record,
}
