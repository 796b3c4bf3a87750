//! The client of a Kubernetes API server.

mod connection;
mod watching;

pub(crate) use self::{
    connection::connect,
    watching::{Collection, Event, watch},
};

#[cfg(test)]
mod tests;
