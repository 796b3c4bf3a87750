use std::{collections::BTreeMap, fs};

use ::journal::{Files, SystemFiles};
use proptest::prelude::*;

use super::*;

/// Small segments, so that there are many.
const SMALL: u64 = 512;

fn open_in(dir: &Path) -> Result<Journal, Error> {
    Journal::open(Arc::new(SystemFiles), dir.to_owned(), SMALL)
}

fn begin_in(dir: &Path) -> Journal {
    let journal = open_in(dir).unwrap();
    journal.begin().unwrap();
    journal
}

fn entry(term: u64, index: u64) -> EntryV1 {
    EntryV1 {
        term,
        index,
        kind: 0,
        body: format!("entry {index} of term {term}").into_bytes(),
    }
}

fn id(term: u64, index: u64) -> LogIdRecord {
    LogIdRecord { term, index }
}

fn append(journal: &Journal, term: u64, indexes: std::ops::RangeInclusive<u64>) {
    let records: Vec<Record> = indexes
        .map(|index| Record::Entry(entry(term, index)))
        .collect();
    journal.write(&records).unwrap();
    journal.barrier().unwrap();
}

fn entries(journal: &Journal) -> Vec<EntryV1> {
    let mut entries = Vec::new();
    let each = |entry| {
        entries.push(entry);
        Ok(())
    };
    journal.read(0, u64::MAX, each).unwrap();
    entries
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut segments: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    segments.sort();
    segments
}

/// The bytes of a segment without the zeros at its end.
fn written(segment: &Path) -> Vec<u8> {
    let mut bytes = fs::read(segment).unwrap();
    bytes.truncate(
        bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1),
    );
    bytes
}

#[test]
fn ranges_of_entries_are_limited_in_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let journal = begin_in(dir.path());
    // All these entries have the same size.
    journal.write(&[Record::Purged(id(1, 9))]).unwrap();
    for index in 10..50 {
        append(&journal, 1, index..=index);
    }

    let one = journal.entry_bytes(10, 11);
    assert_eq!(
        (journal.entry_bytes(0, 99), journal.entry_bytes(20, 23)),
        (40 * one, 3 * one)
    );
    assert_eq!(
        [0, 3 * one, 99 * one].map(|bytes| journal.end_within(20, 30, bytes)),
        [21, 23, 30]
    );
    assert_eq!(
        [0, 3 * one, 20 * one].map(|bytes| journal.last_index_to_purge(30, bytes)),
        [Some(29), Some(26), None]
    );
    assert!(journal.bytes() > 40 * one);

    journal.write(&[Record::Purged(id(1, 47))]).unwrap();
    journal.remove_purged_segments().unwrap();
    assert_eq!(journal.entry_bytes(0, 99), 2 * one);
    assert!(journal.bytes() < 3 * SMALL);
}

#[test]
fn entries_in_many_segments_are_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let journal = begin_in(dir.path());
    for index in 0..40 {
        append(&journal, 1, index..=index);
    }
    journal
        .write(&[Record::Vote(VoteRecord {
            term: 3,
            node_id: 2,
            committed: true,
        })])
        .unwrap();
    assert!(segments(dir.path()).len() > 3);

    for journal in [journal, begin_in(dir.path())] {
        assert_eq!(
            entries(&journal),
            (0..40).map(|index| entry(1, index)).collect::<Vec<_>>()
        );
        assert_eq!(journal.vote().unwrap().term, 3);
        assert_eq!(journal.last(), Some(id(1, 39)));
        let mut some = Vec::new();
        journal
            .read(7, 9, |entry| {
                some.push(entry.index);
                Ok(())
            })
            .unwrap();
        assert_eq!(some, [7, 8]);
    }
}

