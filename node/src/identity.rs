//! The identity of this node: its id, key and certificate, and the TLS settings that use them. Also
//! founds a new cluster, which includes creating its CA.

mod ca;
#[doc(hidden)]
pub mod csr;
pub(crate) mod renew;
mod store;
mod tls;

use std::{path::PathBuf, sync::Arc};

use arc_swap::ArcSwap;
use base::{clock::Timestamp, hex};
use journal::DataDir;
use model::{
    Code, NodeId,
    cluster::{Cluster, ClusterChange, ClusterMember, Founding, Presence, Role, Secret, Voting},
};
use raft::PublicKeys;

pub(crate) use ca::{Authority, Key, csr_public_key, leaf_public_key, sha256};
pub(crate) use csr::BYTES_MAX as CSR_BYTES_MAX;
pub(crate) use store::{read as read_file, remove as remove_file, write as write_file};
use tls::{Certificate, LiveCertificate};
pub(crate) use tls::{ServerCheck, client_checked_by, server_for_dial_back, verify_chain};

use crate::tokens;

/// The name of the file in the data directory.
pub(crate) const FILE: &str = "identity.json";
/// How long a node's certificate is valid, in seconds.
pub(crate) const LIFETIME_S: u64 = 30 * 24 * 3600;

/// Errors about identities and joining.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The content of a file is damaged.
    #[error(
        "{file} is corrupt: {reason}; restore it, or move the data directory away and join again"
    )]
    Corrupt { file: PathBuf, reason: String },
    /// A file can't be read or written.
    #[error("{file}: {source}")]
    File {
        file: PathBuf,
        source: std::io::Error,
    },
    /// A key, signing request or certificate is invalid.
    #[error("{0}")]
    Certificate(String),
    /// The join token is invalid.
    #[error(transparent)]
    Token(#[from] tokens::BadToken),
    /// The server's CA does not match the join token. Nothing was sent to the server.
    #[error(
        "the CA at {address} is not the token's: wrong address or someone in between; nothing was \
         sent. After `rotate-secrets` or a restore, create a new token"
    )]
    WrongCa { address: String },
    /// The server can't be reached, or the connection broke.
    #[error("{address} can't be reached: {reason}")]
    Unreachable { address: String, reason: String },
    /// The cluster has refused the request, and nothing was changed.
    #[error("{reason}")]
    Refused { code: Code, reason: String },
}

impl Error {
    pub(crate) fn refused(code: Code, reason: impl Into<String>) -> Self {
        Self::Refused {
            code,
            reason: reason.into(),
        }
    }

    pub(crate) fn unreachable(address: &str, reason: impl ToString) -> Self {
        Self::Unreachable {
            address: address.to_owned(),
            reason: reason.to_string(),
        }
    }

    /// The kind of the error.
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Refused { code, .. } => *code,
            Self::WrongCa { .. } => Code::Denied,
            Self::Unreachable { .. } | Self::Corrupt { .. } | Self::File { .. } => {
                Code::Unavailable
            }
            Self::Certificate(_) | Self::Token(_) => Code::Invalid,
        }
    }
}

impl From<raft::Error> for Error {
    fn from(error: raft::Error) -> Self {
        Self::refused(error.code(), error.to_string())
    }
}

fn certificate_error(error: impl ToString) -> Error {
    Error::Certificate(error.to_string())
}

/// The identity of this node. Cheap to clone; every clone sees a renewed certificate.
#[derive(Clone)]
pub(crate) struct NodeIdentity {
    pub(crate) node_id: NodeId,
    /// The cluster's id: 32 hexadecimal digits.
    pub(crate) cluster_id: String,
    /// The cluster's epoch when the node joined. Each restore of a cluster increments the epoch.
    pub(crate) epoch: u64,
    /// The member list that this node received when it joined. It authenticates peers until the
    /// node has the replicated state.
    pub(crate) members: Arc<PublicKeys>,
    key: Arc<Key>,
    /// The current certificate, which the TLS settings share. A renewal swaps it in place.
    live: Arc<LiveCertificate>,
    data: Arc<DataDir>,
}

/// The data that a node contributes to its entry in the list of members.
#[derive(Debug, Clone)]
pub(crate) struct NodeInfo {
    pub(crate) name: String,
    /// `host:port` of its peer port.
    pub(crate) advertise: String,
    /// `host:port` of its admin API.
    pub(crate) admin: String,
    pub(crate) voting: Voting,
}

impl NodeInfo {
    /// Returns the entry of this node for the list of members.
    pub(crate) fn entry(&self, public_key: String, joined_at_ms: u64) -> ClusterMember {
        ClusterMember {
            name: self.name.clone(),
            address: self.advertise.clone(),
            admin: self.admin.clone(),
            public_key,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            joined_at_ms,
            voting: self.voting.clone(),
            presence: Presence::Running,
        }
    }
}

