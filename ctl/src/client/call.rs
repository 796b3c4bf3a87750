//! Requests to the admin API.

use std::marker::PhantomData;

use bytes::Bytes;
use http::{HeaderName, Method, StatusCode, header};
use model::api::{self, CommonParameters, Declaration, Operation, RequestBody};

/// The level of Zstandard. Higher levels save little, and would slow an upload on a fast link.
const COMPRESSION_LEVEL: i32 = 3;

/// An untyped request, such as one forwarded by `gwctl console`.
#[derive(Debug, Clone)]
pub(crate) struct RawCall {
    pub(crate) method: Method,
    /// The path, with the query.
    pub(crate) path: String,
    pub(crate) headers: Vec<(HeaderName, String)>,
    pub(crate) body: Bytes,
}

impl RawCall {
    pub(super) fn is_write(&self) -> bool {
        self.method != Method::GET
    }

    /// Adds or replaces a parameter of the query. The value must need no percent-encoding.
    pub(super) fn set_parameter(&mut self, name: &str, value: &str) {
        let (path, query) = self.path.split_once('?').unwrap_or((&self.path, ""));
        let start = format!("{name}=");
        let added = format!("{start}{value}");
        let others = query
            .split_terminator('&')
            .filter(|pair| !pair.starts_with(&start));
        let pairs: Vec<&str> = others.chain([added.as_str()]).collect();
        self.path = format!("{path}?{}", pairs.join("&"));
    }
}

/// A request for an operation that responds with a `T`.
#[derive(Debug, Clone)]
pub(crate) struct Call<T> {
    pub(super) raw: RawCall,
    /// False if the operation responds without a body.
    pub(super) has_content: bool,
    response: PhantomData<T>,
}

impl<T> Call<T> {
    /// Creates a request for an operation.
    pub(crate) fn new<O: Operation<Response = T>>(
        operation: &O,
        body: &O::Body,
        common: &CommonParameters,
    ) -> Self {
        let Declaration {
            method, statuses, ..
        } = O::declaration();
        let path = api::request_target(operation, common);
        let body = body.write();
        let mut headers = Vec::new();
        if body.is_some() {
            headers.push((header::CONTENT_TYPE, "application/json".to_owned()));
        }

        Self {
            raw: RawCall {
                method,
                path,
                headers,
                body: body.unwrap_or_default().into(),
            },
            has_content: statuses != [StatusCode::NO_CONTENT.as_u16()],
            response: PhantomData,
        }
    }

    /// Compresses the body. Nodes of 0.4.0 can't read that, so use it only for requests that they
    /// refuse anyway.
    pub(crate) fn compressed(mut self) -> Self {
        // Compression only fails for lack of memory, and the plain body works too.
        if let Ok(body) = zstd::bulk::compress(&self.raw.body, COMPRESSION_LEVEL) {
            self.raw.body = body.into();
            let coding = (header::CONTENT_ENCODING, "zstd".to_owned());
            self.raw.headers.push(coding);
        }
        self
    }

    /// Makes the request conditional on the revision of the config or object (`If-Match`).
    pub(crate) fn if_match(mut self, revision: Option<u64>) -> Self {
        if let Some(revision) = revision {
            let etag = format!("\"{revision}\"");
            self.raw.headers.push((header::IF_MATCH, etag));
        }
        self
    }

    /// Makes the request conditional on the object not existing.
    pub(crate) fn if_missing(mut self) -> Self {
        self.raw
            .headers
            .push((header::IF_NONE_MATCH, "*".to_owned()));
        self
    }
}
