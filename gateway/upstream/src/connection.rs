//! Open connections to targets: their protocols, their settings and limits, and the pools in which
//! they wait for the next request.

pub mod breaker;
pub(crate) mod http1;
pub(crate) mod http2;
pub(crate) mod http2_pool;
pub(crate) mod http2_stream;
pub(crate) mod http2_window;
mod idle_limit;
pub(crate) mod peer_settings;
pub mod pool;
pub(crate) mod proxy_header;
pub mod raw_body;
pub mod transport;
