//! Encodes records as datagrams. All numbers are big-endian.
//!
//! The first byte is the record type. Type 1 contains counters of 56 bytes each:
//!
//! | bytes | content |
//! |---|---|
//! | 8 | digest of the key, not 0 |
//! | 4 | window number |
//! | 4 | requests admitted in this window |
//! | 4 | requests admitted in the previous window |
//! | 2 | admitted requests per second, as the upper half of an `f32` (bfloat16) |
//! | 2 | received requests per second, in the same format |
//! | 8 | the packed rule, or 0 |
//! | 4 | number of resets |
//! | 4 | number of refunds |
//! | 16 | the two [timelines](Record::timelines) |
//!
//! Small limits need no rates. In these 4 bytes, their counters have the upper 28 bits of
//! [`Record::last_at`], and [`Record::last_count`] minus 1.
//!
//! Type 2 contains numbers of requests in flight, of 12 bytes each:
//!
//! | bytes | content |
//! |---|---|
//! | 8 | digest of the key, not 0 |
//! | 4 | requests in flight; the highest bit is set if the node needs more |
//!
//! Type 4 contains [queries](Query) of 16 bytes each: the key, the number, and the share, whose highest bit
//! is [`Query::is_stored`]. Type 5 contains [replies](Reply) of 64 bytes each: a counter,
//! the number and the allowance.

use std::num::NonZeroU64;

use crate::{GaugeRecord, Query, Record, Reply, Rule};

/// The maximum number of counters in a datagram. With encryption and UDP headers, the datagram fits
/// into 1,280 bytes, which every IPv6 path delivers without fragmentation (RFC 8200, section 5).
pub const RECORDS_MAX: usize = 20;
/// The maximum number of [`GaugeRecord`]s in a datagram.
pub const GAUGES_MAX: usize = 96;
/// The maximum number of queries in a datagram, and the maximum number of replies.
pub const QUERIES_MAX: usize = 18;
const RECORD_TYPE: u8 = 1;
const GAUGE_TYPE: u8 = 2;
const QUERY_TYPE: u8 = 4;
const REPLY_TYPE: u8 = 5;
const QUERY_BYTES: usize = 16;
const REPLY_BYTES: usize = 64;
const RECORD_BYTES: usize = 56;
/// The size of a counter in the files of earlier releases, which ends after the resets.
const OLD_RECORD_BYTES: usize = 36;
const GAUGE_BYTES: usize = 12;
const LAST_COUNT_BITS: u32 = 0xF;
/// The start of a list. The files of earlier releases start with a key, which is never 0.
const LIST_HEADER: [u8; 8] = [0; 8];
const FLAG_BIT: u32 = 1 << 31;

/// The content of a datagram.
#[derive(Debug, Clone, PartialEq)]
pub enum Body {
    /// Counters of rate limits and quotas.
    Records(Vec<Record>),
    /// Requests in flight.
    Gauges(Vec<GaugeRecord>),
    /// Queries about keys with large costs.
    Queries(Vec<Query>),
    /// Replies to queries.
    Replies(Vec<Reply>),
}

/// Why a datagram could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Malformed {
    /// The datagram is empty or has an unknown type.
    Kind,
    /// The last record is incomplete, or there are too many records.
    Length,
    /// The key of a record is 0.
    Key,
}

/// Encodes counters. Omits those after the first [`RECORDS_MAX`].
pub fn encode(records: &[Record]) -> Vec<u8> {
    let records = &records[..records.len().min(RECORDS_MAX)];
    let mut bytes = Vec::with_capacity(1 + records.len() * RECORD_BYTES);
    bytes.push(RECORD_TYPE);
    records.iter().for_each(|record| write_record(record, &mut bytes));
    bytes
}

/// Encodes any number of counters, after a header. This is for files and streams.
pub fn encode_list(records: impl IntoIterator<Item = Record>) -> Vec<u8> {
    let mut bytes = LIST_HEADER.to_vec();
    records.into_iter().for_each(|record| write_record(&record, &mut bytes));
    bytes
}