#[test]
fn segments_of_purged_entries_are_removed_and_the_vote_remains() {
    let dir = tempfile::tempdir().unwrap();
    let journal = begin_in(dir.path());
    journal
        .write(&[Record::Vote(VoteRecord {
            term: 3,
            node_id: 2,
            committed: true,
        })])
        .unwrap();
    for index in 0..40 {
        append(&journal, 1, index..=index);
    }
    journal.write(&[Record::Purged(id(1, 39))]).unwrap();
    journal.barrier().unwrap();
    journal.remove_purged_segments().unwrap();
    assert_eq!(segments(dir.path()).len(), 1);

    for journal in [journal, begin_in(dir.path())] {
        assert!(entries(&journal).is_empty());
        assert_eq!(
            (journal.vote().unwrap().term, journal.last()),
            (3, Some(id(1, 39)))
        );
    }

    // A snapshot may be newer than the whole log.
    let journal = begin_in(dir.path());
    journal.write(&[Record::Purged(id(2, 70))]).unwrap();
    append(&journal, 2, 71..=72);
    assert_eq!(entries(&begin_in(dir.path())).len(), 2);
}

#[test]
fn a_missing_segment_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let journal = begin_in(dir.path());
    for index in 0..40 {
        append(&journal, 1, index..=index);
    }
    drop(journal);
    fs::remove_file(segments(dir.path()).remove(1)).unwrap();
    assert!(matches!(open_in(dir.path()), Err(Error::Storage { .. })));
}

/// After the first release, all versions must read this segment, and write the same bytes.
#[test]
fn the_format_on_disk_does_not_change() {
    const SEGMENT: &str = "1900000001015b4e60000a0310a30512060803100218011a040802100623000000015624109f0103000000000000000800000000000000010400000000000000626f64790c000000019b9ba662030a0408031007";
    let bytes: Vec<u8> = SEGMENT
        .as_bytes()
        .chunks(2)
        .map(|hex| u8::from_str_radix(str::from_utf8(hex).unwrap(), 16).unwrap())
        .collect();
    let dir = tempfile::tempdir().unwrap();
    let journal = begin_in(dir.path());
    let vote = VoteRecord {
        term: 3,
        node_id: 2,
        committed: true,
    };
    journal
        .write(&[Record::Vote(vote), Record::Purged(id(2, 6))])
        .unwrap();

    // The next segment begins with the vote and the purged entry.
    journal
        .write(&[Record::Entry(EntryV1 {
            term: 3,
            index: 7,
            kind: 1,
            body: vec![9; 600],
        })])
        .unwrap();

    journal
        .write(&[Record::Entry(EntryV1 {
            term: 3,
            index: 8,
            kind: 1,
            body: b"body".to_vec(),
        })])
        .unwrap();

    journal.write(&[Record::Truncated(Some(id(3, 7)))]).unwrap();
    drop(journal);
    let [first, second] = &segments(dir.path())[..] else {
        panic!("two segments")
    };
    assert_eq!(written(second), bytes);

    fs::remove_file(first).unwrap();
    let journal = begin_in(dir.path());
    assert_eq!(
        (journal.vote(), journal.purged(), journal.last()),
        (Some(vote), Some(id(2, 6)), Some(id(2, 6)))
    );
}

#[test]
fn an_entry_with_a_gap_before_it_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let journal = begin_in(dir.path());
    append(&journal, 1, 0..=3);
    assert!(journal.write(&[Record::Entry(entry(1, 5))]).is_err());
}

/// An operation on the journal.
#[derive(Debug, Clone)]
enum Operation {
    Append(u8),
    Truncate(u8),
    Purge(u8),
    Vote,
    /// The process ends, and the newest segment has these additional bytes at its end.
    Reopen(Vec<u8>),
    /// The process ends during the last write, of which only a part reached the disk.
    Tear(u8),
}

