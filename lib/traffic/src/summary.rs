//! The sums of a minute, an hour or a day, as nodes store and send them
//! (docs/design/statistics.md#summaries).
//!
//! A summary has six parts: totals, routes, consumers, targets, samples and the bill. Each is
//! compressed on its own with zstd, so a chart reads only the part that it needs. Older versions
//! skip a part that they don't know, and refuse a summary with a newer format.
//!
//! A summary has these tables:
//!
//! | key | counts |
//! |---|---|
//! | route, upstream | requests, with the status and duration that the client saw |
//! | route, upstream, target | attempts, with their response times |
//! | route, reason, policy, consumer | refused and failed requests |
//!
//! A query adds up the rows that pass its filters. If no table has the combination, the query is
//! refused, and never answered with numbers of a wider scope. A part of a summary keeps its 20,000
//! busiest rows. Beyond that, the last name of a key counts as `(others)`, so the sums of the other
//! names stay exact. The bill keeps all its rows.
//!
//! Why not store each request: that needs about 1,000 times the space. Why not time series: they
//! need a series for each pair of route and consumer, and their quantiles of several nodes can't be
//! exact.

mod add;
mod bill;
mod build;
mod columns;
mod histograms;
mod pages;
mod sampled;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use prost::Message;
use serde::{Deserialize, Serialize};

use self::{
    bill::BillPart,
    columns::{Callers, GridColumns, Routes, TotalsPart},
    pages::Page,
    sampled::SampledPart,
};

/// The format version. It changes only if older versions would misread the numbers.
const FORMAT: u32 = 1;
/// The maximum size of a part before compression, in bytes. 20,000 routes need about 12 MB.
const PART_BYTES_MAX: usize = 16 << 20;
/// The maximum size of all parts together, except the bill.
const BYTES_MAX: u64 = 32 << 20;
/// The maximum size of the bill before compression. It is enough for about 7 million rows.
const BILL_BYTES_MAX: usize = 64 << 20;
/// The default level of zstd.
const COMPRESSION_LEVEL: i32 = 3;

/// The parts of a summary besides the totals. Reading only some parts is faster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts {
    /// The statistics of each route, and of its upstreams.
    pub routes: bool,
    /// The consumers of each route, and the reasons of failures.
    pub consumers: bool,
    /// The statistics of each target.
    pub targets: bool,
    /// The busiest client addresses, and the paths that matched no route.
    pub sampled: bool,
    /// The [`Bill`](crate::Bill). A query to another node asks for it with a
    /// [`BillQuery`](crate::BillQuery) instead.
    #[serde(skip)]
    pub bill: bool,
}

impl Parts {
    /// Every part.
    pub const ALL: Self = Self {
        routes: true,
        consumers: true,
        targets: true,
        sampled: true,
        bill: true,
    };
    /// Only the statistics of each route.
    pub const ROUTES: Self = Self {
        routes: true,
        consumers: false,
        targets: false,
        sampled: false,
        bill: false,
    };
    /// Only the bill.
    pub const BILL: Self = Self {
        routes: false,
        bill: true,
        ..Self::ROUTES
    };
}

/// What a reader needs of a summary.
#[derive(Debug, Clone, Copy)]
pub struct Selection<'a> {
    /// The parts besides the totals.
    pub parts: Parts,
    /// [`Parts::consumers`] needs only the rows of these consumers. It may have others too.
    pub consumers: Option<&'a BTreeSet<String>>,
}

impl From<Parts> for Selection<'_> {
    fn from(parts: Parts) -> Self {
        Self {
            parts,
            consumers: None,
        }
    }
}

/// The sums of a minute, an hour or a day.
#[derive(Debug, Clone, PartialEq)]
pub struct Summary {
    /// The start time, in seconds since 1970.
    pub from_s: u64,
    /// The end, in seconds since 1970.
    pub to_s: u64,
    /// The id of the node that counted the requests. 0 for several nodes.
    pub node: u64,
    /// The name of that node, in the daily summaries that it sends to other nodes. Otherwise empty.
    pub node_name: String,
    /// True if the node may have had more requests in this time, whose counts are lost.
    pub has_gap: bool,
    /// When the gap begins, if that is known. The counts end there, and `to_s` includes the gap.
    pub gap_from_s: Option<u64>,
    pub(crate) totals: TotalsPart,
    pub(crate) routes: Option<Routes>,
    pub(crate) callers: Option<Callers>,
    pub(crate) targets: Option<GridColumns>,
    pub(crate) sampled: Option<SampledPart>,
    pub(crate) bill: Option<BillPart>,
}

