//! Policy `compress`: compresses response bodies for clients that support it.
//!
//! Bodies are compressed as a stream, with limited memory. Whenever the target pauses, everything
//! received so far is sent to the client. So events and long responses arrive without delay.

mod accept;
mod body;
mod encoding;
mod memory;
mod metrics;
mod types;

use std::{mem, sync::Arc};

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body::Body;
use policy::{
    BuildContext, BuildResult, Declaration, Error, Exchange, Policy, PolicyType, Refusal,
    ResponseBody, ResponseFacts, ResponseHook, Review, Shadow, Stage, StartContext, Verdict,
    Violations,
    message::{
        changed_body::{DIGEST_HEADERS, counts_bytes, has_whole_body, map_tags},
        encoded::Form,
        vary,
    },
    notes::MayBeCompressed,
};
use schemars::JsonSchema;
use serde::Deserialize;

use self::{
    accept::Accepted,
    body::CompressedBody,
    encoding::{Encoding, Levels},
    memory::{Budgets, Memory},
    types::Types,
};

/// Compresses response bodies for clients that accept it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The encodings that the gateway may use. If a client accepts several equally, it gets the
    /// first. The default is `[zstd, br, gzip]`.
    #[serde(default = "encodings_default")]
    #[schemars(length(min = 1))]
    encodings: Vec<Encoding>,
    /// The compression level of each encoding. Higher levels are slower, and responses get smaller.
    #[serde(default)]
    levels: Levels,
    /// The media types to compress: `text/html`, `text/*`, `+json` or `*/*`. The default is text,
    /// JSON, XML, YAML, scripts, WebAssembly, SVG, uncompressed fonts and bitmaps.
    #[schemars(length(min = 1, max = 64), extend("x-text" = "plain"))]
    types: Option<Vec<String>>,
    /// Smaller bodies are not compressed, if their size is known in advance.
    #[serde(default = "min_size_default", with = "model::size::Text")]
    min_size: u64,
}

fn encodings_default() -> Vec<Encoding> {
    vec![Encoding::Zstd, Encoding::Br, Encoding::Gzip]
}

fn min_size_default() -> u64 {
    1024
}

#[derive(Debug)]
pub(crate) struct Compress {
    settings: Arc<Settings>,
}

/// The compiled settings of the policy.
#[derive(Debug)]
struct Settings {
    encodings: Vec<Encoding>,
    levels: Levels,
    types: Types,
    min_size: u64,
    budgets: Arc<Budgets>,
}

impl PolicyType for Compress {
    const NAME: &'static str = "compress";
    const EXAMPLE: &'static str = "{encodings: [br, gzip], min_size: 1KiB}";
    const STAGE: Stage = Stage::Edge;
    const IS_FOR_TEAMS: bool = true;
    const SHADOW: Shadow = Shadow::Absent;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        for (index, encoding) in spec.encodings.iter().enumerate() {
            if spec.encodings[..index].contains(encoding) {
                violations.add(
                    format!("encodings[{index}]"),
                    format!("{} is in the list twice", encoding.name()),
                );
            }
        }

        let types = match &spec.types {
            Some(types) => Types::compile(types, "types", &mut violations),
            None => Types::default_types(),
        };
        violations.into_result()?;

        let settings = Arc::new(Settings {
            encodings: spec.encodings,
            levels: spec.levels,
            types,
            min_size: spec.min_size,
            budgets: context.state(),
        });
        Ok(Arc::new(Compress { settings }))
    }

    fn review(spec: &Spec, review: &mut Review) {
        // The default list has all encodings.
        for encoding in encodings_default() {
            let has_custom_level = spec.levels.get(encoding) != Levels::default().get(encoding);
            if has_custom_level && !spec.encodings.contains(&encoding) {
                let name = encoding.name();
                review.refuse(
                    format!("levels.{name}"),
                    format!("has no effect: add {name} to `encodings`"),
                );
            }
        }
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        let budgets = Budgets::new(node.limits.compression_bytes_max, node.workers);
        let counts: Vec<_> = budgets
            .0
            .iter()
            .map(|memory| memory.counts.clone())
            .collect();
        node.state.insert(Arc::new(budgets));
        node.registry
            .add_families(move || metrics::families(&counts))?;
        Ok(())
    }
}

