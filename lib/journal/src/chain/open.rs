//! Reads an existing chain.

use std::{collections::BTreeMap, io::BufReader, path::PathBuf, sync::Arc};

use super::{Chain, Replay, Torn};
use crate::{
    Error,
    files::{Files, Sequential},
    frame,
    segment::{self, HEAD, Head, Segment, Stop},
};

/// How much of a segment is read at once. A buffer for a whole segment would stay resident, because
/// the allocator reuses its pages for memory that otherwise is never touched, such as sled's unused
/// histograms.
const READ_BYTES: usize = 64 << 10;

impl Chain {
    /// Reads the chain in this directory, or starts an empty one. A new segment begins after
    /// `segment_bytes` bytes. Changes nothing on the disk: see [`Chain::begin`].
    ///
    /// # Errors
    /// If `replay` rejects a record, or any segment except the newest is incomplete. Missing old
    /// segments are not detected.
    pub fn open(
        files: Arc<dyn Files>,
        folder: PathBuf,
        segment_bytes: u64,
        replay: &mut impl Replay,
    ) -> Result<Self, Error> {
        let numbers = segment::list(&*files, &folder)?;
        let mut chain = Self {
            files,
            folder,
            segment_bytes,
            segments: BTreeMap::new(),
            leftovers: Vec::new(),
            torn: None,
            written: 0,
            synced: 0,
            poisoned: false,
        };

        let mut linked = chain.open_linked(&numbers)?.into_iter().peekable();
        if let Some((first, head)) = linked.peek() {
            replay
                .begin(&head.state)
                .map_err(|reason| damaged(first, &reason.to_string()))?;
        }
        while let Some((mut segment, _)) = linked.next() {
            // The header of the next segment says where this one ends.
            let end = linked
                .peek()
                .and_then(|(_, next)| Some(next.previous.as_ref()?.at));
            chain.replay_segment(&mut segment, replay, end)?;
            chain.segments.insert(segment.number, segment);
        }

        chain.leftovers = numbers
            .into_iter()
            .filter(|number| !chain.segments.contains_key(number))
            .collect();
        Ok(chain)
    }

    /// Returns the newest segment with a valid header and the segments before it, the oldest first.
    fn open_linked(&mut self, numbers: &[u64]) -> Result<Vec<(Segment, Head)>, Error> {
        let mut linked = Vec::new();
        let mut predecessor = None;
        for number in numbers.iter().rev() {
            let segment = Segment::open(&*self.files, &self.folder, *number)?;
            match segment.read_head()? {
                Ok(head) => {
                    predecessor = previous_number(&segment, &head)?;
                    linked.push((segment, head));
                    break;
                }
                // The process ended while it created this segment, so the segment has no records.
                Err(reason) => {
                    self.torn = Some(Torn {
                        file: segment.path,
                        at: 0,
                        reason,
                    })
                }
            }
        }

        // Follow the links backwards, until one leads to a segment that was removed.
        while let Some(number) = predecessor.filter(|number| numbers.contains(number)) {
            let segment = Segment::open(&*self.files, &self.folder, number)?;
            let head = segment
                .read_head()?
                .map_err(|reason| damaged(&segment, &reason))?;
            predecessor = previous_number(&segment, &head)?;
            linked.push((segment, head));
        }
        linked.reverse();
        Ok(linked)
    }

    /// Replays the records of a segment: up to offset `end` if the next segment's header gives one,
    /// otherwise up to the first invalid frame.
    fn replay_segment(
        &mut self,
        segment: &mut Segment,
        replay: &mut impl Replay,
        end: Option<u64>,
    ) -> Result<(), Error> {
        let mut input = BufReader::with_capacity(READ_BYTES, Sequential::new(segment.file.clone()));
        let mut bytes = Vec::new();
        while end != Some(segment.end) {
            frame::read_unverified(&mut input, &mut bytes)
                .map_err(|error| Error::io(&segment.path, &error))?;
            let (payload, position) = match segment::open_frame(segment.number, &bytes, segment.end)
            {
                Ok(frame) => frame,
                Err(stop) => return self.handle_stop(segment, stop, end),
            };

            // The header only repeats the state after the records before it.
            if payload.first() != Some(&HEAD) {
                // A crash can't cause an invalid record in a complete frame, so that is damage.
                replay
                    .record(payload, position)
                    .map_err(|reason| damaged(segment, &reason.to_string()))?;
            }
            segment.end += position.bytes as u64;
        }
        Ok(())
    }

    /// Handles the end of the valid frames. A segment that stops before its `expected_end` is
    /// damaged. Only the newest segment has none, and may be torn.
    fn handle_stop(
        &mut self,
        segment: &Segment,
        stop: Stop,
        expected_end: Option<u64>,
    ) -> Result<(), Error> {
        match (stop, expected_end) {
            (Stop::Torn(reason), Some(_)) => Err(damaged(segment, &reason)),
            (Stop::End, Some(end)) => {
                let reason = format!("the segment ends here, but it had records up to byte {end}");
                Err(damaged(segment, &reason))
            }
            (Stop::Torn(reason), None) => {
                self.torn.get_or_insert(Torn {
                    file: segment.path.clone(),
                    at: segment.end,
                    reason,
                });
                Ok(())
            }
            (Stop::End, None) => Ok(()),
        }
    }
}

/// Returns the number of the previous segment. It must be lower than this segment's number.
/// Otherwise reading the segments backwards might never end.
fn previous_number(segment: &Segment, head: &Head) -> Result<Option<u64>, Error> {
    let Some(previous) = &head.previous else {
        return Ok(None);
    };
    if previous.segment >= segment.number {
        let reason = format!(
            "its header says that it follows segment {}",
            previous.segment
        );
        return Err(damaged(segment, &reason));
    }
    Ok(Some(previous.segment))
}

fn damaged(segment: &Segment, reason: &str) -> Error {
    Error::damaged_at(&segment.path, segment.end, reason)
}
