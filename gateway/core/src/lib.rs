//! The building blocks of the data plane. They know no routes, upstreams or policies.
//!
//! Each module uses only those after it: [`outside`], [`observe`], [`client`], [`tls`],
//! [`message`], [`support`].

#![warn(clippy::too_many_lines)]

pub mod client;
pub mod message;
pub mod observe;
pub mod outside;
pub mod support;
pub mod tls;
