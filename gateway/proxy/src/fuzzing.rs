//! Functions that only the fuzz targets in `fuzz/` need.

pub use crate::server::tcp::hello::read_pieces as client_hello;
