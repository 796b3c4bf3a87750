use proptest::prelude::*;

use super::*;
use crate::{
    encryption::{Cipher, KEY_BYTES, layer},
    fuzzing::MemoryFiles,
};

const BYTES_MAX: u64 = 4_000;

fn open(files: &Arc<MemoryFiles>) -> Spool {
    Spool::open(files.clone(), Path::new("spool")).unwrap()
}

fn record(number: u32) -> Vec<u8> {
    number.to_le_bytes().repeat(25)
}

/// Stores records until the spool is full. Returns the number of the first record that did not fit.
fn fill(spool: &mut Spool, mut next: u32) -> u32 {
    loop {
        match spool.append((next..).map(record), BYTES_MAX).unwrap() {
            0 => return next,
            count => next += u32::try_from(count).unwrap(),
        }
    }
}

#[test]
fn a_full_spool_takes_records_again_after_others_are_confirmed() {
    let files = Arc::default();
    let mut spool = open(&files);
    let next = fill(&mut spool, 0);
    assert!(next > 30 && spool.bytes() <= BYTES_MAX, "{next}");
    assert_eq!(
        spool.read(usize::MAX).unwrap().records,
        (0..next).map(record).collect::<Vec<_>>()
    );
    assert_eq!(fill(&mut spool, next), next);
    spool.confirm().unwrap();
    assert!(spool.is_empty() && spool.bytes() < BYTES_MAX / 8);
    assert!(fill(&mut spool, next) > next + 30);
}

#[test]
fn damage_costs_only_the_rest_of_its_segment() {
    let files = Arc::<MemoryFiles>::default();
    let next = fill(&mut open(&files), 0);
    let path = segment::path(Path::new("spool"), 1);
    let bytes = files.bytes(&path);
    files.put(&path, &bytes[..bytes.len() - 1]);
    files.put(&Path::new("spool").join(CONFIRMED_FILE), b"no position");

    let Unconfirmed { records, damage } = open(&files).read(usize::MAX).unwrap();
    // A segment has three records.
    assert_eq!(
        records,
        (0..next)
            .filter(|number| *number != 2)
            .map(record)
            .collect::<Vec<_>>()
    );
    assert_eq!(damage.len(), 1);
}

#[test]
fn damage_in_an_encrypted_segment_is_reported_once() {
    let files = Arc::<MemoryFiles>::default();
    let encrypted = layer(files.clone(), Some(Cipher::new(&[7; KEY_BYTES])));
    let reopen = || Spool::open(encrypted.clone(), Path::new("spool")).unwrap();
    reopen().append((0..2).map(record), BYTES_MAX).unwrap();
    assert!(reopen().read(usize::MAX).unwrap().damage.is_empty());

    let path = segment::path(Path::new("spool"), 1);
    let mut bytes = files.bytes(&path);
    *bytes.last_mut().unwrap() ^= 1;
    files.put(&path, &bytes);

    let mut spool = reopen();
    let Unconfirmed { records, damage } = spool.read(usize::MAX).unwrap();
    assert_eq!(records, [record(0)]);
    assert_eq!(damage.len(), 1);
    spool.confirm().unwrap();
    assert!(reopen().is_empty());
}

proptest! {
    #[test]
    fn records_stay_in_their_order_until_they_are_confirmed(
        steps in prop::collection::vec((0..4_u8, 1..6_u32), 0..80)
    ) {
        let files = Arc::default();
        let mut spool = open(&files);
        let mut confirmed = 0;
        let mut stored = 0;
        for (step, count) in steps {
            match step {
                0 => {
                    let records = (stored..stored + count).map(record);
                    let appended = spool.append(records, BYTES_MAX).unwrap();
                    stored += u32::try_from(appended).unwrap();
                }
                1 => spool = open(&files),
                _ => {
                    let found = spool.read(100 * count as usize).unwrap();
                    let end = stored.min(confirmed + count);
                    let expected: Vec<_> = (confirmed..end).map(record).collect();
                    prop_assert_eq!(found.records, expected);
                    prop_assert!(found.damage.is_empty());
                    if step == 3 {
                        spool.confirm().unwrap();
                        confirmed = end;
                    }
                }
            }
            prop_assert!(spool.bytes() <= BYTES_MAX);
            prop_assert_eq!(spool.is_empty(), confirmed == stored);
        }
    }
}