/// Decodes the result of [`encode_list`], also that of earlier releases.
///
/// # Errors
/// Returns the reason if any record is malformed.
pub fn decode_list(bytes: &[u8]) -> Result<Vec<Record>, Malformed> {
    match bytes.strip_prefix(&LIST_HEADER) {
        Some(records) => decode_entries(records, usize::MAX, decode_record),
        None => decode_entries(bytes, usize::MAX, decode_old_record),
    }
}

fn write_record(record: &Record, bytes: &mut Vec<u8>) {
    bytes.extend(record.key.get().to_be_bytes());
    for number in [record.window, record.current, record.previous] {
        bytes.extend(number.to_be_bytes());
    }
    if record.rule.is_some_and(Rule::is_small) {
        let count = record.last_count.saturating_sub(1).min(LAST_COUNT_BITS);
        bytes.extend(((record.last_at & !LAST_COUNT_BITS) | count).to_be_bytes());
    } else {
        for rate in [record.admitted_rate, record.request_rate] {
            // Round to the nearest number that fits into 16 bits.
            let bits = rate.to_bits().saturating_add(1 << 15);
            bytes.extend(&bits.to_be_bytes()[..2]);
        }
    }
    let [limit, window] = record.rule.map(Rule::pack).unwrap_or_default();
    bytes.extend([limit, window, record.resets, record.refunds].into_iter().flat_map(u32::to_be_bytes));
    bytes.extend(record.timelines.into_iter().flat_map(u64::to_be_bytes));
}

/// Encodes numbers of requests in flight. Omits records after the first [`GAUGES_MAX`].
pub fn encode_gauges(records: &[GaugeRecord]) -> Vec<u8> {
    let records = &records[..records.len().min(GAUGES_MAX)];
    let mut bytes = Vec::with_capacity(1 + records.len() * GAUGE_BYTES);
    bytes.push(GAUGE_TYPE);
    for record in records {
        let word = record.in_flight.min(FLAG_BIT - 1) | if record.needs_more { FLAG_BIT } else { 0 };
        bytes.extend(record.key.get().to_be_bytes());
        bytes.extend(word.to_be_bytes());
    }
    bytes
}

/// Encodes queries. Omits those after the first [`QUERIES_MAX`].
pub fn encode_queries(queries: &[Query]) -> Vec<u8> {
    let mut bytes = vec![QUERY_TYPE];
    for query in queries.iter().take(QUERIES_MAX) {
        bytes.extend(query.key.get().to_be_bytes());
        bytes.extend(
            [query.number, query.share | if query.is_stored { FLAG_BIT } else { 0 }]
                .into_iter()
                .flat_map(u32::to_be_bytes),
        );
    }
    bytes
}

/// Encodes replies. Omits those after the first [`QUERIES_MAX`].
pub fn encode_replies(replies: &[Reply]) -> Vec<u8> {
    let mut bytes = vec![REPLY_TYPE];
    for Reply { number, allowance, record } in replies.iter().take(QUERIES_MAX) {
        write_record(record, &mut bytes);
        bytes.extend([*number, *allowance].into_iter().flat_map(u32::to_be_bytes));
    }
    bytes
}

/// Decodes a datagram.
///
/// # Errors
/// Returns the reason if any part of the datagram is malformed.
pub fn decode(bytes: &[u8]) -> Result<Body, Malformed> {
    let (kind, rest) = bytes.split_first().ok_or(Malformed::Kind)?;
    match *kind {
        RECORD_TYPE => decode_entries(rest, RECORDS_MAX, decode_record).map(Body::Records),
        GAUGE_TYPE => decode_entries(rest, GAUGES_MAX, decode_gauge).map(Body::Gauges),
        QUERY_TYPE => decode_entries(rest, QUERIES_MAX, decode_query).map(Body::Queries),
        REPLY_TYPE => decode_entries(rest, QUERIES_MAX, decode_reply).map(Body::Replies),
        _ => Err(Malformed::Kind),
    }
}

/// Decodes up to `entries_max` entries of `BYTES` each.
fn decode_entries<const BYTES: usize, T>(
    bytes: &[u8],
    entries_max: usize,
    decode: fn(&[u8; BYTES]) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let (entries, left) = bytes.as_chunks::<BYTES>();
    if !left.is_empty() || entries.len() > entries_max {
        return Err(Malformed::Length);
    }
    entries.iter().map(decode).collect()
}

