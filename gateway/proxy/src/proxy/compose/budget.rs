//! Limits the memory for the bodies of one composition.

use std::cell::RefCell;

use base::budget::Permit;
use bytes::Bytes;
use gateway_core::message::{body::BodyError, reason::Reason};
use http::HeaderMap;
use http_body::Body;
use http_body_util::BodyExt;

use super::failure::{Cause, StepFailure};

/// The increment in which a composition reserves memory, starting before its first request.
const RESERVATION_STEP_BYTES: usize = 64 << 10;

/// The memory for all bodies of one composition. Two limits apply: bytes are *counted* against the
/// composition's own `max`, and *reserved* from the memory for bodies that all requests share.
pub(super) struct Budget(RefCell<State>);

struct State {
    /// The number of bytes that may still be counted.
    left: usize,
    /// The reserved bytes that are not in use.
    reserved: usize,
    reservation: Permit,
}

impl Budget {
    /// Reserves memory for a composition whose bodies may have up to `bytes_max` bytes. Returns
    /// `None` if there is no room.
    pub(super) fn reserve(mut reservation: Permit, bytes_max: usize) -> Option<Self> {
        let reserved = RESERVATION_STEP_BYTES.min(bytes_max);
        if !reservation.grow(reserved) {
            return None;
        }
        Some(Self(RefCell::new(State {
            left: bytes_max,
            reserved,
            reservation,
        })))
    }

    /// Counts bytes whose memory is already reserved.
    pub(super) fn count(&self, bytes: usize) -> Result<(), Cause> {
        let state = &mut *self.0.borrow_mut();
        state.left = state.left.checked_sub(bytes).ok_or(Cause::TooLarge)?;
        Ok(())
    }

    /// Counts newly received bytes, and reserves memory for them.
    pub(super) fn spend(&self, bytes: usize) -> Result<(), Cause> {
        self.count(bytes)?;
        self.reserve_more(bytes)
    }

    /// Returns spent bytes to the budget, because they are being replaced.
    pub(super) fn release(&self, bytes: usize) {
        let state = &mut *self.0.borrow_mut();
        state.left += bytes;
        state.reserved += bytes;
    }

    /// Reserves memory without counting it against `max`.
    pub(super) fn reserve_more(&self, bytes: usize) -> Result<(), Cause> {
        let state = &mut *self.0.borrow_mut();
        if state.reserved < bytes {
            let more = (bytes - state.reserved).next_multiple_of(RESERVATION_STEP_BYTES);
            if !state.reservation.grow(more) {
                return Err(Cause::Gateway(Reason::Overloaded));
            }
            state.reserved += more;
        }
        state.reserved -= bytes;
        Ok(())
    }

    /// Returns the memory permit, to be held while the response is in memory.
    pub(super) fn into_reservation(self) -> Permit {
        self.0.into_inner().reservation
    }

    /// Reads a whole body.
    pub(super) async fn read<B>(&self, body: B) -> Result<Bytes, StepFailure>
    where
        B: Body<Data = Bytes, Error = BodyError> + Unpin,
    {
        let (bytes, _trailers) = self.read_with_trailers(body).await?;
        Ok(bytes)
    }

    /// Reads a whole body, and its trailers.
    pub(super) async fn read_with_trailers<B>(
        &self,
        mut body: B,
    ) -> Result<(Bytes, HeaderMap), StepFailure>
    where
        B: Body<Data = Bytes, Error = BodyError> + Unpin,
    {
        let expected = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if expected > self.0.borrow().left {
            return Err(Cause::TooLarge.into());
        }

        // Copy the data, so that the connection's buffer can be reused.
        let mut bytes = Vec::with_capacity(expected.min(RESERVATION_STEP_BYTES));
        let mut trailers = HeaderMap::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                Cause::Gateway(match error {
                    BodyError::Timeout => Reason::ResponseTimeout,
                    _ => Reason::ResponseIncomplete,
                })
            })?;
            if let Some(data) = frame.data_ref() {
                self.spend(data.len())?;
                bytes.extend_from_slice(data);
            } else if let Ok(received) = frame.into_trailers() {
                trailers = received;
            }
        }
        Ok((bytes.into(), trailers))
    }
}

#[cfg(test)]
mod tests {
    use gateway_core::support::memory::Memory;

    use super::*;

    #[test]
    fn memory_is_reserved_as_bodies_arrive() {
        let memory = Memory::new(3 * RESERVATION_STEP_BYTES);
        let budget = Budget::reserve(memory.reserve(None), 10 * RESERVATION_STEP_BYTES).unwrap();
        assert_eq!(budget.spend(RESERVATION_STEP_BYTES), Ok(()));
        assert!(memory.reserve(None).grow(2 * RESERVATION_STEP_BYTES));
        assert_eq!(budget.spend(1), Ok(()));
        assert!(!memory.reserve(None).grow(2 * RESERVATION_STEP_BYTES));
        assert_eq!(
            budget.spend(3 * RESERVATION_STEP_BYTES),
            Err(Cause::Gateway(Reason::Overloaded))
        );
        assert_eq!(
            budget.spend(10 * RESERVATION_STEP_BYTES),
            Err(Cause::TooLarge)
        );
        drop(budget);
        assert!(memory.reserve(None).grow(3 * RESERVATION_STEP_BYTES));
        assert!(Budget::reserve(Memory::new(9).reserve(None), 10).is_none());
    }
}
