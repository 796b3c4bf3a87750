//! Changes TXT records through a webhook, in the format of lego's provider `httpreq`.

use std::{
    io,
    net::SocketAddr,
    task::{self, Poll},
    vec,
};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use hickory_resolver::proto::rr::Name;
use http::{HeaderValue, Request, header};
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{HttpConnector, dns},
    },
    rt::TokioExecutor,
};
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs};
use serde_json::json;

use super::{
    Action,
    lookup::{Resolver, Txt},
};
use crate::tasks::acme::relay::REQUEST_TIMEOUT;

/// Resolves the host of a webhook with `dns_servers`. The system resolves names that these servers
/// don't know, such as those in `/etc/hosts`, and all names without that setting.
#[derive(Clone)]
struct HostResolver(Option<Resolver>);

impl HostResolver {
    async fn lookup(self, host: String) -> io::Result<vec::IntoIter<SocketAddr>> {
        // The connector replaces the port 0.
        if let Some(resolver) = &self.0
            && let Ok(name) = Name::from_ascii(format!("{}.", host.trim_end_matches('.')))
            && let Ok(addresses) = resolver.addresses(&name, 0).await
        {
            return Ok(addresses.into_iter());
        }
        let addresses: Vec<SocketAddr> = tokio::net::lookup_host((host, 0_u16)).await?.collect();
        Ok(addresses.into_iter())
    }
}

impl tower::Service<dns::Name> for HostResolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, host: dns::Name) -> Self::Future {
        Box::pin(self.clone().lookup(host.as_str().to_owned()))
    }
}

/// A client for a webhook.
pub(super) struct Webhook {
    /// The URL, without a slash at the end.
    url: String,
    authorization: Option<HeaderValue>,
    client: Client<HttpsConnector<HttpConnector<HostResolver>>, Full<Bytes>>,
}

impl Webhook {
    /// # Errors
    /// If the secret is no header value, or HTTPS is needed and the system has no CAs.
    pub(super) fn new(url: &str, secret: Option<&str>, dns_servers: &[SocketAddr]) -> anyhow::Result<Self> {
        let authorization = secret.map(HeaderValue::from_str).transpose();
        let authorization =
            authorization.context("acme.dns.secret is not a valid value for Authorization")?;
        let tls = if url.starts_with("https://") {
            HttpsConnectorBuilder::new().with_provider_and_platform_verifier(aws_lc_rs::default_provider())?
        } else {
            let config = ClientConfig::builder().with_root_certificates(RootCertStore::empty());
            HttpsConnectorBuilder::new().with_tls_config(config.with_no_client_auth())
        };
        let resolver = (!dns_servers.is_empty()).then(|| Resolver::new(dns_servers));
        let mut tcp = HttpConnector::new_with_resolver(HostResolver(resolver));
        tcp.enforce_http(false);
        let connector = tls.https_or_http().enable_http1().wrap_connector(tcp);
        // The server might close an idle connection just when the cleanup uses it.
        let client = Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        Ok(Self { url: url.trim_end_matches('/').to_owned(), authorization, client })
    }

    /// Errors have only the status of a response, because its body might repeat the secret.
    pub(super) async fn send(&self, action: Action, txt: &Txt) -> anyhow::Result<()> {
        let url = match action {
            Action::Add => format!("{}/present", self.url),
            Action::Delete => format!("{}/cleanup", self.url),
        };
        let mut request = Request::post(url.as_str()).header(header::CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization.clone());
        }
        let body = json!({"fqdn": txt.name.to_ascii(), "value": txt.value}).to_string();
        let request = request.body(Full::new(Bytes::from(body)))?;
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.client.request(request)).await;
        let response =
            response.map_err(|_| anyhow!("the webhook {url} gives no answer within {REQUEST_TIMEOUT:?}"))?;
        let status = response.with_context(|| format!("reach the webhook {url}"))?.status();
        ensure!(status.is_success(), "the webhook {url} answers {status}");
        Ok(())
    }
}
