//! Requests that policies send to upstreams.

use std::{pin::Pin, rc::Rc};

use bytes::Bytes;
use http::Request;
use model::Name;

use super::services::Services;
use crate::{
    client::upload::RequestBody,
    message::reason::Reason,
    policy::{
        directory::Directory,
        outbound::{Outbound, Outcome},
    },
};

impl Outbound for Rc<Services> {
    fn send(&self, upstream: &Name, mut request: Request<Bytes>) -> Pin<Box<dyn Future<Output = Outcome>>> {
        // Policies can send the headers of a client.
        self.plan().remove_private_cookies(request.headers_mut());
        let (services, upstream) = (self.clone(), upstream.clone());
        Box::pin(async move {
            let found = services.plan().upstream(&upstream).cloned().ok_or(Reason::NoTarget)?;
            let found = if found.is_resolving { services.resolved(found).await } else { found };
            let request = request.map(|bytes| match bytes.is_empty() {
                true => RequestBody::Empty,
                false => RequestBody::Full(Some(bytes)),
            });
            services.client.send(&found, request).await.map_err(|error| error.reason)
        })
    }
}
