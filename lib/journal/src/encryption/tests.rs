use std::{fs, io::Read};

use proptest::prelude::*;

use super::*;
use crate::SystemFiles;

fn cipher() -> Cipher {
    Cipher::new(&[7; KEY_BYTES])
}

fn files() -> Arc<dyn Files> {
    layer(Arc::new(SystemFiles), Some(cipher()))
}

fn content(file: Arc<dyn OpenFile>) -> Vec<u8> {
    let mut content = Vec::new();
    Sequential::new(file).read_to_end(&mut content).unwrap();
    content
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn an_encrypted_file_behaves_like_a_plain_one(
        writes in prop::collection::vec((0..30_000_u64, 1..20_000_usize, 0..3_u8), 0..8),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("encrypted");
        let plain = SystemFiles.create(&dir.path().join("plain")).unwrap();
        let encrypted = files().create(&path).unwrap();
        for (at, length, step) in writes {
            let bytes: Vec<u8> = (0..=u8::MAX)
                .cycle()
                .take(length)
                .map(|byte| byte.wrapping_mul(step))
                .collect();
            plain.write_at(&bytes, at).unwrap();
            encrypted.write_at(&bytes, at).unwrap();
        }
        let expected = content(plain);
        prop_assert!(content(encrypted) == expected);
        prop_assert!(content(files().open(&path).unwrap()) == expected);
    }
}

#[test]
fn a_message_needs_its_key_and_context_and_never_repeats() {
    let message = cipher().encrypt(b"here", b"hush");
    assert_eq!(cipher().decrypt(b"here", &message).unwrap(), b"hush");
    assert_eq!(cipher().decrypt(b"there", &message), None);
    assert_eq!(
        Cipher::new(&[8; KEY_BYTES]).decrypt(b"here", &message),
        None
    );
    assert_ne!(cipher().encrypt(b"here", b"hush"), message);
    for cut in 0..message.len() {
        assert_eq!(cipher().decrypt(b"here", &message[..cut]), None);
    }
}

#[test]
fn a_torn_write_ends_the_file_and_later_writes_never_return() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let file = files().create(&path).unwrap();
    for (at, bytes) in [(0, b"one"), (3, b"two"), (6, b"six")] {
        file.write_at(bytes, at).unwrap();
    }

    let good = fs::read(&path).unwrap();
    let extent = good.len() / 3;
    for at in extent + MAGIC.len()..2 * extent {
        let mut torn = good.clone();
        torn[at] ^= 1;
        fs::write(&path, torn).unwrap();
        let file = files().open(&path).unwrap();
        assert_eq!(content(file.clone()), b"one");
        file.write_at(b"two", 3).unwrap();
        assert_eq!(content(files().open(&path).unwrap()), b"onetwo");
    }
}

#[test]
fn small_files_are_encrypted_only_with_a_cipher() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old");
    let plain = DataDir::plain(dir.path());
    fs::write(&old, plain.encode(b"a secret").unwrap()).unwrap();
    assert_eq!(fs::read(&old).unwrap(), b"a secret");

    let encrypted = DataDir::encrypted(dir.path(), cipher());
    assert_eq!(encrypted.read("old").unwrap(), b"a secret");
    let stored = encrypted.encode(b"a secret").unwrap();
    assert!(stored.starts_with(MAGIC));
    fs::write(dir.path().join("new"), stored).unwrap();

    for name in ["old", "old", "new"] {
        let path = dir.path().join(name);
        rewrite(&SystemFiles, &cipher(), &path).unwrap();
        assert!(!String::from_utf8_lossy(&fs::read(path).unwrap()).contains("secret"));
        assert_eq!(encrypted.read(name).unwrap(), b"a secret");
    }
}

#[test]
fn a_subdirectory_has_the_cipher_of_its_parent() {
    let dir = tempfile::tempdir().unwrap();
    let parent = DataDir::encrypted(dir.path(), cipher());
    let child = parent.subdirectory("child");
    fs::create_dir(child.path()).unwrap();

    let path = child.path().join("file");
    let file = child.files().create(&path).unwrap();
    file.write_at(b"a secret", 0).unwrap();
    assert!(fs::read(path).unwrap().starts_with(MAGIC));
    assert_eq!(parent.read("child/file").unwrap(), b"a secret");
}
