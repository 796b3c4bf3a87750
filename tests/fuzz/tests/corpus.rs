//! Runs each target on the inputs of all targets in `corpus/`, without a fuzzer.

use std::{
    fs, panic,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, Once, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use fuzz::{Target, find_target};

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus");

/// Set by a panic in any thread, since a target may start servers.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Takes a lock that every test must hold, and forgets earlier panics. Otherwise a test would see
/// the panics of other tests in the same process.
fn lock_process() -> MutexGuard<'static, ()> {
    static PROCESS: Mutex<()> = Mutex::new(());
    let guard = PROCESS.lock().unwrap_or_else(PoisonError::into_inner);
    HAS_PANICKED.store(false, Ordering::SeqCst);
    guard
}

/// True if any thread panics while the target runs. The panic prints its message.
fn causes_panic(target: Target, input: &[u8]) -> bool {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print_panic = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.store(true, Ordering::SeqCst);
            print_panic(info);
        }));
    });
    let _ = panic::catch_unwind(|| target(input));
    HAS_PANICKED.swap(false, Ordering::SeqCst)
}

fn list(folder: &Path) -> Vec<PathBuf> {
    let entries =
        fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<_> = entries
        .map(|entry| entry.expect("the folder can be read").path())
        .collect();
    paths.sort();
    paths
}

fn replay(name: &str) {
    let _process = lock_process();
    let target = find_target(name).expect("the target exists");
    let corpus = Path::new(CORPUS);
    assert!(
        !list(&corpus.join(name)).is_empty(),
        "corpus/{name} has no input"
    );

    let mut files: Vec<_> = list(corpus)
        .iter()
        .flat_map(|folder| list(folder))
        .collect();
    files.retain(|file| causes_panic(target, &fs::read(file).expect("the input can be read")));
    assert!(
        files.is_empty(),
        "the target {name} panicked for {files:#?}"
    );
}

macro_rules! define_tests {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            super::replay(stringify!($name));
        })*
    };
}

mod properties_hold_for_the_corpus {
    fuzz::with_target_names!(define_tests);
}

/// `cargo xtask fuzz` takes the names of the targets from these folders.
#[test]
fn every_folder_of_the_corpus_has_a_target() {
    let _process = lock_process();
    for folder in list(Path::new(CORPUS)) {
        let target = folder
            .file_name()
            .and_then(|name| find_target(name.to_str()?));
        assert!(target.is_some(), "{} has no target", folder.display());
    }
}

#[test]
fn a_panic_in_another_thread_is_found() {
    let _process = lock_process();
    let target: Target = |input| {
        let is_empty = input.is_empty();
        let _ = thread::spawn(move || assert!(is_empty, "a planted panic")).join();
    };
    assert!(causes_panic(target, b"input"));
    assert!(!causes_panic(target, b""));
}