/// A new cluster.
pub(crate) struct Founded {
    /// The identity of node 1, which is not stored yet.
    pub(crate) identity: NodeIdentity,
    /// The first change to propose.
    pub(crate) change: ClusterChange,
    /// The first admin token, to be shown once.
    pub(crate) admin_token: String,
}

/// Creates a cluster: its id, CA, gossip key, pepper and first admin token, and the identity of
/// node 1. Nothing is stored before [`NodeIdentity::store`].
pub(crate) fn found(data: &DataDir, info: &NodeInfo) -> Result<Founded, Error> {
    let cluster_id = hex::encode(&tokens::random::<16>());
    let node_id = NodeId(1);
    let authority = Authority::generate(&cluster_id)?;
    let epoch = 1;
    let (identity, node) =
        create_first_member(data, info, &authority, &cluster_id, epoch, node_id)?;

    let admin = tokens::Admin::generate();
    let change = ClusterChange::Form {
        founding: Founding {
            cluster_id,
            epoch,
            ca_certificate: authority.certificate_pem.clone(),
            ca_key: authority.key(),
            pepper: tokens::secret(),
            pepper_number: 0,
            restored_revision: 0,
        },
        node_id,
        node,
        admin_token_id: admin.id.clone(),
        admin_token: admin.stored(Role::Admin, "admin".to_owned(), None),
        gossip_key: tokens::gossip_key(1),
    };
    Ok(Founded {
        identity,
        change,
        admin_token: admin.text(),
    })
}

/// Creates the first member of a cluster that is restored from a backup or from a member's data.
/// Returns its identity, which is not stored yet, and its entry in the list of members.
pub(crate) fn found_restored(
    data: &DataDir,
    info: &NodeInfo,
    cluster: &Cluster,
    node_id: NodeId,
) -> Result<(NodeIdentity, ClusterMember), Error> {
    let founding = founding(cluster)?;
    let authority = Authority::load(founding)?;
    let epoch = founding.epoch + 1;
    create_first_member(data, info, &authority, &founding.cluster_id, epoch, node_id)
}

/// Creates the key and the certificate of the first member of a cluster in this epoch.
fn create_first_member(
    data: &DataDir,
    info: &NodeInfo,
    authority: &Authority,
    cluster_id: &str,
    epoch: u64,
    node_id: NodeId,
) -> Result<(NodeIdentity, ClusterMember), Error> {
    check_address("the advertised address", &info.advertise)?;
    let key = Key::generate()?;
    let node = info.entry(key.public_key_sha256(), Timestamp::now().as_millis());
    let stored = store::Stored {
        node_id,
        cluster_id: cluster_id.to_owned(),
        epoch,
        key_pem: Secret(key.pem()),
        certificate_pem: authority.sign(&key.csr()?, node_id, &node)?,
        ca_pem: authority.certificate_pem.clone(),
        members: PublicKeys::new(),
    };
    Ok((NodeIdentity::new(stored, data)?, node))
}

impl NodeIdentity {
    /// Reads the identity in this data directory. `None` if the node never joined a cluster.
    pub(crate) fn load(data: &DataDir) -> Result<Option<Self>, Error> {
        let Some(stored) = store::read::<store::Stored>(data, FILE)? else {
            return Ok(None);
        };
        let identity = Self::new(stored, data).map_err(|error| Error::Corrupt {
            file: data.path().join(FILE),
            reason: error.to_string(),
        })?;
        Ok(Some(identity))
    }

    fn new(stored: store::Stored, data: &DataDir) -> Result<Self, Error> {
        let key = Key::from_pem(&stored.key_pem.0)?;
        let certificate = Certificate::new(&key, &stored.certificate_pem, &stored.ca_pem)?;
        Ok(Self {
            node_id: stored.node_id,
            cluster_id: stored.cluster_id,
            epoch: stored.epoch,
            members: Arc::new(stored.members),
            key: Arc::new(key),
            live: Arc::new(LiveCertificate(ArcSwap::from_pointee(certificate))),
            data: Arc::new(data.clone()),
        })
    }

    /// Creates an identity from a newly issued certificate, without storing it.
    pub(crate) fn issued(
        data: &DataDir,
        key: &Key,
        reply: cluster_proto::peer::JoinReply,
    ) -> Result<Self, Error> {
        let members = reply
            .members
            .into_iter()
            .map(|member| (NodeId(member.node_id), member.public_key));
        let stored = store::Stored {
            node_id: NodeId(reply.node_id),
            cluster_id: reply.cluster_id,
            epoch: reply.epoch,
            key_pem: Secret(key.pem()),
            certificate_pem: reply.certificate_pem,
            ca_pem: reply.ca_pem,
            members: members.collect(),
        };
        Self::new(stored, data)
    }

    /// Stores the identity atomically and durably.
    pub(crate) fn store(&self) -> Result<(), Error> {
        let stored = store::Stored {
            node_id: self.node_id,
            cluster_id: self.cluster_id.clone(),
            epoch: self.epoch,
            key_pem: Secret(self.key.pem()),
            certificate_pem: self.certificate_pem(),
            ca_pem: self.ca_pem(),
            members: (*self.members).clone(),
        };
        store::write(&self.data, FILE, &stored)
    }

