//! An ACME HTTP client with a response size limit, which the library's own client lacks.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body::Body;
use http_body_util::Limited;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use instant_acme::{Account, AccountBuilder, BodyWrapper, BytesResponse, Error, HttpClient};
use model::Acme;
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, pem::PemObject};

/// The maximum size of a response, in bytes. An order with 100 hosts has about 40 KiB.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

struct LimitedClient(Client<HttpsConnector<HttpConnector>, BodyWrapper<Bytes>>);

impl HttpClient for LimitedClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let sending = self.0.request(request);
        Box::pin(async move { sending.await.map(limit).map_err(|error| Error::Other(Box::new(error))) })
    }
}

fn limit<B>(response: Response<B>) -> BytesResponse
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    BytesResponse::from(response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX)))
}

/// Returns a client that trusts the server of the authority.
pub(super) fn builder(acme: &Acme) -> anyhow::Result<AccountBuilder> {
    let connector = match &acme.ca {
        None => {
            HttpsConnectorBuilder::new().with_provider_and_platform_verifier(aws_lc_rs::default_provider())?
        }
        Some(pem) => {
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from_pem_slice(pem.as_bytes())?)?;
            let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
            HttpsConnectorBuilder::new().with_tls_config(config)
        }
    };
    let connector = connector.https_only().enable_http1().enable_http2().build();
    let client = Client::builder(TokioExecutor::new()).build(connector);
    Ok(Account::builder_with_http(Box::new(LimitedClient(client))))
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn a_large_response_is_an_error() {
        for (bytes, is_read) in [(RESPONSE_BYTES_MAX, true), (RESPONSE_BYTES_MAX + 1, false)] {
            let mut response = limit(Response::new(Full::new(Bytes::from(vec![b' '; bytes]))));
            assert_eq!(response.body.into_bytes().await.is_ok(), is_read);
        }
    }
}