fn decode_query(bytes: &[u8; QUERY_BYTES]) -> Result<Query, Malformed> {
    let [key @ .., n0, n1, n2, n3, s0, s1, s2, s3] = *bytes;
    let [number, share] = [[n0, n1, n2, n3], [s0, s1, s2, s3]].map(u32::from_be_bytes);
    Ok(Query {
        key: NonZeroU64::new(u64::from_be_bytes(key)).ok_or(Malformed::Key)?,
        number,
        share: share & !FLAG_BIT,
        is_stored: share & FLAG_BIT != 0,
    })
}

fn decode_reply(bytes: &[u8; REPLY_BYTES]) -> Result<Reply, Malformed> {
    let [record @ .., n0, n1, n2, n3, a0, a1, a2, a3] = *bytes;
    let [number, allowance] = [[n0, n1, n2, n3], [a0, a1, a2, a3]].map(u32::from_be_bytes);
    Ok(Reply { number, allowance, record: decode_record(&record)? })
}

fn decode_gauge(bytes: &[u8; GAUGE_BYTES]) -> Result<GaugeRecord, Malformed> {
    let [k0, k1, k2, k3, k4, k5, k6, k7, n0, n1, n2, n3] = *bytes;
    let key = NonZeroU64::new(u64::from_be_bytes([k0, k1, k2, k3, k4, k5, k6, k7])).ok_or(Malformed::Key)?;
    let word = u32::from_be_bytes([n0, n1, n2, n3]);
    Ok(GaugeRecord { key, in_flight: word & !FLAG_BIT, needs_more: word & FLAG_BIT != 0 })
}

fn decode_record(bytes: &[u8; RECORD_BYTES]) -> Result<Record, Malformed> {
    let number = |at: usize| u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let long = |at: usize| u64::from(number(at)) << 32 | u64::from(number(at + 4));
    let key = NonZeroU64::new(long(0)).ok_or(Malformed::Key)?;
    let record = Record {
        previous: number(16),
        rule: Rule::unpack([number(24), number(28)]).filter(|rule| rule.is_in_records()),
        resets: number(32),
        refunds: number(36),
        timelines: [long(40), long(48)],
        ..Record::new(key, number(8), number(12))
    };
    if record.rule.is_some_and(Rule::is_small) {
        let (last_at, last_count) = (number(20) & !LAST_COUNT_BITS, (number(20) & LAST_COUNT_BITS) + 1);
        return Ok(Record { last_at, last_count, ..record });
    }
    let rate = |at: usize| f32::from_be_bytes([bytes[at], bytes[at + 1], 0, 0]);
    Ok(Record { admitted_rate: rate(20), request_rate: rate(22), ..record })
}

