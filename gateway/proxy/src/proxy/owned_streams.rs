//! Ends the open streams and tunnels of callers who lose their access.
//!
//! A request is only checked when it arrives, but a WebSocket or a stream of events can stay open
//! for days. So each worker checks the callers of its open streams again after a change of API
//! keys, consumers, revocations, certificates, blocks, or the cluster's keys for tokens and
//! sessions, and when an API key expires. Policies judge the stream's [`FirstRequest`] again.

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
    future::poll_fn,
    pin::Pin,
    rc::{Rc, Weak},
    sync::Arc,
    task::{Context, Poll, Waker},
};

use base::{address_set::AddressSet, clock::Timestamp};
use bytes::Bytes;
use compact_str::CompactString;
use gateway_core::{
    client::client_address::ClientAddress,
    message::body::{BodyError, BodyStream, FramePoll, ResponseBody, SpliceBody},
    support::socket::pipe::Pipe,
    tls::ClientChain,
};
use gateway_routes::CompiledConfig;
use http_body::{Body, SizeHint};
use model::{Consumer, Name};
use policy::{
    caller::{AccessToken, Caller},
    directory::Directory,
};

use super::first_request::FirstRequest;

/// The credentials with which a caller was accepted, so that an open stream can check them again.
#[derive(Debug, Clone)]
pub(super) struct CallerId {
    consumer: Option<Name>,
    pub(super) key: Option<CompactString>,
    pub(super) token: Option<Arc<AccessToken>>,
    /// See [`Caller::found_by`].
    pub(super) found_by: Option<CompactString>,
    /// The groups of the caller. May be empty if it has only those of its consumer.
    pub(super) groups: Vec<Name>,
}

impl From<Caller<'_>> for CallerId {
    fn from(caller: Caller<'_>) -> Self {
        Self {
            consumer: caller.consumer,
            key: caller.key,
            token: caller.token,
            found_by: caller.found_by,
            groups: match caller.groups {
                Cow::Borrowed(_) => Vec::new(),
                Cow::Owned(groups) => groups,
            },
        }
    }
}

impl CallerId {
    /// Returns the caller's consumer, which may have been renamed.
    pub(super) fn consumer<'d>(
        &self,
        directory: &'d dyn Directory,
    ) -> Option<(&'d Name, &'d Consumer)> {
        let name = self.consumer.as_ref()?.as_str();
        directory.consumer(directory.config().owner(name), name)
    }

    /// True if the caller would still be accepted with the same credential.
    fn has_access(&self, directory: &dyn Directory, now: Timestamp) -> bool {
        if self.consumer.is_some() {
            let consumer = self.consumer(directory);
            if consumer.is_none_or(|(_, consumer)| consumer.disabled) {
                return false;
            }
        }
        if let Some(id) = &self.key
            && directory
                .key_named(id)
                .is_none_or(|key| key.is_expired(now))
        {
            return false;
        }

        let Some(token) = &self.token else {
            return true;
        };
        let rotating_key = token.rotating_key.as_deref();
        !directory.is_revoked(token) && rotating_key.is_none_or(|id| directory.has_rotating_key(id))
    }
}

/// The request and the credentials on which an open stream depends.
#[derive(Debug)]
pub(super) struct Owner {
    /// `None` for a background request, and on a TCP route or a route that the gateway adds itself.
    pub(super) request: Option<FirstRequest>,
    /// `None` for a background request.
    pub(super) client: Option<ClientAddress>,
    pub(super) caller: Option<CallerId>,
    /// The client's certificate chain, with mTLS.
    pub(super) chain: Option<Rc<ClientChain>>,
}

impl Owner {
    fn has_access(
        &self,
        compiled: &CompiledConfig,
        trusted_proxies: &AddressSet,
        now: Timestamp,
    ) -> bool {
        if let Some(client) = &self.client
            && compiled.find_block(client, trusted_proxies, now).is_some()
        {
            return false;
        }
        if let Some(caller) = &self.caller
            && !caller.has_access(compiled, now)
        {
            return false;
        }
        self.chain
            .as_ref()
            .is_none_or(|chain| !compiled.certificates.is_revoked(chain))
    }

    /// Returns when the caller's API key expires.
    fn expires_at(&self, compiled: &CompiledConfig) -> Option<Timestamp> {
        let id = self.caller.as_ref()?.key.as_ref()?;
        compiled.key_named(id)?.expires_at()
    }
}

