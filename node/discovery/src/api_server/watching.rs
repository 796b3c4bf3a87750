//! Lists and watches the objects of one kind.
//!
//! After any error, the watch begins again with a new list. The watcher of `kube` would skip an
//! event that it can't read, and the state would stay wrong.

use std::{error::Error, time::Duration};

use base::backoff::Backoff;
use futures::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use kube::{
    Api,
    api::{ApiResource, DynamicObject, GroupVersionKind},
    runtime::watcher,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::connection::{CHART_ADVICE, WATCH_TIMEOUT_S};

const BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(200),
    max: Duration::from_secs(5),
};
/// The backoff begins again after a watch that has worked for this long.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// How often a kind without a CRD is tried again.
const MISSING_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of objects in a list.
const OBJECTS_MAX: usize = 500_000;
const UNREADABLE: &str = "the response is not that of a Kubernetes API server";

/// The objects of one kind.
#[derive(Debug, Clone)]
pub(crate) struct Collection {
    /// Empty for the core group.
    pub group: &'static str,
    pub version: &'static str,
    /// A version with the same fields, which is watched if the server lacks `version`.
    pub older_version: Option<&'static str>,
    pub kind: &'static str,
    pub plural: &'static str,
    /// `None` for all namespaces, and for a kind without namespaces.
    pub namespace: Option<String>,
    pub field_selector: Option<&'static str>,
    /// True if the collection counts as empty while its CRD is not installed.
    pub is_optional: bool,
}

impl Collection {
    fn resource(&self, version: &str) -> ApiResource {
        let kind = GroupVersionKind::gvk(self.group, version, self.kind);
        ApiResource::from_gvk_with_plural(&kind, self.plural)
    }

    fn api(&self, client: kube::Client, version: &str) -> Api<DynamicObject> {
        match &self.namespace {
            Some(namespace) => Api::namespaced_with(client, namespace, &self.resource(version)),
            None => Api::all_with(client, &self.resource(version)),
        }
    }
}

/// A change of a collection. Objects have `apiVersion` and `kind`, but no `managedFields`.
#[derive(Debug, PartialEq)]
pub(crate) enum Event {
    /// A complete list. It replaces the state, and ends a failure.
    Listed(Vec<Value>),
    Put(Value),
    Deleted(Value),
    /// The state may be out of date until the next `Listed`.
    Failed(String),
}

/// Follows a collection, with backoff and time limits. The stream never ends.
pub(crate) fn watch(
    client: kube::Client,
    collection: Collection,
) -> impl Stream<Item = Event> + Send {
    let api = collection.api(client.clone(), collection.version);
    let field_selector = collection.field_selector.map(str::to_owned);
    let settings = watcher::Config {
        field_selector,
        timeout: Some(WATCH_TIMEOUT_S),
        ..watcher::Config::default()
    };
    let watch = Watch {
        events: watcher::watcher(api.clone(), settings.clone()).boxed(),
        api,
        settings,
        older_api: collection
            .older_version
            .map(|version| collection.api(client, version)),
        uses_older_api: false,
        resource: collection.resource(collection.version),
        is_optional: collection.is_optional,
        listed_at: None,
        retry: 0,
    };
    let events = stream::unfold(watch, |mut watch| async move {
        Some((watch.next_event().await, watch))
    });
    events.boxed()
}

/// A watcher of `kube`, and the state that is needed to restart it.
struct Watch {
    api: Api<DynamicObject>,
    older_api: Option<Api<DynamicObject>>,
    /// True if `events` come from `older_api`. Each restart tries `api` first.
    uses_older_api: bool,
    settings: watcher::Config,
    resource: ApiResource,
    is_optional: bool,
    events: BoxStream<'static, watcher::Result<watcher::Event<DynamicObject>>>,
    /// When the current watcher completed its list.
    listed_at: Option<Instant>,
    /// The number of the next retry, which sets its backoff.
    retry: u32,
}