fn decode_old_record(old: &[u8; OLD_RECORD_BYTES]) -> Result<Record, Malformed> {
    decode_record(&std::array::from_fn(|at| old.get(at).copied().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record() -> impl Strategy<Value = Record> {
        let rate = || 0.0_f32..1e8;
        (1_u64.., any::<u32>(), any::<u32>(), any::<u32>(), rate(), rate()).prop_map(
            |(key, window, current, previous, admitted_rate, request_rate)| Record {
                previous,
                admitted_rate,
                request_rate,
                ..Record::new(NonZeroU64::new(key).unwrap(), window, current)
            },
        )
    }

    proptest! {
        #[test]
        fn records_survive_encoding(records in prop::collection::vec(record(), 0..=RECORDS_MAX)) {
            let bytes = encode(&records);
            let Body::Records(read) = decode(&bytes).unwrap() else { panic!("the datagram contains counters") };
            prop_assert_eq!(read.len(), records.len());
            for (read, written) in read.iter().zip(&records) {
                let counts = |record: &Record| (record.key, record.window, record.current, record.previous);
                prop_assert_eq!(counts(read), counts(written));
                let close = |read: f32, written: f32| (read - written).abs() <= written / 256.0;
                prop_assert!(close(read.admitted_rate, written.admitted_rate), "{read:?} {written:?}");
                prop_assert!(close(read.request_rate, written.request_rate), "{read:?} {written:?}");
            }
            // The decoded records are encoded as the same bytes again.
            prop_assert_eq!(encode(&read), bytes);
        }

        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..1_300)) {
            match decode(&bytes) {
                Ok(Body::Records(records)) => prop_assert!(encode(&records).len() <= bytes.len()),
                Ok(Body::Gauges(records)) => prop_assert_eq!(encode_gauges(&records), bytes),
                Ok(Body::Queries(queries)) => prop_assert_eq!(encode_queries(&queries), bytes),
                Ok(Body::Replies(replies)) => prop_assert_eq!(encode_replies(&replies).len(), bytes.len()),
                Err(_) => {}
            }
        }
    }

    #[test]
    fn rules_times_and_resets_survive_encoding() {
        let plain = Record { timelines: [u64::MAX - 1, 5], ..Record::new(NonZeroU64::MIN, 1, 2) };
        let records = vec![
            plain,
            Record { rule: Rule::new(100, 60_000), ..plain },
            Record { resets: 7, ..plain },
            Record { refunds: 7, ..plain },
            Record { rule: Rule::new(5, 1_000), last_at: 0xFFFF_FFF0, last_count: 16, ..plain },
        ];
        assert_eq!(decode(&encode(&records)), Ok(Body::Records(records.clone())));
        assert_eq!(decode_list(&encode_list(records.clone())), Ok(records));
        assert_eq!(decode_list(&[1; RECORD_BYTES + 1]), Err(Malformed::Length));
    }

    #[test]
    fn the_file_of_an_earlier_release_is_decoded() {
        let words: [u32; 9] = [0, 1, 20_000, 60, 40, 0, 100, 86_400_000, 2];
        let bytes: Vec<u8> = words.into_iter().flat_map(u32::to_be_bytes).collect();
        let rule = Rule::new(100, 86_400_000);
        let record = Record { previous: 40, rule, resets: 2, ..Record::new(NonZeroU64::MIN, 20_000, 60) };
        // 14 old records are as long as 9 new ones.
        assert_eq!(decode_list(&bytes.repeat(14)), Ok(vec![record; 14]));
        assert_eq!(decode_list(&[]), Ok(Vec::new()));
    }

    #[test]
    fn queries_and_replies_survive_encoding() {
        let queries = vec![Query { key: NonZeroU64::MAX, number: 1, share: 2, is_stored: true }];
        assert_eq!(decode(&encode_queries(&queries)), Ok(Body::Queries(queries)));
        let record =
            Record { rule: Rule::new(100, 60_000), refunds: 7, ..Record::new(NonZeroU64::MIN, 1, 2) };
        let replies = vec![Reply { number: 3, allowance: 4, record }];
        assert_eq!(decode(&encode_replies(&replies)), Ok(Body::Replies(replies)));
    }

    #[test]
    fn errors_name_the_problem() {
        let record = Record {
            previous: 3,
            admitted_rate: 4.0,
            request_rate: 5.0,
            ..Record::new(NonZeroU64::MIN, 1, 2)
        };
        let bytes = encode(&[record]);
        assert_eq!(decode(&bytes), Ok(Body::Records(vec![record])));
        assert_eq!(decode(&[]), Err(Malformed::Kind));
        assert_eq!(decode(&[6]), Err(Malformed::Kind));
        assert_eq!(decode(&bytes[..24]), Err(Malformed::Length));
        assert_eq!(decode(&[&bytes[..1], &[0; RECORD_BYTES]].concat()), Err(Malformed::Key));
        assert_eq!(
            decode(&[&[1][..], &[7; (RECORDS_MAX + 1) * RECORD_BYTES]].concat()),
            Err(Malformed::Length)
        );
        let gauge = GaugeRecord { key: NonZeroU64::MAX, in_flight: 7, needs_more: true };
        let bytes = encode_gauges(&[gauge]);
        assert_eq!(decode(&bytes), Ok(Body::Gauges(vec![gauge])));
        assert_eq!(decode(&bytes[..12]), Err(Malformed::Length));
        assert_eq!(decode(&[&[2][..], &[0; 12]].concat()), Err(Malformed::Key));
        assert_eq!(encode_gauges(&[gauge; 100]).len(), 1 + GAUGES_MAX * GAUGE_BYTES);
        assert_eq!(encode(&[record; 60]).len(), 1 + RECORDS_MAX * RECORD_BYTES);
    }
}
