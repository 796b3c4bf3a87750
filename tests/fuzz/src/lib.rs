//! Fuzz targets for data from clients, other nodes and disks: see README.md.

mod input;
mod targets;

use input::Input;
pub use targets::{Target, find_target};
