//! Reads the snapshots of version 0.2.0, which counted requests in windows of the clock.
//!
//! The count of the current window becomes one entry at the start of that window. No request was
//! earlier, so none counts for too long.

use std::ops::RangeInclusive;

use base::clock::micros;

use super::{Malformed, Record, SentEntry};
use crate::{
    Key, PolicyId, Rule, Scope, Span, Timestamp,
    log::{EntryId, Kind},
};

/// The first bytes of the datagrams of version 0.2.0. This version ignores such datagrams.
pub(super) const FORMATS: RangeInclusive<u8> = 1..=5;
/// The start of a snapshot.
pub(crate) const HEADER: [u8; 8] = [0; 8];

/// A record has 14 big-endian words.
const RECORD_BYTES: usize = 56;
const KEY_HIGH_WORD: usize = 0;
const KEY_LOW_WORD: usize = 1;
const WINDOW_NUMBER_WORD: usize = 2;
const COUNT_WORD: usize = 3;
const LIMIT_WORD: usize = 6;
const WINDOW_MS_WORD: usize = 7;
const RESETS_WORD: usize = 8;
/// The bit above the limit, which distinguished two kinds of [`Scope::Cluster`].
const REACHABLE_BIT: u32 = 1 << 31;
/// The bit above the length of the window, which means [`Scope::Node`].
const NODE_SCOPE_BIT: u32 = 1 << 27;

/// Decodes the records after the [`HEADER`], with their ages at the time `now`.
pub(crate) fn decode(
    bytes: &[u8],
    now: Timestamp,
) -> Result<impl Iterator<Item = Record>, Malformed> {
    let (records, rest) = bytes.as_chunks::<RECORD_BYTES>();
    if !rest.is_empty() {
        return Err(Malformed);
    }
    Ok(records
        .iter()
        .filter_map(move |record| decode_record(record, now)))
}

fn decode_record(bytes: &[u8; RECORD_BYTES], now: Timestamp) -> Option<Record> {
    let (words, _) = bytes.as_chunks::<4>();
    let word = |index: usize| u32::from_be_bytes(words[index]);
    let key = Key::new((u64::from(word(KEY_HIGH_WORD)) << 32) | u64::from(word(KEY_LOW_WORD)))?;

    let scope = if word(WINDOW_MS_WORD) & NODE_SCOPE_BIT == 0 {
        Scope::Cluster
    } else {
        Scope::Node
    };
    let length_ms = word(WINDOW_MS_WORD) & !NODE_SCOPE_BIT;
    let limit = word(LIMIT_WORD) & !REACHABLE_BIT;
    let span = Span::Window { length_ms, scope };
    let rule = Rule::new(limit, span, PolicyId::default())?;

    let started_at = Timestamp::EPOCH + rule.window()?.saturating_mul(word(WINDOW_NUMBER_WORD));
    let entry = SentEntry {
        id: EntryId::new(Kind::Charge, started_at),
        age_us: micros(now.since(started_at)),
        cost: word(COUNT_WORD),
        refunds: 0,
    };
    Some(Record {
        key,
        rule,
        resets: word(RESETS_WORD),
        entries: vec![entry],
    })
}
