//! Watches all kinds that the translation reads, and keeps their objects.

use std::collections::BTreeSet;

use futures::{
    StreamExt,
    stream::{BoxStream, SelectAll},
};
use kubernetes::{ObjectKey, Objects, ResourceKind};
use model::{Name, Registry};
use serde_json::Value;
use tokio::sync::watch;

use super::{resources, status::Writer};
use crate::{
    Failures,
    api_server::{self, Event},
    failures::Reporter,
};

/// The objects of an API server.
#[derive(Default)]
pub(super) struct Store {
    pub(super) objects: Objects,
    /// Grows with each change of `objects`.
    pub(super) version: u64,
    /// True if each watch has a complete list, and works. Otherwise a route could miss the objects
    /// that restrict it, such as its BackendTLSPolicy.
    pub(super) is_complete: bool,
}

/// The state of the watch of one kind, in one namespace or in all.
pub(super) struct WatchState {
    kind: ResourceKind,
    keys: BTreeSet<ObjectKey>,
    /// True if the watch has a complete list, and has not failed since.
    pub(super) is_current: bool,
    reporter: Reporter,
}

impl WatchState {
    pub(super) fn new(kind: ResourceKind, reporter: Reporter) -> Self {
        Self {
            kind,
            keys: BTreeSet::new(),
            is_current: false,
            reporter,
        }
    }

    /// Applies an event to the store, and shows the changed objects to the writer.
    pub(super) fn apply(&mut self, event: Event, store: &mut Store, writer: &mut Writer) {
        match event {
            Event::Failed(reason) => {
                self.is_current = false;
                self.reporter.fail(reason);
            }
            Event::Put(object) => self.put(&object, store, writer),
            Event::Deleted(object) => {
                if let Some(key) = ObjectKey::new(self.kind, &object) {
                    self.remove(&key, store, writer);
                }
            }
            Event::Listed(objects) => {
                let old_keys = std::mem::take(&mut self.keys);
                for object in &objects {
                    self.put(object, store, writer);
                }
                for key in &old_keys - &self.keys {
                    self.remove(&key, store, writer);
                }
                self.is_current = true;
                self.reporter.recover();
            }
        }
    }

    fn put(&mut self, object: &Value, store: &mut Store, writer: &mut Writer) {
        let Some(key) = ObjectKey::new(self.kind, object) else {
            return;
        };
        let has_changed = store.objects.put(key.clone(), object);
        if has_changed {
            store.version += 1;
        }
        if resources::has_status(self.kind) {
            writer.observe(&key, object, has_changed.then_some(store.version));
        }
        self.keys.insert(key);
    }

    fn remove(&mut self, key: &ObjectKey, store: &mut Store, writer: &mut Writer) {
        let was_stored = store.objects.remove(key);
        if was_stored {
            store.version += 1;
        }
        writer.forget(key);
        self.keys.remove(key);
    }
}

/// Keeps `store` up to date, and drives the writer. Never returns.
pub(super) async fn run(
    client: &kube::Client,
    registry: &Registry,
    failures: &Failures,
    name: &Name,
    store: watch::Sender<Store>,
    mut writer: Writer,
) {
    let mut watches = Vec::<WatchState>::new();
    let mut events = SelectAll::<BoxStream<'static, (usize, Event)>>::new();
    for (kind, collection) in resources::collections(registry) {
        let part = match &collection.namespace {
            Some(namespace) => format!("{} in {namespace}", collection.plural),
            None => collection.plural.to_owned(),
        };
        let index = watches.len();
        watches.push(WatchState::new(kind, failures.reporter(name, &part)));
        let changes = api_server::watch(client.clone(), collection);
        events.push(changes.map(move |event| (index, event)).boxed());
    }

    loop {
        let (index, event) = tokio::select! {
            Some(next) = events.next() => next,
            () = writer.advance() => continue,
        };
        store.send_if_modified(|store| {
            let before = (store.version, store.is_complete);
            watches[index].apply(event, store, &mut writer);
            store.is_complete = watches.iter().all(|watch| watch.is_current);
            before != (store.version, store.is_complete)
        });
    }
}
