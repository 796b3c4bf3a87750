//! The whole body of a request, for decisions about it. It is read and parsed once for all
//! policies, and is forwarded unchanged.

use base::budget::Permit;
use bytes::Bytes;
use expression::{InvalidJson, Value};
use gateway_core::{
    client::upload::Content,
    message::{reading, reason::Reason, refusal::Refusal},
    support::helper,
};
use http::{HeaderMap, StatusCode, header};
use model::Code;

use crate::{Exchange, Verdict, request::exchange::ParsedBody};

/// The maximum size of a body on a route without a limit.
const BYTES_DEFAULT: usize = 1 << 20;
/// The maximum size of a body, even if the route allows more.
const BYTES_MAX: usize = 16 << 20;

/// The form in which a decision needs the request body. Each form includes the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum BodyUse {
    /// The body is not read.
    #[default]
    None,
    /// The bytes: `raw_body` in expressions.
    Raw,
    /// One JSON value: `body` in expressions.
    Json,
}

impl BodyUse {
    /// Returns the form that these variables need.
    pub fn of<'n>(names: impl IntoIterator<Item = &'n expression::Name>) -> Self {
        let uses = names.into_iter().map(|name| match name.as_str() {
            "body" => Self::Json,
            "raw_body" => Self::Raw,
            _ => Self::None,
        });
        uses.max().unwrap_or_default()
    }
}

impl ParsedBody {
    /// Parses a body. Returns `None` if the memory budget is exhausted.
    fn new(bytes: Bytes, mut memory: Permit) -> Option<Box<Self>> {
        let has_memory = memory.grow(Value::json_memory(&bytes));
        if !has_memory {
            return None;
        }

        let json = Value::from_strict_json(bytes.clone());
        Some(Box::new(Self {
            bytes,
            json,
            _memory: memory,
        }))
    }
}

impl Exchange<'_> {
    /// Makes the body available to [`raw_body`](Self::raw_body) and to expressions. If this returns
    /// a verdict, the policy must return that verdict, and is then called again.
    ///
    /// ```
    /// use policy::{BodyUse, Exchange, Refusal, Verdict};
    ///
    /// fn request(exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
    ///     if let Some(wait) = exchange.load_body(BodyUse::Raw)? {
    ///         return Ok(wait);
    ///     }
    ///     let size = exchange.raw_body().map_or(0, |bytes| bytes.len());
    ///     exchange.headers.insert("x-size", size.into());
    ///     Ok(Verdict::Pass)
    /// }
    /// ```
    ///
    /// # Errors
    /// 413 if the body exceeds the route's limit (at most 16 MiB), or 1 MiB without one. For JSON
    /// also 415 for a `Content-Encoding` or a type that a target may parse in another format, 400
    /// for anything but one JSON value in UTF-8, and 503 if the memory budget is exhausted. The
    /// body can still be forwarded after an error.
    pub fn load_body(&mut self, form: BodyUse) -> Result<Option<Verdict>, Refusal> {
        if form == BodyUse::None {
            return Ok(None);
        }

        let bytes_max = self.body_bytes_max();
        let bytes = match self.body_content(bytes_max) {
            Content::Whole(bytes) => bytes,
            Content::Unread if !self.announces_more_than(bytes_max) => {
                return Ok(Some(Verdict::ReadBody(bytes_max)));
            }
            Content::Unread | Content::TooLarge(_) => {
                return Err(Refusal::body_too_large(bytes_max as u64));
            }
        };
        if form == BodyUse::Raw || bytes.is_empty() {
            return Ok(None);
        }
        self.load_json(bytes, bytes_max)
    }

    /// True if `Content-Length` exceeds this size.
    fn announces_more_than(&self, bytes_max: usize) -> bool {
        self.content_length()
            .is_some_and(|length| length > bytes_max as u64)
    }

    /// Parses the buffered body, unless an earlier policy has parsed it.
    fn load_json(&mut self, bytes: Bytes, bytes_max: usize) -> Result<Option<Verdict>, Refusal> {
        check_encoding(self.headers, &bytes)?;
        if self.cached_json(&bytes).is_none() {
            let memory = self
                .memory
                .reserve_for(self.client.single(), self.caller.is_some());
            if bytes.len() > helper::DOCUMENT_BYTES_MAX {
                return Ok(Some(parse_on_helper(bytes, memory, bytes_max)));
            }
            self.parsed_body = ParsedBody::new(bytes.clone(), memory);
        }

        match self.cached_json(&bytes) {
            Some(Ok(_)) => Ok(None),
            Some(Err(error)) => Err(invalid(format!("The body is not valid JSON: {error}."))),
            None => Err(no_memory()),
        }
    }

    /// True if expressions can use the body in this form, without [`load_body`](Self::load_body).
    pub fn is_body_loaded(&self, form: BodyUse) -> bool {
        if form == BodyUse::None {
            return true;
        }
        let Content::Whole(bytes) = self.body_content(self.body_bytes_max()) else {
            return false;
        };
        if form == BodyUse::Raw || bytes.is_empty() {
            return true;
        }

        let is_parsed = matches!(self.cached_json(&bytes), Some(Ok(_)));
        // A policy may have changed the headers since the body was parsed.
        is_parsed && check_encoding(self.headers, &bytes).is_ok()
    }

    /// Returns the bytes of the body, which are empty without a body. `None` if they are not
    /// loaded.
    pub fn raw_body(&self) -> Option<Bytes> {
        if let Content::Whole(bytes) = self.body_content(BYTES_MAX) {
            Some(bytes)
        } else {
            None
        }
    }

    /// Returns the body as JSON, which is null without a body. `None` if it is not loaded.
    pub fn json_body(&self) -> Option<Value> {
        let bytes = self.raw_body()?;
        if bytes.is_empty() {
            Some(Value::null())
        } else {
            self.cached_json(&bytes)?.as_ref().ok().cloned()
        }
    }

    /// Returns the result of parsing these bytes, if they were parsed. Pointers are compared, which
    /// is cheap, and shows whether a policy has replaced the body since.
    fn cached_json(&self, bytes: &Bytes) -> Option<&Result<Value, InvalidJson>> {
        let parsed = self.parsed_body.as_ref()?;
        (parsed.bytes.as_ptr_range() == bytes.as_ptr_range()).then_some(&parsed.json)
    }

    fn body_bytes_max(&self) -> usize {
        match self.remaining.body_bytes_max(self.groups()) {
            Some(limit) => usize::try_from(limit).unwrap_or(BYTES_MAX).min(BYTES_MAX),
            None => BYTES_DEFAULT,
        }
    }

    /// Returns the size of the body that `Content-Length` announces.
    pub fn content_length(&self) -> Option<u64> {
        let length = self.headers.get(header::CONTENT_LENGTH)?;
        length.to_str().ok()?.parse().ok()
    }
}

