//! Headers that inform a target about the client: `X-Forwarded-*`, `Via` and `X-Request-Id`.

use std::{
    cell::Cell,
    hash::{BuildHasher, Hasher, RandomState},
};

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{self, Entry},
};
use model::route::Scheme;

use crate::message::{
    error::X_REQUEST_ID,
    header_map::{AppendLine, transient_value},
    headers::{has_prefix_in_any_spelling, is_same_in_any_spelling, list_elements},
};

/// `X-Forwarded-For`.
pub const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// `X-Forwarded-Proto`.
pub const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// `X-Forwarded-Host`.
pub const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const HTTP: HeaderValue = HeaderValue::from_static("http");
const HTTPS: HeaderValue = HeaderValue::from_static("https");
/// A gateway must add itself to `Via` (RFC 9110, section 7.6.3).
const VIA_11: HeaderValue = HeaderValue::from_static("1.1 phalanx");
const VIA_10: HeaderValue = HeaderValue::from_static("1.0 phalanx");
const VIA_20: HeaderValue = HeaderValue::from_static("2.0 phalanx");
/// The name of the gateway in `Via`.
const PSEUDONYM: &str = "phalanx";
/// The maximum number of Phalanx gateways in `Via`. More indicate a loop.
const HOPS_MAX: usize = 8;
const REQUEST_ID_BYTES_MAX: usize = 128;

// A request id of the gateway has the form `prefix-number`, in hexadecimal digits.
const ID_PREFIX_DIGITS: usize = 16;
const ID_NUMBER_DIGITS: usize = 10;
const ID_BYTES: usize = ID_PREFIX_DIGITS + 1 + ID_NUMBER_DIGITS;

/// The forwarding headers that are lists, or that keep the value of a trusted proxy.
const EXTENDED: [&str; 4] = [
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-host",
    "via",
];
/// The forwarding headers whose values the gateway replaces.
pub(crate) const REPLACED: [&str; 4] = [
    "x-request-id",
    "x-client-cert-subject",
    "x-client-cert-names",
    "x-client-cert-fingerprint",
];

/// The forwarding headers that a route or a policy sets or removes. The gateway does not add them.
///
/// This is a bit set, with one bit for each of the eight forwarding headers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Overrides(u8);

impl Overrides {
    /// Includes the forwarding headers among these names.
    #[inline]
    pub fn include(&mut self, names: &[HeaderName]) {
        for name in names {
            self.0 |= Self::bit(name);
        }
    }

    /// True if the gateway must not add this header.
    #[inline]
    pub fn contains(self, name: &HeaderName) -> bool {
        // The set is usually empty, which saves the search for the name.
        self.0 != 0 && (self.0 & Self::bit(name)) != 0
    }

    /// Returns the bit of a forwarding header, or 0 for any other header.
    fn bit(name: &HeaderName) -> u8 {
        EXTENDED
            .iter()
            .chain(&REPLACED)
            .position(|forwarding| *forwarding == name.as_str())
            .map_or(0, |index| 1 << index)
    }
}

/// Adds the headers that inform a target about the client. Existing ones come from a trusted proxy
/// or from the config, because `clean_request` has removed all others. Lists are extended, and
/// other values stay.
///
/// `peer` is the IP address of the connection's peer, and `secure` is true if it uses TLS. Returns
/// `false` if the request is in a forwarding loop.
#[must_use]
pub fn add(
    headers: &mut HeaderMap,
    peer: &HeaderValue,
    overrides: Overrides,
    host: Option<&HeaderValue>,
    version: http::Version,
    secure: bool,
) -> bool {
    if !overrides.contains(&X_FORWARDED_FOR) {
        add_peer(headers, peer);
    }
    if !overrides.contains(&X_FORWARDED_PROTO) {
        let scheme = if secure { HTTPS } else { HTTP };
        headers.entry(X_FORWARDED_PROTO).or_insert(scheme);
    }
    if let Some(host) = host
        && !overrides.contains(&X_FORWARDED_HOST)
    {
        headers
            .entry(X_FORWARDED_HOST)
            .or_insert_with(|| host.clone());
    }
    if overrides.contains(&header::VIA) {
        return true;
    }
    add_via(headers, version)
}

