use std::{fs, ops::Range, time::Duration};

use base::clock::Timestamp;
use proptest::prelude::*;

use super::*;
use crate::files::SystemFiles;

const MINUTES: Series = Series {
    name: "minutes",
    retention: Duration::from_secs(10_000),
    retention_min: Duration::ZERO,
    lateness_max: Duration::ZERO,
};
const DAYS: Series = Series {
    name: "days",
    retention: Duration::MAX,
    retention_min: Duration::ZERO,
    lateness_max: Duration::from_secs(100),
};
const BYTES_MAX: u64 = 32 << 10;

fn open(dir: &Path) -> Archive {
    Archive::open(Arc::new(SystemFiles), dir, &[MINUTES, DAYS], BYTES_MAX).unwrap()
}

/// A record of 200 bytes.
fn record(time_s: u64) -> Vec<u8> {
    format!("{time_s:0200}").into_bytes()
}

/// The times of the records in a series. Checks their content.
fn times(archive: &Archive, series: usize, range: Range<u64>) -> Vec<u64> {
    let mut times = Vec::new();
    let errors = archive
        .select(series, Timestamp::range_from_secs(range))
        .unwrap()
        .read(|time, content| {
            let time_s = time.as_secs();
            assert_eq!(content, record(time_s));
            times.push(time_s);
        });
    assert_eq!(errors, []);
    times
}

fn segments(folder: &Path) -> Vec<PathBuf> {
    let mut segments: Vec<PathBuf> = fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    segments.sort();
    segments
}

#[test]
fn records_are_found_by_their_time_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    for time_s in 0..60 {
        archive
            .append(0, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }

    // The last day arrives late.
    for time_s in [1_000, 1_300, 1_200] {
        archive
            .append(1, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }
    assert!(segments(&dir.path().join("minutes")).len() > 4);

    for mut archive in [archive, open(dir.path())] {
        assert_eq!(times(&archive, 0, 7..33), (7..33).collect::<Vec<_>>());
        assert_eq!(times(&archive, 1, 1_200..1_300), [1_200]);
        archive
            .append(0, Timestamp::from_secs(60), &record(60))
            .unwrap();
        assert!(times(&archive, 0, 60..100).contains(&60));
    }
}

#[test]
fn a_late_record_is_found_behind_a_newer_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    for day in 0..40 {
        archive
            .append(1, Timestamp::from_secs(100 * day), &record(100 * day))
            .unwrap();
    }
    archive
        .append(1, Timestamp::from_secs(3_850), &record(3_850))
        .unwrap();
    for day in 40..50 {
        archive
            .append(1, Timestamp::from_secs(100 * day), &record(100 * day))
            .unwrap();
    }
    assert_eq!(times(&archive, 1, 3_801..3_900), [3_850]);
}

#[test]
fn records_are_found_after_a_wrong_clock_was_corrected() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    for time_s in [10, 1_000_000, 11, 12] {
        archive
            .append(0, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }
    assert_eq!(times(&archive, 0, 0..100), [10, 11, 12]);
}

#[test]
fn a_clock_that_was_behind_neither_hides_nor_deletes_earlier_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    for time_s in [1_000_000, 5, 1_000_001] {
        archive
            .append(0, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }
    archive
        .remove_expired(Timestamp::from_secs(1_000_002))
        .unwrap();
    assert_eq!(
        times(&archive, 0, 1_000_000..1_000_002),
        [1_000_000, 1_000_001]
    );
}

#[test]
fn if_the_archive_is_full_the_oldest_records_of_the_first_series_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    for time_s in 0..1_000 {
        archive
            .append(0, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
        if time_s % 20 == 0 {
            archive
                .append(1, Timestamp::from_secs(time_s), &record(time_s))
                .unwrap();
        }
        let files = segments(&dir.path().join("minutes"))
            .into_iter()
            .chain(segments(&dir.path().join("days")));
        let bytes = files
            .map(|file| fs::metadata(file).unwrap().len())
            .sum::<u64>();
        assert!(
            bytes == archive.bytes() && bytes <= BYTES_MAX,
            "{bytes} bytes at {time_s}"
        );
    }

    let minutes = times(&archive, 0, 0..1_000);
    assert!(
        minutes.len() > 50 && minutes.iter().copied().eq(minutes[0]..1_000),
        "{minutes:?}"
    );
    assert_eq!(times(&archive, 1, 0..1_000).len(), 50);

    // Then the days fill the archive, but each series keeps its newest segment.
    for time_s in 1_000..2_000 {
        archive
            .append(1, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }
    assert!(times(&archive, 0, 0..1_000).contains(&999) && archive.bytes() <= BYTES_MAX);
}

#[test]
fn a_full_archive_keeps_the_minimum_span_and_records_of_any_size() {
    let dir = tempfile::tempdir().unwrap();
    let series = Series {
        retention_min: Duration::from_secs(60),
        ..MINUTES
    };
    let mut archive = Archive::open(Arc::new(SystemFiles), dir.path(), &[series], 1_000).unwrap();
    for time_s in (0..200).step_by(10) {
        archive
            .append(0, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }
    assert_eq!(
        times(&archive, 0, 0..200),
        Vec::from_iter((120..200).step_by(10))
    );
}

#[test]
fn expired_records_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    for time_s in 0..60 {
        archive
            .append(0, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }
    archive
        .append(0, Timestamp::from_secs(20_000), &record(20_000))
        .unwrap();
    assert_eq!(
        times(&archive, 0, 0..60).len(),
        60,
        "the time of a record may be wrong"
    );

    archive
        .remove_expired(Timestamp::from_secs(20_000))
        .unwrap();
    // The newest segment also has some of the old records.
    assert_eq!(segments(&dir.path().join("minutes")).len(), 1);
    assert!(times(&archive, 0, 0..30_000).contains(&20_000));
}

#[test]
fn damage_costs_only_the_records_behind_it_in_the_same_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    for time_s in 0..30 {
        archive
            .append(0, Timestamp::from_secs(time_s), &record(time_s))
            .unwrap();
    }

    let damaged = segments(&dir.path().join("minutes")).remove(1);
    let mut bytes = fs::read(&damaged).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&damaged, bytes).unwrap();

    let mut found = Vec::new();
    let errors = open(dir.path())
        .select(0, Timestamp::range_from_secs(0..30))
        .unwrap()
        .read(|time, _| found.push(time.as_secs()));
    assert!(
        errors.len() == 1
            && matches!(&errors[0].error, Error::Damaged { file, .. } if *file == damaged),
        "{errors:?}"
    );
    assert!(
        (22..30).contains(&found.len()) && found.starts_with(&[0]) && found.ends_with(&[29]),
        "{found:?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// After each crash, the newest segment has a part of a record or other bytes at its end.
    #[test]
    fn all_stored_records_survive_any_crash(
        crashes in prop::collection::vec(
            (0..9_u64, prop::collection::vec(any::<u8>(), 0..300)),
            1..8,
        )
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut stored = Vec::new();
        for (records, garbage) in crashes {
            let mut archive = open(dir.path());
            for _ in 0..records {
                let time_s = stored.len() as u64;
                archive
                    .append(0, Timestamp::from_secs(time_s), &record(time_s))
                    .unwrap();
                stored.push(time_s);
            }
            prop_assert_eq!(times(&archive, 0, 0..u64::MAX), stored.clone());
            let newest = segments(&dir.path().join("minutes")).pop();
            if let Some(newest) = newest.filter(|_| records > 0) {
                let bytes = [fs::read(&newest).unwrap(), garbage].concat();
                fs::write(&newest, bytes).unwrap();
            }
        }
    }
}
