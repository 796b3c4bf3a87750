//! Records a TCP connection for the metrics and the access log.

use std::{rc::Rc, sync::Arc, time::Instant};

use gateway_core::{client::connection::Connection, observe::metrics::End};
use gateway_routes::tcp::{CompiledTcpRoute, TcpRouteCounts};
use model::Name;
use upstream::forward::stream::ConnectionRecord;

use crate::proxy::services::Services;

/// A TCP connection that is being forwarded. Dropping it records the end of the connection.
pub(crate) struct TcpSession {
    pub(crate) services: Rc<Services>,
    pub(crate) connection: Rc<Connection>,
    pub(crate) listener: Name,
    began: Instant,
    /// The server name that the client requested.
    pub(crate) sni: Option<String>,
    pub(crate) record: ConnectionRecord,
    /// How the connection has ended. It stays `Cut` if the task is dropped.
    pub(crate) end: End,
    route: Option<Arc<CompiledTcpRoute>>,
    bytes_in: u64,
    bytes_out: u64,
}

impl TcpSession {
    /// Records a new connection at this listener.
    pub(crate) fn begin(
        services: &Rc<Services>,
        connection: &Rc<Connection>,
        listener: Name,
    ) -> Self {
        services.metrics.tcp.open.add(1);
        Self {
            services: services.clone(),
            connection: connection.clone(),
            listener,
            began: Instant::now(),
            sni: None,
            record: ConnectionRecord::default(),
            end: End::Cut,
            route: None,
            bytes_in: 0,
            bytes_out: 0,
        }
    }

    fn stats(&self) -> Option<&TcpRouteCounts> {
        let stats = &self.route.as_ref()?.state.stats;
        let client = &self.services.client;
        Some(stats.worker(client.number, || client.worker_count))
    }

    /// Records the matched route.
    pub(crate) fn set_route(&mut self, route: &Arc<CompiledTcpRoute>) {
        self.route = Some(route.clone());
        if let Some(stats) = self.stats() {
            stats.connections.add(1);
            stats.open.add(1);
        }
    }

    /// Records the total bytes received from the client and from the target.
    pub(crate) fn record_bytes(&mut self, (bytes_in, bytes_out): (u64, u64)) {
        if (bytes_in, bytes_out) == (self.bytes_in, self.bytes_out) {
            return;
        }
        let added_in = bytes_in.wrapping_sub(self.bytes_in);
        let added_out = bytes_out.wrapping_sub(self.bytes_out);
        self.bytes_in = bytes_in;
        self.bytes_out = bytes_out;
        self.services.metrics.tcp.add_bytes(added_in, added_out);
        if let Some(stats) = self.stats() {
            stats.bytes_in.add(added_in);
            stats.bytes_out.add(added_out);
        }
    }
}

impl Drop for TcpSession {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        let metrics = &self.services.metrics.tcp;
        metrics.open.sub(1);
        metrics.count_end(self.end, took);
        if let Some(stats) = self.stats() {
            stats.open.sub(1);
        }
        if !self.services.logs_requests() {
            return;
        }

        let line = gateway_core::observe::access::TcpLine {
            client: self.connection.peer.ip().to_canonical(),
            listener: self.listener.as_str(),
            sni: self.sni.as_deref(),
            end: self.end.as_str(),
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
            took,
            route: self.route.as_ref().map(|route| route.name.as_str()),
            upstream: self.record.upstream.as_ref().map(Name::as_str),
            target: self.record.target.as_deref(),
            target_took: self.record.took,
            attempts: self.record.attempts,
        };
        self.services.access.write_tcp(&line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_end_has_a_name_in_the_log() {
        assert_eq!(
            [End::Closed, End::HelloTimeout].map(End::as_str),
            ["closed", "hello_timeout"]
        );
    }
}