/// The open streams of a worker.
#[derive(Default)]
pub(crate) struct OwnedStreams {
    open: RefCell<Vec<Weak<OwnedStream>>>,
    /// The `CompiledConfig::access_version` at which the streams were last checked.
    checked_version: Cell<u64>,
    /// When the first API key of these streams expires.
    next_expiry: Cell<Option<Timestamp>>,
    /// No block ends the streams of these addresses.
    trusted_proxies: AddressSet,
}

/// An open stream that ends if its caller loses access.
#[derive(Debug)]
pub(crate) struct OwnedStream {
    owner: Owner,
    is_revoked: Cell<bool>,
    /// The task that waits for the stream.
    waker: RefCell<Option<Waker>>,
}

impl OwnedStreams {
    pub(super) fn new(trusted_proxies: AddressSet) -> Self {
        Self {
            trusted_proxies,
            ..Self::default()
        }
    }

    /// Watches a stream until the returned value is dropped. `is_admitted` asks its policies.
    pub(super) fn open(
        &self,
        owner: Owner,
        compiled: &CompiledConfig,
        now: Timestamp,
        is_admitted: impl Fn(&Owner) -> bool,
    ) -> Rc<OwnedStream> {
        // The caller may have lost access before the target responded.
        let is_revoked = Cell::new(!self.check(&owner, compiled, now, is_admitted));
        let stream = Rc::new(OwnedStream {
            owner,
            is_revoked,
            waker: RefCell::default(),
        });

        let mut open = self.open.borrow_mut();
        // Removes closed streams before the list grows.
        if open.len() == open.capacity() {
            open.retain(|stream| stream.strong_count() > 0);
            // A list that stays nearly full would be searched for each new stream.
            let count = open.len();
            open.reserve(count);
        }
        open.push(Rc::downgrade(&stream));
        stream
    }

    /// Ends the streams of callers who have lost their access. `is_admitted` asks their policies.
    pub(super) fn end_revoked(
        &self,
        compiled: &CompiledConfig,
        now: Timestamp,
        is_admitted: impl Fn(&Owner) -> bool,
    ) {
        let has_expired_key = self.next_expiry.get().is_some_and(|expiry| expiry <= now);
        if self.checked_version.get() == compiled.access_version && !has_expired_key {
            return;
        }
        self.checked_version.set(compiled.access_version);
        self.next_expiry.set(None);

        self.open.borrow_mut().retain(|stream| {
            let Some(stream) = stream.upgrade() else {
                return false;
            };
            let has_access = self.check(&stream.owner, compiled, now, &is_admitted);
            if !has_access {
                stream.revoke();
            }
            has_access
        });
    }

    /// True if a stream may stay open. It is then checked again when its API key expires.
    fn check(
        &self,
        owner: &Owner,
        compiled: &CompiledConfig,
        now: Timestamp,
        is_admitted: impl Fn(&Owner) -> bool,
    ) -> bool {
        if !owner.has_access(compiled, &self.trusted_proxies, now) || !is_admitted(owner) {
            return false;
        }
        let expiries = [self.next_expiry.get(), owner.expires_at(compiled)];
        self.next_expiry.set(expiries.into_iter().flatten().min());
        true
    }
}

impl OwnedStream {
    /// True if the caller has lost access.
    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.get()
    }

    /// Records that the caller has lost access, and wakes the task of the stream.
    fn revoke(&self) {
        self.is_revoked.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Ready when the caller has lost access.
    fn poll_revoked(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_revoked.get() {
            return Poll::Ready(());
        }

        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|old| old.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Waits until the caller has lost access.
    pub(super) async fn revoked(&self) {
        poll_fn(|cx| self.poll_revoked(cx)).await;
    }
}

/// Polls a future to completion. Returns `None` if the stream's caller loses access first.
pub(crate) fn unless_revoked<F: Future>(
    stream: Option<Rc<OwnedStream>>,
    mut future: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |cx| match &stream {
        Some(stream) if stream.poll_revoked(cx).is_ready() => Poll::Ready(None),
        _ => future.as_mut().poll(cx).map(Some),
    })
}

/// A response body that fails when its caller loses access.
pub(super) struct OwnedBody {
    pub(super) body: ResponseBody,
    pub(super) stream: Rc<OwnedStream>,
}

impl BodyStream for OwnedBody {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.body)
    }

    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        if self.stream.poll_revoked(cx).is_ready() {
            return Poll::Ready(Some(Err(BodyError::Revoked)));
        }
        self.body.poll_spliced(pipe, cx)
    }
}

