//! The records of the history, in the store and in snapshots.

use model::{Kind, Name, Revision, config::StoredObject};
use prost::Message;

use super::{Head, History};
use crate::{
    error::BadRecord,
    state::{
        encoding::{further_parts, object_record, read_name, take_object},
        json, kind_byte, kind_from_byte, part_key, read_json,
    },
};

/// The key of a record of the history, after its first byte.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HistoryKey {
    /// The record with the beginning of the history, the unconfirmed change and the positions of
    /// sinks.
    Head,
    /// The record with the beginning of each owner's history of consumers.
    ConsumersSince,
    /// The event with this number.
    Event(u64),
    /// The version of an object before this revision.
    Old(Revision, Kind, Name),
    /// The part with this number of a large old version.
    OldPart(Revision, Kind, Name, usize),
}

const HEAD: u8 = b'a';
const CONSUMERS_SINCE: u8 = b'c';
const EVENT: u8 = b'e';
/// Sorts before [`OLD`], because loading an old version consumes its parts.
const OLD_PART: u8 = b'l';
const OLD: u8 = b'o';

impl HistoryKey {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Head => vec![HEAD],
            Self::ConsumersSince => vec![CONSUMERS_SINCE],
            Self::Event(number) => [&[EVENT][..], &number.to_be_bytes()].concat(),
            Self::Old(revision, kind, name) => [
                &[OLD][..],
                &revision.0.to_be_bytes(),
                &[kind_byte(*kind)],
                name.as_str().as_bytes(),
            ]
            .concat(),
            Self::OldPart(revision, kind, name, number) => {
                let old = Self::Old(*revision, *kind, name.clone()).to_bytes();
                [vec![OLD_PART], part_key(&old, *number)].concat()
            }
        }
    }

    /// Parses any key except that of a part.
    fn parse(key: &[u8]) -> Result<Self, BadRecord> {
        let (tag, rest) = key.split_first().ok_or(journal::BadRecord::Short)?;
        match (*tag, rest) {
            (HEAD, []) => return Ok(Self::Head),
            (CONSUMERS_SINCE, []) => return Ok(Self::ConsumersSince),
            _ => {}
        }

        let (number, rest) = rest
            .split_first_chunk::<8>()
            .ok_or(journal::BadRecord::Short)?;
        let number = u64::from_be_bytes(*number);
        match (*tag, rest) {
            (EVENT, []) => Ok(Self::Event(number)),
            (OLD, [kind, name @ ..]) => Ok(Self::Old(
                Revision(number),
                kind_from_byte(*kind)?,
                read_name(name)?,
            )),
            _ => Err(BadRecord::payload(
                "a part of the history that this version does not know",
            )),
        }
    }
}

/// Returns the keys of the parts of an old version. Only a large one has parts.
pub(super) fn part_keys(
    revision: Revision,
    kind: Kind,
    name: &Name,
    old: Option<&StoredObject>,
) -> Vec<HistoryKey> {
    let Some(old) = old else {
        return Vec::new();
    };
    further_parts(kind, old.original())
        .map(|(number, _)| HistoryKey::OldPart(revision, kind, name.clone(), number))
        .collect()
}

impl History {
    /// False while the head has its default values, which need no record.
    fn has_head(&self) -> bool {
        self.head != Head::default()
    }

    /// The payload of the record with this key; `None` if there is no such record.
    pub(crate) fn payload(&self, key: &HistoryKey) -> Option<Vec<u8>> {
        match key {
            HistoryKey::Head => self.has_head().then(|| json(&self.head)),
            HistoryKey::ConsumersSince => {
                (!self.consumers_since.is_empty()).then(|| json(&self.consumers_since))
            }
            HistoryKey::Event(number) => self.events.get(number).map(|event| json(&**event)),
            HistoryKey::Old(revision, kind, name) => {
                match self.old.get(&(*revision, *kind, name.clone()))? {
                    Some(old) => Some(object_record(*kind, old).encode_to_vec()),
                    // An object that did not exist has an empty record.
                    None => Some(Vec::new()),
                }
            }
            HistoryKey::OldPart(revision, kind, name, number) => {
                let old = self.old.get(&(*revision, *kind, name.clone()))?.as_ref()?;
                further_parts(*kind, old.original())
                    .find_map(|(other, part)| (other == *number).then(|| part.to_vec()))
            }
        }
    }

    /// All keys, in their order in the store.
    pub(crate) fn keys(&self) -> impl Iterator<Item = HistoryKey> {
        let head = self.has_head().then_some(HistoryKey::Head).into_iter();
        let consumers_since =
            (!self.consumers_since.is_empty()).then_some(HistoryKey::ConsumersSince);
        let events = self.events.keys().map(|number| HistoryKey::Event(*number));
        let old = self
            .old
            .keys()
            .map(|(revision, kind, name)| HistoryKey::Old(*revision, *kind, name.clone()));
        let parts = self.old.iter().flat_map(|((revision, kind, name), old)| {
            part_keys(*revision, *kind, name, old.as_ref())
        });
        head.chain(consumers_since)
            .chain(events)
            .chain(parts)
            .chain(old)
    }

    /// Adds a record.
    pub(crate) fn load(&mut self, key: &[u8], payload: &[u8]) -> Result<(), BadRecord> {
        if let Some(part) = key.strip_prefix(&[OLD_PART]) {
            self.parts.insert(part.to_vec(), payload.to_vec());
            return Ok(());
        }

        match HistoryKey::parse(key)? {
            HistoryKey::Head => self.head = read_json(payload)?,
            HistoryKey::ConsumersSince => self.consumers_since = read_json(payload)?,
            HistoryKey::Event(_) => self.insert_event(read_json(payload)?),
            HistoryKey::Old(revision, kind, name) => {
                let old = if payload.is_empty() {
                    None
                } else {
                    Some(take_object(kind, key, payload, &mut self.parts)?)
                };
                self.insert_old(revision, kind, name, old);
            }
            // Parts are buffered above.
            HistoryKey::OldPart(..) => {}
        }
        Ok(())
    }
}