impl Policy for Compress {
    fn declare(&self) -> Declaration {
        Declaration::complete()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let accepted = accept::accepted_encodings(exchange.headers, &self.settings.encodings);
        let has_compressed_copy = restore_etags(exchange.headers);
        if !accepted.is_empty() {
            // This lets a `cache` policy offer and store compressed forms of the body.
            exchange.hooks.notes.insert(MayBeCompressed);
        }

        let hook = CompressResponse {
            settings: self.settings.clone(),
            accepted,
            is_head: *exchange.method == Method::HEAD,
            has_compressed_copy,
        };
        exchange.hooks.on_response(hook);
        Ok(Verdict::Pass)
    }
}

/// The end of an ETag that was strong before the body was compressed: `"abc"` becomes
/// `W/"abc;compressed"`. The proxy removes it from `If-Match`.
const COMPRESSED_ETAG_SUFFIX: &str = ";compressed\"";

/// Restores the target's ETags in `If-None-Match`. Returns `true` if the header had the ETag of a
/// compressed response.
fn restore_etags(request: &mut HeaderMap) -> bool {
    let is_marked = |line| base::header_value::to_text(line).contains(COMPRESSED_ETAG_SUFFIX);
    if !request.get_all(header::IF_NONE_MATCH).iter().any(is_marked) {
        return false;
    }

    map_tags(request, &header::IF_NONE_MATCH, |tag| {
        let opaque_tag = tag.strip_prefix("W/").unwrap_or(tag);
        match opaque_tag.strip_suffix(COMPRESSED_ETAG_SUFFIX) {
            // The suffix included the closing quote.
            Some(unclosed_tag) => Some(format!("{unclosed_tag}\"")),
            None => Some(tag.to_owned()),
        }
    });
    true
}

/// Compresses the response to one request, if the client supports it.
#[derive(Debug)]
struct CompressResponse {
    settings: Arc<Settings>,
    accepted: Accepted,
    is_head: bool,
    /// True if the client validates a compressed response.
    has_compressed_copy: bool,
}

impl ResponseHook for CompressResponse {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        if response.status() == StatusCode::NOT_MODIFIED {
            self.update_not_modified(response.headers_mut());
            return;
        }

        if !self.settings.should_compress(response, self.is_head) {
            return;
        }
        // Also if this client gets no compression, because other clients do.
        vary::add(response.headers_mut(), &header::ACCEPT_ENCODING);

        let Some(encoding) = self.encode_body(response.body_mut(), facts.worker) else {
            return;
        };

        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_ENCODING,
            HeaderValue::from_static(encoding.name()),
        );
        headers.remove(header::CONTENT_LENGTH);

        // Ranges would refer to the uncompressed body.
        headers.remove(header::ACCEPT_RANGES);
        for name in &DIGEST_HEADERS {
            headers.remove(name);
        }
        weaken_etag(headers);
    }
}

impl CompressResponse {
    /// Gives a 304 the `Vary` and the ETag of the response that the client has cached.
    fn update_not_modified(&self, headers: &mut HeaderMap) {
        // A 304 has the `Vary` of the 200 (RFC 9110, section 15.4.5), but often lacks its type.
        let content_type = headers.get(header::CONTENT_TYPE);
        if content_type.is_none_or(|media_type| self.settings.types.matches(media_type)) {
            vary::add(headers, &header::ACCEPT_ENCODING);
        }
        if self.has_compressed_copy {
            weaken_etag(headers);
        }
    }

    /// Replaces the body, and returns its encoding. Returns `None` if the body stays unchanged.
    fn encode_body(&self, body: &mut ResponseBody, worker: usize) -> Option<Encoding> {
        if self.is_head {
            // HEAD gets the headers of GET (RFC 9110, section 9.3.2).
            let encoding = *self.accepted.first()?;
            *body = ResponseBody::omitted();
            return Some(encoding);
        }

        let memory = self.settings.budgets.0.get(worker)?;
        if body.is_end_stream() {
            return None;
        }
        self.compress(body, memory)
    }

