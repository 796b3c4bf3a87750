//! Tests of the steps of an upload, and of the records that they change.

use super::*;

const BLOCK: u64 = 4 << 10;
/// The room for all uploads.
const ROOM: u64 = 100 * BLOCK;

/// Contents with a log, and with a copy that is only updated through the changed records.
#[derive(Default)]
struct Log {
    contents: Contents,
    index: u64,
    in_use: BTreeSet<Digest>,
    records: Vec<(RecordKey, Vec<u8>)>,
}

impl Log {
    /// Also asserts that a refusal changes nothing, and that the records follow the contents.
    fn apply(&mut self, change: &ContentsChange) -> Result<(), Refusal> {
        self.index += 1;
        let before = self.contents.clone();
        let entry = (self.index, Timestamp::from_secs(self.index));
        let result = self
            .contents
            .apply(&PLATFORM, change, || self.in_use.clone(), entry);
        if result.is_err() {
            assert_eq!(self.contents, before);
        }

        for key in result? {
            self.records.retain(|(stored, _)| *stored != key);
            if let Some(value) = self.contents.record(&key) {
                self.records.push((key, value));
            }
        }
        let mut loaded = Contents::default();
        for (key, value) in &self.records {
            let key: RecordKey = serde_json::from_value(json!(key)).unwrap();
            loaded.load(key, value).unwrap();
        }
        assert_eq!(loaded, self.contents);
        assert_eq!(self.contents.record_keys().count(), self.records.len());
        Ok(())
    }

    fn begin(&mut self, digest: Digest, bytes: u64) -> Result<(), Refusal> {
        self.apply(&ContentsChange::Begin {
            digest,
            bytes,
            room_bytes: ROOM,
        })
    }

    fn store(&mut self, digest: Digest, chunks: &[Chunk]) -> Result<(), Refusal> {
        self.contents.add_in_memory(&PLATFORM, chunks.to_vec());
        self.apply(&ContentsChange::Store {
            digest,
            chunks: chunks.to_vec(),
        })
    }

    fn finish(&mut self, digest: Digest, evicted: &[Digest]) -> Result<(), Refusal> {
        self.apply(&ContentsChange::Finish {
            list_bytes: 1,
            digest,
            generation: self.contents.generation(&PLATFORM),
            evicted: evicted.to_vec(),
        })
    }

    fn upload(&mut self, files: &[(&str, &str)]) -> Digest {
        let files = files.iter().map(|(path, text)| (*path, text.as_bytes()));
        let (digest, chunks) = FileList::chunks_of(files).unwrap();
        self.begin(digest, ROOM).unwrap();
        self.store(digest, &chunks).unwrap();
        self.finish(digest, &[]).unwrap();
        digest
    }

    fn has_whole(&self, digest: Digest) -> bool {
        let mut inventory = Inventory::of_readable_versions(&self.contents, &PLATFORM);
        inventory.add_upload(digest);
        inventory.has_whole(digest).unwrap()
    }
}

fn digest(number: u8) -> Digest {
    Digest::new(&[number])
}

#[test]
fn a_finished_upload_is_a_version_and_leaves_no_other_record() {
    let mut log = Log::default();
    let version = log.upload(&[("a", "text")]);
    let keys = Vec::from_iter(log.contents.record_keys());
    assert_eq!(
        keys,
        [
            RecordKey::Generation(PLATFORM),
            RecordKey::Version(PLATFORM, version)
        ]
    );
}

#[test]
fn all_uploads_share_the_room_of_their_holder() {
    let mut log = Log::default();
    assert_eq!(log.begin(digest(1), ROOM + 1), Err(Refusal::NoRoom));
    assert_eq!(log.begin(digest(1), u64::MAX), Err(Refusal::NoRoom));
    assert_eq!(log.begin(digest(1), ROOM - 1), Ok(()));
    assert_eq!(log.begin(digest(1), ROOM - 1), Ok(()), "resumed");
    assert_eq!(log.begin(digest(2), 2), Err(Refusal::NoRoom));
    assert_eq!(log.begin(digest(2), 1), Ok(()));
    assert_eq!(log.contents.uploads_of(&team("pay")).count(), 0);
}

#[test]
fn the_number_of_uploads_is_limited() {
    let mut log = Log::default();
    for number in 0..64 {
        log.begin(digest(number), 0).unwrap();
    }
    assert_eq!(log.begin(digest(0), 0), Ok(()));
    assert_eq!(log.begin(digest(64), 0), Err(Refusal::NoRoom));
}