impl Watch {
    async fn next_event(&mut self) -> Event {
        let mut list = Vec::new();
        loop {
            let Some(event) = self.events.next().await else {
                return self.fail("the watch has ended");
            };
            match event {
                Ok(watcher::Event::Init) => list.clear(),
                // Consumers skip objects without a name, so a list of those would look empty.
                Ok(watcher::Event::InitApply(object) | watcher::Event::Apply(object))
                    if object.metadata.name.as_deref().is_none_or(str::is_empty) =>
                {
                    return self.fail(UNREADABLE);
                }
                Ok(watcher::Event::InitApply(_)) if list.len() == OBJECTS_MAX => {
                    return self.fail(&format!(
                        "there are more than {OBJECTS_MAX} objects; set `namespaces`"
                    ));
                }
                Ok(watcher::Event::InitApply(object)) => list.push(self.convert(object)),
                Ok(watcher::Event::InitDone) => {
                    self.listed_at = Some(Instant::now());
                    return Event::Listed(list);
                }
                Ok(watcher::Event::Apply(object)) => return Event::Put(self.convert(object)),
                Ok(watcher::Event::Delete(object)) => return Event::Deleted(self.convert(object)),
                // The server has compacted its history. That is routine, unless it happens each
                // time.
                Err(watcher::Error::WatchError(status))
                    if status.code == http::StatusCode::GONE.as_u16() && self.is_stable() =>
                {
                    self.restart(Duration::ZERO);
                }
                Err(error) if self.is_optional && is_missing_kind(&error) => {
                    if !self.uses_older_api
                        && let Some(api) = &self.older_api
                    {
                        self.events = watcher::watcher(api.clone(), self.settings.clone()).boxed();
                        self.uses_older_api = true;
                        continue;
                    }
                    self.restart(MISSING_INTERVAL);
                    return Event::Listed(Vec::new());
                }
                Err(error) => return self.fail(&describe(&error)),
            }
        }
    }

    fn is_stable(&self) -> bool {
        self.listed_at
            .is_some_and(|listed_at| listed_at.elapsed() >= STABLE_AFTER)
    }

    /// Restarts the watcher after a backoff, and returns the event that reports the failure.
    fn fail(&mut self, reason: &str) -> Event {
        self.retry = if self.is_stable() {
            0
        } else {
            self.retry.saturating_add(1)
        };
        self.restart(BACKOFF.jittered_delay(self.retry));
        Event::Failed(reason.to_owned())
    }

    fn restart(&mut self, delay: Duration) {
        self.uses_older_api = false;
        let events = watcher::watcher(self.api.clone(), self.settings.clone()).boxed();
        let delayed = async move {
            sleep(delay).await;
            events
        };
        self.events = stream::once(delayed).flatten().boxed();
        self.listed_at = None;
    }

    /// Converts an object to JSON, in the form that [`Event`] describes.
    fn convert(&self, object: DynamicObject) -> Value {
        let DynamicObject {
            mut metadata, data, ..
        } = object;
        metadata.managed_fields = None;
        let mut fields = if let Value::Object(fields) = data {
            fields
        } else {
            serde_json::Map::new()
        };

        // The items of a list of a built-in kind lack these two fields.
        fields.insert("apiVersion".to_owned(), json!(self.resource.api_version));
        fields.insert("kind".to_owned(), json!(self.resource.kind));
        fields.insert("metadata".to_owned(), json!(metadata));
        Value::Object(fields)
    }
}

/// True for the two responses of an API server to an unknown resource and an unknown group. The 404
/// page of a proxy is a failure.
fn is_missing_kind(error: &watcher::Error) -> bool {
    let watcher::Error::InitialListFailed(kube::Error::Api(status)) = error else {
        return false;
    };
    status.code == 404 && (status.reason == "NotFound" || status.message == "404 page not found")
}

fn describe(error: &watcher::Error) -> String {
    use watcher::Error::{
        InitialListFailed, NoResourceVersion, WatchError, WatchFailed, WatchStartFailed,
    };
    let cause = match error {
        InitialListFailed(cause) | WatchStartFailed(cause) | WatchFailed(cause) => cause,
        WatchError(status) => {
            return format!("the watch ends with {}: {}", status.code, status.message);
        }
        NoResourceVersion => return UNREADABLE.to_owned(),
    };

    match cause {
        // The advice comes first, because a long reason is cut off.
        kube::Error::Api(status) if status.code == 403 => {
            format!(
                "the API server answers 403 (add RBAC rules: {CHART_ADVICE}): {}",
                status.message
            )
        }
        kube::Error::Api(status) => {
            format!("the API server answers {}: {}", status.code, status.message)
        }
        // The parser's error could quote a Secret.
        kube::Error::SerdeError(_) | kube::Error::FromUtf8(_) => UNREADABLE.to_owned(),
        other => {
            let mut innermost: &dyn Error = other;
            while let Some(source) = innermost.source() {
                innermost = source;
            }
            innermost.to_string()
        }
    }
}
