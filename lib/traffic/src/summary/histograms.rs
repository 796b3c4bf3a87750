//! The histograms of a summary, as a protobuf message.

use prost::{
    Message,
    encoding::{decode_varint, encode_varint},
};

use super::columns::total_length;
use crate::{Histogram, histogram::BUCKETS};

/// A column of histograms.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Histograms {
    /// The bucket of the first count of each row.
    #[prost(uint32, repeated, tag = "1")]
    first: Vec<u32>,
    /// The number of counts in each row.
    #[prost(uint32, repeated, tag = "2")]
    lengths: Vec<u32>,
    /// Varints, as in a packed `repeated uint64`. This is the largest column of a summary, and
    /// would take eight times the memory if it were decoded.
    #[prost(bytes = "vec", tag = "3")]
    counts: Vec<u8>,
}

/// A row of [`Histograms`].
pub(super) struct HistogramRow<'a> {
    first: usize,
    varints: &'a [u8],
}

/// True for the last byte of a varint.
fn ends_varint(byte: u8) -> bool {
    byte < 0x80
}

impl Histograms {
    pub(super) fn push(&mut self, histogram: &Histogram) {
        let mut length = 0;
        for count in histogram.counts() {
            encode_varint(count, &mut self.counts);
            length += 1;
        }
        self.first
            .push(u32::try_from(histogram.first_bucket()).expect("there are few buckets"));
        self.lengths.push(length);
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = HistogramRow<'_>> {
        let mut rest = self.counts.as_slice();
        self.first
            .iter()
            .zip(&self.lengths)
            .map(move |(first, length)| {
                let counts = rest
                    .split_inclusive(|byte| ends_varint(*byte))
                    .take(*length as usize);
                let (varints, later) = rest.split_at(counts.map(<[u8]>::len).sum());
                rest = later;
                HistogramRow {
                    first: *first as usize,
                    varints,
                }
            })
    }

    pub(super) fn is_valid(&self, rows: usize) -> bool {
        if self.first.len() != rows || self.lengths.len() != rows {
            return false;
        }

        let varints = self.counts.iter().filter(|byte| ends_varint(**byte));
        if varints.count() as u64 != total_length(&self.lengths) {
            return false;
        }

        self.first
            .iter()
            .zip(&self.lengths)
            .all(|(first, length)| u64::from(*first) + u64::from(*length) <= BUCKETS as u64)
    }
}

impl HistogramRow<'_> {
    /// Adds the counts to `histogram`. A varint that is too long ends the row.
    pub(super) fn add_to(&self, histogram: &mut Histogram) {
        let mut rest = self.varints;
        let mut counts = Vec::with_capacity(self.varints.len().min(BUCKETS));
        while !rest.is_empty()
            && let Ok(count) = decode_varint(&mut rest)
        {
            counts.push(count);
        }
        histogram.merge_counts(self.first, counts.as_slice());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_encoded_as_a_repeated_field() {
        #[derive(Clone, PartialEq, Eq, Message)]
        struct Repeated {
            #[prost(uint64, repeated, tag = "3")]
            counts: Vec<u64>,
        }

        let mut histograms = [
            Histogram::default(),
            Histogram::default(),
            Histogram::default(),
        ];
        histograms[0].merge_counts(5, &[300_u64, 0, 1]);
        histograms[2].add(7, u64::MAX);

        let mut column = Histograms::default();
        for histogram in &histograms {
            column.push(histogram);
        }
        assert!(column.is_valid(3));
        assert_eq!(
            Repeated::decode(&column.encode_to_vec()[..])
                .unwrap()
                .counts,
            [300, 0, 1, u64::MAX]
        );

        for (row, histogram) in column.rows().zip(histograms) {
            let mut read = Histogram::default();
            row.add_to(&mut read);
            assert_eq!(read, histogram);
        }
    }
}
