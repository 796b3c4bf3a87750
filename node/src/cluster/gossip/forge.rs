//! Writes messages in the format of chitchat, with any content that a test needs.

use chitchat::Serializable;

pub use super::content::DigestEntry;
use super::content::{
    ACK, END, FACT, LAST_GC_VERSION, MAGIC, MAX_VERSION, NODE, PLAIN, SYN, SYN_ACK, Start, VERSION,
    id,
};

/// The maximum size of a block of a delta, in bytes.
const BLOCK_BYTES_MAX: usize = 16 << 10;

/// The facts in a message.
#[derive(Debug, Clone, Default)]
pub struct Delta(Vec<u8>);

impl Delta {
    /// Begins the facts of a node that are newer than the version `after`.
    pub fn node(self, start: Start, after: u64) -> Self {
        let mut bytes = self.0;
        bytes.push(NODE);
        id(start).serialize(&mut bytes);
        LAST_GC_VERSION.serialize(&mut bytes);
        after.serialize(&mut bytes);
        Self(bytes)
    }

    /// Adds a fact. `state` is 0 if the fact was not deleted.
    pub fn fact(self, name: &str, value: &str, version: u64, state: u8) -> Self {
        let mut bytes = self.0;
        bytes.push(FACT);
        name.serialize(&mut bytes);
        value.serialize(&mut bytes);
        version.serialize(&mut bytes);
        bytes.push(state);
        Self(bytes)
    }

    /// Sets the version of the node's facts, independent of the facts themselves.
    pub fn max_version(self, version: u64) -> Self {
        let mut bytes = self.0;
        bytes.push(MAX_VERSION);
        version.serialize(&mut bytes);
        Self(bytes)
    }

    fn write(&self, output: &mut Vec<u8>) {
        for block in self.0.chunks(BLOCK_BYTES_MAX) {
            output.push(PLAIN);
            u16::try_from(block.len())
                .expect("a small block")
                .serialize(output);
            output.extend(block);
        }
        output.push(END);
    }
}

/// Encodes the first message of a round: the sender's digest.
pub fn syn(cluster_id: &str, known: &[DigestEntry]) -> Vec<u8> {
    let mut message = begin(SYN);
    write_digest(known, &mut message);
    cluster_id.serialize(&mut message);
    message
}

/// Encodes the second message: the sender's digest, and the facts that the receiver lacks.
pub fn syn_ack(known: &[DigestEntry], delta: &Delta) -> Vec<u8> {
    let mut message = begin(SYN_ACK);
    write_digest(known, &mut message);
    delta.write(&mut message);
    message
}

/// The third message: the facts that the receiver lacks.
pub fn ack(delta: &Delta) -> Vec<u8> {
    let mut message = begin(ACK);
    delta.write(&mut message);
    message
}

fn begin(kind: u8) -> Vec<u8> {
    let mut message = MAGIC.to_vec();
    message.extend([VERSION, kind]);
    message
}

fn write_digest(known: &[DigestEntry], output: &mut Vec<u8>) {
    u16::try_from(known.len())
        .expect("few nodes")
        .serialize(output);
    for entry in known {
        entry.write(output);
    }
}
