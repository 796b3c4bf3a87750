//! Writes the statuses of objects to the API server, in the background.
//!
//! A status is written with the object's `resourceVersion`, and only if it differs.
//!
//! Like `Programmed`, other changes of a status wait for all running nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use base::{backoff::Backoff, clock::Timestamp};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use kubernetes::{ObjectKey, Status, Translation};
use model::Revision;
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use super::resources;
use crate::{api_server::Collection, failures::Reporter};

/// The maximum number of concurrent writes.
const WRITES_MAX: usize = 8;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff before failed writes are repeated.
const BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(500),
    max: Duration::from_secs(10),
};

/// The statuses of one translation.
#[derive(Clone, Default)]
pub(super) struct Statuses {
    pub(super) translation: Arc<Translation>,
    /// The version of the store that was translated.
    pub(super) version: u64,
    /// The revision that has the translation, or `None` while the cluster accepts no change.
    pub(super) revision: Option<Revision>,
    /// The objects of which the revision lacks a part, such as `HTTPRoute shop/orders`.
    pub(super) refused: Vec<String>,
    /// True if all members serve the revision.
    pub(super) is_served: bool,
}

/// The written object, or `None` if the object has changed or was deleted in the meantime.
type WriteResult = Result<Option<Value>, String>;

/// Replaces the status of an object, if the object has the given `resourceVersion`.
pub(super) type StatusSender =
    Box<dyn Fn(&ObjectKey, &str, Value) -> BoxFuture<'static, WriteResult> + Send>;

/// Returns the sender for an API server.
pub(super) fn sender(client: kube::Client) -> StatusSender {
    Box::new(
        move |key: &ObjectKey, resource_version: &str, status: Value| {
            let Collection {
                group,
                version,
                kind,
                plural,
                ..
            } = resources::collection(key.kind, None);
            let ObjectKey {
                namespace, name, ..
            } = key;
            let scope = if namespace.is_empty() {
                String::new()
            } else {
                format!("namespaces/{namespace}/")
            };

            let metadata =
                json!({"namespace": namespace, "name": name, "resourceVersion": resource_version});
            let body = json!({
                "apiVersion": format!("{group}/{version}"),
                "kind": kind,
                "metadata": metadata,
                "status": status,
            });
            let path = format!("/apis/{group}/{version}/{scope}{plural}/{name}/status");
            put(client.clone(), path, body).boxed()
        },
    )
}

async fn put(client: kube::Client, path: String, body: Value) -> WriteResult {
    let request = http::Request::put(path)
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(body.to_string().into_bytes())
        .map_err(|error| error.to_string())?;
    match timeout(WRITE_TIMEOUT, client.request_text(request)).await {
        Ok(Ok(text)) => serde_json::from_str(&text)
            .map(Some)
            .map_err(|error| error.to_string()),
        // Not Found or Conflict: the object was deleted or changed in the meantime.
        Ok(Err(kube::Error::Api(status))) if matches!(status.code, 404 | 409) => Ok(None),
        Ok(Err(kube::Error::Api(status))) => Err(format!("{} {}", status.code, status.message)),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no response within {WRITE_TIMEOUT:?}")),
    }
}

/// An object as the API server has it.
#[derive(Default)]
struct ObservedObject {
    resource_version: String,
    status: Value,
    /// The version of the store in which the object last changed. Older translations describe a
    /// previous state of the object, so their status must not be written.
    changed_in: u64,
    compared: Option<Comparison>,
}

/// The wanted status with which an object's status was last compared.
struct Comparison {
    wanted: Arc<Status>,
    was_served: bool,
}

impl ObservedObject {
    /// Reads a new state of the object. Returns `false` if the state is already known.
    fn update(&mut self, object: &Value) -> bool {
        let resource_version = object["metadata"]["resourceVersion"]
            .as_str()
            .unwrap_or_default();
        let is_new = self.resource_version != resource_version;
        resource_version.clone_into(&mut self.resource_version);
        self.status = object["status"].clone();
        is_new
    }

    /// True if no new comparison is needed. Pointer identity is enough: if it misses an equal
    /// status, that only costs one more comparison.
    fn was_compared_with(&self, wanted: &Arc<Status>, is_served: bool) -> bool {
        self.compared.as_ref().is_some_and(|last| {
            let is_newly_served = is_served && !last.was_served;
            Arc::ptr_eq(&last.wanted, wanted) && !is_newly_served
        })
    }
}

/// Writes the statuses that differ from the wanted ones.
pub(super) struct Writer {
    send: StatusSender,
    wanted: watch::Receiver<Statuses>,
    observed: BTreeMap<ObjectKey, ObservedObject>,
    /// The objects whose status must be compared.
    pending: BTreeSet<ObjectKey>,
    /// The objects with a write in flight, and the `resourceVersion` of that write.
    in_flight: BTreeMap<ObjectKey, String>,
    writes: FuturesUnordered<BoxFuture<'static, (ObjectKey, WriteResult)>>,
    /// The objects whose last write has failed.
    failed: BTreeSet<ObjectKey>,
    retries: u32,
    retry_at: Instant,
    reporter: Reporter,
}

