//! Injects faults into clusters under load, and checks that the promises hold.

pub mod compose;
pub mod disk;
pub mod disks;
pub mod experiment;
pub mod fault;
pub mod matrix;
pub mod metrics;
pub mod nodes;
pub mod power;
pub mod quotas;
pub mod random_faults;
pub mod releases;
pub mod target;
pub mod traffic;
