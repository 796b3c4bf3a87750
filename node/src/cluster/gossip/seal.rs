//! Sealed datagrams: only members can read and write them, and no member can write one in another
//! member's name.
//!
//! A datagram is an authenticated cleartext header and a body sealed with AES-256-GCM. Numbers are
//! big-endian.
//!
//! | bytes | content |
//! |---|---|
//! | 2 | `PG` |
//! | 1 | [`Kind`] of the body |
//! | 1 | id of the gossip key |
//! | 4 | first bytes of the SHA-256 of the cluster id |
//! | 8 | node id of the sender |
//! | 8 | boot of the sender: milliseconds since the Unix epoch, later for each boot of that node |
//! | 8 | 64 random bits, new for each boot |
//! | 8 | counter of the sender's datagrams of this kind to this receiver |
//!
//! The key of a datagram is derived with HKDF-SHA256. The key material is the gossip key and the
//! [`Session`] secret, and the context is the kind, the sender and its boot. So a counter value is
//! used only once with each key, and can be the nonce.

use std::{collections::HashMap, fmt};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    digest, hkdf, hmac,
};
use base::hex;
use model::{NodeId, cluster::GossipKey};

use crate::{cluster::counters::Malformed, tokens};

/// The size of the datagram header.
pub const HEAD_BYTES: usize = 40;
/// Bytes that sealing adds to a body: the head and the authentication tag.
pub const ADDED_BYTES: usize = HEAD_BYTES + TAG_BYTES;
const TAG_BYTES: usize = 16;
/// The size of a gossip key, and of the keys that are derived from it.
const KEY_BYTES: usize = 32;
const MAGIC: [u8; 2] = *b"PG";

// The offsets of the header's fields.
const KIND_OFFSET: usize = 2;
const KEY_ID_OFFSET: usize = 3;
const CLUSTER_OFFSET: usize = 4;
const NODE_OFFSET: usize = 8;
const BOOT_TIME_OFFSET: usize = 16;
const BOOT_NONCE_OFFSET: usize = 24;
const COUNTER_OFFSET: usize = 32;

/// The type of a datagram's body. The discriminant is sent in the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A message of chitchat.
    Gossip = 1,
    /// Counters of rate limits.
    Counters = 2,
    /// Results of health checks.
    Health = 3,
    /// A heartbeat.
    Heartbeat = 4,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Gossip, Self::Counters, Self::Health, Self::Heartbeat];

    /// Returns the label for key derivation.
    fn label(self) -> &'static [u8] {
        match self {
            Self::Gossip => b"phalanx gossip 1",
            Self::Heartbeat => b"phalanx heartbeat 1",
            Self::Counters => b"phalanx counters 1",
            Self::Health => b"phalanx findings 1",
        }
    }
}

/// Why a datagram was dropped. The name of a variant is its label in metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::AsRefStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum DropReason {
    /// Not a gossip datagram, or truncated.
    Unsealed,
    /// The kind is unknown, so a newer version sent it.
    Version,
    /// It belongs to another cluster.
    Cluster,
    /// The sender is not a member.
    NotMember,
    /// The gossip key is unknown here.
    Key,
    /// It can't be decrypted, so it is forged or damaged.
    Forged,
    /// The sender has not confirmed the boot in the header.
    Boot,
    /// A replay of an accepted datagram.
    Replay,
    /// Too old for the replay window.
    Old,
    /// Its content is invalid or exceeds a limit.
    Message,
    /// It is too large to be sent.
    Size,
    /// The sender, or all members together, exceed the rate that this node accepts.
    Busy,
}

impl From<Malformed> for DropReason {
    fn from(_: Malformed) -> Self {
        Self::Message
    }
}

/// Identifies one run of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Boot {
    /// Milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Random, so that no two boots have the same keys.
    pub nonce: u64,
}

