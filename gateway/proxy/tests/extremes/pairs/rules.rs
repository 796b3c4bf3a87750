//! The usual shapes of requests, and the rules that hold for all routes.

use std::{io::Read, net::SocketAddr};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::rig;

/// Sends requests to one route, and collects the rules that its responses break.
pub(super) struct Visitor<'v> {
    pub(super) address: SocketAddr,
    pub(super) host: String,
    pub(super) key: &'v str,
    /// The `Authorization` headers of Alice and Bob. Both use the same API key.
    pub(super) people: &'v [String; 2],
    pub(super) broken: Vec<String>,
}

#[derive(Debug)]
struct Received {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
    trailers: HeaderMap,
}

impl Received {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Returns the body without its compression.
    fn content(&self) -> Option<Vec<u8>> {
        if self.header("content-encoding").is_none() {
            return Some(self.body.clone());
        }
        let mut content = Vec::new();
        flate2::read::GzDecoder::new(&self.body[..])
            .read_to_end(&mut content)
            .ok()
            .map(|_| content)
    }

    /// Returns a header that does not describe the body.
    fn wrong_header(&self) -> Option<&'static str> {
        let Some(content) = self.content() else {
            return Some("content-encoding");
        };
        let is_whole = self.status != StatusCode::PARTIAL_CONTENT && !content.is_empty();
        let sum = format!("sha-256=:{}:", STANDARD.encode(digest(&SHA256, &self.body)));
        let is_right = |name: &str, value: &str| match name {
            "content-length" => value == self.body.len().to_string(),
            "content-type" if is_whole && value.contains("json") => {
                serde_json::from_slice::<serde_json::Value>(&content).is_ok()
            }
            "content-digest" => value == sum,
            "content-range" if value.starts_with("items") => true,
            "content-range" => {
                !is_whole && value.starts_with(&format!("bytes 0-{}/", self.body.len() - 1))
            }
            "trailer" => self.trailers.contains_key(value),
            _ => true,
        };
        let names = [
            "content-length",
            "content-type",
            "content-digest",
            "content-range",
            "trailer",
        ];
        names.into_iter().find(|name| {
            self.header(name)
                .is_some_and(|value| !is_right(name, value))
        })
    }
}

impl Visitor<'_> {
    /// Sends all shapes of requests. Returns `true` if a plain GET succeeds.
    pub(super) async fn visit(&mut self) -> bool {
        let gzip = ("accept-encoding", "gzip");
        let head = self.send(0, "HEAD /a", &[gzip], "").await;
        let get = self.send(0, "GET /a", &[gzip], "").await;
        let stored_head = self.send(0, "HEAD /a", &[gzip], "").await;
        for head in [head, stored_head] {
            let differs = |name: &&str| head.header(name) != get.header(name);
            let other = ["content-type", "content-encoding", "etag", "vary"]
                .into_iter()
                .find(differs);
            let length = head
                .header("content-length")
                .filter(|length| *length != get.body.len().to_string());
            if head.status != get.status || other.is_some() || length.is_some() {
                self.broken.push(format!(
                    "HEAD differs from GET: {head:?}, and {:?}",
                    get.headers
                ));
            }
        }

        let other = self.send(1, "GET /a", &[], "").await;
        if format!(
            "{:?} {}",
            other.headers,
            String::from_utf8_lossy(&other.body)
        )
        .contains("alice")
        {
            self.broken
                .push(format!("Bob gets a response for Alice: {other:?}"));
        }

        let has = |name: &str, word: &str| {
            get.headers
                .get_all(name)
                .iter()
                .any(|line| line.to_str().unwrap().contains(word))
        };
        let is_personal = get.headers.contains_key("x-for-user");
        if is_personal && !has("cache-control", "private") && !has("vary", "authorization") {
            self.broken.push(format!(
                "a cache in front may give Alice's page to Bob: {get:?}"
            ));
        }

        let tag = get.header("etag").unwrap_or("*");
        self.send(0, "GET /a", &[gzip, ("if-none-match", tag)], "")
            .await;
        self.send(0, "GET /a", &[("range", "bytes=0-4")], "").await;

        let put = self
            .send(
                0,
                "PUT /a",
                &[("content-type", "application/json"), ("if-match", tag)],
                "{}",
            )
            .await;
        if get.status.is_success() && !put.status.is_success() {
            self.broken
                .push(format!("a PUT with the ETag of the GET fails: {put:?}"));
        }
        self.visit_pages().await;

        // The PUT has invalidated the stored response.
        self.send(0, "GET /a", &[("range", "bytes=0-4")], "").await;
        for shape in ["trailers", "stream", "empty"] {
            // A cache forwards requests with a precondition.
            self.send(
                0,
                "GET /a",
                &[gzip, ("x-shape", shape), ("if-match", "\"1\"")],
                "",
            )
            .await;
        }

        let call = self
            .send(
                0,
                "POST /A/Get",
                &[("content-type", "application/grpc")],
                "\0\0\0\0\0",
            )
            .await;
        let has_status =
            call.headers.contains_key("grpc-status") || call.trailers.contains_key("grpc-status");
        if call.header("content-type") != Some("application/grpc")
            && !call.status.is_success()
            && !has_status
        {
            self.broken.push(format!(
                "a gRPC call is refused without a gRPC status: {call:?}"
            ));
        }
        get.status.is_success()
    }

    /// Asks for pages of a list, which are whole documents.
    async fn visit_pages(&mut self) {
        self.send(0, "GET /a?list", &[("range", "items=1-1")], "")
            .await;
        let list = self.send(0, "GET /a?list", &[], "").await;
        let page = self
            .send(0, "GET /a?list", &[("range", "items=0-0")], "")
            .await;
        // The target sends the same document for the list and for its first page.
        if list.status.is_success() && list.body != page.body {
            self.broken.push(format!(
                "a page is not treated like its list: {page:?}, and {list:?}"
            ));
        }
    }

    /// Sends a request of a person, and checks the rules for every response.
    async fn send(
        &mut self,
        person: usize,
        line: &str,
        headers: &[(&str, &str)],
        body: &'static str,
    ) -> Received {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("x-hub-signature-256", rig::webhook_signature(body));
        let common = [
            ("host", &*self.host),
            ("x-api-key", self.key),
            ("authorization", &self.people[person]),
            ("x-request-id", "1"),
            ("te", "trailers"),
        ];

        // Policies may refuse a change that another site asks for.
        let origin = matches!(method, "GET" | "HEAD").then_some(&("origin", "https://a1"));
        for (name, value) in common.iter().chain(origin).chain(headers) {
            request = request.header(*name, *value);
        }

        let stream = TcpStream::connect(self.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);

        let response = sender
            .send_request(request.body(Full::new(Bytes::from(body))).unwrap())
            .await;
        let (head, body) = response.unwrap().into_parts();
        let body = body.collect().await.unwrap();
        let trailers = body.trailers().cloned().unwrap_or_default();
        let received = Received {
            status: head.status,
            headers: head.headers,
            body: body.to_bytes().into(),
            trailers,
        };
        let has_body = method != "HEAD" && received.status != StatusCode::NOT_MODIFIED;
        let broken = match received.wrong_header().filter(|_| has_body) {
            _ if received.status.is_server_error() => Some("a server error"),
            wrong => wrong,
        };
        self.broken
            .extend(broken.map(|what| format!("{line} {headers:?}: {what}: {received:?}")));
        received
    }
}
