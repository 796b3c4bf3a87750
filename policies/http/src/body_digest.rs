//! Policy `body-digest`: verifies request bodies against `Content-Digest` (RFC 9530), and adds that
//! header to responses.

use std::sync::Arc;

use aws_lc_rs::digest::{self, Algorithm};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body::Body;
use model::{Code, Name, Violation};
use policy::{
    BuildContext, BuildResult, Content, Declaration, Policy, PolicyType, Reason, Refusal, ResponseBody,
    Stage,
    exchange::{Exchange, Verdict},
    hooks::{ResponseFacts, ResponseHook},
    refused,
    stats::PolicyStats,
};
use schemars::JsonSchema;
use serde::Deserialize;

const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");
/// The algorithms, the strongest first (RFC 9530, section 5).
static ALGORITHMS: [(&str, &Algorithm); 2] = [("sha-512", &digest::SHA512), ("sha-256", &digest::SHA256)];

/// Checks the digests of request bodies (`Content-Digest`, RFC 9530), and adds them to responses.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Refuse requests that have a body but no digest.
    #[serde(default)]
    required: bool,
    /// Add `Content-Digest` to responses.
    #[serde(default)]
    response: bool,
    /// The maximum size of a body to check. Requests with larger bodies are refused.
    #[serde(with = "model::size::Text", default = "max_default")]
    max: u64,
}

/// The upper bound for `max`. Hashing a larger body would block a worker for too long.
const BYTES_MAX: usize = 64 * 1024 * 1024;

fn max_default() -> u64 {
    1024 * 1024
}

#[derive(Debug)]
pub(crate) struct BodyDigest {
    name: Name,
    stats: Arc<PolicyStats>,
    required: bool,
    response: bool,
    bytes_max: usize,
}

impl PolicyType for BodyDigest {
    const NAME: &'static str = "body-digest";
    const EXAMPLE: &'static str = "{required: true}";
    const STAGE: Stage = Stage::Inspect;
    type Spec = Spec;

    fn build(name: &Name, spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let Spec { required, response, max } = spec;
        let Some(bytes_max) = usize::try_from(max).ok().filter(|max| *max <= BYTES_MAX) else {
            let message = "may be at most 64MiB: the whole body is kept in memory".to_owned();
            return Err(vec![Violation { path: format!("policies.{name}.max"), message }]);
        };
        Ok(Arc::new(BodyDigest { name: name.clone(), stats: context.stats(), required, response, bytes_max }))
    }
}

impl BodyDigest {
    fn decide(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let wrong = |reason, text: &'static str| Err(Refusal::new(Code::Invalid, reason, text));
        if let Some(body) = &*exchange.body {
            body.limit(self.bytes_max as u64).map_err(Refusal::body_too_large)?;
        }
        match parse_content_digest(exchange.headers) {
            Some((algorithm, expected)) => match exchange.body_content(self.bytes_max) {
                Content::Unread => return Ok(Verdict::ReadBody(self.bytes_max)),
                Content::TooLarge(_) => return Err(Refusal::body_too_large(self.bytes_max as u64)),
                Content::Whole(bytes) if digest::digest(algorithm, &bytes).as_ref() != expected => {
                    return wrong(
                        Reason::DigestWrong,
                        "The body does not have the digest in Content-Digest.",
                    );
                }
                Content::Whole(_) => {}
            },
            // An empty body needs no digest.
            None if self.required && exchange.body_content(0) == Content::Unread => {
                return Ok(Verdict::ReadBody(0));
            }
            None if self.required && matches!(exchange.body_content(0), Content::TooLarge(_)) => {
                let text = "The request needs a Content-Digest header with sha-256 or sha-512.";
                return wrong(Reason::DigestMissing, text);
            }
            None => {}
        }
        if self.response {
            exchange.hooks.on_response(AddDigest { bytes_max: self.bytes_max });
        }
        Ok(Verdict::Pass)
    }
}

impl Policy for BodyDigest {
    fn name(&self) -> &Name {
        &self.name
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        refused::count(&self.stats, self.decide(exchange))
    }

