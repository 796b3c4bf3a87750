//! The sending side of an upload.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use aws_lc_rs::digest;
use base::clock::millis;
use bytes::Bytes;
use cluster_proto::{
    REPLY_BYTES_MAX,
    common::{Header, Upload},
    raft::{BeginUploadRequest, PartRequest, UploadKind, raft_client::RaftClient},
};
use futures::{StreamExt, stream::FuturesUnordered};
use journal::OpenFile;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{STALL_TIMEOUT, window::Window};
use crate::{peer::dial::Channel, runtime::blocking};

/// How many bytes are read at once for a digest.
const DIGEST_CHUNK_BYTES: u64 = 256 << 10;
/// An upload is logged if it takes longer.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// The time between two log lines about the same upload.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The data of an upload. Cheap to clone.
#[derive(Clone)]
pub(crate) enum Source {
    Memory(Bytes),
    File(Arc<dyn OpenFile>),
}

impl Source {
    /// Returns the length of the data, and its SHA-256 digest as the key.
    pub(crate) async fn describe(&self) -> Result<Upload, Status> {
        let bytes = match self {
            Self::Memory(data) => data.len() as u64,
            Self::File(file) => file.length().map_err(read_error)?,
        };
        let source = self.clone();
        let hashing = move || -> io::Result<Upload> {
            let mut context = digest::Context::new(&digest::SHA256);
            let mut offset = 0;
            while offset < bytes {
                let end = bytes.min(offset + DIGEST_CHUNK_BYTES);
                context.update(&source.read_blocking(offset, end)?);
                offset = end;
            }
            Ok(Upload {
                key: Bytes::copy_from_slice(context.finish().as_ref()),
                bytes,
            })
        };
        blocking::run(hashing)
            .await
            .map_err(read_error)?
            .map_err(read_error)
    }

    async fn read(self, start: u64, end: u64) -> Result<Bytes, Status> {
        let data = if matches!(self, Self::Memory(_)) {
            self.read_blocking(start, end)
        } else {
            blocking::run(move || self.read_blocking(start, end))
                .await
                .map_err(read_error)?
        };
        data.map_err(read_error)
    }

    /// Reads a range that is within the data.
    fn read_blocking(&self, start: u64, end: u64) -> io::Result<Bytes> {
        let index = |offset: u64| usize::try_from(offset).map_err(io::Error::other);
        match self {
            Self::Memory(data) => Ok(data.slice(index(start)?..index(end)?)),
            Self::File(file) => {
                let mut data = vec![0; index(end - start)?];
                let mut filled = 0;
                while filled < data.len() {
                    match file.read_at(&mut data[filled..], start + filled as u64)? {
                        0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                        read => filled += read,
                    }
                }
                Ok(data.into())
            }
        }
    }
}

fn read_error(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("the data to send can't be read: {error}"))
}

fn stall_error() -> Status {
    Status::deadline_exceeded(format!(
        "the transfer has made no progress for {STALL_TIMEOUT:?}"
    ))
}

/// Uploads data to one member.
pub(crate) struct Uploader {
    pub(crate) channel: Channel,
    pub(crate) header: Header,
    /// The term in which this node sends the data as the leader, or 0. The receiver ends the upload
    /// once it knows a later term.
    pub(crate) term: u64,
    /// Counts the acknowledged bytes.
    pub(crate) sent: Arc<AtomicU64>,
}

impl Uploader {
    pub(crate) fn client(&self) -> RaftClient<Channel> {
        RaftClient::new(self.channel.clone()).max_decoding_message_size(REPLY_BYTES_MAX)
    }

    /// Uploads data that the receiver keeps in memory. Uploads with the same `key` must have the
    /// same bytes at the same offsets.
    pub(crate) async fn send(
        &self,
        kind: UploadKind,
        key: Bytes,
        data: Bytes,
    ) -> Result<Upload, Status> {
        let upload = Upload {
            key,
            bytes: data.len() as u64,
        };
        let request = BeginUploadRequest {
            header: Some(self.header.clone()),
            upload: Some(upload.clone()),
            kind: kind.into(),
        };
        let mut client = self.client();
        let reply = timeout(STALL_TIMEOUT, client.begin_upload(request))
            .await
            .map_err(|_| stall_error())??;

        let received = reply.into_inner().received;
        self.send_rest(kind, &upload, Source::Memory(data), received)
            .await?;
        Ok(upload)
    }

