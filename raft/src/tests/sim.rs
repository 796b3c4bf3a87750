//! Simulates a cluster in one process, with a clock, a network and disks that depend only on a
//! seed. The same seed gives the same run.
//!
//! The simulation runs all code of this crate, from the admission of a change to the records of the
//! storage and the bytes of messages. Only TLS, sled, files and the clock are replaced: by [`net`],
//! [`records`], [`files`] and tokio's paused time. To repeat a failing seed, run
//! `cargo xtask simulate --seed N`.
//!
//! There are kills and power failures at any disk operation, full disks, partitions, lost and late
//! messages, joins and removals. The simulation checks the responses to clients, the promises 1, 2
//! and 7 of docs/inside/reliability.md, and that all nodes agree at the end.
//!
//! Clusters start with 1 to 6 nodes, unless `PHALANX_NODES` is set. `cargo xtask test` runs four
//! seeds.

mod callers;
mod client;
mod decisions;
mod disk;
mod elections;
mod fault;
mod files;
mod folder;
mod fuse;
mod group;
mod guards;
mod health;
mod history;
mod links;
mod look;
mod members;
mod net;
mod progress;
mod records;
mod replay;
mod rewrite;
mod run;
mod scaling;
mod seeds;
mod states;

use crate::runtime::simulated as runtime;
