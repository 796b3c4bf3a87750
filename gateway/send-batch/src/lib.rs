//! Sends on many sockets at once: with one system call of io_uring, or else with a loop of `send`
//! (docs/design/http.md#batched-sends). [`pages`] has the memory that is sent without a copy.
//!
//! The sends never wait, so all have ended when [`Batch::submit`] returns. The kernel keeps no
//! buffer, and nothing has to be cancelled. A slow client holds no shared memory. If a ring fails,
//! the loop sends the rest of that batch, and all later batches.
//!
//! Each way to submit has one `unsafe` block. CI runs the tests under `AddressSanitizer`, which
//! does not see the kernel's reads. Only the submission differs between the two ways. So only the
//! tests of the batch, of the socket and of the number of system calls run both ways.
//!
//! ```no_run
//! # fn main() -> std::io::Result<()> {
//! let mut batch = send_batch::Batch::with_io_uring().unwrap_or_default();
//! batch.push(std::net::TcpStream::connect("127.0.0.1:80")?, &[std::io::IoSlice::new(b"hello")]);
//! batch.submit(|_socket, unsent| println!("{:?} bytes are left", unsent.map(<[u8]>::len)))
//! # }
//! ```
//!
//! Why not receive with io_uring: multishot receives save too little, and need a ring of buffers,
//! back pressure and cancellation. So receives use epoll.
//!
//! Why not tokio-uring, monoio or compio: `h2` and rustls would need adapters for their sockets
//! with owned buffers.

pub mod pages;

use std::{
    fmt,
    io::{self, IoSlice},
    mem,
    ops::Range,
    os::fd::AsRawFd,
};

use io_uring::{IoUring, opcode, types::Fd};

/// The maximum number of sends in a batch.
const SENDS_MAX: u16 = 64;
/// The size of the data at which a batch is full.
const BYTES_MAX: usize = 128 * 1024;
/// A send never waits, and raises no `SIGPIPE`.
const FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

/// Sends that wait for their submission. The default batch does not use io_uring.
pub struct Batch<S> {
    /// `None` without io_uring, and after its failure.
    ring: Option<IoUring>,
    /// The data of all sends.
    bytes: Vec<u8>,
    sends: Vec<PendingSend<S>>,
}

struct PendingSend<S> {
    socket: S,
    /// The part of [`Batch::bytes`] that was not sent.
    unsent: Range<usize>,
    error: Option<io::Error>,
}

impl<S: AsRawFd> PendingSend<S> {
    /// Sends the unsent bytes with a system call of their own.
    fn run_alone(&mut self, bytes: &[u8]) {
        let data = &bytes[self.unsent.clone()];
        #[expect(unsafe_code, reason = "the kernel gets a pointer")]
        // SAFETY: The kernel only reads `data`, and only during the call.
        let sent = unsafe {
            libc::send(
                self.socket.as_raw_fd(),
                data.as_ptr().cast(),
                data.len(),
                FLAGS,
            )
        };
        let result = usize::try_from(sent).map_err(|_| io::Error::last_os_error());
        self.record(result);
    }

    /// Records the result of the send. A full socket is no error: its bytes stay unsent.
    fn record(&mut self, result: io::Result<usize>) {
        match result {
            Ok(sent) => self.unsent.start += sent,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => self.error = Some(error),
        }
    }
}

impl<S> Default for Batch<S> {
    fn default() -> Self {
        Self {
            ring: None,
            bytes: Vec::new(),
            sends: Vec::new(),
        }
    }
}

impl<S: AsRawFd> Batch<S> {
    /// Creates an empty batch that uses io_uring. The ring fails if another thread submits the
    /// batch.
    ///
    /// # Errors
    /// If Linux is older than 6.1, or if seccomp or `kernel.io_uring_disabled` forbids io_uring.
    pub fn with_io_uring() -> io::Result<Self> {
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .build(SENDS_MAX.into())?;
        // A seccomp filter may allow `io_uring_setup`, but not `io_uring_enter`.
        ring.submit()?;
        Ok(Self {
            ring: Some(ring),
            ..Self::default()
        })
    }

    /// True if the batch must be submitted before the next [`push`](Self::push).
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.sends.len() >= SENDS_MAX.into() || self.bytes.len() >= BYTES_MAX
    }

    /// Adds a send with a copy of the data. A socket should have one send at most, because a send
    /// may be partial.
    pub fn push(&mut self, socket: S, data: &[IoSlice<'_>]) {
        let start = self.bytes.len();
        for slice in data {
            self.bytes.extend_from_slice(slice);
        }
        self.sends.push(PendingSend {
            socket,
            unsent: start..self.bytes.len(),
            error: None,
        });
    }

    /// Sends as much as each socket accepts at once, and empties the batch. `report` gets each
    /// socket with its unsent bytes, or with its error.
    ///
    /// # Errors
    /// If io_uring itself has failed. No data is lost: this submission and all later ones use
    /// `send`.
    pub fn submit(&mut self, mut report: impl FnMut(S, io::Result<&[u8]>)) -> io::Result<()> {
        // If `run` unwinds, the kernel may still read the bytes, so they must not be freed.
        let bytes = mem::ManuallyDrop::new(mem::take(&mut self.bytes));
        let ring = match self.ring.take() {
            Some(ring) => run(ring, &bytes, &mut self.sends).map(Some),
            None => Ok(None),
        };

        let has_ring = matches!(ring, Ok(Some(_)));
        for mut send in self.sends.drain(..) {
            // A ring may have completed some sends before it failed.
            if !has_ring && !send.unsent.is_empty() && send.error.is_none() {
                send.run_alone(&bytes);
            }
            let unsent = match send.error {
                Some(error) => Err(error),
                None => Ok(&bytes[send.unsent]),
            };
            report(send.socket, unsent);
        }

        // After an error of the ring, the kernel may also still read the bytes, so they are leaked.
        self.ring = ring?;
        self.bytes = mem::ManuallyDrop::into_inner(bytes);
        self.bytes.clear();
        Ok(())
    }
}

