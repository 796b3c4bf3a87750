//! Metrics of compressed responses.

use policy::support::metrics::{Count, Counts, Workers};
use prometheus::proto::MetricFamily;

use super::encoding::{ENCODINGS, Encoding};

/// The counts of compressed responses of one worker.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct CompressCounts {
    /// Bytes before compression, by [`Encoding`].
    pub(super) bytes_in: [Count; ENCODINGS.len()],
    /// Bytes after compression, by [`Encoding`].
    pub(super) bytes_out: [Count; ENCODINGS.len()],
    /// Responses left uncompressed for lack of encoder memory.
    pub(super) skipped: Count,
}

impl Counts for CompressCounts {
    fn families(all: &Workers<Self>) -> Vec<MetricFamily> {
        let by_encoding = |read: fn(&Self) -> &[Count; ENCODINGS.len()]| {
            let sum = move |encoding: Encoding| all.sum(|counts| &read(counts)[encoding as usize]);
            ENCODINGS.into_iter().map(move |encoding| (encoding.name(), sum(encoding)))
        };
        vec![
            all.totals(
                ("phalanx_compress_in_bytes_total", "encoding"),
                "Bytes of response bodies before compression, by encoding.",
                by_encoding(|counts| &counts.bytes_in),
            ),
            all.totals(
                ("phalanx_compress_out_bytes_total", "encoding"),
                "Bytes of response bodies after compression, by encoding.",
                by_encoding(|counts| &counts.bytes_out),
            ),
            all.total(
                "phalanx_compress_skipped_total",
                "Responses left uncompressed because `compression_memory` was used up.",
                |counts| &counts.skipped,
            ),
        ]
    }
}
