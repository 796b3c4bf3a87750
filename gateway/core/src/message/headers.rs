//! Removes headers that must not be forwarded: hop-by-hop headers, and *protected* headers, with
//! which a client could spoof its identity. Also sets multi-valued headers.
//!
//! Some servers treat `_` and other punctuation in a name like `-`. So names are compared in any
//! such *spelling*: `content_length` is as dangerous as `content-length`.

mod protected;
mod spelling;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use smallvec::SmallVec;

use super::reading::is_method_override;
use crate::message::header_map::AppendLine;
use protected::{STRUCTURAL_HEADERS, is_identity_header};
pub use protected::{
    Trust, describes_address, describes_certificate, is_credential_header, is_own_identity_header,
    is_protected, is_reserved, must_not_send,
};
pub use spelling::{
    has_prefix_in_any_spelling, has_punctuation, is_same_in_any_spelling, other_spellings,
    remove_spellings,
};

/// `Keep-Alive`, which has no constant in the crate `http`.
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");

/// Headers that apply only to one connection (RFC 9110, section 7.6.1), even if `Connection` does
/// not list them.
static HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    KEEP_ALIVE,
    PROXY_CONNECTION,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// True for the headers in [`HOP_BY_HOP`]. This is faster than a search in the list.
fn is_hop_by_hop(name: &HeaderName) -> bool {
    match name {
        &header::CONNECTION
        | &header::TE
        | &header::TRANSFER_ENCODING
        | &header::UPGRADE
        | &header::PROXY_AUTHENTICATE
        | &header::PROXY_AUTHORIZATION => true,
        name => *name == KEEP_ALIVE || *name == PROXY_CONNECTION,
    }
}

/// Information extracted from request headers before they are removed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct HopInfo {
    /// True if `Connection` contains `upgrade` and there is an `Upgrade` header.
    pub upgrade: bool,
    /// True for `TE: trailers`.
    pub trailers: bool,
    /// True if `Expect` has another value than `100-continue`.
    pub has_unknown_expectation: bool,
    /// True if the name of a header has `_` or other punctuation than `-`.
    pub has_punctuation: bool,
    /// True if a protected header has stayed only as an exception.
    pub has_exception: bool,
}

/// True for the headers that every target of a composition gets: headers that the gateway sets
/// itself, such as `X-Consumer`, headers for traces (W3C Trace Context), and `Via` against loops.
pub fn is_for_every_target(name: &HeaderName) -> bool {
    is_protected(name.as_str()) || matches!(name.as_str(), "via" | "traceparent" | "tracestate")
}

/// True if this header usually identifies the caller: a credential, or an identity that a trusted
/// proxy reports.
pub fn identifies_client(name: &HeaderName) -> bool {
    match *name {
        header::AUTHORIZATION | header::COOKIE => true,
        // Fast path for the most common headers.
        header::ACCEPT
        | header::ACCEPT_ENCODING
        | header::ACCEPT_LANGUAGE
        | header::CACHE_CONTROL
        | header::HOST
        | header::IF_MODIFIED_SINCE
        | header::IF_NONE_MATCH
        | header::ORIGIN
        | header::PRAGMA
        | header::RANGE
        | header::REFERER
        | header::UPGRADE_INSECURE_REQUESTS
        | header::USER_AGENT => false,
        _ => {
            let name = name.as_str();
            // Browsers send many `Sec-` headers, none of which identifies the caller.
            !name.starts_with("sec-")
                && (is_identity_header(name) || model::credential::is_credential(name))
        }
    }
}

/// Removes hop-by-hop headers, and protected headers unless the peer is trusted to send them.
pub fn clean_request(headers: &mut HeaderMap, trust: Trust) -> HopInfo {
    clean_request_into(headers, trust, |_| false, &mut Vec::new())
}

