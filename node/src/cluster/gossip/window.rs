//! Detects replays: remembers which datagrams of a sender were accepted.

use super::seal::DropReason;

/// How far the counter of a datagram may be behind the sender's newest counter.
pub const WINDOW: u64 = 1024;

/// The newest accepted counter, and a bitmap of the accepted ones among the last [`WINDOW`]
/// counters.
#[derive(Default)]
pub(super) struct Window {
    newest: u64,
    accepted: [u64; (WINDOW / 64) as usize],
}

impl Window {
    /// Refuses a counter that was accepted before, or that is too old to be checked.
    pub(super) fn check(&self, counter: u64) -> Result<(), DropReason> {
        if counter > self.newest {
            return Ok(());
        }
        if self.newest - counter >= WINDOW {
            return Err(DropReason::Old);
        }
        let (word, bit) = Self::bit_position(counter);
        if self.accepted[word] & bit == 0 {
            Ok(())
        } else {
            Err(DropReason::Replay)
        }
    }

    /// Marks a counter as accepted.
    pub(super) fn accept(&mut self, counter: u64) {
        if counter > self.newest {
            // The counters that enter the window reuse the bits of the oldest counters.
            let first_entering = counter.saturating_sub(WINDOW - 1).max(self.newest + 1);
            for entering in first_entering..=counter {
                let (word, bit) = Self::bit_position(entering);
                self.accepted[word] &= !bit;
            }
            self.newest = counter;
        }
        let (word, bit) = Self::bit_position(counter);
        self.accepted[word] |= bit;
    }

    /// Returns the index of the counter's word in the bitmap, and the mask of its bit.
    fn bit_position(counter: u64) -> (usize, u64) {
        let offset = counter % WINDOW;
        let word = usize::try_from(offset / 64).expect("less than 16");
        (word, 1 << (offset % 64))
    }
}
