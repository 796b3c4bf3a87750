//! The limits of a conversion, and the buffer that enforces them.

use std::{io, ops::Deref};

use serde::Serialize;

/// The maximum depth of messages, also across `google.protobuf.Any`. Most Protobuf libraries have
/// this limit.
pub(crate) const DEPTH_MAX: usize = 100;
/// The work for reading one value.
pub(crate) const VALUE_WORK: usize = 16;
/// The work for skipping one token of JSON.
pub(crate) const SKIPPED_TOKEN_WORK: usize = VALUE_WORK / 2;
/// The work between two calls of the meter.
const METER_INTERVAL: usize = 1 << 16;
/// The size of the first allocation for the output, in bytes.
const CAPACITY_MIN: usize = 256;

/// The work and memory that one conversion may take.
pub struct ConversionBudget<'b> {
    /// The maximum work. Reading or writing a byte costs 1, and a value costs 16 more.
    pub work: usize,
    /// The maximum size of the result, in bytes.
    pub bytes: usize,
    /// Called with the size before each allocation, and periodically with 0. Returns `false` to
    /// stop the conversion.
    pub meter: &'b mut dyn FnMut(usize) -> bool,
}

/// The limit that has ended a conversion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Exceeded {
    /// Messages are nested more than 100 levels deep.
    #[error("it has more than {DEPTH_MAX} levels of nested messages")]
    Depth,
    /// The result has more than [`ConversionBudget::bytes`].
    #[error("the result is too large")]
    Size,
    /// The conversion needs more than [`ConversionBudget::work`].
    #[error("it has too many values")]
    Work,
    /// [`ConversionBudget::meter`] has returned false.
    #[error("the conversion was stopped")]
    Meter,
}

/// The output buffer of a conversion.
pub(crate) struct Output<'b> {
    bytes: Vec<u8>,
    budget: ConversionBudget<'b>,
    work: usize,
    /// The work at which the meter is called next.
    next_meter_work: usize,
}

impl<'b> Output<'b> {
    pub(crate) fn new(budget: ConversionBudget<'b>) -> Self {
        Self {
            bytes: Vec::new(),
            budget,
            work: 0,
            next_meter_work: METER_INTERVAL,
        }
    }

    /// Counts work.
    pub(crate) fn spend(&mut self, work: usize) -> Result<(), Exceeded> {
        self.work = self.work.saturating_add(work);
        if self.work > self.budget.work {
            return Err(Exceeded::Work);
        }
        if self.work >= self.next_meter_work {
            self.next_meter_work = self.work.saturating_add(METER_INTERVAL);
            self.meter(0)?;
        }
        Ok(())
    }

    /// Appends bytes.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), Exceeded> {
        self.spend(bytes.len())?;

        let length = self.bytes.len() + bytes.len();
        let capacity = self.bytes.capacity();
        if length > self.budget.bytes {
            return Err(Exceeded::Size);
        }
        if length > capacity {
            let new_capacity = length
                .max(2 * capacity)
                .max(CAPACITY_MIN)
                .min(self.budget.bytes);
            self.meter(new_capacity - capacity)?;
            self.bytes.reserve_exact(new_capacity - self.bytes.len());
        }

        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Appends a number or a string as JSON.
    pub(crate) fn push_json(&mut self, value: impl Serialize) -> Result<(), Exceeded> {
        let written = serde_json::to_writer(Writer(self), &value);
        // Recover the limit that `Writer` has wrapped in an I/O error.
        written.map_err(|error| io::Error::from(error).downcast().unwrap_or(Exceeded::Size))
    }

    /// Inserts bytes at an offset.
    pub(crate) fn insert(&mut self, offset: usize, bytes: &[u8]) -> Result<(), Exceeded> {
        let end = self.bytes.len();
        // Moving bytes is much faster than reading them.
        self.spend((end - offset) / 8)?;
        self.push(bytes)?;
        self.bytes.copy_within(offset..end, offset + bytes.len());
        self.bytes[offset..offset + bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    /// Removes all bytes from an offset on.
    pub(crate) fn truncate(&mut self, offset: usize) {
        self.bytes.truncate(offset);
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    fn meter(&mut self, bytes: usize) -> Result<(), Exceeded> {
        if (self.budget.meter)(bytes) {
            Ok(())
        } else {
            Err(Exceeded::Meter)
        }
    }
}

impl Deref for Output<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Lets `serde_json` write to an [`Output`]. Its errors wrap [`Exceeded`].
struct Writer<'w, 'b>(&'w mut Output<'b>);

impl io::Write for Writer<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push(bytes).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