/// Appends the peer to `X-Forwarded-For`, and joins all lines of this header.
fn add_peer(headers: &mut HeaderMap, peer: &HeaderValue) {
    match headers.entry(X_FORWARDED_FOR) {
        Entry::Vacant(entry) => {
            entry.insert(peer.clone());
        }
        Entry::Occupied(mut entry) => {
            let mut chain = Vec::new();
            for value in entry.iter() {
                chain.extend_from_slice(value.as_bytes());
                chain.extend_from_slice(b", ");
            }
            chain.extend_from_slice(peer.as_bytes());
            let chain = HeaderValue::from_maybe_shared(bytes::Bytes::from(chain));
            // Valid values stay valid when they are joined, so the fallback is never used.
            entry.insert(chain.unwrap_or_else(|_| peer.clone()));
        }
    }
}

/// Adds this gateway to `Via`, with the version of the request that it has received. Returns
/// `false` if the request is in a loop.
#[must_use]
pub fn add_via(headers: &mut HeaderMap, version: http::Version) -> bool {
    let via = match version {
        http::Version::HTTP_2 => VIA_20,
        http::Version::HTTP_10 => VIA_10,
        _ => VIA_11,
    };
    let has_earlier_hops = headers.append_line(header::VIA, via);
    !has_earlier_hops || count_hops(headers) <= HOPS_MAX
}

/// True if the gateway adds a per-client or per-request value to this header just before it
/// forwards a request.
pub fn is_added(name: &HeaderName) -> bool {
    const ADDED: [&str; 4] = ["x-forwarded-for", "via", "x-request-id", "forwarded"];
    ADDED
        .iter()
        .any(|added| is_same_in_any_spelling(name, added))
        || has_prefix_in_any_spelling(name.as_str(), "x-client-cert")
}

/// Returns the scheme that the client used, as trusted proxies report it. If several proxies have
/// added theirs to a list, the first is the client's. Some proxies report WebSockets as `ws` and
/// `wss`.
pub(crate) fn scheme(headers: &HeaderMap) -> Option<Scheme> {
    parse_scheme(list_elements(headers.get(X_FORWARDED_PROTO)?).next()?)
}

/// True if each scheme in `X-Forwarded-Proto` and `Forwarded` (RFC 7239, section 5.4) is HTTPS. If
/// a proxy appends to these headers, the client can forge the first scheme.
pub fn reports_only_https(headers: &HeaderMap) -> bool {
    let elements = |name: HeaderName| headers.get_all(name).into_iter().flat_map(list_elements);
    let parameters = elements(header::FORWARDED)
        .flat_map(|element| element.split(|byte| *byte == b';'))
        .filter_map(|pair| pair.trim_ascii().split_at_checked("proto=".len()))
        .filter(|(name, _)| name.eq_ignore_ascii_case(b"proto="))
        .map(|(_, value)| match value {
            [b'"', unquoted @ .., b'"'] => unquoted,
            _ => value,
        });
    elements(X_FORWARDED_PROTO)
        .chain(parameters)
        .all(|name| parse_scheme(name) == Some(Scheme::Https))
}

/// True if these headers, which a peer was not trusted to send, report HTTPS.
pub fn claims_https(removed: &[(HeaderName, HeaderValue)]) -> bool {
    removed
        .iter()
        .filter(|(name, _)| *name == X_FORWARDED_PROTO)
        .flat_map(|(_, line)| list_elements(line))
        .any(|name| parse_scheme(name) == Some(Scheme::Https))
}

fn parse_scheme(name: &[u8]) -> Option<Scheme> {
    if name.eq_ignore_ascii_case(b"https") || name.eq_ignore_ascii_case(b"wss") {
        Some(Scheme::Https)
    } else if name.eq_ignore_ascii_case(b"http") || name.eq_ignore_ascii_case(b"ws") {
        Some(Scheme::Http)
    } else {
        None
    }
}

/// Counts the Phalanx gateways in `Via`.
fn count_hops(headers: &HeaderMap) -> usize {
    headers
        .get_all(header::VIA)
        .iter()
        .flat_map(list_elements)
        .filter_map(|entry| str::from_utf8(entry).ok())
        // An entry is a protocol version and a name, such as `1.1 phalanx`.
        .filter(|entry| entry.split_whitespace().nth(1) == Some(PSEUDONYM))
        .count()
}

/// True if this is a valid request id: printable, and not too long.
pub fn is_id(id: &HeaderValue) -> bool {
    (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic)
}

/// Creates request ids from a random prefix of this worker and a number.
#[derive(Debug)]
pub struct RequestIds {
    /// Hexadecimal digits.
    prefix: [u8; ID_PREFIX_DIGITS],
    next: Cell<u64>,
}

