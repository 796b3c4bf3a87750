//! Channels to the other members, and the headers of requests to them.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use cluster_proto::{PROTOCOL, common::Header};
use model::NodeId;
use parking_lot::Mutex;

use crate::{
    Error,
    peer::{
        dial::{Channel, Dial},
        transfer::send::Uploader,
    },
};

/// The identity of this node in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node's id.
    pub node_id: NodeId,
    /// The cluster's id.
    pub cluster_id: String,
    /// The cluster's epoch.
    pub epoch: u64,
    /// `host:port` at which other members reach it. Empty if it doesn't know.
    pub address: String,
}

/// TLS between members, for both directions. This crate adds the ALPN protocols.
#[derive(Clone)]
pub struct PeerTls {
    /// For incoming connections. Client certificates are optional, because a node that joins has
    /// none yet.
    pub server: Arc<rustls::ServerConfig>,
    /// For outgoing connections. This crate checks the server's public key.
    pub client: Arc<rustls::ClientConfig>,
}

/// The name in the certificate of node `id`.
pub fn server_name(id: NodeId, cluster_id: &str) -> String {
    format!("node-{id}.{cluster_id}.phalanx.internal")
}

/// The node whose certificate has this name.
pub(crate) fn node_of(name: &str, cluster_id: &str) -> Option<NodeId> {
    let (node, cluster) = name.strip_suffix(".phalanx.internal")?.split_once('.')?;
    let id = node.strip_prefix("node-")?.parse().ok()?;
    (cluster == cluster_id).then_some(NodeId(id))
}

/// The channels by member and address.
type Channels = Mutex<HashMap<(NodeId, String), Channel>>;

/// The channels, which are created when they are first needed. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers {
    identity: Arc<Identity>,
    dial: Arc<dyn Dial>,
    channels: Arc<Channels>,
    /// Uploads have their own connections, so that no other call waits behind their data.
    upload_channels: Arc<Channels>,
    sent_bytes: Arc<AtomicU64>,
    /// The members whose last upload of log entries is running or has failed.
    uploading: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Peers {
    pub(crate) fn new(identity: Arc<Identity>, dial: Arc<dyn Dial>) -> Self {
        Self {
            identity,
            dial,
            channels: Arc::default(),
            upload_channels: Arc::default(),
            sent_bytes: Arc::default(),
            uploading: Arc::default(),
        }
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The header of a request to this member.
    pub(crate) fn header(&self, to: NodeId) -> Header {
        let Identity {
            node_id,
            cluster_id,
            epoch,
            ..
        } = &*self.identity;
        Header {
            cluster_id: cluster_id.clone(),
            epoch: *epoch,
            from: node_id.0,
            to: to.0,
            protocol: PROTOCOL,
        }
    }

    /// The channel to this member at this address.
    pub(crate) fn channel(&self, to: NodeId, address: &str) -> Result<Channel, Error> {
        self.get_or_dial(&self.channels, to, address)
    }

    /// Prepares uploads to this member at this address. `term` is the term in which this node sends
    /// them as the leader, or 0.
    pub(crate) fn uploader(&self, to: NodeId, address: &str, term: u64) -> Result<Uploader, Error> {
        let channel = self.get_or_dial(&self.upload_channels, to, address)?;
        Ok(Uploader {
            channel,
            header: self.header(to),
            term,
            sent: self.sent_bytes.clone(),
        })
    }

    /// The number of bytes of all changes and snapshots that this process has uploaded.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Records that an upload of log entries to this member begins, or has succeeded.
    pub(crate) fn set_uploading(&self, to: NodeId, is_uploading: bool) {
        let mut uploading = self.uploading.lock();
        if is_uploading {
            uploading.insert(to);
        } else {
            uploading.remove(&to);
        }
    }

    /// True if the last upload of log entries to this member is running or has failed.
    pub(crate) fn is_uploading(&self, to: NodeId) -> bool {
        self.uploading.lock().contains(&to)
    }

    fn get_or_dial(
        &self,
        channels: &Channels,
        to: NodeId,
        address: &str,
    ) -> Result<Channel, Error> {
        let mut channels = channels.lock();
        if let Some(channel) = channels.get(&(to, address.to_owned())) {
            return Ok(channel.clone());
        }

        let channel = self.dial.dial(to, address)?;
        // The channel to the member's former address is no longer needed.
        channels.retain(|(id, _), _| *id != to);
        channels.insert((to, address.to_owned()), channel.clone());
        Ok(channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_name_says_which_node_of_which_cluster() {
        assert_eq!(
            node_of(&server_name(NodeId(7), "abc"), "abc"),
            Some(NodeId(7))
        );
        for bad in [
            "node-7.abd.phalanx.internal",
            "node-x.abc.phalanx.internal",
            "node-7.abc",
            "localhost",
            "",
        ] {
            assert_eq!(node_of(bad, "abc"), None, "{bad}");
        }
    }
}
