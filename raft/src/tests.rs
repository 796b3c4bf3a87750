//! Tests that need several layers of this crate and its private items.

mod crash;
mod sim;
mod suite;
