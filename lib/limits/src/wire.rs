//! The messages between nodes. A datagram is the byte [`FORMAT`], and a [`Message`] in bincode with
//! variable-length integers.

use std::time::Duration;

use base::clock::micros;
use bincode::enc::write::SizeWriter;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Key, NodeBoot, Rule, Timestamp,
    counter::{Context, Counter},
    log::{Entry, EntryId, Kind},
};

/// The first byte of a datagram.
const FORMAT: u8 = 6;
/// The maximum size of a datagram. With encryption and UDP headers, it fits into 1,280 bytes, which
/// every IPv6 path delivers without fragmentation (RFC 8200, section 5).
const DATAGRAM_BYTES_MAX: u64 = 1_176;
/// The maximum size of a decoded datagram. One byte can become a number of 8 bytes.
const DECODED_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of the records in a datagram. The rest is for the other fields of a push.
pub(crate) const RECORDS_BYTES_MAX: u64 = DATAGRAM_BYTES_MAX - 32;
/// The maximum number of entries in a record. With that many, any record fits into a datagram.
pub(crate) const ENTRIES_MAX: usize = 44;

/// A datagram or a snapshot can't be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the counts of rate limits are damaged, or have an unknown format")]
pub struct Malformed;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    Push(Push),
    /// Shows a receiver which pushes it has missed.
    Position(Position),
    /// Asks for the pushes with these numbers again.
    Resend(Vec<u64>),
    Query(Query),
    Reply(Reply),
}

/// Changed entries of the sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Push {
    /// Each process numbers its pushes from 0.
    pub(crate) number: u64,
    /// When the push was first sent, by the clock of the sender.
    pub(crate) sent_at: Timestamp,
    /// How long after `sent_at` this copy was sent, in microseconds.
    pub(crate) resent_after_us: u64,
    pub(crate) records: Vec<Record>,
}

/// The pushes that the sender can resend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The number of the oldest push.
    pub(crate) first: u64,
    /// The number of the next push.
    pub(crate) next: u64,
}

/// Asks a peer for its entries of a key, and to lower its allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Query {
    pub(crate) key: Key,
    /// Identifies the reservation round. The reply repeats it.
    pub(crate) number: u32,
    /// The allowance that the peer may keep.
    pub(crate) share: u32,
}

/// The reply to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) key: Key,
    pub(crate) number: u32,
    /// How much the sender may use beyond the entries that it has reported.
    pub(crate) allowance: u32,
    pub(crate) sent_at: Timestamp,
    /// The newest entries of the sender, if it knows the key.
    pub(crate) record: Option<Record>,
    /// True if the sender has no other entries.
    pub(crate) is_complete: bool,
}

/// Entries of one node for one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) key: Key,
    /// With the rule, a node without requests for the key knows how long to keep the entries.
    pub(crate) rule: Rule,
    pub(crate) resets: u32,
    pub(crate) entries: Vec<SentEntry>,
}

/// An [`Entry`] with its age in place of its time, so a sender whose clock is ahead can't make it
/// count for longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentEntry {
    pub(crate) id: EntryId,
    age_us: u64,
    cost: u32,
    refunds: u32,
}

impl Record {
    /// Returns the record with these entries of a counter.
    pub(crate) fn new(key: Key, counter: &Counter, entries: &[Entry], context: Context) -> Self {
        let to_sent = |entry: &Entry| {
            let age_us = micros(context.now.since(entry.at));
            SentEntry {
                id: entry.id,
                age_us,
                cost: entry.cost,
                refunds: entry.refunds,
            }
        };
        Self {
            key,
            rule: counter.rule().raised_to(counter.push.limit),
            resets: counter.resets,
            entries: entries.iter().map(to_sent).collect(),
        }
    }

