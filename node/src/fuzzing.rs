//! The modules that the fuzz targets in `tests/fuzz/` call. Nothing else uses these exports.

pub use crate::{
    admin::{api::console::encoding, server::credentials},
    cluster::{
        gossip::{address, content, forge, open, seal, window},
        health_gossip::wire as health_gossip,
    },
    identity::csr,
};
