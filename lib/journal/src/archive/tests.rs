use std::{fs, ops::Range, time::Duration};

use base::clock::Timestamp;
use proptest::prelude::*;

use super::*;
use crate::{files::SystemFiles, fuzzing::MemoryFiles};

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

/// The times of the records in a series, and its unreadable parts. Checks the records' content.
fn read(archive: &Archive, series: usize, range: Range<u64>) -> (Vec<u64>, Vec<Unreadable>) {
    let mut times = Vec::new();
    let unreadable = archive
        .select(series, Timestamp::range_from_secs(range))
        .unwrap()
        .read(|time, content| {
            let time_s = time.as_secs();
            assert_eq!(content, record(time_s));
            times.push(time_s);
        });
    (times, unreadable)
}

/// The times of the records in an intact series.
fn times(archive: &Archive, series: usize, range: Range<u64>) -> Vec<u64> {
    let (times, unreadable) = read(archive, series, range);
    assert_eq!(unreadable, []);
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

/// The size of the frame of a [`record`].
const FRAME_BYTES: usize = 218;

/// The offset of a record in a segment with 9 records.
fn offset(bytes: &[u8], index: usize) -> usize {
    bytes.len() - (9 - index) * FRAME_BYTES
}

/// Changes a byte of a record in a segment with 9 records.
fn flip(bytes: &mut [u8], index: usize, at: usize) {
    let at = offset(bytes, index) + at;
    bytes[at] ^= 1;
}

/// Stores three segments with 9 records each, and changes the second or the third. The records
/// with these indexes in the segment must be reported as lost, and all others must be read.
fn check_damage(lost: Range<u64>, change: fn(&mut Vec<u8>)) {
    for index in [1_u8, 2] {
        let dir = tempfile::tempdir().unwrap();
        let append = |archive: &mut Archive, time_s: u64| {
            let time = Timestamp::from_secs(time_s);
            archive.append(0, time, &record(time_s)).unwrap();
        };
        let mut archive = open(dir.path());
        for time_s in 0..27 {
            append(&mut archive, time_s);
        }

        let path = segments(&dir.path().join("minutes")).remove(index.into());
        let mut bytes = fs::read(&path).unwrap();
        assert_eq!(bytes.len() / FRAME_BYTES, 9);
        change(&mut bytes);
        fs::write(&path, &bytes).unwrap();

        let first_s = 9 * u64::from(index);
        let lost_s = first_s + lost.start..first_s + lost.end;
        for next_s in 27..30 {
            let mut archive = open(dir.path());
            for time_s in 0..next_s {
                let (found, unreadable) = read(&archive, 0, time_s..time_s + 1);
                let is_reported = unreadable.iter().any(|part| part.times_s.contains(&time_s));
                if lost_s.contains(&time_s) {
                    assert!(found.is_empty() && is_reported, "{time_s}: {unreadable:?}");
                } else {
                    assert_eq!(found, [time_s]);
                }
            }
            let parts = usize::from(!lost.is_empty());
            assert_eq!(read(&archive, 0, 0..30).1.len(), parts);
            append(&mut archive, next_s);
        }
        assert_eq!(fs::read(&path).unwrap(), bytes);
    }
}

#[test]
fn a_damaged_header_loses_no_record() {
    check_damage(0..0, |bytes| bytes[11] ^= 1);
    check_damage(0..0, |bytes| bytes[0] ^= 1);
}

#[test]
fn a_segment_without_its_beginning_reports_its_lost_records() {
    check_damage(0..3, |bytes| bytes[..512].fill(0));
    check_damage(0..9, Vec::clear);
}

#[test]
fn a_damaged_record_or_length_loses_only_that_record() {
    check_damage(4..5, |bytes| flip(bytes, 4, 99));
    check_damage(4..5, |bytes| flip(bytes, 4, 2));
}

#[test]
fn a_damaged_last_record_is_reported() {
    check_damage(8..9, |bytes| flip(bytes, 8, 99));
    check_damage(8..9, |bytes| {
        let last = offset(bytes, 8);
        bytes[last..].fill(0);
    });
    check_damage(8..9, |bytes| {
        let last = offset(bytes, 8);
        bytes.truncate(last + 99);
    });
}

fn open_in_memory(files: &Arc<MemoryFiles>, series: Series) -> Archive {
    Archive::open(files.clone(), Path::new("/"), &[series], BYTES_MAX).unwrap()
}

fn path_in_memory(number: u64) -> PathBuf {
    segment::path(Path::new("/minutes"), number)
}

fn append_all(archive: &mut Archive, times_s: Range<u64>) -> Result<(), Error> {
    for time_s in times_s {
        archive.append(0, Timestamp::from_secs(time_s), &record(time_s))?;
    }
    Ok(())
}

/// The first and the last time of each unreadable part.
fn losses(archive: &Archive) -> Vec<(u64, u64)> {
    let (_, unreadable) = read(archive, 0, 0..100);
    unreadable
        .iter()
        .map(|part| (part.times_s.start, part.times_s.end - 1))
        .collect()
}

#[test]
fn a_segment_that_was_cut_between_records_or_deleted_is_reported() {
    let files = Arc::new(MemoryFiles::default());
    let mut archive = open_in_memory(&files, MINUTES);
    append_all(&mut archive, 0..27).unwrap();

    let path = path_in_memory(1);
    let bytes = files.bytes(&path);
    files.put(&path, &bytes[..offset(&bytes, 4)]);
    assert_eq!(losses(&archive), [(12, 18)]);
    assert_eq!(losses(&open_in_memory(&files, MINUTES)), [(12, 18)]);

    files.remove(&path).unwrap();
    assert_eq!(losses(&archive), [(9, 18)]);
    assert_eq!(losses(&open_in_memory(&files, MINUTES)), [(8, 18)]);
}

#[test]
fn an_archive_whose_files_were_deleted_stores_new_records() {
    let files = Arc::new(MemoryFiles::default());
    let mut archive = open_in_memory(&files, MINUTES);
    append_all(&mut archive, 0..12).unwrap();
    for number in 0..2 {
        files.remove(&path_in_memory(number)).unwrap();
    }

    append_all(&mut archive, 12..13).unwrap();
    assert_eq!(read(&archive, 0, 0..100).0, [12]);
    assert_eq!(losses(&archive), [(0, 9), (9, 12)]);
    archive.set_bytes_max(500).unwrap();
    assert_eq!(times(&archive, 0, 0..100), [12]);
}

#[test]
fn the_oldest_segment_is_missed_only_if_the_archive_cannot_have_deleted_it() {
    let kept = Series {
        retention_min: MINUTES.retention,
        ..MINUTES
    };
    let files = Arc::new(MemoryFiles::default());
    append_all(&mut open_in_memory(&files, kept), 0..12).unwrap();
    files.remove(&path_in_memory(0)).unwrap();
    assert!(losses(&open_in_memory(&files, MINUTES)).is_empty());

    let mut archive = open_in_memory(&files, kept);
    assert_eq!(losses(&archive), [(0, 9)]);
    archive
        .remove_expired(Timestamp::from_secs(10_010))
        .unwrap();
    assert!(losses(&archive).is_empty());
}

#[test]
fn a_failed_record_is_a_loss_only_until_it_is_stored() {
    // The tenth record begins a segment.
    for (stored, room) in [(3, 0), (3, 50), (9, 0), (9, 5), (9, 50)] {
        let files = Arc::new(MemoryFiles::default());
        let mut archive = open_in_memory(&files, MINUTES);
        append_all(&mut archive, 0..stored).unwrap();

        files.set_room(Some(room));
        assert!(append_all(&mut archive, stored..12).is_err());
        archive.mark_loss(0).unwrap();
        assert!(losses(&archive).is_empty());
        let lost = losses(&open_in_memory(&files, MINUTES));
        assert!((stored - 1..=stored).contains(&lost[0].0), "{lost:?}");

        files.set_room(None);
        append_all(&mut archive, stored..stored + 1).unwrap();
        let restarted = open_in_memory(&files, MINUTES);
        assert_eq!(times(&restarted, 0, 0..100), Vec::from_iter(0..=stored));
    }
}

#[test]
fn a_record_that_is_being_written_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut archive = open(dir.path());
    archive
        .append(0, Timestamp::from_secs(1), &record(1))
        .unwrap();
    let selection = archive.select(0, Timestamp::range_from_secs(0..9)).unwrap();

    let path = segments(&dir.path().join("minutes")).remove(0);
    let bytes = [fs::read(&path).unwrap(), vec![7; 20]].concat();
    fs::write(&path, bytes).unwrap();
    assert_eq!(selection.read(|_, _| {}), []);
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
            prop_assert_eq!(read(&archive, 0, 0..u64::MAX).0, stored.clone());
            let newest = segments(&dir.path().join("minutes")).pop();
            if let Some(newest) = newest.filter(|_| records > 0) {
                let bytes = [fs::read(&newest).unwrap(), garbage].concat();
                fs::write(&newest, bytes).unwrap();
            }
        }
    }
}
