//! Tests of lists of files, and of reading them.

mod address_lists;
mod checks;
mod revisions;
mod uploads;

use std::{collections::BTreeSet, ops::Range};

use base::clock::Timestamp;
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::*;
use crate::{Config, Kind, Name, Op, document::canonical};

const PLATFORM: Holder = Holder(None);

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn team(text: &str) -> Holder {
    Holder(Some(name(text)))
}

fn put(kind: Kind, object: &str, spec: &Value) -> Op {
    Op::Put {
        kind,
        name: name(object),
        doc: canonical(spec),
    }
}

fn delete(kind: Kind, object: &str) -> Op {
    Op::Delete {
        kind,
        name: name(object),
    }
}

/// Gives the holder a version with these files.
fn assume(config: &mut Config, holder: &Holder, files: &[(&str, &str)]) -> Digest {
    let files = files.iter().map(|(path, text)| (*path, text.as_bytes()));
    config.contents.assume_files(holder, files).unwrap()
}

fn by_digest(digest: Digest) -> PolicyFiles {
    PolicyFiles {
        digest: Some(digest),
        ..PolicyFiles::default()
    }
}

fn texts(path: &str, text: &str) -> Texts {
    Texts::from([(path.to_owned(), text.to_owned())])
}

fn file(contents: &[u8]) -> File {
    File::new(&Chunk::split(contents))
}

/// Returns a list with the files `assets/0.js`, `assets/1.js` and so on, except for `left_out`.
fn scripts(count: usize, left_out: Option<usize>) -> FileList {
    let mut list = FileList::default();
    for number in (0..count).filter(|number| Some(*number) != left_out) {
        let script = file(number.to_string().as_bytes());
        list.insert(&format!("assets/{number}.js"), script).unwrap();
    }
    list
}

/// Reads the list with these parts, which need not be valid.
fn read_parts(parts: &[Value]) -> Result<FileList, ReadError> {
    let to_chunk = |value: &Value| Chunk::new(value.to_string().into_bytes());
    let parts = Vec::from_iter(parts.iter().map(to_chunk));
    let digests = Vec::from_iter(parts.iter().map(Chunk::digest));
    let root = to_chunk(&json!({"parts": digests}));

    let mut contents = Contents::default();
    contents.add_in_memory(&PLATFORM, parts);
    contents.add_in_memory(&PLATFORM, [root.clone()]);
    contents.assume_version(&PLATFORM, root.digest());
    contents.read_list(&PLATFORM, root.digest())
}

#[test]
fn a_list_is_the_same_after_encoding() {
    for count in [0, 1, 300] {
        let list = scripts(count, None);
        let encoded = list.encode();
        let digest = encoded.root.digest();
        let mut contents = Contents::default();
        contents.add_in_memory(&PLATFORM, encoded.chunks().cloned());
        assert_eq!(
            contents.read_list(&PLATFORM, digest),
            Err(ReadError::Unknown)
        );

        contents.assume_version(&PLATFORM, digest);
        assert_eq!(contents.read_list(&PLATFORM, digest), Ok(list));
    }
}

#[test]
fn a_change_of_three_files_changes_three_parts() {
    let old = scripts(3_000, None).encode();
    let mut list = scripts(3_000, Some(1_500));
    list.insert("assets/7.js", file(b"new")).unwrap();
    list.insert("assets/2999a.js", file(b"new")).unwrap();

    let known = BTreeSet::from_iter(old.chunks().map(Chunk::digest));
    let mut parts = list.encode().parts;
    parts.retain(|(part, _)| !known.contains(&part.digest()));
    assert_eq!((old.parts.len(), parts.len()), (98, 3));
}

/// Exports have digests, so they must never change. Another implementation has computed this one.
#[test]
fn the_digest_of_a_list_is_stable() {
    let mut list = scripts(100, None);
    list.insert("empty", file(b"")).unwrap();
    list.insert("große.bin", file(&vec![7; CHUNK_BYTES + 1]))
        .unwrap();
    assert_eq!(
        list.encode().root.digest().to_string(),
        "f304c2e08e25de87741a717bc3e26f3c639050680ab6d4603b5d367b11017138"
    );
}