/// Like [`clean_request`], and moves the protected headers to `removed`. A protected header stays
/// if `is_exception` returns `true` for its name.
pub fn clean_request_into(
    headers: &mut HeaderMap,
    trust: Trust,
    is_exception: impl Fn(&HeaderName) -> bool,
    removed: &mut Vec<(HeaderName, HeaderValue)>,
) -> HopInfo {
    // One pass classifies all names. The map can only be changed afterwards.
    let mut has_hop_by_hop = false;
    let mut info = HopInfo::default();
    let mut has_expect = false;
    for name in headers.keys() {
        match name {
            &header::EXPECT => {
                let expectations = headers.get_all(header::EXPECT);
                info.has_unknown_expectation = !expectations.iter().all(is_100_continue);
                has_expect = true;
            }
            // Fast path for the most common headers.
            &header::HOST
            | &header::ACCEPT
            | &header::ACCEPT_ENCODING
            | &header::ACCEPT_LANGUAGE
            | &header::AUTHORIZATION
            | &header::CACHE_CONTROL
            | &header::CONTENT_LENGTH
            | &header::CONTENT_TYPE
            | &header::COOKIE
            | &header::ORIGIN
            | &header::REFERER
            | &header::USER_AGENT => {}
            name if is_hop_by_hop(name) => has_hop_by_hop = true,
            name if must_not_send(name.as_str(), trust) => {
                if is_exception(name) {
                    info.has_exception = true;
                    info.has_punctuation |= has_punctuation(name.as_str());
                } else {
                    for value in headers.get_all(name) {
                        removed.push((name.clone(), value.clone()));
                    }
                }
            }
            name => info.has_punctuation |= has_punctuation(name.as_str()),
        }
    }

    if has_expect {
        // The gateway answers `100-continue` itself.
        headers.remove(header::EXPECT);
    }
    for (name, _) in removed {
        headers.remove(&*name);
    }
    if has_hop_by_hop {
        let options = ConnectionOptions::from_headers(headers);
        info.upgrade = options.has_upgrade && headers.contains_key(header::UPGRADE);
        info.trailers = accepts_trailers(headers);
        let is_kept = |name: &HeaderName| info.upgrade && *name == header::UPGRADE;
        remove_hop_by_hop(headers, &options.listed, is_kept);
    }
    info
}

fn is_100_continue(expectation: &HeaderValue) -> bool {
    expectation.as_bytes().eq_ignore_ascii_case(b"100-continue")
}

/// True if `TE` contains `trailers`.
fn accepts_trailers(headers: &HeaderMap) -> bool {
    headers
        .get_all(header::TE)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|coding| coding.trim().eq_ignore_ascii_case("trailers"))
}

/// Returns the elements of a comma-separated list, without the white space around them. Quotes have
/// no special meaning.
#[inline]
pub(crate) fn list_elements(value: &HeaderValue) -> impl DoubleEndedIterator<Item = &[u8]> {
    value
        .as_bytes()
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
}

/// Headers that are not allowed in the trailers of a request (RFC 9110, section 6.5.1): they
/// authenticate the client, or change the framing, the routing or the meaning of the request.
const NEVER_IN_TRAILERS: [HeaderName; 17] = [
    header::AUTHORIZATION,
    header::CACHE_CONTROL,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::COOKIE,
    header::EXPECT,
    header::HOST,
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
    header::MAX_FORWARDS,
    header::RANGE,
    header::TRAILER,
];

/// Removes request trailers that are dangerous as headers, because some servers merge both (RFC
/// 9110, section 6.5.1). Protected headers are removed even if the peer is trusted. Names with
/// punctuation are removed because they may be other spellings of such headers.
pub fn clean_trailers(trailers: &mut HeaderMap) {
    let is_removed = |name: &HeaderName| {
        is_hop_by_hop(name)
            || NEVER_IN_TRAILERS.contains(name)
            || is_method_override(name)
            || has_punctuation(name.as_str())
            || is_protected(name.as_str())
    };
    remove_where(trailers, is_removed);
}

/// Removes response trailers that apply only to one connection or control the framing. HTTP/2 does
/// not allow them (RFC 9113, section 8.2.2), and a client could reject the response.
pub fn clean_response_trailers(trailers: &mut HeaderMap) {
    let is_removed = |name: &HeaderName| {
        is_hop_by_hop(name) || matches!(*name, header::CONTENT_LENGTH | header::TRAILER)
    };
    remove_where(trailers, is_removed);
}

/// Removes hop-by-hop response headers, and headers that some parsers could mistake for framing
/// headers. If `is_upgrade` is true, `Upgrade` stays.
pub fn clean_response(headers: &mut HeaderMap, is_upgrade: bool) {
    let mut has_hop_by_hop = false;
    let mut has_framing_alias = false;
    for name in headers.keys() {
        match *name {
            // Fast path for the most common headers.
            header::CONTENT_LENGTH | header::CONTENT_TYPE | header::DATE | header::SERVER => {}
            _ => {
                has_hop_by_hop |= is_hop_by_hop(name);
                has_framing_alias |= is_framing_alias(name);
            }
        }
    }

    if has_framing_alias {
        remove_where(headers, is_framing_alias);
    }
    if !has_hop_by_hop {
        return;
    }

    let options = ConnectionOptions::from_headers(headers);
    let is_kept = |name: &HeaderName| {
        (is_upgrade && *name == header::UPGRADE) || *name == header::PROXY_AUTHENTICATE
    };
    remove_hop_by_hop(headers, &options.listed, is_kept);
}

