use std::path::Path;

use journal::{DataDir, SystemFiles};
use model::{Change, Kind, Name, Op, usage::QuotaUsage};
use openraft::EntryPayload;

use super::*;
use crate::{
    state::types::{Command, Entry, Request, log_id},
    storage::store::{ScanItem, sled::SledStores},
};

/// Observes and disturbs the real store.
#[derive(Default)]
struct Hooks {
    /// The number of steps in the largest atomic batch.
    largest_batch: usize,
    /// The number of single writes that succeed. `None` for all.
    writes_left: Option<usize>,
    /// Runs when the next store is made.
    on_make: Option<Box<dyn FnOnce() + Send>>,
}

struct Hooked<T>(T, Arc<Mutex<Hooks>>);

impl Stores for Hooked<SledStores> {
    fn open(&self) -> Result<Arc<dyn Store>, Error> {
        Ok(Arc::new(Hooked(self.0.open()?, self.1.clone())))
    }

    fn make(&self) -> Result<Arc<dyn Store>, Error> {
        let on_make = self.1.lock().on_make.take();
        if let Some(on_make) = on_make {
            on_make();
        }
        Ok(Arc::new(Hooked(self.0.make()?, self.1.clone())))
    }
}

impl Store for Hooked<Arc<dyn Store>> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Box<dyn Iterator<Item = ScanItem> + '_> {
        self.0.scan(from, to)
    }

    fn apply(&self, batch: Vec<Step>) -> Result<(), Error> {
        let mut hooks = self.1.lock();
        hooks.largest_batch = hooks.largest_batch.max(batch.len());
        self.0.apply(batch)
    }

    fn write(&self, step: Step) -> Result<(), Error> {
        if let Some(left) = &mut self.1.lock().writes_left {
            *left = left
                .checked_sub(1)
                .ok_or_else(|| Error::Fatal("the process has ended".into()))?;
        }
        self.0.write(step)
    }

    fn flush(&self) -> Result<(), Error> {
        self.0.flush()
    }

    fn bytes(&self) -> Option<u64> {
        self.0.bytes()
    }

    fn file(&self) -> &Path {
        self.0.file()
    }
}

/// Returns a writer with a new, empty store.
fn start(dir: &Path) -> (Arc<StoreWriter>, Arc<Mutex<Hooks>>) {
    let hooks = Arc::<Mutex<Hooks>>::default();
    let stores = Arc::new(Hooked(
        SledStores {
            dir: DataDir::plain(dir.join("store")),
            watch: Default::default(),
        },
        hooks.clone(),
    ));
    let boot = BootIdFile::new(Arc::new(SystemFiles), dir.join("store-boot"));
    let limits = StoreLimits {
        slack_bytes: 1 << 20,
        deferred_bytes: 1 << 10,
        large_steps: 4_000,
        ..StoreLimits::default()
    };
    let writer = StoreWriter::new(stores, boot, Some("boot".into()), limits);
    writer.replace(&State::default()).unwrap();
    (Arc::new(writer), hooks)
}

/// Applies a change to `state`, and writes it.
fn change(writer: &StoreWriter, state: &mut State, ops: Vec<Op>) -> Result<(), Error> {
    let base = state.config.revision;
    apply(writer, state, Command::Change(Change { base, ops }))
}

fn apply(writer: &StoreWriter, state: &mut State, command: Command) -> Result<(), Error> {
    let request = Request::new("test", command);
    let log_id = log_id(1, state.applied.map_or(0, |id| id.index) + 1);
    let mut steps = Vec::new();
    state.apply(
        &Entry {
            log_id,
            payload: EntryPayload::Normal(request),
        },
        &mut steps,
    );
    writer.write(steps, state)
}

fn consumers(count: usize) -> Vec<Op> {
    let name = |number| Name::new(&format!("c{number}")).unwrap();
    let put = |number| Op::Put {
        kind: Kind::Consumer,
        name: name(number),
        doc: b"{}".as_slice().into(),
    };
    (0..count).map(put).collect()
}

/// The state that the next start would find in the store.
fn stored(writer: &StoreWriter) -> State {
    load(&*writer.open.lock().as_ref().unwrap().store).unwrap()
}

