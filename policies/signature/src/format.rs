//! The signature formats: their headers, their keys, and the bytes that they sign.

use aws_lc_rs::{constant_time, hmac};
use data_encoding::{BASE64, BASE64_NOPAD, Encoding, HEXLOWER_PERMISSIVE};
use http::{HeaderMap, HeaderName};
use policy::Reason;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::reasons;

const GITHUB_SIGNATURE: &str = "x-hub-signature-256";
const STRIPE_SIGNATURE: &str = "stripe-signature";
const WEBHOOK_SIGNATURE: &str = "webhook-signature";
const WEBHOOK_ID: &str = "webhook-id";
const WEBHOOK_TIMESTAMP: &str = "webhook-timestamp";

/// The maximum number of signatures in a request. Senders add one for each of their secrets.
pub(crate) const SIGNATURES_MAX: usize = 16;

/// How the sender signs its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub(crate) enum Format {
    /// The header `X-Hub-Signature-256`.
    Github,
    /// The header `Stripe-Signature`.
    Stripe,
    /// The headers `webhook-id`, `webhook-timestamp` and `webhook-signature`.
    StandardWebhooks,
}

/// The signatures in the headers of a request, before they are verified.
#[derive(Debug)]
pub(crate) struct Signatures {
    /// The signed time, in seconds since the Unix epoch, if the format has one.
    pub(crate) timestamp: Option<u64>,
    /// The signed text before the body.
    prefix: String,
    /// The decoded HMAC values.
    tags: Vec<Vec<u8>>,
}

impl Format {
    /// Returns the header with the signatures.
    pub(crate) fn signature_header(self) -> HeaderName {
        HeaderName::from_static(match self {
            Self::Github => GITHUB_SIGNATURE,
            Self::Stripe => STRIPE_SIGNATURE,
            Self::StandardWebhooks => WEBHOOK_SIGNATURE,
        })
    }

    /// Returns the other headers whose values are signed.
    pub(crate) fn signed_headers(self) -> Vec<HeaderName> {
        match self {
            Self::Github | Self::Stripe => Vec::new(),
            Self::StandardWebhooks => [WEBHOOK_ID, WEBHOOK_TIMESTAMP]
                .map(HeaderName::from_static)
                .into(),
        }
    }

    /// Returns the key for a secret as the sender shows it. Returns `None` if the key is empty or
    /// can't be decoded.
    pub(crate) fn key(self, secret: &str) -> Option<hmac::Key> {
        let bytes = match self {
            // Stripe's secrets also begin with `whsec_`, but the whole text is the key.
            Self::Github | Self::Stripe => secret.as_bytes().to_vec(),
            Self::StandardWebhooks => {
                let encoded = secret.strip_prefix("whsec_").unwrap_or(secret);
                BASE64_NOPAD
                    .decode(encoded.trim_end_matches('=').as_bytes())
                    .ok()?
            }
        };
        (!bytes.is_empty()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
    }

    /// Reads the signatures of a request. Signatures of other versions than `v1` are ignored.
    pub(crate) fn parse(self, headers: &HeaderMap) -> Result<Signatures, Reason> {
        match self {
            Self::Github => parse_github(headers),
            Self::Stripe => parse_stripe(headers),
            Self::StandardWebhooks => parse_standard_webhooks(headers),
        }
    }
}

/// Reads `X-Hub-Signature-256: sha256=HEX`.
fn parse_github(headers: &HeaderMap) -> Result<Signatures, Reason> {
    let hex = single_value(headers, GITHUB_SIGNATURE)?.strip_prefix("sha256=");
    let tags = decode_tags(hex.into_iter(), &HEXLOWER_PERMISSIVE)?;
    Ok(Signatures {
        timestamp: None,
        prefix: String::new(),
        tags,
    })
}

/// Reads `Stripe-Signature: t=TIME,v1=HEX,v1=HEX`.
fn parse_stripe(headers: &HeaderMap) -> Result<Signatures, Reason> {
    let items = single_value(headers, STRIPE_SIGNATURE)?.split(',');
    let mut times = items.clone().filter_map(|item| item.strip_prefix("t="));
    let time = times.next().ok_or(reasons::MALFORMED)?;
    if times.next().is_some() {
        return Err(reasons::MALFORMED);
    }

    let encoded = items.filter_map(|item| item.strip_prefix("v1="));
    let tags = decode_tags(encoded, &HEXLOWER_PERMISSIVE)?;
    Ok(Signatures {
        timestamp: Some(parse_time(time)?),
        prefix: format!("{time}."),
        tags,
    })
}

/// Reads `webhook-signature: v1,BASE64 v1,BASE64`, and the headers with the id and the time.
fn parse_standard_webhooks(headers: &HeaderMap) -> Result<Signatures, Reason> {
    let items = single_value(headers, WEBHOOK_SIGNATURE)?.split(' ');
    let id = single_value(headers, WEBHOOK_ID)?;
    let time = single_value(headers, WEBHOOK_TIMESTAMP)?;
    // With a dot in the id, the same signed bytes could be split into another id, time
    // and body.
    if id.is_empty() || id.contains('.') {
        return Err(reasons::MALFORMED);
    }

    let tags = decode_tags(items.filter_map(|item| item.strip_prefix("v1,")), &BASE64)?;
    Ok(Signatures {
        timestamp: Some(parse_time(time)?),
        prefix: format!("{id}.{time}."),
        tags,
    })
}

impl Signatures {
    /// True if any signature is valid for this body with any key. The body is hashed once for each
    /// key, however many signatures the request has.
    pub(crate) fn is_valid(&self, keys: &[hmac::Key], body: &[u8]) -> bool {
        keys.iter().any(|key| {
            let mut context = hmac::Context::with_key(key);
            context.update(self.prefix.as_bytes());
            context.update(body);
            let expected = context.sign();
            self.tags
                .iter()
                .any(|tag| constant_time::verify_slices_are_equal(expected.as_ref(), tag).is_ok())
        })
    }
}

/// Returns the value of a header. It must not be repeated: the target might read the other line.
fn single_value<'h>(headers: &'h HeaderMap, name: &str) -> Result<&'h str, Reason> {
    let mut lines = headers.get_all(name).into_iter();
    match (lines.next(), lines.next()) {
        (None, _) => Err(reasons::MISSING),
        (Some(line), None) => line.to_str().map_err(|_| reasons::MALFORMED),
        (Some(_), Some(_)) => Err(reasons::MALFORMED),
    }
}

/// Parses seconds since the Unix epoch. Only digits are allowed.
fn parse_time(text: &str) -> Result<u64, Reason> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(reasons::MALFORMED);
    }
    text.parse().map_err(|_| reasons::MALFORMED)
}

/// Decodes the signatures, and skips any value that can't be an HMAC-SHA256. At least one must
/// remain.
fn decode_tags<'t>(
    texts: impl Iterator<Item = &'t str>,
    encoding: &Encoding,
) -> Result<Vec<Vec<u8>>, Reason> {
    let texts: Vec<&str> = texts.take(SIGNATURES_MAX + 1).collect();
    if texts.len() > SIGNATURES_MAX {
        return Err(reasons::MALFORMED);
    }

    let length = encoding.encode_len(aws_lc_rs::digest::SHA256_OUTPUT_LEN);
    let tags: Vec<Vec<u8>> = texts
        .into_iter()
        .filter(|text| text.len() == length)
        .filter_map(|text| encoding.decode(text.as_bytes()).ok())
        .collect();
    if tags.is_empty() {
        Err(reasons::MALFORMED)
    } else {
        Ok(tags)
    }
}
