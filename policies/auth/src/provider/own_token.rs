//! Access tokens of the gateway itself, for requests to targets (RFC 6749, section 4.4).
//!
//! A 401 of a target starts a renewal, with a backoff of up to 10 minutes.

use std::sync::Arc;

use http::HeaderValue;
use policy::message::oauth::{TokenRequest, TokenSource};
use tokio::sync::{Notify, watch};

use super::{KeySource, Provider, ProviderRequest, Providers, client::Credentials};

/// An access token that the fetcher thread renews for as long as an upstream uses it.
#[derive(Debug)]
pub(super) struct OwnToken {
    pub(super) provider: Arc<Provider>,
    client: Credentials,
    form: String,
    /// The `Authorization` header for targets. `None` while there is no valid token.
    pub(super) header: watch::Sender<Option<HeaderValue>>,
    /// Notified when a target rejects the token.
    pub(super) rejected: Arc<Notify>,
    /// Why renewals fail.
    pub(super) error: watch::Sender<Option<String>>,
}

impl OwnToken {
    /// Returns the request for a new token, or `None` if the token endpoint is not known yet.
    pub(super) fn request(&self) -> Option<ProviderRequest> {
        let url = self.provider.endpoints()?.token.clone()?;
        Some(self.provider.request(url, &self.client, self.form.clone()))
    }
}

impl TokenSource for Providers {
    fn supply(
        &self,
        request: &TokenRequest,
        header: watch::Sender<Option<HeaderValue>>,
        rejected: Arc<Notify>,
    ) -> watch::Receiver<Option<String>> {
        let TokenRequest {
            issuer,
            internal_url,
            ca,
            client_id,
            client_secret,
            method,
            form,
        } = request;
        let source = KeySource {
            ca: ca.as_deref().map(Box::from),
            internal_url: internal_url.as_deref().map(Box::from),
            ..KeySource::new(issuer)
        };
        let client = Credentials::new(client_id, &client_secret.0, *method);
        let (error, errors) = watch::channel(None);
        let token = OwnToken {
            provider: self.watch(source),
            client,
            form: form.clone(),
            header,
            rejected,
            error,
        };

        // Fails only if the thread has ended. There are no tokens then.
        let _ = self.own_tokens.send(Arc::new(token));
        errors
    }
}