    /// Installs and saves a renewed node certificate and its CA certificate. The key is unchanged.
    /// Open connections keep the old node certificate.
    pub(crate) fn renew(&self, certificate_pem: &str, ca_pem: &str) -> Result<(), Error> {
        let renewed = Certificate::new(&self.key, certificate_pem, ca_pem)?;

        // `store` writes the live certificate, so install it first, and roll back on failure.
        let previous = self.live.0.swap(Arc::new(renewed));
        if let Err(error) = self.store() {
            self.live.0.store(previous);
            return Err(error);
        }
        Ok(())
    }

    /// A signing request for this node's key.
    pub(crate) fn csr(&self) -> Result<Vec<u8>, Error> {
        self.key.csr()
    }

    /// The certificate of the CA that signed this node's certificate.
    pub(crate) fn ca_pem(&self) -> String {
        self.live.0.load().ca_pem.clone()
    }

    /// The [`ca_fingerprint`] of the CA that signed this node's certificate.
    pub(crate) fn ca_fingerprint(&self) -> String {
        self.live.0.load().ca_fingerprint.clone()
    }

    /// The SHA-256 digest of the CA's certificate (DER), as join tokens carry it.
    pub(crate) fn ca_sha256(&self) -> Result<[u8; 32], Error> {
        certificate_sha256(&self.ca_pem())
    }

    /// The node's current certificate.
    pub(crate) fn certificate_pem(&self) -> String {
        self.live.0.load().pem.clone()
    }

    /// When the node's certificate expires, in milliseconds since the Unix epoch.
    pub(crate) fn certificate_expires_at_ms(&self) -> u64 {
        self.live.0.load().expires_at_ms
    }

    /// True if the node's certificate is valid for the node's current addresses.
    pub(crate) fn covers_addresses_of(&self, node: &ClusterMember) -> bool {
        let names = ca::names(&self.cluster_id, self.node_id, node);
        names
            .into_iter()
            .all(|name| self.live.0.load().is_valid_for(name))
    }

    /// The identity of this node in the Raft group. Other members reach it at `address`.
    pub(crate) fn raft_identity(&self, address: String) -> raft::Identity {
        raft::Identity {
            node_id: self.node_id,
            cluster_id: self.cluster_id.clone(),
            epoch: self.epoch,
            address,
        }
    }

    /// TLS 1.3 between members. It verifies that the peer has the private key of its certificate.
    /// The crate `raft` checks to which member the key belongs.
    pub(crate) fn peer_tls(&self) -> Result<raft::PeerTls, Error> {
        Ok(raft::PeerTls {
            server: tls::peer_server(&self.live)?,
            client: tls::peer_client(&self.live)?,
        })
    }

    /// TLS of the admin API, with no client certificates.
    pub(crate) fn admin_tls(&self) -> Result<Arc<rustls::ServerConfig>, Error> {
        tls::admin_server(&self.live)
    }
}

/// SHA-256 of a certificate (PEM).
pub(crate) fn certificate_sha256(pem: &str) -> Result<[u8; 32], Error> {
    Ok(ca::sha256(&ca::certificate(pem)?))
}

/// Returns the fingerprint of a CA certificate (PEM) for gossip: the first 16 hex digits of its
/// SHA-256, or an empty string if the certificate can't be parsed.
pub(crate) fn ca_fingerprint(pem: &str) -> String {
    certificate_sha256(pem)
        .map(|digest| hex::encode(&digest[..8]))
        .unwrap_or_default()
}

/// The CA of a formed cluster, with its key.
pub(crate) fn authority(cluster: &Cluster) -> Result<Authority, Error> {
    Authority::load(founding(cluster)?)
}

/// Returns the id, CA and secrets of the cluster. Fails if the cluster is not formed yet.
fn founding(cluster: &Cluster) -> Result<&Founding, Error> {
    cluster
        .founding
        .as_ref()
        .ok_or_else(|| Error::refused(Code::Unavailable, "the cluster is not formed yet"))
}

/// Fails if this is not a `host:port` that others can connect to. `label` names it in the error.
pub(crate) fn check_address(label: &str, address: &str) -> Result<(), Error> {
    let invalid = |reason: &str| {
        let message = format!("{label} {address:?} {reason}");
        Err(Error::refused(Code::Invalid, message))
    };
    let Some((host, port)) = address.rsplit_once(':') else {
        return invalid("is not HOST:PORT");
    };
    if !port.parse::<u16>().is_ok_and(|port| port != 0) {
        return invalid("needs a port between 1 and 65535");
    }

    let host = base::address::without_brackets(host);
    match host.parse::<std::net::IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => {
            invalid("can't be reached from other nodes")
        }
        Ok(_) => Ok(()),
        Err(_) if rustls_pki_types::DnsName::try_from(host).is_ok() => Ok(()),
        Err(_) => invalid("needs a DNS name or an IP address before the port"),
    }
}

#[cfg(test)]
mod tests;