    /// Returns the entries, attributed to the boot `from`. `sent_at` is the time of the record
    /// by the clock of its sender.
    ///
    /// A receiver whose clock is behind can't see how long the record has travelled, so it counts
    /// the entries longer by that time.
    pub(crate) fn entries(
        &self,
        from: NodeBoot,
        sent_at: Timestamp,
        context: Context,
    ) -> Vec<Entry> {
        let delay = context.wall_clock.since(sent_at);
        let mut entries = Vec::with_capacity(self.entries.len());
        for sent in &self.entries {
            let entry = if self.rule.period().is_some() && sent.id.kind() == Kind::Charge {
                // The charges of a quota have one entry for each boot.
                Entry {
                    cost: sent.cost,
                    refunds: sent.refunds,
                    ..Entry::for_boot(from)
                }
            } else {
                let age = delay.saturating_add(Duration::from_micros(sent.age_us));
                Entry {
                    at: context.now - age,
                    node: from.node,
                    id: sent.id,
                    cost: sent.cost,
                    refunds: sent.refunds,
                }
            };
            entries.push(entry);
        }
        entries
    }

    /// Returns the sum of the costs of the entries.
    pub(crate) fn cost(&self) -> u64 {
        self.entries.iter().map(|entry| u64::from(entry.cost)).sum()
    }

    /// Returns the size of the encoded record.
    pub(crate) fn bytes(&self) -> u64 {
        let mut size = SizeWriter::default();
        bincode::serde::encode_into_writer(self, &mut size, bincode::config::standard())
            .expect("plain data has a size");
        size.bytes_written as u64
    }
}

impl Message {
    pub(crate) fn records(&self) -> &[Record] {
        match self {
            Self::Push(push) => &push.records,
            Self::Reply(reply) => reply.record.as_slice(),
            Self::Position(_) | Self::Resend(_) | Self::Query(_) => &[],
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        append(self, &mut bytes);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let (format, mut rest) = bytes.split_first().ok_or(Malformed)?;
        let message = take(&mut rest)?;
        if *format != FORMAT || !rest.is_empty() {
            return Err(Malformed);
        }
        Ok(message)
    }
}

/// Encodes a value at the end of `bytes`.
pub(crate) fn append(value: &impl Serialize, bytes: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(value, bytes, bincode::config::standard())
        .expect("plain data can be written to memory");
}

/// Decodes a value from the start of `bytes`, and removes it there.
pub(crate) fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, Malformed> {
    let config = bincode::config::standard().with_limit::<DECODED_BYTES_MAX>();
    let (value, length) =
        bincode::serde::decode_from_slice(bytes, config).map_err(|_| Malformed)?;
    *bytes = &bytes[length..];
    Ok(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Period, PolicyId, Timeframe};

    #[test]
    fn the_largest_record_fits_into_a_datagram() {
        let id = EntryId::new(Kind::Hold, Timestamp::NEVER);
        let entry = SentEntry {
            id,
            age_us: u64::MAX,
            cost: u32::MAX,
            refunds: u32::MAX,
        };
        let timeframe = Timeframe::Period(Period {
            number: u32::MAX,
            ends_at_minute: u32::MAX,
        });
        let rule = Rule::new(Rule::LIMIT_MAX, timeframe, PolicyId::from_name("quota")).unwrap();
        let record = Record {
            key: Key::MAX,
            rule,
            resets: u32::MAX,
            entries: vec![entry; ENTRIES_MAX],
        };
        assert!(record.bytes() <= RECORDS_BYTES_MAX);

        let sent_at = Timestamp::NEVER;
        let push = Message::Push(Push {
            number: u64::MAX,
            sent_at,
            resent_after_us: u64::MAX,
            records: vec![record.clone()],
        });
        assert!(
            push.encode().len() as u64 - record.bytes() <= DATAGRAM_BYTES_MAX - RECORDS_BYTES_MAX
        );

        let reply = Message::Reply(Reply {
            key: Key::MAX,
            number: u32::MAX,
            allowance: u32::MAX,
            sent_at,
            record: Some(record),
            is_complete: true,
        });
        for message in [push, reply] {
            assert!(message.encode().len() as u64 <= DATAGRAM_BYTES_MAX);
            assert_eq!(Message::decode(&message.encode()), Ok(message));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused(
            rest in prop::collection::vec(prop_oneof![0_u8..5, any::<u8>()], 0..40),
        ) {
            let bytes = [&[FORMAT][..], &rest].concat();
            if let Ok(message) = Message::decode(&bytes) {
                prop_assert_eq!(Message::decode(&message.encode()), Ok(message));
            }
        }
    }
}
