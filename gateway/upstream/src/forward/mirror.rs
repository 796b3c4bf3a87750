//! Mirroring: sends copies of requests to other upstreams, and ignores the responses.
//!
//! Each worker has at most 256 copies in flight, and drops further ones.

use std::{rc::Rc, sync::Arc};

use base::random;
use gateway_core::{
    client::{connection::Connection, connection_auth, replay::Replay, upload::RequestBody},
    observe::record::ExchangeRecord,
    support::task,
};
use http::{Request, header};
use http_body::Body;
use model::{
    Name,
    route::{Mirror, RouteTimeout},
};
use panics::Operation;
use smallvec::SmallVec;

use super::{admit, forward};
use crate::{
    attempt::timeouts::Timeouts,
    client::{Client, caller::Caller},
    compiled::CompiledUpstream,
    retry,
};

/// The maximum size of a body that is mirrored, in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;
/// The maximum number of mirrored requests that a worker has in flight.
const IN_FLIGHT_MAX: usize = 256;

/// Counts a mirrored request of this worker until it is dropped.
struct MirrorPermit(Rc<Client>);

impl MirrorPermit {
    fn acquire(client: &Rc<Client>) -> Option<Self> {
        if client.mirrors.get() >= IN_FLIGHT_MAX {
            return None;
        }
        client.mirrors.update(|count| count + 1);
        Some(Self(client.clone()))
    }

    fn client(&self) -> &Rc<Client> {
        &self.0
    }
}

impl Drop for MirrorPermit {
    fn drop(&mut self) {
        self.0.mirrors.update(|count| count - 1);
    }
}

/// The copies of one request.
pub struct Copies {
    requests: SmallVec<MirroredRequest, 1>,
    /// The saved body. `None` if the request has no body.
    body: Option<Rc<Replay>>,
}

/// The copy for one mirror.
struct MirroredRequest {
    upstream: Arc<CompiledUpstream>,
    /// The request without its body.
    request: Box<Request<RequestBody>>,
}

impl Copies {
    /// Decides which of the route's mirrors get a copy, and starts to save the request's body for
    /// them. Returns `None` if there is none. `change` gets each copy with the index of its mirror.
    pub fn prepare<'p>(
        client: &Client,
        find_upstream: impl Fn(&Name) -> Option<&'p Arc<CompiledUpstream>>,
        mirrors: &[Mirror],
        request: &mut Request<RequestBody>,
        change: impl Fn(usize, &mut Request<RequestBody>),
    ) -> Option<Box<Self>> {
        if mirrors.is_empty() {
            return None;
        }
        // An upgrade can't be mirrored. A login (NTLM, Negotiate) belongs to one connection to one
        // target, so it is useless in a copy.
        if request.headers().contains_key(header::UPGRADE)
            || connection_auth::is_sent(request.headers())
        {
            return None;
        }

        let mut requests = SmallVec::<MirroredRequest, 1>::new();
        for (index, mirror) in mirrors.iter().enumerate() {
            if random::below(100) < u64::from(mirror.percent)
                && let Some(upstream) = find_upstream(&mirror.upstream)
            {
                let mut request = retry::without_body(request);
                change(index, &mut request);
                requests.push(MirroredRequest {
                    upstream: upstream.clone(),
                    request,
                });
            }
        }
        if requests.is_empty() {
            return None;
        }

        let body = save_body(client, request.body_mut());
        Some(Box::new(Self { requests, body }))
    }

    /// True if the copies can be sent before the request's body has ended.
    pub fn is_ready(&self) -> bool {
        self.body.is_none()
    }

    /// Sends each copy in the background. Copies whose body is too large or incomplete are only
    /// counted.
    pub fn send(self, client: &Rc<Client>, connection: &Rc<Connection>) {
        let body = self.body.as_ref().map(|body| body.copy());
        for mut copy in self.requests {
            let stats = client.stats(&copy.upstream);
            *copy.request.body_mut() = match &body {
                None => RequestBody::Empty,
                Some(Some(bytes)) => RequestBody::Full(Some(bytes.clone())),
                // The request has a body, but it could not be saved.
                Some(None) => {
                    stats.mirrors_dropped.add(1);
                    continue;
                }
            };
            let Some(permit) = MirrorPermit::acquire(client) else {
                stats.mirrors_dropped.add(1);
                continue;
            };

            stats.mirrors.add(1);
            copy.spawn(permit, connection.clone());
        }
    }
}

impl MirroredRequest {
    /// Sends the copy in a task of its own, and discards the response.
    fn spawn(self, permit: MirrorPermit, connection: Rc<Connection>) {
        let Self { upstream, request } = self;
        task::spawn(Operation::Background, async move {
            let client = permit.client();
            let Ok(_in_flight) = admit(client, &upstream) else {
                return;
            };

            let timeouts = Timeouts::new(&upstream.spec.timeout, &RouteTimeout::default());
            let caller = Caller::gateway(&connection);
            let mut record = ExchangeRecord::default();
            let forwarding = forward(client, &upstream, timeouts, &caller, request, &mut record);
            if let Ok(answer) = Box::pin(forwarding).await {
                answer.discard();
            }
        });
    }
}

/// Starts saving a body while the original request sends it. Returns `None` for an empty body.
fn save_body(client: &Client, body: &mut RequestBody) -> Option<Rc<Replay>> {
    if matches!(body, RequestBody::Empty) {
        return None;
    }

    let original = std::mem::replace(body, RequestBody::Empty);
    // A body that is known to be too large is not saved.
    let is_too_large = original.size_hint().lower() > BODY_BYTES_MAX as u64;
    let bytes_max = if is_too_large { 0 } else { BODY_BYTES_MAX };
    let replay = Replay::new(original, bytes_max, &client.replay_memory);
    if let Some(reader) = replay.clone().restart() {
        *body = reader;
    }
    Some(replay)
}