#[test]
fn a_path_must_be_relative_and_plain() {
    let longest = "a".repeat(PATH_BYTES_MAX);
    let too_long = "a".repeat(PATH_BYTES_MAX + 1);
    for (valid, invalid) in [
        ("a", ""),
        ("a", "/a"),
        ("a", "a/"),
        ("a/b", "a//b"),
        (".well-known/a", "./a"),
        ("a/..b/c", "a/../c"),
        ("...", ".."),
        ("a/b", "a\\b"),
        ("a b", "a\nb"),
        ("ä", "a\0"),
        (longest.as_str(), too_long.as_str()),
    ] {
        let mut list = FileList::default();
        assert_eq!(list.insert(valid, file(b"")), Ok(()), "{valid}");
        let refused = list.insert(invalid, file(b""));
        assert!(matches!(refused, Err(ListError::Path(_))), "{invalid}");
    }
}

#[test]
fn the_size_and_the_number_of_files_are_limited() {
    let sized = |bytes: u64, chunks: usize| File {
        bytes,
        chunks: vec![Digest::MIN; chunks].into(),
    };
    let mut list = FileList::default();
    assert_eq!(list.insert("0", sized(FILE_BYTES_MAX, 128)), Ok(()));
    assert_eq!(
        list.insert("0", sized(FILE_BYTES_MAX + 1, 129)),
        Err(ListError::TooLarge("0".to_owned()))
    );
    assert_eq!(list.insert("0", sized(1, 2)), Err(ListError::Malformed));

    for number in 0..FILES_MAX {
        list.insert(&number.to_string(), file(b"")).unwrap();
    }
    assert_eq!(list.insert("0", file(b"new")), Ok(()));
    assert_eq!(list.insert("a", file(b"")), Err(ListError::TooMany));
}

#[test]
fn a_stored_list_must_have_valid_and_sorted_paths() {
    let part = |path: &str| json!([[path, 0, []]]);
    assert!(read_parts(&[part("a"), part("b")]).is_ok());
    for second in [part("a"), part("A"), json!({})] {
        let read = read_parts(&[part("a"), second]);
        assert_eq!(read, Err(ReadError::List(ListError::Malformed)));
    }
    let read = read_parts(&[part("../a")]);
    assert!(matches!(read, Err(ReadError::List(ListError::Path(_)))));
}

#[test]
fn a_folder_has_no_file_that_only_begins_with_its_name() {
    let mut list = FileList::default();
    for path in ["a.js", "a/b.js", "a/c/d.js", "ab/e.js"] {
        list.insert(path, file(b"")).unwrap();
    }
    for folder in ["/a", "/a/"] {
        let paths = Vec::from_iter(list.below(folder).map(|(path, _)| path));
        assert_eq!(paths, ["a/b.js", "a/c/d.js"]);
    }
    assert_eq!(list.below("/").count(), 4);
}

#[test]
fn a_file_is_read_from_its_chunks_and_must_have_its_size() {
    let bytes = vec![7_u8; CHUNK_BYTES + 1];
    let mut contents = Contents::default();
    let mut listed = file(&bytes);
    let missing = contents.read_file(&PLATFORM, &listed);
    assert!(matches!(missing, Err(ReadError::Chunk { .. })));

    contents.add_in_memory(&PLATFORM, Chunk::split(&bytes));
    assert_eq!(contents.read_file(&PLATFORM, &listed), Ok(bytes));

    listed.bytes += 1;
    let read = contents.read_file(&PLATFORM, &listed);
    assert_eq!(read, Err(ReadError::List(ListError::Malformed)));
}

#[test]
fn a_chunk_in_json_has_a_maximum_size() {
    for (bytes, is_valid) in [(CHUNK_BYTES, true), (CHUNK_BYTES + 1, false)] {
        let chunk = Chunk::new(vec![7_u8; bytes]);
        let parsed = serde_json::from_value::<Chunk>(json!(chunk)).ok();
        assert_eq!(parsed, is_valid.then_some(chunk));
    }
    assert!(serde_json::from_value::<Chunk>(json!("?")).is_err());
}