impl Writer {
    pub(super) fn new(
        send: StatusSender,
        wanted: watch::Receiver<Statuses>,
        reporter: Reporter,
    ) -> Self {
        Self {
            send,
            wanted,
            observed: BTreeMap::new(),
            pending: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            writes: FuturesUnordered::new(),
            failed: BTreeSet::new(),
            retries: 0,
            retry_at: Instant::now(),
            reporter,
        }
    }

    /// Records the state of an object. `changed_in` is the new version of the store, if the
    /// object's translation may change.
    pub(super) fn observe(&mut self, key: &ObjectKey, object: &Value, changed_in: Option<u64>) {
        let observed = self.observed.entry(key.clone()).or_default();
        observed.changed_in = changed_in.unwrap_or(observed.changed_in);
        let is_new = observed.update(object);
        if is_new {
            observed.compared = None;
            self.pending.insert(key.clone());
        }
    }

    /// Records that an object was deleted.
    pub(super) fn forget(&mut self, key: &ObjectKey) {
        self.observed.remove(key);
        self.failed.remove(key);
    }

    /// Starts writes, and handles the next event. Cancel-safe.
    pub(super) async fn advance(&mut self) {
        while self.writes.len() < WRITES_MAX
            && let Some(key) = self.next_pending()
        {
            self.pending.remove(&key);
            let has_started = self.start_write(&key).is_some();
            if !has_started {
                self.failed.remove(&key);
            }
        }
        if self.failed.is_empty() {
            self.retries = 0;
            self.reporter.recover();
        }

        tokio::select! {
            Ok(()) = self.wanted.changed() => self.mark_pending(),
            Some((key, result)) = self.writes.next() => self.finish_write(key, result),
            () = sleep_until(self.retry_at), if !self.failed.is_empty() => {
                self.pending.extend(self.failed.iter().cloned());
                self.retries = self.retries.saturating_add(1);
                self.retry_at = Instant::now() + BACKOFF.jittered_delay(self.retries);
            }
            else => std::future::pending::<()>().await,
        }
    }

    /// Returns the first pending object that has no write in flight.
    fn next_pending(&self) -> Option<ObjectKey> {
        self.pending
            .iter()
            .find(|key| !self.in_flight.contains_key(*key))
            .cloned()
    }

    /// Marks the objects whose wanted status has changed as pending.
    fn mark_pending(&mut self) {
        let wanted = self.wanted.borrow();
        for (key, status) in &wanted.translation.statuses {
            if let Some(observed) = self.observed.get(key)
                && !observed.was_compared_with(status, wanted.is_served)
            {
                self.pending.insert(key.clone());
            }
        }
    }

    /// Starts the write of an object's status. Returns `None` if there is nothing to write.
    fn start_write(&mut self, key: &ObjectKey) -> Option<()> {
        let wanted = self.wanted.borrow();
        let observed = self
            .observed
            .get_mut(key)
            .filter(|observed| observed.changed_in <= wanted.version)?;
        let status = wanted.translation.statuses.get(key)?;
        let is_served = wanted.is_served && !wanted.refused.contains(&key.to_string());
        observed.compared = Some(Comparison {
            wanted: status.clone(),
            was_served: is_served,
        });

        let now_s = i64::try_from(Timestamp::now().as_secs()).ok()?;
        let now = jiff::Timestamp::from_second(now_s).ok()?;
        let merged = status.merge(&observed.status, is_served, &now.to_string())?;

        let write = (self.send)(key, &observed.resource_version, merged);
        let key = key.clone();
        self.in_flight
            .insert(key.clone(), observed.resource_version.clone());
        self.writes
            .push(write.map(move |result| (key, result)).boxed());
        Some(())
    }

    fn finish_write(&mut self, key: ObjectKey, result: WriteResult) {
        let written_version = self.in_flight.remove(&key);
        match result {
            Ok(written) => {
                self.failed.remove(&key);
                // Use the response only if the watch has not delivered a newer state meanwhile.
                if let Some(object) = written
                    && let Some(observed) = self.observed.get_mut(&key)
                    && written_version.as_ref() == Some(&observed.resource_version)
                {
                    observed.update(&object);
                }
            }
            Err(reason) => {
                self.reporter
                    .fail(format!("the status of {key} can't be written: {reason}"));
                if self.failed.is_empty() {
                    self.retry_at = Instant::now() + BACKOFF.jittered_delay(0);
                }
                self.failed.insert(key);
            }
        }
    }
}
