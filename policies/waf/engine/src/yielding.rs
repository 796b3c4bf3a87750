//! Yield points for parsers. The parsers are futures, so they need not save their own state.
//!
//! They do no IO, and return `Pending` after each KiB. A turn polls them until its time is over.
//! quick-xml reads from an input that yields in the same way. That input needs two traits of tokio,
//! and a test checks that this crate uses nothing else of it. Storing, counting and collecting
//! values can yield too. A large list grows only once, because growing copies it.
//!
//! Rules keep explicit positions instead of futures, because most requests run only rules.
//!
//! Parsing in one step on a helper thread would delay others: Linux lets another thread on that
//! core wait for up to a tick, often 4 ms. A lower priority doesn't help requests that need a
//! helper thread themselves. Frequent calls of `sched_yield` slow down parsing on a busy node.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, Waker, ready},
};

use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};

/// The minimum number of bytes that a parser reads before it yields again.
const STEP_BYTES: usize = 1 << 10;

/// Makes a parser yield at regular intervals of its input.
#[derive(Debug, Default)]
pub(crate) struct YieldPoints {
    yielded_at: usize,
}

impl YieldPoints {
    /// Records the position of the parser, and yields if it has advanced far enough.
    #[inline]
    pub(crate) fn reach(&mut self, position: usize) -> impl Future<Output = ()> + use<> {
        let is_due = position >= self.yielded_at + STEP_BYTES;
        if is_due {
            self.yielded_at = position;
        }
        yield_if(is_due)
    }
}

/// The input for a third-party parser. Makes the parser yield at regular intervals.
#[derive(Debug)]
pub(crate) struct YieldingInput<'a> {
    rest: &'a [u8],
    /// The number of bytes until the next yield.
    bytes_until_yield: usize,
}

impl<'a> YieldingInput<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            bytes_until_yield: STEP_BYTES,
        }
    }
}

impl AsyncBufRead for YieldingInput<'_> {
    fn poll_fill_buf(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let input = self.get_mut();
        if input.bytes_until_yield == 0 {
            input.bytes_until_yield = STEP_BYTES;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Ok(input
            .rest
            .get(..input.bytes_until_yield)
            .unwrap_or(input.rest)))
    }

    fn consume(mut self: Pin<&mut Self>, len: usize) {
        self.rest = self.rest.get(len..).unwrap_or_default();
        self.bytes_until_yield = self.bytes_until_yield.saturating_sub(len);
    }
}

impl AsyncRead for YieldingInput<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let bytes = ready!(self.as_mut().poll_fill_buf(context))?;
        let bytes = bytes.get(..buffer.remaining()).unwrap_or(bytes);
        buffer.put_slice(bytes);
        let len = bytes.len();
        self.consume(len);
        Poll::Ready(Ok(()))
    }
}

/// Lets the caller of the future do other work. The future can be polled again at once.
pub fn yield_now() -> impl Future<Output = ()> {
    yield_if(true)
}

#[inline]
fn yield_if(mut is_due: bool) -> impl Future<Output = ()> {
    poll_fn(move |context| {
        if is_due {
            is_due = false;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    })
}

/// Runs a future to its end. If it waits for anything except [`yield_now`], this function spins.
pub fn run_to_end<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
    }
}