impl Default for RequestIds {
    fn default() -> Self {
        // A hasher without input yields a number that depends only on its random keys.
        // That makes prefixes unique. They need not be secret.
        let random = RandomState::new().build_hasher().finish();
        let mut prefix = [0; ID_PREFIX_DIGITS];
        write_hex(&mut prefix, random);
        Self {
            prefix,
            next: Cell::new(0),
        }
    }
}

impl RequestIds {
    /// Returns the id that a trusted proxy has set, or a new one.
    pub fn for_request(&self, headers: &HeaderMap, trusted: bool) -> HeaderValue {
        if trusted
            && let Some(id) = headers.get(X_REQUEST_ID)
            && is_id(id)
        {
            return id.clone();
        }
        self.create()
    }

    /// Creates a new id.
    pub fn create(&self) -> HeaderValue {
        let number = self.next.get();
        self.next.set(number.wrapping_add(1));

        let mut text = [b'-'; ID_BYTES];
        text[..ID_PREFIX_DIGITS].copy_from_slice(&self.prefix);
        write_hex(&mut text[ID_PREFIX_DIGITS + 1..], number);

        // Digits and a hyphen are always valid, so the fallback is never used.
        transient_value(&text).unwrap_or(HeaderValue::from_static("-"))
    }
}

/// Fills `digits` with the lowest hexadecimal digits of `number`.
fn write_hex(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(number & 0xf) as usize];
        number >>= 4;
    }
}

/// Returns the host and port that the client has asked for, in lower case. Only trusted proxies can
/// send `X-Forwarded-Host`.
pub fn requested_authority(headers: &HeaderMap) -> Option<String> {
    [X_FORWARDED_HOST, header::HOST].iter().find_map(|name| {
        let list = headers.get(name)?.to_str().ok()?;
        // If several proxies have added a host, the first is the client's.
        let first = list.split(',').next()?.trim();
        let is_valid = super::host::canonical(first).is_some();
        is_valid.then(|| first.to_ascii_lowercase())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_and_only_trusted_proxies_can_set_them() {
        let ids = RequestIds::default();
        let mut headers = HeaderMap::new();
        headers.insert(X_REQUEST_ID, HeaderValue::from_static("mine"));
        let first = ids.for_request(&headers, false);
        assert_ne!(first, "mine");
        assert_ne!(first, ids.for_request(&headers, false));
        assert_eq!(first.len(), 27);
        assert_eq!(ids.for_request(&headers, true), "mine");
    }

    #[test]
    fn the_header_of_a_trusted_proxy_is_extended() {
        let peer = HeaderValue::from_static("192.0.2.9");
        let mut headers = HeaderMap::new();
        headers
            .try_append(X_FORWARDED_FOR, HeaderValue::from_static("192.0.2.1"))
            .unwrap();
        headers
            .try_append(X_FORWARDED_FOR, HeaderValue::from_static("192.0.2.2"))
            .unwrap();
        assert!(add(
            &mut headers,
            &peer,
            Overrides::default(),
            None,
            http::Version::HTTP_11,
            false
        ));
        assert_eq!(headers[X_FORWARDED_FOR], "192.0.2.1, 192.0.2.2, 192.0.2.9");
        assert_eq!(headers[X_FORWARDED_PROTO], "http");
    }

    #[test]
    fn a_reported_scheme_is_read_in_every_form_that_proxies_use() {
        let mut headers = HeaderMap::new();
        assert_eq!(scheme(&headers), None);
        for (reported, want) in [
            ("HTTPS", Some(Scheme::Https)),
            ("https, http", Some(Scheme::Https)),
            ("http,https", Some(Scheme::Http)),
            ("wss", Some(Scheme::Https)),
            ("ws", Some(Scheme::Http)),
            ("javascript", None),
            ("", None),
        ] {
            headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static(reported));
            assert_eq!(scheme(&headers), want, "{reported}");
        }
    }

    #[test]
    fn only_a_loop_through_the_same_kind_of_gateway_is_detected() {
        let peer = HeaderValue::from_static("192.0.2.9");
        let mut headers = HeaderMap::new();
        headers
            .try_append(
                header::VIA,
                HeaderValue::from_bytes(b"1.1 \xe9, 1.1 b, 1.1 c, 1.0 d (phalanx), 1.1 phalanx")
                    .unwrap(),
            )
            .unwrap();
        for _ in 0..HOPS_MAX - 1 {
            assert!(add(
                &mut headers,
                &peer,
                Overrides::default(),
                None,
                http::Version::HTTP_11,
                false
            ));
        }
        assert!(!add(
            &mut headers,
            &peer,
            Overrides::default(),
            None,
            http::Version::HTTP_11,
            false
        ));
    }
}
