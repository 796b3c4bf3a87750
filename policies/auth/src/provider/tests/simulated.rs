//! An identity provider for tests. It replaces the fetcher thread, so it needs no sockets.

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::Response;
use model::Revocation;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::{
    provider::{
        Endpoints, KeySource, Provider, ProviderFailure, ProviderRequest, ProviderResponse,
        ProviderTasks, Providers, logouts::Logout,
    },
    token::key_set::KeySet,
};

pub(crate) const ISSUER: &str = "https://idp";
pub(crate) const TOKEN_URL: &str = "https://idp/token";
pub(crate) const USERINFO_URL: &str = "https://idp/userinfo";

/// A provider whose keys and endpoints are already known. It also stores logouts, as the cluster
/// does.
pub(crate) struct SimulatedProvider {
    pub(crate) providers: Arc<Providers>,
    pub(crate) provider: Arc<Provider>,
    /// The requests that the provider has received.
    pub(crate) requests: Vec<ProviderRequest>,
    /// The revocations of the stored logouts.
    pub(crate) revocations: Vec<Revocation>,
    /// False if fetches of the keys fail.
    pub(crate) publishes_keys: bool,
    /// False if logouts are lost.
    pub(crate) stores_logouts: bool,
    key: Ed25519KeyPair,
    /// The status and the body for each URL. Other URLs are unreachable.
    responses: BTreeMap<&'static str, (u16, String)>,
    tasks: ProviderTasks,
    logouts: mpsc::Receiver<Logout>,
}

/// Returns a JSON object with these changes. Null removes a member.
pub(crate) fn changed(mut object: Value, changes: &Value) -> Value {
    let members = object.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

/// Returns a token whose signature is from a key that no provider has.
pub(crate) fn forge(claims: &Value) -> String {
    sign(&Ed25519KeyPair::generate().unwrap(), &json!({}), claims)
}

fn sign(key: &Ed25519KeyPair, header_changes: &Value, claims: &Value) -> String {
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let header = changed(json!({"alg": "EdDSA", "kid": "k"}), header_changes);
    let message = format!("{}.{}", encode(&header), encode(claims));
    let signature = URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes()).as_ref());
    format!("{message}.{signature}")
}

impl SimulatedProvider {
    pub(crate) fn new() -> Self {
        let (providers, tasks) = Providers::new();
        let provider = providers.watch(KeySource::new(ISSUER));
        provider.store_endpoints(Some(Endpoints {
            authorization: Some("https://idp/authorize".into()),
            token: Some(TOKEN_URL.into()),
            userinfo: Some(USERINFO_URL.into()),
            ..Endpoints::default()
        }));

        let simulated = Self {
            logouts: providers.receive_logouts(),
            providers,
            provider,
            requests: Vec::new(),
            revocations: Vec::new(),
            publishes_keys: true,
            stores_logouts: true,
            key: Ed25519KeyPair::generate().unwrap(),
            responses: BTreeMap::new(),
            tasks,
        };
        simulated.fetch_keys();
        simulated
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        self.sign_with(&json!({}), claims)
    }

    pub(crate) fn sign_with(&self, header_changes: &Value, claims: &Value) -> String {
        sign(&self.key, header_changes, claims)
    }

    /// Replaces the signing key. The gateway learns of it with its next fetch.
    pub(crate) fn rotate_key(&mut self) {
        self.key = Ed25519KeyPair::generate().unwrap();
    }

    /// Sets the response to all later requests for this URL.
    pub(crate) fn set_response(&mut self, url: &'static str, status: u16, body: &Value) {
        self.responses.insert(url, (status, body.to_string()));
    }

    /// Answers the requests of the gateway until the future is ready.
    pub(crate) async fn serve<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let wake = self.provider.wake.clone();
        loop {
            tokio::select! {
                biased;
                output = &mut future => return output,
                Some((request, sender)) = self.tasks.requests.recv() => {
                    let _ = sender.send(self.respond(&request.url));
                    self.requests.push(request);
                }
                Some(logout) = self.logouts.recv() => self.store_logout(logout),
                () = wake.notified() => self.fetch_keys(),
            }
        }
    }

    fn respond(&self, url: &str) -> ProviderResponse {
        let (status, body) = self
            .responses
            .get(url)
            .ok_or(ProviderFailure::Unreachable)?;
        let response = Response::builder().status(*status);
        Ok(response.body(Bytes::from(body.clone())).unwrap())
    }

    fn store_logout(&mut self, logout: Logout) {
        if self.stores_logouts {
            self.revocations.push(logout.revocation);
            logout.stored.send(()).unwrap();
        }
    }

    fn fetch_keys(&self) {
        if !self.publishes_keys {
            self.provider.end_fetch(None);
            return;
        }
        let x = URL_SAFE_NO_PAD.encode(self.key.public_key().as_ref());
        let document = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": x}]});
        let (keys, _) = KeySet::read(document.to_string().as_bytes()).unwrap();
        self.provider.store(keys);
        self.provider.end_fetch(Some(1));
    }
}