#[test]
fn a_large_change_is_stored_without_a_large_batch() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = State::default();
    let (writer, hooks) = start(dir.path());
    for count in [10, 1_000] {
        change(&writer, &mut state, consumers(count)).unwrap();
        let stored = stored(&writer);
        assert_eq!(
            (stored.applied, stored.config.consumers.len()),
            (state.applied, count)
        );
    }
    assert!((1..=writer.limits.batch_steps).contains(&hooks.lock().largest_batch));
}

#[test]
fn a_very_large_change_and_the_changes_after_it_wait_for_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = State::default();
    let (writer, _) = start(dir.path());
    change(&writer, &mut state, consumers(1)).unwrap();
    let before = state.applied;

    change(&writer, &mut state, consumers(2_100)).unwrap();
    let deletion = Op::Delete {
        kind: Kind::Consumer,
        name: Name::new("c7").unwrap(),
    };
    change(&writer, &mut state, vec![deletion]).unwrap();
    assert_eq!(stored(&writer).applied, before);
    assert!(writer.needs_snapshot());

    writer.write_deferred().unwrap();
    assert_eq!(stored(&writer).applied, state.applied);
    assert_eq!(stored(&writer).config.consumers.len(), 2_099);
    assert!(writer.backlog.lock().is_none());
}

#[test]
fn an_installed_snapshot_ends_the_backlog() {
    let dir = tempfile::tempdir().unwrap();
    let (writer, _) = start(dir.path());
    change(&writer, &mut State::default(), consumers(2_100)).unwrap();
    writer.replace(&State::default()).unwrap();
    writer.write_deferred().unwrap();
    assert!(stored(&writer).config.consumers.is_empty());
}

#[test]
fn usage_is_deferred_until_a_change_a_snapshot_or_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = State::default();
    let (writer, _) = start(dir.path());
    let report = |state: &mut State, resets: u32| {
        let usage = QuotaUsage {
            key: 7,
            resets,
            ..QuotaUsage::default()
        };
        apply(&writer, state, Command::Usage(vec![usage])).unwrap();
    };
    let stored_resets = || stored(&writer).usage.get(7).map(|usage| usage.resets);

    report(&mut state, 1);
    report(&mut state, 2);
    assert_eq!((stored(&writer).applied, stored_resets()), (None, None));
    change(&writer, &mut state, consumers(1)).unwrap();
    assert_eq!(stored_resets(), Some(2));

    report(&mut state, 3);
    writer.write_deferred().unwrap();
    assert_eq!(stored(&writer).applied, state.applied);
    assert_eq!(stored_resets(), Some(3));

    // The stored position always belongs to the stored usage, so a start can replay the rest.
    for resets in 4..100 {
        report(&mut state, resets);
        let lag = state.applied.unwrap().index - stored(&writer).applied.unwrap().index;
        assert_eq!(u64::from(resets - stored_resets().unwrap()), lag);
        assert!(lag < 20);
    }
}

#[test]
fn a_store_with_a_part_of_a_change_counts_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = State::default();
    let (writer, hooks) = start(dir.path());
    change(&writer, &mut state, consumers(1)).unwrap();
    hooks.lock().writes_left = Some(100);
    change(&writer, &mut state, consumers(1_000)).unwrap_err();
    assert_eq!(stored(&writer).applied, None);
}

#[test]
fn a_rebuild_returns_disk_space_and_keeps_the_changes_that_are_made_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = State::default();
    let (writer, hooks) = start(dir.path());
    let kind = Kind::Schema;
    let name = Name::new("shop").unwrap();
    let doc = format!(r#"{{"packed":"{}"}}"#, "x".repeat(4 << 20));
    change(
        &writer,
        &mut state,
        vec![Op::Put {
            kind,
            name: name.clone(),
            doc: doc.as_bytes().into(),
        }],
    )
    .unwrap();

    change(&writer, &mut state, vec![Op::Delete { kind, name }]).unwrap();
    writer.open.lock().as_ref().unwrap().store.flush().unwrap();
    let meanwhile = writer.clone();
    hooks.lock().on_make = Some(Box::new(move || {
        change(&meanwhile, &mut state, consumers(3)).unwrap()
    }));

    writer.shrink(64 << 20).unwrap();
    assert!(
        writer.bytes() > 2 << 20,
        "a store is kept if it is in proportion to the snapshot"
    );
    writer.shrink(0).unwrap();
    assert!(writer.bytes() <= 1 << 20, "{}", writer.bytes());
    let stored = stored(&writer);
    assert_eq!(
        (stored.applied, stored.config.consumers.len()),
        (Some(log_id(1, 3)), 3)
    );
}
