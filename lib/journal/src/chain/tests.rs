use std::fs;

use super::*;
use crate::{files::SystemFiles, segment::End};

/// Small segments, so that there are many.
const SMALL: u64 = 512;

/// Collects the records of a chain. The state is the number of records in field 2.
#[derive(Debug, Default, PartialEq)]
struct Records {
    state: Vec<u8>,
    records: Vec<Vec<u8>>,
}

impl Replay for Records {
    type Error = String;

    fn begin(&mut self, state: &[u8]) -> Result<(), String> {
        state.clone_into(&mut self.state);
        Ok(())
    }

    fn record(&mut self, payload: &[u8], _: Position) -> Result<(), String> {
        self.records.push(payload.to_vec());
        Ok(())
    }
}

fn open_in(dir: &Path) -> Result<(Chain, Records), Error> {
    let mut records = Records::default();
    let chain = Chain::open(Arc::new(SystemFiles), dir.to_owned(), SMALL, &mut records)?;
    Ok((chain, records))
}

fn begin_in(dir: &Path) -> Chain {
    let (mut chain, records) = open_in(dir).unwrap();
    chain.begin(|| state(records.records.len())).unwrap();
    chain
}

fn state(records: usize) -> Vec<u8> {
    vec![0x10, u8::try_from(records).unwrap()]
}

fn record(number: usize) -> Vec<u8> {
    format!("record {number}").into_bytes()
}

/// Appends a record, and returns the end of the newest segment.
fn append(chain: &mut Chain, number: usize) -> usize {
    chain.append(&[record(number)], || state(number)).unwrap();
    let pending = chain.pending_sync().unwrap().unwrap();
    chain.finish_sync(&pending, pending.sync()).unwrap();
    usize::try_from(chain.segments.values().next_back().unwrap().end).unwrap()
}

fn records(dir: &Path) -> Vec<Vec<u8>> {
    open_in(dir).unwrap().1.records
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut segments: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    segments.sort();
    segments
}

#[test]
fn the_state_replaces_the_records_of_removed_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut chain = begin_in(dir.path());
    for number in 0..120 {
        append(&mut chain, number);
    }

    let all = segments(dir.path()).len();
    assert!(all > 4);
    let second = open_in(dir.path())
        .unwrap()
        .0
        .segments
        .keys()
        .nth(2)
        .copied()
        .unwrap();
    chain.remove_oldest(|segment| segment < second).unwrap();
    assert_eq!(segments(dir.path()).len(), all - 2);

    let (_, read) = open_in(dir.path()).unwrap();
    assert!(
        read.state.ends_with(&state(120 - read.records.len())),
        "{:?}",
        read.state
    );
    assert_eq!(
        read.records,
        (120 - read.records.len()..120)
            .map(record)
            .collect::<Vec<_>>()
    );
    chain.remove_oldest(|_| true).unwrap();
    assert_eq!(segments(dir.path()).len(), 1);
}

/// The worst result of a power failure: a frame is lost, the next one is still there, and a later
/// write has exactly the size of the lost frame.
#[test]
fn bytes_after_an_incomplete_frame_are_never_read_as_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut chain = begin_in(dir.path());
    let [end, next, _] = [0, 1, 2].map(|number| append(&mut chain, number));
    drop(chain);

    let segment = segments(dir.path()).remove(0);
    let mut bytes = fs::read(&segment).unwrap();
    bytes[end..next].fill(0);
    fs::write(&segment, bytes).unwrap();

    let (mut chain, found) = open_in(dir.path()).unwrap();
    assert_eq!(found.records, [record(0)]);
    assert!(
        chain
            .end()
            .location
            .contains("there are unknown bytes after the last record"),
        "{:?}",
        chain.end()
    );

    chain.begin(|| state(1)).unwrap();
    append(&mut chain, 3);
    drop(chain);
    for _ in 0..2 {
        begin_in(dir.path());
        assert_eq!(records(dir.path()), [record(0), record(3)]);
    }
    assert_eq!(segments(dir.path()).len(), 2);
}

#[test]
fn an_incompletely_created_segment_and_its_number_are_skipped() {
    let dir = tempfile::tempdir().unwrap();
    append(&mut begin_in(dir.path()), 0);
    fs::write(segment::path(dir.path(), 1), b"half a head").unwrap();
    append(&mut begin_in(dir.path()), 1);
    let names = [segment::path(dir.path(), 0), segment::path(dir.path(), 2)];
    assert_eq!(segments(dir.path()), names);
    assert_eq!(records(dir.path()), [record(0), record(1)]);
}

#[test]
fn errors_name_damaged_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut chain = begin_in(dir.path());
    for number in 0..60 {
        append(&mut chain, number);
    }

    let damaged = segments(dir.path()).remove(1);
    let written = usize::try_from(chain.segments[&1].end).unwrap();
    let good = fs::read(&damaged).unwrap();
    for at in 0..written {
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        fs::write(&damaged, bytes).unwrap();
        match open_in(dir.path()) {
            Err(Error::Damaged { file, location, .. }) => {
                assert!(file == damaged && location.starts_with("byte "))
            }
            other => panic!("byte {at}: {:?}", other.err()),
        }
    }
}

#[test]
fn a_segment_that_follows_itself_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let head = Head {
        previous: Some(End { segment: 4, at: 0 }),
        state: Vec::new(),
    };
    Segment::create(&SystemFiles, dir.path(), 4, &head).unwrap();
    match open_in(dir.path()) {
        Err(Error::Damaged { reason, .. }) => {
            assert!(reason.contains("follows segment 4"), "{reason}")
        }
        other => panic!("{:?}", other.err()),
    }
}

#[test]
fn segment_numbers_do_not_overflow() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(segment::path(dir.path(), u64::MAX), b"half a head").unwrap();
    let refused = open_in(dir.path())
        .unwrap()
        .0
        .begin(Vec::new)
        .unwrap_err()
        .to_string();
    assert!(refused.contains("no number is left"), "{refused}");
}

#[test]
fn a_record_that_is_too_large_does_not_end_the_chain() {
    let dir = tempfile::tempdir().unwrap();
    let mut chain = begin_in(dir.path());
    let refused = chain.append(&[vec![1; PAYLOAD_BYTES_MAX + 1]], Vec::new);
    assert!(matches!(refused, Err(Error::TooLarge { .. })));
    append(&mut chain, 0);
    assert_eq!(records(dir.path()), [record(0)]);
}