/// Identifies a sender's boot, and contains the secret with which one receiver decrypts the
/// sender's datagrams.
#[derive(Clone, PartialEq, Eq)]
pub struct Session {
    /// The sender's boot.
    pub boot: Boot,
    /// Known to the sender and the receiver alone.
    pub secret: Vec<u8>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("boot", &self.boot)
            .finish_non_exhaustive()
    }
}

/// The current boot of this node. It derives a [`Session`] for every other member.
#[derive(Clone)]
pub struct LocalBoot {
    pub(super) boot: Boot,
    /// The secret from which the secrets of all sessions are derived.
    root: [u8; 32],
}

impl LocalBoot {
    /// Creates a boot at this time, in milliseconds since the Unix epoch.
    pub fn new(started_ms: u64) -> Self {
        let nonce = u64::from_be_bytes(tokens::random());
        Self {
            boot: Boot { started_ms, nonce },
            root: tokens::random(),
        }
    }

    /// Returns the time and the nonce of this boot.
    pub fn boot(&self) -> Boot {
        self.boot
    }

    /// The session for datagrams from this node to `receiver`. Only `receiver` may learn it.
    pub fn session(&self, receiver: NodeId) -> Session {
        let root = hmac::Key::new(hmac::HMAC_SHA256, &self.root);
        let secret = hmac::sign(&root, &receiver.0.to_be_bytes());
        Session {
            boot: self.boot,
            secret: secret.as_ref().to_vec(),
        }
    }
}

/// The gossip keys in use, the newest first.
pub struct Keyring {
    /// The first bytes of the SHA-256 of the cluster id.
    cluster_hash: [u8; 4],
    cluster_id: String,
    /// The id and the secret of each key.
    keys: Vec<(u8, Vec<u8>)>,
}

impl Keyring {
    /// Creates the keyring of this cluster. Skips invalid keys, because no sender can have used
    /// them.
    pub fn new(cluster_id: &str, keys: &[GossipKey]) -> Self {
        let hash = digest::digest(&digest::SHA256, cluster_id.as_bytes());
        let mut cluster_hash = [0; 4];
        cluster_hash.copy_from_slice(&hash.as_ref()[..4]);

        let mut valid_keys = Vec::new();
        for key in keys {
            if let Some(secret) = hex::decode(&key.secret.0)
                && secret.len() == KEY_BYTES
            {
                valid_keys.push((key.id, secret));
            }
        }
        Self {
            cluster_hash,
            cluster_id: cluster_id.to_owned(),
            keys: valid_keys,
        }
    }

    fn newest_key_id(&self) -> Option<u8> {
        self.keys.first().map(|(id, _)| *id)
    }

    /// Derives the key for datagrams of this kind that `sender` seals in this session. Returns
    /// `None` if the gossip key is unknown.
    pub(super) fn derive(
        &self,
        kind: Kind,
        key_id: u8,
        sender: NodeId,
        session: &Session,
    ) -> Option<LessSafeKey> {
        let (_, gossip_key) = self.keys.iter().find(|(id, _)| *id == key_id)?;
        let secrets = [gossip_key, &session.secret[..]].concat();
        let prk = hkdf::Salt::new(hkdf::HKDF_SHA256, self.cluster_id.as_bytes()).extract(&secrets);

        let info: [&[u8]; 4] = [
            kind.label(),
            &sender.0.to_be_bytes(),
            &session.boot.started_ms.to_be_bytes(),
            &session.boot.nonce.to_be_bytes(),
        ];
        let material = prk.expand(&info, hkdf::HKDF_SHA256).ok()?;
        let mut key = [0; KEY_BYTES];
        material.fill(&mut key).ok()?;
        Some(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).ok()?))
    }
}

/// Seals the datagrams of one kind that this node sends.
pub struct Sealer {
    kind: Kind,
    node: NodeId,
    boot: LocalBoot,
    /// The counters and keys for each receiver. Entries are never removed, because resetting a
    /// counter would reuse a nonce.
    receivers: HashMap<NodeId, Receiver>,
}

