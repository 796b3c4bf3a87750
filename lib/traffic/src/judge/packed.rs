//! The slices of a route in little memory.

use prost::encoding::{decode_varint, encode_varint};

use super::{SLICE_S, Series, Slice};

/// A [`Series`] as varints, the oldest slice first. Most slices take 6 bytes: the seconds since the
/// previous slice, and five counts.
#[derive(Debug, Default)]
pub(super) struct PackedSeries {
    bytes: Vec<u8>,
    /// The time to which the first slice is relative, in seconds since the Unix epoch.
    base_s: u64,
    /// The start of the last slice.
    last_s: u64,
}

impl PackedSeries {
    /// Adds requests to the slice of `at_s`. If the clock was set back, later slices are removed.
    pub(super) fn add(&mut self, at_s: u64, slice: Slice) {
        let from_s = at_s / SLICE_S * SLICE_S;
        if from_s < self.last_s {
            for (earlier_s, earlier) in std::mem::take(self).unpack().0.range(..=from_s) {
                self.add(*earlier_s, *earlier);
            }
        }
        encode_varint(from_s - self.last_s, &mut self.bytes);
        for count in <[u32; 5]>::from(slice) {
            encode_varint(count.into(), &mut self.bytes);
        }
        self.last_s = from_s;
    }

    /// Removes the slices that begin before `first_s`.
    pub(super) fn remove_before(&mut self, first_s: u64) {
        let (mut rest, mut removed) = (self.bytes.as_slice(), 0);
        while let Some((gap_s, _)) = read_slice(&mut rest)
            && self.base_s + gap_s < first_s
        {
            self.base_s += gap_s;
            removed = self.bytes.len() - rest.len();
        }
        self.bytes.drain(..removed);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn unpack(&self) -> Series {
        let (mut series, mut rest, mut from_s) = (Series::default(), self.bytes.as_slice(), self.base_s);
        while let Some((gap_s, slice)) = read_slice(&mut rest) {
            from_s += gap_s;
            series.add(from_s, slice);
        }
        series
    }
}

/// Reads a slice and the seconds since the previous one. Returns `None` at the end.
fn read_slice(bytes: &mut &[u8]) -> Option<(u64, Slice)> {
    let gap_s = decode_varint(bytes).ok()?;
    let mut counts = [0_u32; 5];
    for count in &mut counts {
        *count = u32::try_from(decode_varint(bytes).ok()?).ok()?;
    }
    Some((gap_s, counts.into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::judge::SLICES_MAX;

    proptest! {
        #[test]
        fn packing_keeps_all_slices_up_to_the_time_of_the_last(
            steps in prop::collection::vec((0..500_u64, any::<[u32; 5]>(), 0..100_u64), 1..20),
        ) {
            let (mut packed, mut series) = (PackedSeries::default(), Series::default());
            for (at_s, counts, first_s) in steps {
                packed.add(at_s, counts.into());
                packed.remove_before(first_s);
                series.add(at_s, counts.into());
                series.0.retain(|from_s, _| (first_s..=at_s).contains(from_s));
                prop_assert_eq!(&packed.unpack(), &series);
            }
        }
    }

    #[test]
    fn a_route_with_steady_traffic_takes_about_1_kib() {
        let mut packed = PackedSeries::default();
        for at_s in (0..1_000).map(|number| 1_800_000_000 + number * SLICE_S) {
            packed.remove_before(at_s - SLICES_MAX * SLICE_S);
            packed.add(at_s, Slice { requests: 100, timed: 100, ..Slice::default() });
        }
        assert_eq!(packed.unpack().0.len(), 128);
        assert!(packed.bytes.capacity() <= 1_024, "{} bytes", packed.bytes.capacity());
    }
}