/// Why a summary can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSummary {
    /// A newer version wrote it.
    #[error(
        "the summary has format {0}, and this version reads format {FORMAT}: upgrade this node"
    )]
    Newer(u32),
    /// Its content is inconsistent.
    #[error("the summary is damaged: its {0} can't be read")]
    Damaged(&'static str),
}

/// A stored summary.
#[derive(Clone, PartialEq, Eq, Message)]
struct Envelope {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "2")]
    from_s: u64,
    #[prost(uint64, tag = "3")]
    to_s: u64,
    #[prost(uint64, tag = "4")]
    node: u64,
    #[prost(message, optional, tag = "5")]
    totals: Option<Packed>,
    #[prost(message, optional, tag = "6")]
    routes: Option<Packed>,
    #[prost(message, optional, tag = "7")]
    callers: Option<Packed>,
    #[prost(message, optional, tag = "8")]
    targets: Option<Packed>,
    #[prost(message, optional, tag = "9")]
    sampled: Option<Packed>,
    #[prost(string, tag = "10")]
    node_name: String,
    #[prost(bool, tag = "11")]
    has_gap: bool,
    #[prost(uint64, optional, tag = "12")]
    gap_from_s: Option<u64>,
    #[prost(message, optional, tag = "13")]
    bill: Option<Packed>,
    /// Empty, or the same rows as `callers`.
    #[prost(message, repeated, tag = "14")]
    pages: Vec<Page>,
}

impl Envelope {
    /// The size of all parts except the bill before compression, in bytes.
    fn unpacked_size(&self) -> u64 {
        let parts = [
            &self.totals,
            &self.routes,
            &self.callers,
            &self.targets,
            &self.sampled,
        ];
        parts
            .into_iter()
            .flatten()
            .map(|packed| u64::from(packed.size))
            .sum()
    }
}

/// A message, compressed with zstd.
#[derive(Clone, PartialEq, Eq, Message)]
struct Packed {
    /// The size before compression.
    #[prost(uint32, tag = "1")]
    size: u32,
    #[prost(bytes = "vec", tag = "2")]
    compressed: Vec<u8>,
}

fn pack(message: &impl Message) -> Packed {
    let bytes = message.encode_to_vec();
    let compressed =
        zstd::bulk::compress(&bytes, COMPRESSION_LEVEL).expect("zstd has enough memory");
    Packed {
        size: u32::try_from(bytes.len()).expect("a part is smaller than 4 GiB"),
        compressed,
    }
}

/// Returns the message of a part, or `None` if the part is missing or `is_wanted` is false.
fn unpack<M: Message + Default>(
    packed: &Option<Packed>,
    is_wanted: bool,
    name: &'static str,
    is_valid: impl Fn(&M) -> bool,
) -> Result<Option<M>, InvalidSummary> {
    unpack_up_to(PART_BYTES_MAX, packed, is_wanted, name, is_valid)
}

/// Like [`unpack`], for a part that may have `bytes_max` bytes before compression.
fn unpack_up_to<M: Message + Default>(
    bytes_max: usize,
    packed: &Option<Packed>,
    is_wanted: bool,
    name: &'static str,
    is_valid: impl Fn(&M) -> bool,
) -> Result<Option<M>, InvalidSummary> {
    let packed = match packed {
        Some(packed) if is_wanted => packed,
        _ => return Ok(None),
    };

    if let Ok(size) = usize::try_from(packed.size)
        && size <= bytes_max
        && let Ok(bytes) = zstd::bulk::decompress(&packed.compressed, size)
        && let Ok(message) = M::decode(&bytes[..])
        && is_valid(&message)
    {
        Ok(Some(message))
    } else {
        Err(InvalidSummary::Damaged(name))
    }
}

