//! Options of TCP sockets.

use std::time::Duration;

use socket2::TcpKeepalive;

/// Detects a peer that has disappeared without closing the connection, after about two minutes of
/// silence.
pub const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(15))
    .with_retries(4);