    /// Compresses a body with the first encoding that has enough memory, or reuses a cached
    /// compressed body. Returns `None` if the body stays unchanged.
    fn compress(&self, body: &mut ResponseBody, memory: &Arc<Memory>) -> Option<Encoding> {
        let levels = &self.settings.levels;
        let cache = body.encoded();
        for encoding in self.accepted.iter().copied() {
            let form = Form {
                encoding: encoding.name(),
                level: levels.get(encoding),
            };
            if let Some(cached) = cache.as_ref().and_then(|cache| cache.find(form)) {
                *body = cached;
                return Some(encoding);
            }

            let Some(reservation) = memory.take(encoding.memory_bytes(levels)) else {
                continue;
            };
            let encoder = encoding.encoder(levels, body.size_hint().exact()).ok()?;
            body.wrap(|body| CompressedBody::new(body, encoding, encoder, reservation));
            if let Some(cache) = cache {
                *body = cache.keep(form, mem::replace(body, ResponseBody::empty()));
            }
            return Some(encoding);
        }

        // The client accepts compression, but there was no memory for any encoder.
        if !self.accepted.is_empty() {
            memory.counts.skipped.add(1);
        }
        None
    }
}

/// Makes a strong ETag weak, because the compressed response has other bytes with the same meaning
/// (RFC 9110, section 8.8.1). The new ETag differs from the target's own weak ETags.
fn weaken_etag(headers: &mut HeaderMap) {
    let Some(tag) = headers.get(header::ETAG).map(HeaderValue::as_bytes) else {
        return;
    };
    let is_strong = tag.starts_with(b"\"");
    if !is_strong {
        return;
    }

    let unclosed_tag = tag.strip_suffix(b"\"").unwrap_or(tag);
    let weak = [b"W/", unclosed_tag, COMPRESSED_ETAG_SUFFIX.as_bytes()].concat();
    match HeaderValue::from_maybe_shared(bytes::Bytes::from(weak)) {
        Ok(weak) => {
            headers.insert(header::ETAG, weak);
        }
        Err(_) => {
            headers.remove(header::ETAG);
        }
    }
}

impl Settings {
    /// True if the response should be compressed for clients that support it.
    fn should_compress(&self, response: &Response<ResponseBody>, is_head: bool) -> bool {
        let headers = response.headers();
        // The response to HEAD gets the same headers as the response to GET.
        if !has_whole_body(&Method::GET, response)
            || headers.contains_key(header::CONTENT_ENCODING)
            || headers.get(header::CONTENT_RANGE).is_some_and(counts_bytes)
        {
            return false;
        }

        let content_type = headers.get(header::CONTENT_TYPE);
        content_type.is_some_and(|media_type| self.types.matches(media_type))
            && body_length(response, is_head).is_none_or(|length| length >= self.min_size)
            && !forbids_transformation(headers)
    }
}

/// Returns the length of the body, if it is known.
fn body_length(response: &Response<ResponseBody>, is_head: bool) -> Option<u64> {
    if let Some(length) = response.headers().get(header::CONTENT_LENGTH) {
        return length.to_str().ok()?.parse().ok();
    }
    match response.body().size_hint().exact() {
        // The empty body of a response to HEAD says nothing about the length.
        Some(0) if is_head => None,
        length => length,
    }
}

/// True if the response must not be changed (RFC 9111, section 5.2.2.6).
fn forbids_transformation(headers: &HeaderMap) -> bool {
    headers.get_all(header::CACHE_CONTROL).iter().any(|value| {
        let mut directives = value
            .as_bytes()
            .split(|byte| *byte == b',')
            .map(<[u8]>::trim_ascii);
        directives.any(|directive| directive.eq_ignore_ascii_case(b"no-transform"))
    })
}

#[cfg(test)]
mod tests;