fn operations() -> impl Strategy<Value = Operation> {
    prop_oneof![
        6 => (1..6_u8).prop_map(Operation::Append),
        1 => any::<u8>().prop_map(Operation::Truncate),
        1 => any::<u8>().prop_map(Operation::Purge),
        1 => Just(Operation::Vote),
        1 => prop::collection::vec(any::<u8>(), 0..40).prop_map(Operation::Reopen),
        1 => any::<u8>().prop_map(Operation::Tear),
    ]
}

/// The expected contents of the journal.
#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    entries: BTreeMap<u64, EntryV1>,
    purged: Option<LogIdRecord>,
    vote: Option<VoteRecord>,
}

impl Model {
    fn from_journal(journal: &Journal) -> Self {
        let entries = entries(journal)
            .into_iter()
            .map(|entry| (entry.index, entry))
            .collect();
        Self {
            entries,
            purged: journal.purged(),
            vote: journal.vote(),
        }
    }

    fn next(&self) -> u64 {
        let last = self
            .entries
            .keys()
            .next_back()
            .copied()
            .or(self.purged.as_ref().map(|id| id.index));
        last.map_or(0, |last| last + 1)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn all_synced_records_survive_any_crash(
        operations in prop::collection::vec(operations(), 1..40),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = begin_in(dir.path());
        let mut model = Model::default();
        for (term, doing) in (1..).zip(operations) {
            match doing {
                Operation::Append(count) => {
                    let from = model.next();
                    append(&journal, term, from..=from + u64::from(count) - 1);
                    let indexes = from..from + u64::from(count);
                    model
                        .entries
                        .extend(indexes.map(|index| (index, entry(term, index))));
                }
                Operation::Truncate(keep) => {
                    let kept = model.entries.len() * usize::from(keep) / 256;
                    let last = model.entries.values().take(kept).next_back();
                    let last = last
                        .map(|entry| id(entry.term, entry.index))
                        .or(model.purged);
                    let from = last.as_ref().map_or(0, |last| last.index + 1);
                    model.entries.split_off(&from);
                    journal.write(&[Record::Truncated(last)]).unwrap();
                }
                Operation::Purge(share) => {
                    let last = model.entries.len() * usize::from(share) / 256;
                    let Some(upto) = model.entries.values().nth(last).cloned() else {
                        continue;
                    };
                    let upto = id(upto.term, upto.index);
                    model.entries = model.entries.split_off(&(upto.index + 1));
                    journal.write(&[Record::Purged(upto)]).unwrap();
                    model.purged = Some(upto);
                    journal.barrier().unwrap();
                    journal.remove_purged_segments().unwrap();
                }
                Operation::Vote => {
                    let vote = VoteRecord {
                        term,
                        node_id: 1,
                        committed: false,
                    };
                    journal.write(&[Record::Vote(vote)]).unwrap();
                    model.vote = Some(vote);
                }
                Operation::Reopen(garbage) => {
                    drop(journal);
                    let newest = segments(dir.path()).pop().unwrap();
                    let end = written(&newest).len() as u64;
                    SystemFiles
                        .open(&newest)
                        .unwrap()
                        .write_at(&garbage, end)
                        .unwrap();
                    journal = begin_in(dir.path());
                }
                Operation::Tear(share) => {
                    let before = segments(dir.path()).pop().unwrap();
                    let before_end = written(&before).len();
                    append(&journal, term, model.next()..=model.next());
                    drop(journal);
                    let newest = segments(dir.path()).pop().unwrap();
                    let from = if newest == before { before_end } else { 0 };
                    let kept = from + (written(&newest).len() - from) * usize::from(share) / 256;
                    let mut bytes = fs::read(&newest).unwrap();
                    bytes[kept..].fill(0);
                    fs::write(&newest, bytes).unwrap();
                    journal = begin_in(dir.path());
                }
            }
            prop_assert_eq!(&Model::from_journal(&journal), &model);
        }
        drop(journal);
        prop_assert_eq!(Model::from_journal(&open_in(dir.path()).unwrap()), model);
    }
}