impl Summary {
    /// The number of all requests.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.totals.stats.tallies.row(0).requests
    }

    /// True if the summary lacks the routes, consumers or targets that `parts` asks for, for
    /// example because only its bill was kept.
    #[must_use]
    pub fn lacks_details(&self, parts: Parts) -> bool {
        (parts.routes && self.routes.is_none())
            || (parts.consumers && self.callers.is_none())
            || (parts.targets && self.targets.is_none())
    }

    /// The uncompressed size of the parts except the bill, in bytes. Decoded, they need up to eight
    /// times as much.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let parts = [
            self.routes.as_ref().map(Message::encoded_len),
            self.callers.as_ref().map(Message::encoded_len),
            self.targets.as_ref().map(Message::encoded_len),
            self.sampled.as_ref().map(Message::encoded_len),
        ];
        self.totals.encoded_len() + parts.into_iter().flatten().sum::<usize>()
    }

    /// Encodes the summary for sending to other nodes, and for their copies.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.envelope().encode_to_vec()
    }

    /// Encodes the summary for its own node. With many consumers that takes more space, but
    /// [`Self::decode`] can read a few of them without the others.
    #[must_use]
    pub fn encode_with_pages(&self) -> Vec<u8> {
        let mut envelope = self.envelope();
        if let Some(callers) = &self.callers {
            envelope.pages = pages::split(callers, self.to_s);
        }
        envelope.encode_to_vec()
    }

    fn envelope(&self) -> Envelope {
        Envelope {
            format: FORMAT,
            from_s: self.from_s,
            to_s: self.to_s,
            node: self.node,
            node_name: self.node_name.clone(),
            has_gap: self.has_gap,
            gap_from_s: self.gap_from_s,
            totals: Some(pack(&self.totals)),
            routes: self.routes.as_ref().map(pack),
            callers: self.callers.as_ref().map(pack),
            targets: self.targets.as_ref().map(pack),
            sampled: self.sampled.as_ref().map(pack),
            bill: self.bill.as_ref().map(pack),
            pages: Vec::new(),
        }
    }

    /// Reads the totals of a summary and the selected parts. The bytes are untrusted.
    ///
    /// # Errors
    /// If a newer version wrote the summary, or it is damaged.
    pub fn decode<'a>(
        bytes: &[u8],
        selection: impl Into<Selection<'a>>,
    ) -> Result<Self, InvalidSummary> {
        let Selection { parts, consumers } = selection.into();
        let envelope = Envelope::decode(bytes).map_err(|_| InvalidSummary::Damaged("envelope"))?;
        match envelope.format {
            FORMAT => {}
            // Protobuf decodes a missing field as 0.
            0 => return Err(InvalidSummary::Damaged("format")),
            newer => return Err(InvalidSummary::Newer(newer)),
        }
        if envelope.unpacked_size() > BYTES_MAX {
            return Err(InvalidSummary::Damaged("size"));
        }

        let totals = unpack(&envelope.totals, true, "totals", TotalsPart::is_valid)?;
        // Version 0.4.0 writes no bill, so its consumers stand in.
        let lacks_bill = parts.bill && envelope.bill.is_none();
        let can_use_pages = parts.consumers && !lacks_bill && !envelope.pages.is_empty();
        let callers = match consumers.filter(|_| can_use_pages) {
            Some(consumers) => Some(pages::read(&envelope.pages, consumers, envelope.to_s)?),
            None => unpack(
                &envelope.callers,
                parts.consumers || lacks_bill,
                "consumers",
                Callers::is_valid,
            )?,
        };
        let is_too_large = |bill: &Packed| bill.size as usize > BILL_BYTES_MAX;
        let bill = if lacks_bill {
            callers.as_ref().map(BillPart::from_callers)
        } else if envelope.bill.as_ref().is_some_and(is_too_large) {
            parts.bill.then(BillPart::incomplete)
        } else {
            unpack_up_to(
                BILL_BYTES_MAX,
                &envelope.bill,
                parts.bill,
                "bill",
                BillPart::is_valid,
            )?
        };

        Ok(Self {
            from_s: envelope.from_s,
            to_s: envelope.to_s,
            node: envelope.node,
            node_name: envelope.node_name,
            has_gap: envelope.has_gap,
            gap_from_s: envelope.gap_from_s,
            totals: totals.ok_or(InvalidSummary::Damaged("totals"))?,
            routes: unpack(&envelope.routes, parts.routes, "routes", Routes::is_valid)?,
            callers: callers.filter(|_| parts.consumers),
            bill,
            targets: unpack(
                &envelope.targets,
                parts.targets,
                "targets",
                GridColumns::is_valid::<3>,
            )?,
            sampled: unpack(
                &envelope.sampled,
                parts.sampled,
                "samples",
                SampledPart::is_valid,
            )?,
        })
    }
}