/// Removes the `listed` headers and those in [`HOP_BY_HOP`], unless they are kept.
fn remove_hop_by_hop(
    headers: &mut HeaderMap,
    listed: &[HeaderName],
    is_kept: impl Fn(&HeaderName) -> bool,
) {
    for name in listed.iter().filter(|name| !is_kept(name)) {
        headers.remove(name);
    }
    for name in HOP_BY_HOP.iter().filter(|name| !is_kept(name)) {
        let was_present = headers.remove(name).is_some();
        // Most messages have only `Connection`. One pass over all names is faster than the other
        // look-ups.
        if was_present && !headers.keys().any(is_hop_by_hop) {
            break;
        }
    }
}

/// The options in the `Connection` headers of a message.
#[derive(Default)]
struct ConnectionOptions {
    /// The headers that are listed for removal. Headers for framing, routing and the client's
    /// identity are never removed this way (CVE-2021-32813 and CVE-2024-45410 in Traefik).
    listed: Vec<HeaderName>,
    has_upgrade: bool,
}

impl ConnectionOptions {
    fn from_headers(headers: &HeaderMap) -> Self {
        let mut options = Self::default();
        for value in headers.get_all(header::CONNECTION) {
            for option in list_elements(value) {
                options.add(option);
            }
        }
        options
    }

    fn add(&mut self, option: &[u8]) {
        // These options describe the connection, and need no entry in `listed`.
        if option.eq_ignore_ascii_case(b"keep-alive") || option.eq_ignore_ascii_case(b"close") {
            return;
        }
        if option.eq_ignore_ascii_case(b"upgrade") {
            self.has_upgrade = true;
            return;
        }
        if let Ok(name) = HeaderName::from_bytes(option)
            && !is_protected(name.as_str())
            && !STRUCTURAL_HEADERS.contains(&name.as_str())
        {
            self.listed.push(name);
        }
    }
}

/// Removes the headers whose names fulfil a condition.
pub fn remove_where(headers: &mut HeaderMap, is_removed: impl Fn(&HeaderName) -> bool) {
    let removed: SmallVec<HeaderName, 2> = headers
        .keys()
        .filter(|name| is_removed(name))
        .cloned()
        .collect();
    for name in removed {
        headers.remove(name);
    }
}

/// True for a header that some parsers mistake for `Content-Length` or `Transfer-Encoding`, such as
/// `content_length`.
fn is_framing_alias(name: &HeaderName) -> bool {
    let name = name.as_str();
    let resembles = |framing: &str| is_same_in_any_spelling(name, framing) && name != framing;
    resembles("content-length") || resembles("transfer-encoding")
}

/// Sets multi-valued headers, replacing the values that the message had.
pub fn replace(
    headers: &mut HeaderMap,
    lines: impl IntoIterator<Item = (HeaderName, HeaderValue)>,
) {
    // The first line of a name replaces the old values, and further lines are appended.
    let mut replaced = SmallVec::<HeaderName, 4>::new();
    for (name, value) in lines {
        if replaced.contains(&name) {
            headers.append_line(name, value);
        } else {
            headers.insert(name.clone(), value);
            replaced.push(name);
        }
    }
}

/// True if the framing headers of a response are invalid or ambiguous (RFC 9112, section 6.3).
pub fn has_ambiguous_framing(headers: &HeaderMap) -> bool {
    let mut has_encoding = false;
    let mut has_length = false;
    // One pass over all headers is faster than a look-up for each name.
    for (name, value) in headers {
        if name == header::TRANSFER_ENCODING {
            let coding = value.as_bytes().trim_ascii();
            if has_encoding || !coding.eq_ignore_ascii_case(b"chunked") {
                return true;
            }
            has_encoding = true;
        } else if name == header::CONTENT_LENGTH {
            let is_number = !value.is_empty() && value.as_bytes().iter().all(u8::is_ascii_digit);
            if has_length || !is_number {
                return true;
            }
            has_length = true;
        }
    }
    has_encoding && has_length
}

#[cfg(test)]
mod tests;