#[test]
fn an_owner_cannot_use_the_files_of_another() {
    let teams = ["pay", "web"].map(|team| put(Kind::Team, team, &json!({"owns": []})));
    let mut config = Config::default().with_ops(&teams);
    let digest = assume(&mut config, &team("pay"), &[("a", "text")]);

    for (object, is_owner) in [("pay.s", true), ("web.s", false), ("s", false)] {
        let expected = is_owner
            .then(|| texts("a", "text"))
            .ok_or(ReadError::Unknown);
        assert_eq!(
            config.read_texts(&name(object), &by_digest(digest)),
            expected
        );

        let holder = config.holder_of(&name(object));
        assert_eq!(
            config.contents.read_chunk(&holder, digest).is_ok(),
            is_owner
        );
        assert_eq!(
            config.contents.versions_of(&holder).count(),
            usize::from(is_owner)
        );
        let op = put(Kind::Site, object, &json!({"digest": digest}));
        assert_eq!(config.lacks_files_of(&op), !is_owner);
    }
}

#[test]
fn both_forms_have_the_same_texts_without_byte_order_marks() {
    let marked = "\u{feff}one\n\u{feff}two\n";
    let mut config = Config::default();
    let digest = assume(&mut config, &PLATFORM, &[("a", marked)]);
    for files in [
        by_digest(digest),
        PolicyFiles::pack(&texts("a", marked)).unwrap(),
    ] {
        assert_eq!(
            config.read_texts(&name("s"), &files),
            Ok(texts("a", "one\ntwo\n"))
        );
    }
}

#[test]
fn texts_must_be_utf8_and_not_too_large() {
    let mut config = Config::default();
    let files = [("a", &b"\xff"[..])];
    let binary = config.contents.assume_files(&PLATFORM, files).unwrap();
    let read = config.read_texts(&name("s"), &by_digest(binary));
    assert_eq!(read, Err(ReadError::NotText("a".to_owned())));

    let mut list = FileList::default();
    let large = File {
        bytes: TEXTS_BYTES_MAX as u64 + 1,
        chunks: vec![Digest::MIN; TEXTS_BYTES_MAX / CHUNK_BYTES + 1].into(),
    };
    list.insert("a", large).unwrap();
    let encoded = list.encode();
    config
        .contents
        .add_in_memory(&PLATFORM, encoded.chunks().cloned());
    config
        .contents
        .assume_version(&PLATFORM, encoded.root.digest());
    let read = config.read_texts(&name("s"), &by_digest(encoded.root.digest()));
    assert_eq!(read, Err(ReadError::TooLarge));
}

#[test]
fn damaged_and_huge_packed_files_are_refused() {
    let huge = texts("a", &"a".repeat(TEXTS_BYTES_MAX));
    assert_eq!(PolicyFiles::pack(&huge), Err(ReadError::TooLarge));

    let bomb = zstd::bulk::compress(&vec![b' '; TEXTS_BYTES_MAX + 1], 1).unwrap();
    assert_eq!(
        packed::unpack(&STANDARD.encode(bomb)),
        Err(ReadError::TooLarge)
    );
    for damaged in ["?", "AAAA"] {
        assert!(matches!(packed::unpack(damaged), Err(ReadError::Packed(_))));
    }
}

#[test]
fn only_the_packed_form_has_no_history() {
    let packed = PolicyFiles {
        skip_unsupported: true,
        ..PolicyFiles::pack(&texts("a", "text")).unwrap()
    };
    let old_form = put(Kind::Schema, "s", &json!(packed));
    let new_form = put(Kind::Schema, "s", &json!(by_digest(Digest::MIN)));
    let empty = Config::default();
    assert!(empty.keeps_history_of(&new_form));
    assert!(!empty.keeps_history_of(&old_form));
    assert!(!empty.with_ops(&[old_form]).keeps_history_of(&new_form));
}
