//! The admin API of a node that serves its last config because its disk accepts no writes.

use base::hex;
use std::{future::ready, sync::Arc};

use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use model::{
    Revision,
    api::{CheckLiveness, Operation, ProbeResult},
};

use super::{
    Origin,
    listen::Api,
    reply::{self, ApiError, Body},
};
use crate::{os::descriptors::Descriptors, tokens};

/// Passes the health checks of load balancers, and refuses all other requests.
#[derive(Clone)]
pub(crate) struct Outage {
    pub(crate) descriptors: Descriptors,
    /// The revision of the config that the node serves.
    pub(crate) revision: Revision,
}

impl Api for Outage {
    fn descriptors(&self) -> &Descriptors {
        &self.descriptors
    }

    fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        _: &Origin,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(ready(self.respond(&request)))
    }
}

impl Outage {
    fn respond(&self, request: &Request<Incoming>) -> Response<Body> {
        let status = match request.uri().path() {
            "/healthz" => "ok",
            // A new node has no config that it could serve.
            "/readyz" if self.revision > Revision::default() => "ready",
            _ => {
                let detail = format!(
                    "the disk of this node accepts no writes. Until it has space again, the node \
                     only serves clients, from revision {}. Use another node, and free some space",
                    self.revision
                );
                let error = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "disk", detail);
                let request_id = hex::encode(&tokens::random::<8>());
                return error.response(&request_id);
            }
        };
        let reply = reply::json(&ProbeResult {
            status: status.to_owned(),
        });
        reply
            .map(|reply| reply.into_response(&CheckLiveness::declaration()))
            .unwrap_or_default()
    }
}
