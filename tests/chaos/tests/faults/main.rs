//! Injects faults into clusters, and checks the promises of docs/inside/reliability.md.

mod bill;
mod containers;
mod full;
mod matrix;
mod power;
mod slow;
