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
    /// The kind and the namespace of each watch that fails.
    pub(super) gaps: Vec<(ResourceKind, Option<String>)>,
    /// True if each watch has a complete list and works, or is in `gaps`.
    pub(super) is_settled: bool,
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
    let mut scopes = Vec::new();
    let mut events = SelectAll::<BoxStream<'static, (usize, Event)>>::new();
    for (kind, collection) in resources::collections(registry) {
        let part = match &collection.namespace {
            Some(namespace) => format!("{} in {namespace}", collection.plural),
            None => collection.plural.to_owned(),
        };
        let index = watches.len();
        watches.push(WatchState::new(kind, failures.reporter(name, &part)));
        scopes.push((kind, collection.namespace.clone()));
        let changes = api_server::watch(client.clone(), collection);
        events.push(changes.map(move |event| (index, event)).boxed());
    }

    loop {
        let (index, event) = tokio::select! {
            Some(next) = events.next() => next,
            () = writer.advance() => continue,
        };
        store.send_if_modified(|store| {
            let before = (store.version, store.is_settled, store.gaps.len());
            let was_current = watches[index].is_current;
            watches[index].apply(event, store, &mut writer);
            if !watches[index].is_current && !store.gaps.contains(&scopes[index]) {
                store.gaps.push(scopes[index].clone());
            } else if watches[index].is_current && !was_current {
                // After an outage, the watches recover one by one. Wait for the next attempt of the
                // others, so that a route with a new backend does not answer 500 in between.
                store.gaps.clear();
            }

            let current = watches.iter().filter(|watch| watch.is_current).count();
            store.is_settled = current + store.gaps.len() == watches.len();
            before != (store.version, store.is_settled, store.gaps.len())
        });
    }
}
