//! A version with one file, and the requests that upload it.

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::site::Request;

/// The method and the end of the path of each step of an upload.
pub(super) const UPLOAD_STEPS: [(&str, &str); 3] =
    [("PUT", ""), ("POST", "/chunks"), ("POST", "/finish")];

pub(super) struct Version {
    pub(super) digest: String,
    /// The file, the only part of its list, and the root of that list.
    chunks: [String; 3],
}

fn hash(chunk: &str) -> String {
    let hash = digest(&SHA256, chunk.as_bytes());
    let digits = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
    digits.collect::<Vec<_>>().concat()
}

impl Version {
    /// Returns a version whose file has this word as its name and as its contents.
    pub(super) fn new(word: &str) -> Self {
        Self::with_file(word, word)
    }

    pub(super) fn with_file(path: &str, text: &str) -> Self {
        let part = json!([[path, text.len(), [hash(text)]]]).to_string();
        let root = json!({"parts": [hash(&part)]}).to_string();
        Self {
            digest: hash(&root),
            chunks: [text.to_owned(), part, root],
        }
    }

    /// Returns a request for a step of the upload, such as `/finish`.
    pub(super) fn request(&self, method: &str, step: &str, object: &str) -> Request {
        let chunks = self.chunks.each_ref();
        let body = match (method, step) {
            ("PUT", "") => json!({"bytes": 3 * 4_096}),
            (_, "/missing") => json!({"digests": chunks.map(|chunk| hash(chunk))}),
            (_, "/chunks") => json!({"chunks": chunks.map(|chunk| STANDARD.encode(chunk))}),
            (_, "/finish") => json!({}),
            _ => Value::Null,
        };
        let target = format!("/v1/uploads/{}{step}?object={object}", self.digest);
        Request::with_body(&target, body)
    }
}
