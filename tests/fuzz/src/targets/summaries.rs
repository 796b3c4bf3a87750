//! Summaries of traffic, and the archive in which they are stored. The first byte selects how the
//! rest is used: as a summary, or as the segments of an archive.

use std::{path::Path, sync::Arc, time::Duration};

use base::clock::Timestamp;
use journal::{
    Archive, Files, Series,
    fuzzing::{self, MemoryFiles},
};
use traffic::{Counts, Parts, Query, Sum, Summary};

use crate::Input;

const FOLDER: &str = "/traffic";
const SERIES: Series = Series {
    name: "minutes",
    retention: Duration::MAX,
    retention_min: Duration::ZERO,
    lateness_max: Duration::ZERO,
};
const BYTES_MAX: u64 = 1 << 20;

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    match input.byte() % 3 {
        0 => check_summary(input.0),
        sort => check_archive(&mut input, sort == 1),
    }
}

/// A readable summary must be mergeable, and the merged result must be storable.
fn check_summary(bytes: &[u8]) {
    let Ok(summary) = Summary::decode(bytes, Parts::ALL) else {
        return;
    };
    let mut sum = Sum::default();
    sum.add("one", &summary);
    for by in [
        "route",
        "route,consumer",
        "upstream",
        "target",
        "node",
        "status",
        "reason",
        "address",
        "path",
    ] {
        let query = Query::new(by.parse().expect("a grouping"));
        query
            .answer(&sum, |_| None)
            .expect("a query without filters");
    }

    let again = sum.counts().summary(
        Timestamp::range_from_secs(summary.from_s..summary.to_s),
        Parts::ALL,
    );
    let read =
        Summary::decode(&again.encode(), Parts::ALL).expect("a summary that was just encoded");
    let mut twice = Counts::default();
    twice.add(&read);
    assert_eq!(
        twice.summary(
            Timestamp::range_from_secs(summary.from_s..summary.to_s),
            Parts::ALL
        ),
        again
    );
}

/// An archive with arbitrary file contents must open, and must retain new records.
fn check_archive(input: &mut Input<'_>, is_sealed: bool) {
    let files = Arc::new(MemoryFiles::default());
    let folder = Path::new(FOLDER).join(SERIES.name);
    while !input.is_empty() {
        let number = u64::from(input.byte() % 8);
        let mut bytes = Vec::new();
        if is_sealed {
            for _ in 0..input.byte() % 8 {
                let frame = fuzzing::encode_frame(number, bytes.len() as u64, input.part());
                bytes.extend(frame.expect("a short record"));
            }
        }
        bytes.extend(input.long_part());
        files.put(&fuzzing::path(&folder, number), &bytes);
    }

    let open = || {
        Archive::open(files.clone(), Path::new(FOLDER), &[SERIES], BYTES_MAX)
            .expect("files in memory")
    };
    let records = |archive: &Archive| {
        let mut records = Vec::new();
        let selection = archive
            .select(0, Timestamp::EPOCH..Timestamp::NEVER)
            .expect("files in memory");
        selection.read(|time, record| records.push((time.as_secs(), record.to_vec())));
        records
    };
    let mut archive = open();
    let mut expected = records(&archive);
    let never_s = Timestamp::NEVER.as_secs();
    for time_s in [never_s - 2, never_s - 1] {
        archive
            .append(0, Timestamp::from_secs(time_s), b"new")
            .expect("there is room");
        expected.push((time_s, b"new".to_vec()));
        assert_eq!(
            records(&archive),
            expected,
            "the archive has other records than before"
        );
    }
    assert_eq!(records(&open()), expected, "a restart changes the records");

    let listed = files.list(&folder).expect("files in memory");
    let size = listed.iter().map(|path| files.bytes(path).len() as u64);
    assert_eq!(archive.bytes(), size.sum::<u64>());
}
