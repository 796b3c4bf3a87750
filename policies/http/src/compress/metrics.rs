//! Metrics of compressed responses.

use std::sync::Arc;

use policy::support::metrics::{Count, Family};

use super::encoding::ENCODINGS;

/// The counts of compressed responses of one worker, aligned to avoid false sharing.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct CompressCounts {
    /// Bytes before compression, by encoding.
    pub(super) bytes_in: [Count; ENCODINGS.len()],
    /// Bytes after compression, by encoding.
    pub(super) bytes_out: [Count; ENCODINGS.len()],
    /// Responses left uncompressed for lack of encoder memory.
    pub(super) skipped: Count,
}

/// Returns the metrics with the sums of all workers.
pub(super) fn families(workers: &[Arc<CompressCounts>]) -> Vec<Family> {
    let help = "Bytes of response bodies before compression, by encoding.";
    let mut bytes_in = Family::counter("phalanx_compress_in_bytes_total", &["encoding"], help);
    let help = "Bytes of response bodies after compression, by encoding.";
    let mut bytes_out = Family::counter("phalanx_compress_out_bytes_total", &["encoding"], help);
    for encoding in ENCODINGS {
        bytes_in.add(
            &[encoding.name()],
            Count::sum(workers, |counts| &counts.bytes_in[encoding as usize]),
        );
        bytes_out.add(
            &[encoding.name()],
            Count::sum(workers, |counts| &counts.bytes_out[encoding as usize]),
        );
    }

    let help = "Responses left uncompressed because `compression_memory` was used up.";
    let skipped = Count::sum(workers, |counts| &counts.skipped);
    vec![
        bytes_in,
        bytes_out,
        Family::total("phalanx_compress_skipped_total", help, skipped),
    ]
}