impl Body for OwnedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use expression::Value;
    use model::{Config, Kind, Op};
    use serde_json::json;
    use testkit::put;

    use super::*;

    const NOW: Timestamp = Timestamp::from_secs(1_000);

    fn put_key(expires_at_s: u64) -> Op {
        let key = json!({
            "consumer": "acme",
            "digest": "0".repeat(64),
            "hint": "",
            "issued_at_s": 1,
            "expires_at_s": expires_at_s,
        });
        put(Kind::Key, "k", &key)
    }

    fn revoke(subject: &str) -> Op {
        let revocation = json!({
            "issuer": "https://idp",
            "tokens": {"subject": subject},
            "issued_before_s": 1_000,
            "ends_at_s": 2_000,
        });
        put(Kind::Revocation, "v", &revocation)
    }

    fn delete(kind: Kind, name: &str) -> Op {
        let name = Name::new(name).unwrap();
        Op::Delete { kind, name }
    }

    /// Returns a caller with a consumer, an API key and a token.
    fn owner() -> Owner {
        let token = AccessToken {
            rotating_key: Some("r".into()),
            ..AccessToken::new(Value::from_json(r#"{"sub":"ann"}"#).unwrap(), "https://idp")
        };
        let caller = Caller {
            consumer: Name::new("acme").ok(),
            key: Some("k".into()),
            token: Some(Arc::new(token)),
            ..Caller::default()
        };
        Owner {
            request: None,
            client: None,
            caller: Some(caller.into()),
            chain: None,
        }
    }

    #[test]
    fn a_stream_ends_with_each_credential_of_its_caller() {
        let signing_key =
            json!({"policy": "p", "algorithm": "ES256", "value": "00", "used_from_s": 1});
        let config = Config::default().with_ops(&[
            put(Kind::Consumer, "acme", &json!({})),
            put_key(1_001),
            put(Kind::RotatingKey, "r", &signing_key),
        ]);
        let first = CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .unwrap();

        for (op, is_revoked) in [
            (
                put(Kind::Consumer, "other", &json!({"disabled": true})),
                false,
            ),
            (
                put(Kind::Consumer, "acme", &json!({"disabled": true})),
                true,
            ),
            (delete(Kind::Consumer, "acme"), true),
            (put_key(1_000), true),
            (delete(Kind::Key, "k"), true),
            (revoke("bob"), false),
            (revoke("ann"), true),
            (delete(Kind::RotatingKey, "r"), true),
        ] {
            // Enough streams that their list has to grow.
            let streams = OwnedStreams::default();
            let mut open: Vec<_> = (0..5)
                .map(|_| streams.open(owner(), &first, NOW, |_| true))
                .collect();
            streams.end_revoked(&first, NOW, |_| true);
            assert!(open.iter().all(|stream| !stream.is_revoked.get()));

            let next = first
                .install(&config.with_ops(std::slice::from_ref(&op)))
                .unwrap();
            streams.end_revoked(&next, NOW, |_| true);
            // The response to an earlier request can begin after the change.
            open.push(streams.open(owner(), &next, NOW, |_| true));
            for stream in open {
                assert_eq!(stream.is_revoked.get(), is_revoked, "{op:?}");
            }
        }
    }

    #[test]
    fn a_stream_ends_when_its_key_expires_without_any_change() {
        let config =
            Config::default().with_ops(&[put(Kind::Consumer, "acme", &json!({})), put_key(1_002)]);
        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .unwrap();
        let mut owner = owner();
        owner.caller.as_mut().unwrap().token = None;

        let streams = OwnedStreams::default();
        let stream = streams.open(owner, &compiled, NOW, |_| true);
        for (now_s, is_revoked) in [(1_001, false), (1_002, true)] {
            streams.end_revoked(&compiled, Timestamp::from_secs(now_s), |_| true);
            assert_eq!(stream.is_revoked.get(), is_revoked, "{now_s}");
        }
    }

    #[test]
    fn a_caller_with_one_credential_loses_access_with_it() {
        let compiled = CompiledConfig::new(policies_standard::standard());
        let all = owner().caller.unwrap();
        let nobody = CallerId::from(Caller::default());
        assert!(nobody.has_access(&compiled, NOW));

        for caller in [
            CallerId {
                consumer: all.consumer,
                ..nobody.clone()
            },
            CallerId {
                key: all.key,
                ..nobody.clone()
            },
            CallerId {
                token: all.token,
                ..nobody
            },
        ] {
            assert!(!caller.has_access(&compiled, NOW), "{caller:?}");
        }
    }

    #[test]
    fn closed_streams_are_forgotten() {
        let compiled = CompiledConfig::new(policies_standard::standard());
        let streams = OwnedStreams::default();
        for _ in 0..100 {
            streams.open(owner(), &compiled, NOW, |_| true);
        }
        assert!(streams.open.borrow().len() < 10);
    }
}
