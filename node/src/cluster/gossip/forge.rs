//! Writes messages in the format of chitchat, with any content that a test needs.

use chitchat::Serializable;

use super::content::{Start, id};

/// The digest entry for one boot of a node.
#[derive(Debug, Clone, Copy)]
pub struct Known {
    pub start: Start,
    pub heartbeat: u64,
    pub version: u64,
}

/// The facts in a message.
#[derive(Debug, Clone, Default)]
pub struct Delta(Vec<u8>);

impl Delta {
    /// Begins the facts of a node that are newer than the version `after`.
    pub fn node(self, start: Start, after: u64) -> Self {
        let mut bytes = self.0;
        bytes.push(0);
        id(start).serialize(&mut bytes);
        [0, after]
            .iter()
            .for_each(|number: &u64| number.serialize(&mut bytes));
        Self(bytes)
    }

    /// Adds a fact. `state` is 0 if the fact was not deleted.
    pub fn fact(self, name: &str, value: &str, version: u64, state: u8) -> Self {
        let mut bytes = self.0;
        bytes.push(1);
        name.serialize(&mut bytes);
        value.serialize(&mut bytes);
        version.serialize(&mut bytes);
        bytes.push(state);
        Self(bytes)
    }

    /// Sets the version of the node's facts, independent of the facts themselves.
    pub fn max_version(self, version: u64) -> Self {
        let mut bytes = self.0;
        bytes.push(2);
        version.serialize(&mut bytes);
        Self(bytes)
    }

    fn write(&self, output: &mut Vec<u8>) {
        for block in self.0.chunks(16_384) {
            output.push(2);
            u16::try_from(block.len())
                .expect("a small block")
                .serialize(output);
            output.extend(block);
        }
        output.push(0);
    }
}

/// Encodes the first message of a round: the sender's digest.
pub fn syn(cluster_id: &str, known: &[Known]) -> Vec<u8> {
    let mut message = begin(0);
    digest(known, &mut message);
    cluster_id.serialize(&mut message);
    message
}

/// Encodes the second message: the sender's digest, and the facts that the receiver lacks.
pub fn syn_ack(known: &[Known], delta: &Delta) -> Vec<u8> {
    let mut message = begin(1);
    digest(known, &mut message);
    delta.write(&mut message);
    message
}

/// The third message: the facts that the receiver lacks.
pub fn ack(delta: &Delta) -> Vec<u8> {
    let mut message = begin(2);
    delta.write(&mut message);
    message
}

fn begin(kind: u8) -> Vec<u8> {
    let mut message = 45_139_u16.to_le_bytes().to_vec();
    message.extend([0, kind]);
    message
}

fn digest(known: &[Known], output: &mut Vec<u8>) {
    u16::try_from(known.len())
        .expect("few nodes")
        .serialize(output);
    for Known {
        start,
        heartbeat,
        version,
    } in known
    {
        id(*start).serialize(output);
        [*heartbeat, 0, *version]
            .iter()
            .for_each(|number| number.serialize(output));
    }
}
