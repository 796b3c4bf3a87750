//! Tests that need several layers of this crate and its private items.

mod commands;
mod crash;
mod rollouts;
mod sim;
mod suite;