    /// Sends the data after the first `received` bytes, for an upload that the receiver has begun.
    pub(crate) async fn send_rest(
        &self,
        kind: UploadKind,
        upload: &Upload,
        source: Source,
        received: u64,
    ) -> Result<(), Status> {
        let total_bytes = upload.bytes;
        let mut progress = ProgressLog {
            node: self.header.to,
            kind,
            total_bytes,
            resumed_from: received,
            done_bytes: received,
            started_at: Instant::now(),
            next_log_after: SLOW_AFTER,
        };
        let mut next_offset = received;
        let mut window = Window::new();
        let mut in_flight = 0;
        let mut parts = FuturesUnordered::new();

        let result = loop {
            while next_offset < total_bytes
                && let Some(part_max) = window.next_part(in_flight)
            {
                let bytes = usize::try_from(total_bytes - next_offset)
                    .map_or(part_max, |left| left.min(part_max));
                let end = next_offset + bytes as u64;
                let sending = self.send_part(upload.key.clone(), source.clone(), next_offset, end);
                next_offset = end;
                in_flight += bytes;
                parts.push(async move { (bytes, in_flight, sending.await) });
            }

            let bytes = match timeout(STALL_TIMEOUT, parts.next()).await {
                Ok(Some((bytes, in_flight_when_sent, Ok(round_trip)))) => {
                    window.acknowledge(bytes, in_flight_when_sent, round_trip);
                    bytes
                }
                Ok(Some((_, _, Err(status)))) => break Err(status),
                Ok(None) => break Ok(()),
                Err(_) => break Err(stall_error()),
            };
            in_flight -= bytes;
            self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
            progress.advance(bytes as u64);
        };

        progress.finish(&result);
        result
    }

    /// Sends one part, and returns its round trip.
    async fn send_part(
        &self,
        key: Bytes,
        source: Source,
        offset: u64,
        end: u64,
    ) -> Result<Duration, Status> {
        let data = source.read(offset, end).await?;
        let request = PartRequest {
            header: Some(self.header.clone()),
            key,
            offset,
            data,
            term: self.term,
        };
        let mut client = self.client();
        let sent = Instant::now();
        client.send_part(request).await?;
        Ok(sent.elapsed())
    }
}

/// Logs the progress of an upload, if the upload is slow.
struct ProgressLog {
    node: u64,
    kind: UploadKind,
    total_bytes: u64,
    /// The number of bytes that the receiver had at the beginning.
    resumed_from: u64,
    done_bytes: u64,
    started_at: Instant,
    /// When the next log record is due, as the time since `started_at`.
    next_log_after: Duration,
}

impl ProgressLog {
    /// Records that the receiver has acknowledged `bytes` more bytes.
    fn advance(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        let elapsed = self.started_at.elapsed();
        if elapsed < self.next_log_after {
            return;
        }

        self.next_log_after = elapsed + LOG_INTERVAL;
        let bytes_per_s = (self.done_bytes - self.resumed_from) * 1_000 / millis(elapsed).max(1);
        tracing::warn!(
            node = self.node,
            kind = ?self.kind,
            done_bytes = self.done_bytes,
            total_bytes = self.total_bytes,
            bytes_per_s,
            "a transfer to a member is slow"
        );
    }

    /// Logs the end of an upload that was logged as slow.
    fn finish(&self, result: &Result<(), Status>) {
        let was_logged = self.next_log_after > SLOW_AFTER;
        if !was_logged {
            return;
        }

        match result {
            Ok(()) => tracing::info!(
                node = self.node,
                kind = ?self.kind,
                total_bytes = self.total_bytes,
                seconds = self.started_at.elapsed().as_secs(),
                "a slow transfer is complete"
            ),
            Err(status) => tracing::warn!(
                node = self.node,
                kind = ?self.kind,
                done_bytes = self.done_bytes,
                total_bytes = self.total_bytes,
                error = status.message(),
                "a slow transfer was interrupted"
            ),
        }
    }
}
