//! Functions that only the fuzz targets in `tests/fuzz/` need.

pub use crate::server::tcp::hello::fuzzing::{HelloOutcome, read_pieces as client_hello};