/// Parses a body that would block the worker for too long, and then has the policy called again.
fn parse_on_helper(bytes: Bytes, memory: Permit, bytes_max: usize) -> Verdict {
    Verdict::wait(async move {
        let parsed = helper::run(move || ParsedBody::new(bytes, memory))
            .await
            .flatten();
        move |exchange: &mut Exchange<'_>| {
            exchange.parsed_body = Some(parsed.ok_or_else(no_memory)?);
            // The body is already buffered, so this only has the policy called again.
            Ok(Verdict::ReadBody(bytes_max))
        }
    })
}

/// Refuses a body that a target would parse in another format, or decode into another text. In
/// UTF-7, `+AGE-` is `a`.
fn check_encoding(headers: &HeaderMap, body: &[u8]) -> Result<(), Refusal> {
    if headers.contains_key(header::CONTENT_ENCODING) {
        let refusal = invalid("Send the body without a Content-Encoding.".to_owned());
        return Err(refusal.with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    if !reading::is_json_only(headers, body) {
        return Err(Refusal::not_json());
    }
    if let Some(content_type) = headers.get(header::CONTENT_TYPE)
        && !decodes_as_utf8(content_type.as_bytes(), body)
    {
        let detail = "The body must be JSON in UTF-8, but names another charset.";
        return Err(invalid(detail.to_owned()));
    }
    Ok(())
}

/// True if each charset that the `Content-Type` names gives the same text as UTF-8.
fn decodes_as_utf8(content_type: &[u8], body: &[u8]) -> bool {
    let content_type = String::from_utf8_lossy(content_type).to_ascii_lowercase();
    // Servers parse parameters differently, so every occurrence of the word counts.
    content_type.split("charset").skip(1).all(|rest| {
        let value = rest.split(';').next().unwrap_or_default();
        match value.trim_matches(['=', '"', ' ', '\t']) {
            "utf-8" | "utf8" => true,
            "us-ascii" | "iso-8859-1" => body.is_ascii(),
            _ => false,
        }
    })
}

fn invalid(detail: String) -> Refusal {
    Refusal::new(Code::Invalid, Reason::Invalid, detail)
}

fn no_memory() -> Refusal {
    Refusal::no_memory("to read the request's body")
}