/// Submits the sends, stores their results, and gives the ring back. After an error or a panic, the
/// caller must leak `bytes`.
fn run<S: AsRawFd>(
    mut ring: IoUring,
    bytes: &[u8],
    sends: &mut [PendingSend<S>],
) -> io::Result<IoUring> {
    for (index, send) in (0..).zip(&*sends) {
        let data = &bytes[send.unsent.clone()];
        let length = u32::try_from(data.len()).map_err(io::Error::other)?;
        let entry = opcode::Send::new(Fd(send.socket.as_raw_fd()), data.as_ptr(), length)
            .flags(FLAGS)
            .build()
            .user_data(index);
        #[expect(unsafe_code, reason = "the kernel gets a pointer")]
        // SAFETY: The kernel only reads `data`, and only until the entry's completion. This
        // function succeeds only after all completions. Otherwise `bytes` is never changed or
        // freed.
        unsafe { ring.submission().push(&entry) }.map_err(io::Error::other)?;
    }

    let mut pending = sends.len();
    while pending > 0 {
        let entered = ring.submit_and_wait(pending);
        for completion in ring.completion() {
            pending -= 1;
            let index = usize::try_from(completion.user_data()).map_err(io::Error::other)?;
            // The kernel returns the number of bytes, or a negated error number.
            let code = completion.result();
            let result = usize::try_from(code).map_err(|_| io::Error::from_raw_os_error(-code));
            sends[index].record(result);
        }
        if let Err(error) = entered
            && error.kind() != io::ErrorKind::Interrupted
        {
            return Err(error);
        }
    }
    Ok(ring)
}

impl<S> fmt::Debug for Batch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("sends", &self.sends.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Read, os::unix::net::UnixStream};

    use super::*;

    /// Runs each of these tests with `send`, and with io_uring.
    macro_rules! test_both_ways {
        ($($test:ident),+) => {
            mod with_send {
                $(#[test] fn $test() { super::$test(crate::Batch::default()); })+
            }

            mod with_io_uring {
                $(
                    #[test]
                    #[ignore = "needs io_uring: run `cargo xtask test`"]
                    fn $test() { super::$test(crate::Batch::with_io_uring().unwrap()); }
                )+
            }
        };
    }

    test_both_ways!(
        each_socket_gets_its_own_data,
        a_full_or_closed_socket_delays_no_other
    );

    /// Submits the batch, and returns the number of unsent bytes of each send.
    fn submit(batch: &mut Batch<UnixStream>) -> Vec<Result<usize, io::ErrorKind>> {
        let mut results = Vec::new();
        batch
            .submit(|_, unsent| results.push(unsent.map(<[u8]>::len).map_err(|error| error.kind())))
            .unwrap();
        results
    }

    fn receive(mut peer: UnixStream) -> Vec<u8> {
        let mut received = Vec::new();
        peer.read_to_end(&mut received).unwrap();
        received
    }

    fn each_socket_gets_its_own_data(mut batch: Batch<UnixStream>) {
        for round in 0..3 {
            let mut peers = Vec::new();
            while !batch.is_full() {
                let (socket, peer) = UnixStream::pair().unwrap();
                batch.push(
                    socket,
                    &[
                        IoSlice::new(&[round]),
                        IoSlice::new(&peers.len().to_be_bytes()),
                    ],
                );
                peers.push(peer);
            }
            assert_eq!(submit(&mut batch), vec![Ok(0); peers.len()]);

            for (index, peer) in peers.into_iter().enumerate() {
                assert_eq!(receive(peer), [&[round][..], &index.to_be_bytes()].concat());
            }
        }
    }

    fn a_full_or_closed_socket_delays_no_other(mut batch: Batch<UnixStream>) {
        let large = vec![7; 8 << 20];
        let [(full, slow), (closed, _), (good, fast)] =
            [(); 3].map(|()| UnixStream::pair().unwrap());
        batch.push(full.try_clone().unwrap(), &[IoSlice::new(&large)]);

        let sent = large.len() - submit(&mut batch)[0].unwrap();
        closed.shutdown(std::net::Shutdown::Write).unwrap();
        for socket in [full, closed, good] {
            batch.push(socket, &[IoSlice::new(b"abc")]);
        }
        assert_eq!(
            submit(&mut batch),
            [Ok(3), Err(io::ErrorKind::BrokenPipe), Ok(0)]
        );
        assert_eq!(
            (receive(slow).len(), receive(fast)),
            (sent, b"abc".to_vec())
        );
    }

    #[test]
    #[ignore = "needs io_uring: run `cargo xtask test`"]
    fn a_batch_with_io_uring_loses_no_data_if_its_ring_fails() {
        let mut batch = Batch::with_io_uring().unwrap();
        let (socket, peer) = UnixStream::pair().unwrap();
        batch.push(socket.try_clone().unwrap(), &[IoSlice::new(b"abc")]);
        // The kernel refuses the submissions of other threads.
        let submitting = std::thread::spawn(move || {
            batch
                .submit(|_, unsent| assert!(unsent.unwrap().is_empty()))
                .unwrap_err();
            batch.push(socket, &[IoSlice::new(b"def")]);
            assert_eq!(submit(&mut batch), [Ok(0)]);
        });
        submitting.join().unwrap();
        assert_eq!(receive(peer), b"abcdef");
    }
}