    fn stats(&self) -> Option<&Arc<PolicyStats>> {
        Some(&self.stats)
    }

    fn declare(&self) -> Declaration {
        let response_headers = self.response.then_some(CONTENT_DIGEST).into_iter().collect();
        Declaration { reads: vec![CONTENT_DIGEST], response_headers, ..Declaration::default() }
    }
}

/// The strongest digest in `Content-Digest`. A value that can't be decoded counts as a wrong
/// digest.
fn parse_content_digest(headers: &HeaderMap) -> Option<(&'static Algorithm, Vec<u8>)> {
    let lines = headers.get_all(CONTENT_DIGEST).iter().filter_map(|line| line.to_str().ok());
    let members: Vec<(&str, &str)> =
        lines.flat_map(|line| line.split(',')).filter_map(|member| member.trim().split_once('=')).collect();
    ALGORITHMS.iter().find_map(|(name, algorithm)| {
        // For duplicate keys, the last value wins (RFC 9651, section 4.2.2).
        let (_, value) = members.iter().rev().find(|(member, _)| member == name)?;
        let value = value.strip_prefix(':').and_then(|value| value.split(':').next()).unwrap_or_default();
        Some((*algorithm, STANDARD.decode(value).unwrap_or_default()))
    })
}

/// Adds `Content-Digest` to a response.
#[derive(Debug)]
struct AddDigest {
    bytes_max: usize,
}

impl ResponseHook for AddDigest {
    fn reads_body(&self, response: &Response<ResponseBody>) -> Option<usize> {
        // A streaming response must not be buffered until its end.
        let length = response.body().size_hint().exact().and_then(|length| usize::try_from(length).ok())?;
        let is_digested = response.headers().contains_key(CONTENT_DIGEST);
        (length <= self.bytes_max && !is_digested).then_some(length)
    }

    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {
        if response.headers().contains_key(CONTENT_DIGEST) {
            return;
        }
        let Some(bytes) = response.body().content().ok().filter(|bytes| !bytes.is_empty()) else { return };
        let digest = STANDARD.encode(digest::digest(&digest::SHA256, bytes));
        if let Ok(value) = HeaderValue::try_from(format!("sha-256=:{digest}:")) {
            response.headers_mut().insert(CONTENT_DIGEST, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use testkit::run;

    use super::*;
    use crate::KIT;

    #[test]
    fn the_strongest_digest_counts() {
        let of = |lines: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.try_append(CONTENT_DIGEST, HeaderValue::from_static(line)).unwrap();
            }
            parse_content_digest(&headers).map(|(algorithm, value)| (algorithm.output_len(), value))
        };
        assert_eq!(of(&[]), None);
        assert_eq!(of(&["md5=:AAAA:"]), None);
        assert_eq!(of(&["sha-256=:AQID:"]), Some((32, vec![1, 2, 3])));
        assert_eq!(of(&["sha-256=:AQID:, sha-512=:BAUG:;x=1"]), Some((64, vec![4, 5, 6])));
        assert_eq!(of(&["sha-256=:AQID:", "sha-256=:BAUG:"]), Some((32, vec![4, 5, 6])));
        for broken in ["sha-256=", "sha-256=:", "sha-256=:*:", "sha-256=AQID"] {
            assert_eq!(of(&[broken]), Some((32, vec![])), "{broken}");
        }
    }

    #[test]
    fn a_request_without_a_body_has_the_digest_of_no_bytes() {
        let checked = KIT.policy(r#"{"type": "body-digest", "required": true}"#).unwrap();
        let with = |value: &'static str| {
            run(&*checked, |exchange| {
                exchange.headers.insert(CONTENT_DIGEST, HeaderValue::from_static(value));
            })
        };
        assert_eq!(run(&*checked, |_| ()), Ok(()));
        assert_eq!(with("sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:"), Ok(()));
        assert_eq!(with("sha-256=:AAAA:").unwrap_err().reason, Reason::DigestWrong);
    }
}