/// The state for sealing datagrams to one member.
#[derive(Default)]
struct Receiver {
    /// The counter of the last datagram.
    counter: u64,
    /// The derived key, with the id of its gossip key.
    key: Option<(u8, LessSafeKey)>,
}

impl Sealer {
    /// Creates a sealer for the local node `node`.
    pub fn new(kind: Kind, node: NodeId, boot: LocalBoot) -> Self {
        Self {
            kind,
            node,
            boot,
            receivers: HashMap::new(),
        }
    }

    /// Drops all derived keys, since the gossip keys may have changed.
    pub fn rekey(&mut self) {
        for receiver in self.receivers.values_mut() {
            receiver.key = None;
        }
    }

    /// Encrypts a body for one member. Returns `None` while there is no gossip key.
    pub fn seal(&mut self, keyring: &Keyring, to: NodeId, body: &[u8]) -> Option<Vec<u8>> {
        let boot = self.boot.boot;
        let receiver = self.receivers.entry(to).or_default();
        if receiver.key.is_none() {
            let id = keyring.newest_key_id()?;
            let session = self.boot.session(to);
            receiver.key = Some((id, keyring.derive(self.kind, id, self.node, &session)?));
        }
        let (key_id, key) = receiver.key.as_ref()?;
        receiver.counter += 1;

        let mut datagram = Vec::with_capacity(body.len() + ADDED_BYTES);
        datagram.extend(MAGIC);
        datagram.extend([self.kind as u8, *key_id]);
        datagram.extend(keyring.cluster_hash);
        for number in [self.node.0, boot.started_ms, boot.nonce, receiver.counter] {
            datagram.extend(number.to_be_bytes());
        }
        datagram.extend(body);

        let (head, body) = datagram.split_at_mut(HEAD_BYTES);
        let tag = key
            .seal_in_place_separate_tag(nonce(receiver.counter), Aad::from(&*head), body)
            .ok()?;
        datagram.extend(tag.as_ref());
        Some(datagram)
    }
}

/// The header of a datagram. It is untrusted until the body has been decrypted.
pub(super) struct Head {
    pub(super) kind: Kind,
    pub(super) key_id: u8,
    pub(super) node: NodeId,
    pub(super) boot: Boot,
    pub(super) counter: u64,
}

impl Head {
    /// Parses the header. The module's documentation has its layout.
    pub(super) fn read(datagram: &[u8], keyring: &Keyring) -> Result<Self, DropReason> {
        if datagram.len() < ADDED_BYTES || !datagram.starts_with(&MAGIC) {
            return Err(DropReason::Unsealed);
        }
        let kind = Kind::ALL
            .into_iter()
            .find(|kind| *kind as u8 == datagram[KIND_OFFSET])
            .ok_or(DropReason::Version)?;
        if datagram[CLUSTER_OFFSET..NODE_OFFSET] != keyring.cluster_hash {
            return Err(DropReason::Cluster);
        }

        let read_u64 = |offset: usize| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(&datagram[offset..offset + 8]);
            u64::from_be_bytes(bytes)
        };
        Ok(Self {
            kind,
            key_id: datagram[KEY_ID_OFFSET],
            node: NodeId(read_u64(NODE_OFFSET)),
            boot: Boot {
                started_ms: read_u64(BOOT_TIME_OFFSET),
                nonce: read_u64(BOOT_NONCE_OFFSET),
            },
            counter: read_u64(COUNTER_OFFSET),
        })
    }

    /// Decrypts the body of this header's datagram in place, and returns its length.
    pub(super) fn open(&self, key: &LessSafeKey, datagram: &mut [u8]) -> Result<usize, DropReason> {
        let (head, sealed) = datagram.split_at_mut(HEAD_BYTES);
        let body = key
            .open_in_place(nonce(self.counter), Aad::from(&*head), sealed)
            .map_err(|_| DropReason::Forged)?;
        Ok(body.len())
    }
}

/// Returns the counter as a 96-bit nonce, padded with leading zeros.
fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}
