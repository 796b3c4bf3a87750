//! Changes TXT records through a webhook, in the format of lego's provider `httpreq`.

use anyhow::{Context, ensure};
use bytes::Bytes;
use gateway_proxy::outside::{HttpClient, RequestOptions};
use http::{HeaderValue, Request, header};
use serde_json::json;

use super::{Action, TxtRecord};
use crate::acme::relay::REQUEST_TIMEOUT;

const OPTIONS: RequestOptions<'static> = RequestOptions {
    ca: None,
    timeout: REQUEST_TIMEOUT,
    bytes_max: 1 << 20,
    is_repeatable: false,
};

/// A client for a webhook.
pub(super) struct Webhook {
    /// The URL, without a slash at the end.
    url: String,
    authorization: Option<HeaderValue>,
    client: HttpClient,
}

impl Webhook {
    /// # Errors
    /// If the secret is no header value.
    pub(super) fn new(url: &str, secret: Option<&str>, client: HttpClient) -> anyhow::Result<Self> {
        let authorization = secret
            .map(base::header_value::from_text)
            .transpose()
            .context("acme.dns.secret is not a valid value for Authorization")?;
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            authorization,
            client,
        })
    }

    /// Errors have only the host and the status. The rest of the URL may contain a token, and the
    /// body of the response might repeat the secret.
    pub(super) async fn send(&self, action: Action, txt: &TxtRecord) -> anyhow::Result<()> {
        let url = match action {
            Action::Add => format!("{}/present", self.url),
            Action::Delete => format!("{}/cleanup", self.url),
        };
        let mut request = Request::post(url).header(header::CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization.clone());
        }

        let body = json!({"fqdn": txt.name.to_ascii(), "value": txt.value}).to_string();
        let request = request.body(Bytes::from(body))?;
        let host = request.uri().host().unwrap_or_default().to_owned();
        let status = self
            .client
            .send(request, OPTIONS)
            .await
            .context("reach the webhook")?
            .status();
        ensure!(
            status.is_success(),
            "the webhook at {host} answers {status}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gateway_proxy::outside::{Connector, HttpProxy};
    use resolver::proto::rr::Name;
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn https_takes_the_proxy_and_errors_have_no_path() {
        // This server is both the proxy and the plain webhook. It refuses everything.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxy = HttpProxy::parse(&format!("http://{address}"));
        let client = HttpClient::new(Connector {
            proxy,
            ..Connector::default()
        });
        let txt = TxtRecord {
            name: Name::root(),
            value: String::new(),
        };
        for (origin, start, reason) in [
            (
                "https://dns.invalid".to_owned(),
                "CONNECT dns.invalid:443 ",
                "answers CONNECT with 403",
            ),
            (
                format!("http://{address}"),
                "POST /hush/present ",
                "at 127.0.0.1 answers 403",
            ),
        ] {
            let webhook = Webhook::new(&format!("{origin}/hush"), None, client.clone()).unwrap();
            let refuse = async {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut line = String::new();
                stream.read_line(&mut line).await.unwrap();
                stream
                    .write_all(b"HTTP/1.1 403 X\r\nContent-Length: 0\r\n\r\n")
                    .await
                    .unwrap();
                (line, stream)
            };
            let (sent, (line, _stream)) = tokio::join!(webhook.send(Action::Add, &txt), refuse);
            let error = format!("{:#}", sent.unwrap_err());
            assert!(line.starts_with(start), "{line}");
            assert!(error.contains(reason) && !error.contains("hush"), "{error}");
        }
    }
}
