//! Keeps the credentials in a forwarded request from clients and mirrors.

use gateway_core::{
    client::upload::RequestBody,
    message::{
        error::ErrorResponse,
        headers,
        secrets::{self, AddedSecrets},
    },
};
use gateway_routes::CompiledRoute;
use http::Request;
use upstream::{compiled::CompiledUpstream, forward::mirror::Copies};

use super::Flow;

impl Flow<'_> {
    /// Returns the secrets that the route and its policies have added to the request.
    pub(super) fn added_secrets<'s>(
        &'s self,
        route: &'s CompiledRoute,
    ) -> impl Iterator<Item = &'s AddedSecrets> {
        route
            .secrets()
            .into_iter()
            .chain([&self.hooks.secrets])
            .filter(|added| !added.is_empty())
    }

    /// Refuses a request whose response could show the secrets of the route or its policies.
    /// Returns `true` if the request has any.
    pub(super) fn protect_secrets(
        &self,
        route: &CompiledRoute,
        request: &Request<RequestBody>,
    ) -> Result<bool, ErrorResponse> {
        let has_secrets = self.added_secrets(route).next().is_some();
        if has_secrets {
            secrets::refuse_trace(request)?;
        }
        Ok(has_secrets)
    }

    /// Sends copies of a request for `upstream` to the route's mirrors. Returns the copies that
    /// must wait for the body.
    ///
    /// A copy has no secrets of the route and its policies, and no headers that `upstream`
    /// replaces.
    pub(super) fn mirror(
        &self,
        route: &CompiledRoute,
        upstream: &CompiledUpstream,
        request: &mut Request<RequestBody>,
    ) -> Option<Box<Copies>> {
        let prepare_copy = |index: usize, copy: &mut Request<RequestBody>| {
            for added in self.added_secrets(route) {
                added.remove_from(copy);
            }
            if let Some(upstream_headers) = &upstream.headers {
                upstream_headers.remove_replaced(copy.headers_mut());
            }
            if let Some(changes) = route.mirror_headers(index) {
                headers::remove_spellings(copy.headers_mut(), changes.removed());
                changes.apply(copy.headers_mut(), |changes, _| self.render(changes, None));
            }
        };
        let client = &self.services.client;
        let mut copies = Copies::prepare(
            client,
            |name| self.compiled.upstream(name),
            route.mirrors(),
            request,
            prepare_copy,
        );
        if let Some(copies) = copies.take_if(|copies| copies.is_ready()) {
            copies.send(client, self.connection);
        }
        copies
    }
}