#[test]
fn chunks_need_an_upload_with_room_and_count_once() {
    let mut log = Log::default();
    let first = Chunk::split(b"first");
    assert_eq!(log.store(digest(1), &first), Err(Refusal::NoUpload));

    log.begin(digest(1), BLOCK).unwrap();
    assert_eq!(log.store(digest(1), &first), Ok(()));
    assert_eq!(log.store(digest(1), &first), Ok(()));
    assert_eq!(
        log.store(digest(1), &Chunk::split(b"second")),
        Err(Refusal::Excess)
    );
}

#[test]
fn an_upload_cannot_finish_after_chunks_were_dropped() {
    let mut log = Log::default();
    log.begin(digest(1), 0).unwrap();
    let finish = ContentsChange::Finish {
        list_bytes: 1,
        digest: digest(1),
        generation: log.contents.generation(&PLATFORM),
        evicted: Vec::new(),
    };
    let abort = ContentsChange::Drop {
        uploads: vec![digest(1)],
        versions: Vec::new(),
    };
    log.apply(&abort).unwrap();
    log.begin(digest(1), 0).unwrap();
    assert_eq!(log.apply(&finish), Err(Refusal::Outdated));
}

#[test]
fn a_version_in_use_is_neither_evicted_nor_dropped() {
    let mut log = Log::default();
    let [used, evicted, dropped] = ["1", "2", "3"].map(|text| log.upload(&[("a", text)]));
    log.in_use.insert(used);
    assert_eq!(log.finish(digest(1), &[]), Err(Refusal::NoUpload));
    log.begin(digest(1), 0).unwrap();
    let older = log.contents.clone();

    assert_eq!(log.finish(digest(1), &[used]), Err(Refusal::Outdated));
    assert!(!log.contents.has_dropped_since(&older));
    assert_eq!(log.finish(digest(1), &[evicted]), Ok(()));
    let change = ContentsChange::Drop {
        uploads: Vec::new(),
        versions: vec![used, dropped],
    };
    log.apply(&change).unwrap();

    let kept = [used, evicted, dropped].map(|version| log.contents.has(&PLATFORM, version));
    assert_eq!(kept, [true, false, false]);
    assert!(log.contents.has_dropped_since(&older));
}

#[test]
fn a_version_is_whole_only_with_each_of_its_chunks() {
    let (version, chunks) = FileList::chunks_of([("a", &b"text"[..])]).unwrap();
    for missing in 0..chunks.len() {
        let mut log = Log::default();
        let mut others = chunks.clone();
        let last = others.remove(missing);
        log.begin(version, ROOM).unwrap();
        log.store(version, &others).unwrap();
        assert!(!log.has_whole(version), "{missing}");

        log.store(version, &[last]).unwrap();
        assert!(log.has_whole(version), "{missing}");
    }
}

#[test]
fn a_list_that_lies_about_a_size_is_not_whole() {
    for bytes in [3, 4, 5] {
        let mut log = Log::default();
        log.upload(&[("old", "text")]);
        let mut list = FileList::default();
        let claimed = File {
            bytes,
            ..file(b"text")
        };
        list.insert("new", claimed).unwrap();

        let encoded = list.encode();
        let version = encoded.root.digest();
        log.begin(version, ROOM).unwrap();
        log.store(version, &Vec::from_iter(encoded.chunks().cloned()))
            .unwrap();
        assert_eq!(log.has_whole(version), bytes == 4);
    }
}

/// A disk that has every chunk.
struct FullDisk;

impl ReadChunks for FullDisk {
    fn read(&self, _: &Holder, _: Digest) -> Result<Chunk, ReadError> {
        Ok(Chunk::new(&b"on the disk"[..]))
    }
}

#[test]
fn a_plan_reads_no_chunk_that_is_only_left_on_the_disk() {
    let mut log = Log::default();
    log.upload(&[("a", "text")]);
    let mut contents = log.contents;
    contents.set_disk(std::sync::Arc::new(FullDisk));
    assert!(contents.read_chunk(&PLATFORM, digest(1)).is_ok());

    contents.hide_unowned_chunks(&PLATFORM, [digest(1)]);
    assert!(contents.read_chunk(&PLATFORM, digest(1)).is_err());
    assert!(contents.read_chunk(&PLATFORM, Digest::new(b"text")).is_ok());
}

#[test]
fn a_chunk_of_several_files_needs_room_once() {
    let mut log = Log::default();
    log.upload(&[("a", "same"), ("b", "same")]);
    log.upload(&[("c", "same")]);
    // Each version also has a root and one part.
    let inventory = Inventory::of_readable_versions(&log.contents, &PLATFORM);
    assert_eq!(inventory.disk_bytes(), 5 * BLOCK);
}
