//! Requests that policies send to upstreams.

use std::pin::Pin;

use bytes::Bytes;
use gateway_core::{client::upload::RequestBody, message::reason::Reason};
use http::Request;
use model::Name;
use policy::outbound::{Outbound, Outcome};
use upstream::forward::Duplex;

use super::services::Services;

impl Outbound for Services {
    fn send(
        &self,
        upstream: &Name,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Outcome>>> {
        let request = request.map(|bytes| {
            if bytes.is_empty() {
                RequestBody::Empty
            } else {
                RequestBody::Full(Some(bytes))
            }
        });
        self.send_own_request(upstream, request)
    }

    fn send_duplex(
        &self,
        upstream: &Name,
        mut request: Request<RequestBody>,
    ) -> Pin<Box<dyn Future<Output = Outcome>>> {
        request.extensions_mut().insert(Duplex);
        self.send_own_request(upstream, request)
    }
}

impl Services {
    fn send_own_request(
        &self,
        upstream: &Name,
        request: Request<RequestBody>,
    ) -> Pin<Box<dyn Future<Output = Outcome>>> {
        let services = self.this.upgrade();
        let upstream = upstream.clone();
        Box::pin(async move {
            let services = services.ok_or(Reason::NoTarget)?;
            let compiled = services
                .compiled_config()
                .upstream(&upstream)
                .cloned()
                .ok_or(Reason::NoTarget)?;
            let compiled = if compiled.is_resolving {
                services.wait_until_resolved(compiled).await
            } else {
                compiled
            };
            services
                .client
                .send(&compiled, request)
                .await
                .map_err(|error| error.reason)
        })
    }
}
