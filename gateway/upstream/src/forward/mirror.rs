//! Mirroring: sends copies of requests to other upstreams, and ignores the responses.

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
        (client.mirrors.get() < IN_FLIGHT_MAX).then(|| {
            client.mirrors.update(|count| count + 1);
            Self(client.clone())
        })
    }
}

impl Drop for MirrorPermit {
    fn drop(&mut self) {
        self.0.mirrors.update(|count| count - 1);
    }
}

/// The copies of one request.
pub struct Copies {
    to: SmallVec<[MirroredRequest; 1]>,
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
        upstream: impl Fn(&Name) -> Option<&'p Arc<CompiledUpstream>>,
        mirrors: &[Mirror],
        request: &mut Request<RequestBody>,
        change: impl Fn(usize, &mut Request<RequestBody>),
    ) -> Option<Box<Self>> {
        if mirrors.is_empty() {
            return None;
        }
        // A login belongs to one connection to one target, so it is useless in a copy.
        if request.headers().contains_key(header::UPGRADE)
            || connection_auth::is_sent(request.headers())
        {
            return None;
        }

        let mut to = SmallVec::<[MirroredRequest; 1]>::new();
        for (at, mirror) in mirrors.iter().enumerate() {
            if random::below(100) < u64::from(mirror.percent)
                && let Some(upstream) = upstream(&mirror.upstream)
            {
                let mut request = retry::without_body(request);
                change(at, &mut request);
                to.push(MirroredRequest {
                    upstream: upstream.clone(),
                    request,
                });
            }
        }

        if to.is_empty() {
            return None;
        }
        let has_body = !matches!(request.body(), RequestBody::Empty);
        let body = has_body.then(|| {
            let body = std::mem::replace(request.body_mut(), RequestBody::Empty);
            // A body that is known to be too large is not saved.
            let too_large = body.size_hint().lower() > BODY_BYTES_MAX as u64;
            Replay::new(
                body,
                if too_large { 0 } else { BODY_BYTES_MAX },
                &client.replay_memory,
            )
        });
        if let Some(body) = body.clone().and_then(Replay::restart) {
            *request.body_mut() = body;
        }
        Some(Box::new(Self { to, body }))
    }

    /// True if the copies can be sent before the request's body has ended.
    pub fn is_ready(&self) -> bool {
        self.body.is_none()
    }

    /// Sends each copy in the background. Copies whose body is too large or incomplete are only
    /// counted.
    pub fn send(self, client: &Rc<Client>, connection: &Rc<Connection>) {
        let body = self.body.as_ref().map(|body| body.copy());
        for MirroredRequest {
            upstream,
            mut request,
        } in self.to
        {
            let body = match &body {
                None => Some(RequestBody::Empty),
                Some(Some(bytes)) => Some(RequestBody::Full(Some(bytes.clone()))),
                Some(None) => None,
            };
            let Some((body, permit)) = body.zip(MirrorPermit::acquire(client)) else {
                client.stats(&upstream).mirrors_dropped.add(1);
                continue;
            };
            *request.body_mut() = body;
            client.stats(&upstream).mirrors.add(1);

            let client = client.clone();
            let connection = connection.clone();
            task::spawn(Operation::Background, async move {
                let _counted = permit;
                let Ok(_in_flight) = admit(&client, &upstream) else {
                    return;
                };

                let times = Timeouts::new(&upstream.spec.timeout, &RouteTimeout::default());
                let caller = Caller::gateway(&connection);
                let mut record = ExchangeRecord::default();
                let forwarding = Box::pin(forward(
                    &client,
                    &upstream,
                    times,
                    &caller,
                    request,
                    &mut record,
                ));
                if let Ok(answer) = forwarding.await {
                    answer.discard();
                }
            });
        }
    }
}
