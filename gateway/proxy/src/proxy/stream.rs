//! An open HTTP/2 stream of a client.

use std::rc::Rc;

use base::budget::Permit;
use gateway_core::{
    client::{connection::Connection, streams::Stream},
    message::error::ErrorResponse,
    support::{limits::Limit, timer},
};
use http::request::Parts;

use super::services::Services;

/// A head larger than this is charged to `body_memory`.
const UNCOUNTED_HEAD_BYTES_MAX: usize = 16 * 1024;
/// The approximate overhead of a `HeaderMap` entry, excluding its name and value.
const LINE_BYTES: usize = 64;

/// An HTTP/2 stream of a client, from its request until the end of the response.
pub(crate) struct OpenStream {
    services: Rc<Services>,
    connection: Rc<Connection>,
    stream: Rc<Stream>,
    /// The memory for a large head.
    head_memory: Option<Box<Permit>>,
}

impl std::ops::Deref for OpenStream {
    type Target = Rc<Stream>;

    fn deref(&self) -> &Rc<Stream> {
        &self.stream
    }
}

impl OpenStream {
    /// Opens a stream on this connection.
    pub(crate) fn open(services: &Rc<Services>, connection: &Rc<Connection>) -> Self {
        let stream = connection.streams.open(services.settings.limits.client_rate_min);
        Self { services: services.clone(), connection: connection.clone(), stream, head_memory: None }
    }

    /// Reserves the memory of a large head until the stream ends. With HPACK, a client can repeat such
    /// a head in a few bytes on each stream (RFC 7541, section 7.3).
    ///
    /// # Errors
    /// If the budget, or the part of the client's network, is used up.
    pub(super) fn reserve_head(&mut self, head: &Parts) -> Result<(), ErrorResponse> {
        let lines = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + LINE_BYTES);
        let bytes = lines.sum::<usize>();
        if bytes <= UNCOUNTED_HEAD_BYTES_MAX {
            return Ok(());
        }
        let client = (!self.connection.trusted).then(|| self.connection.peer.ip().to_canonical());
        let memory = self.head_memory.insert(Box::new(self.services.body_memory.reserve_for(client, false)));
        if memory.grow(bytes) { Ok(()) } else { Err(ErrorResponse::NO_HEAD_MEMORY) }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let streams = &self.connection.streams;
        streams.close(&self.stream);
        if self.stream.is_complete() {
            return streams.allowance.earn();
        }
        // A cancelled request costs the client almost nothing, but a target may already have worked
        // on it.
        let now_ms = timer::now_ms();
        if !self.stream.is_answered() {
            self.services.count_for_address(&self.connection, 1);
        }
        if !streams.allowance.spend(now_ms) && self.connection.end_now() {
            self.services.metrics.http2_floods.add(1);
            self.services.metrics.count_limit(Limit::Http2Resets);
            tracing::debug!(peer = %self.connection.peer, "a client cancels too many requests");
        }
    }
}
