//! Measures the timeout of a request from its last progress, so that a large request or response
//! can take as long as the link needs, and a large change as long as the node needs.

use std::{sync::Arc, time::Duration};

use model::api::{ClusterStatus, CommonParameters, GetCluster, NoBody};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep},
};
use tokio_util::io::{InspectReader, InspectWriter};

use super::{Call, Client, read_body};

/// How often the status is fetched while a change waits for its response.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// Fewer bytes don't count as progress. Otherwise a node could keep a request waiting with single
/// bytes.
const PROGRESS_BYTES_MIN: usize = 8 << 10;

/// When a request last made progress. Cheap to clone.
#[derive(Clone)]
pub(super) struct Progress(Arc<Mutex<Instant>>);

impl Progress {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    fn record(&self) {
        *self.0.lock() = Instant::now();
    }

    fn last(&self) -> Instant {
        *self.0.lock()
    }

    /// Returns once there was no progress for `limit`.
    pub(super) async fn stalled(&self, limit: Duration) {
        while self.last().elapsed() < limit {
            sleep(limit.saturating_sub(self.last().elapsed())).await;
        }
    }

    /// Counts the bytes that pass `stream` as progress.
    pub(super) fn watch<S>(&self, stream: S) -> impl AsyncRead + AsyncWrite + Unpin + Send + use<S>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let progress = self.clone();
        let mut bytes = 0_usize;
        let count = move |passed: &[u8]| {
            bytes += passed.len();
            if bytes >= PROGRESS_BYTES_MIN {
                bytes = 0;
                progress.record();
            }
        };
        InspectReader::new(InspectWriter::new(stream, count.clone()), count)
    }
}

impl Client {
    /// Polls the cluster's status, and records progress while the node works on a large change or
    /// transfers it to other nodes. A change only commits once a majority has it. Never returns.
    pub(super) async fn watch_status(&self, address: &str, progress: &Progress) {
        let mut last_transfers = Vec::new();
        loop {
            sleep(STATUS_INTERVAL).await;
            let Some(status) = self.fetch_status(address).await else {
                continue;
            };

            let transfers: Vec<_> = status
                .members
                .iter()
                .filter_map(|member| member.transfer)
                .collect();
            if status.is_busy || (!transfers.is_empty() && transfers != last_transfers) {
                progress.record();
                last_transfers = transfers;
            }
        }
    }

    async fn fetch_status(&self, address: &str) -> Option<ClusterStatus> {
        let call = Call::new(&GetCluster {}, &NoBody, &CommonParameters::default()).raw;
        let response = self
            .connect_and_send(address, &call, &Progress::new())
            .await
            .ok()?;
        let body = read_body(response).await.ok()?;
        serde_json::from_slice(&body).ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, empty};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_times_out_only_if_too_few_bytes_pass() {
        for (bytes_per_s, is_finished) in [(1, false), (PROGRESS_BYTES_MIN, true)] {
            let progress = Progress::new();
            let sending = async {
                let mut stream = progress.watch(empty());
                let data = vec![0; bytes_per_s];
                for _ in 0..100 {
                    stream.write_all(&data).await.unwrap();
                    sleep(Duration::from_secs(1)).await;
                }
            };
            let finished = tokio::select! {
                () = sending => true,
                () = progress.stalled(Duration::from_secs(3)) => false,
            };
            assert_eq!(finished, is_finished);
        }
    }
}
