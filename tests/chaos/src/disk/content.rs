//! The bytes of a file, and the names in a folder.

use std::{collections::BTreeMap, ffi::OsString};

use phalanx_tests::rng::Rng;

use super::cached::Content;

/// The bytes of a file.
#[derive(Clone, Default)]
pub(super) struct Bytes(pub(super) Vec<u8>);

/// A change of the bytes of a file.
pub(super) enum Write {
    /// Writes bytes at an offset.
    At(usize, Vec<u8>),
    /// Changes the length.
    Length(usize),
}

impl Content for Bytes {
    type Change = Write;
    const CAN_REORDER: bool = true;

    fn apply(&mut self, change: &Write) {
        match change {
            Write::At(at, bytes) => {
                let end = at + bytes.len();
                if self.0.len() < end {
                    self.0.resize(end, 0);
                }
                self.0[*at..end].copy_from_slice(bytes);
            }
            Write::Length(length) => self.0.resize(*length, 0),
        }
    }

    fn torn(change: &Write, rng: &mut Rng) -> Option<Write> {
        match change {
            Write::At(at, bytes) => {
                let there =
                    usize::try_from(rng.below(bytes.len().max(1) as u64)).unwrap_or_default();
                (there > 0).then(|| Write::At(*at, bytes[..there].to_vec()))
            }
            Write::Length(_) => None,
        }
    }
}

/// The names in a folder, each with its inode number.
#[derive(Clone, Default)]
pub(super) struct Names(pub(super) BTreeMap<OsString, u64>);

/// A change of several names at once. `None` removes a name.
pub(super) struct NameChange(pub(super) Vec<(OsString, Option<u64>)>);

impl Content for Names {
    type Change = NameChange;
    const CAN_REORDER: bool = false;

    fn apply(&mut self, change: &NameChange) {
        for (name, inode) in &change.0 {
            match inode {
                Some(inode) => {
                    self.0.insert(name.clone(), *inode);
                }
                None => {
                    self.0.remove(name);
                }
            }
        }
    }

    fn torn(_: &NameChange, _: &mut Rng) -> Option<NameChange> {
        None
    }
}
