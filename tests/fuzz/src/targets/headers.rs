//! The headers that are forwarded. The first byte of an input contains flags, and the rest contains
//! header lines. Bit 0: the peer is a trusted proxy. Bit 1: the response is an upgrade. Bit 2: the
//! peer is trusted with the client's identity.

use gateway_core::message::{
    forwarded,
    headers::{self, HopInfo, Trust},
};
use http::{HeaderMap, HeaderName, HeaderValue, Version, header};

use crate::Input;

/// Hop-by-hop headers (RFC 9110, section 7.6.1), and similar headers that some proxies use.
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "transfer-encoding",
    "upgrade",
];
/// Headers that state the client's identity.
const IDENTITY_HEADERS: [&str; 21] = [
    "client-cert",
    "client-cert-chain",
    "forwarded",
    "x-real-ip",
    "x-request-id",
    "x-client-ip",
    "true-client-ip",
    "x-original-url",
    "x-rewrite-url",
    "cf-connecting-ip",
    "cf-connecting-ipv6",
    "client-ip",
    "fastly-client-ip",
    "fly-client-ip",
    "x-appengine-user-ip",
    "x-azure-clientip",
    "x-cluster-client-ip",
    "x-envoy-external-address",
    "x-nf-client-connection-ip",
    "x-original-forwarded-for",
    "x-vercel-forwarded-for",
];
const CLAIM_PREFIXES: [&str; 20] = [
    "x-forwarded",
    "x-phalanx-",
    "x-consumer",
    "x-auth-",
    "x-client-cert",
    "cf-access-",
    "remote-",
    "x-amzn-oidc-",
    "x-authenticated-",
    "x-authentik-",
    "x-goog-authenticated-user-",
    "x-goog-iap-",
    "x-ms-client-principal",
    "x-remote-",
    "x-webauth-",
    "ssl-client",
    "x-arr-clientcert",
    "x-ssl-cert",
    "x-ssl-client",
    "x-tls-client",
];
/// Protected headers about the client's address and connection, which a trusted proxy may send.
const CLIENT_CONNECTION_HEADERS: [&str; 26] = [
    "forwarded",
    "true-client-ip",
    "x-client-ip",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-real-ip",
    "x-request-id",
    "cf-connecting-ip",
    "cf-connecting-ipv6",
    "client-ip",
    "fastly-client-ip",
    "fly-client-ip",
    "x-appengine-user-ip",
    "x-azure-clientip",
    "x-cluster-client-ip",
    "x-envoy-external-address",
    "x-nf-client-connection-ip",
    "x-original-forwarded-for",
    "x-vercel-forwarded-for",
];
/// Headers that are dangerous in other spellings, such as `content_length`.
const ALIASED: [&str; 6] = [
    "content-encoding",
    "content-type",
    "content-length",
    "transfer-encoding",
    "host",
    "connection",
];
/// Headers that policies change, so that other spellings of them are dangerous too.
const CHANGED_BY_POLICIES: [&str; 8] = [
    "accept-charset",
    "accept-encoding",
    "content-digest",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
];
/// Headers that control the framing of a message.
const FRAMING: [&str; 2] = ["content-length", "transfer-encoding"];
/// Headers that are not allowed in any trailers (RFC 9110, section 6.5.1).
const NEVER_IN_TRAILERS: [&str; 2] = ["content-length", "trailer"];
/// Headers that are not allowed in the trailers of a request (RFC 9110, section 6.5.1).
const NEVER_IN_REQUEST_TRAILERS: [&str; 18] = [
    "authorization",
    "cache-control",
    "content-encoding",
    "content-range",
    "content-type",
    "cookie",
    "expect",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "max-forwards",
    "range",
    "host",
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
];

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    let flags = input.byte();
    let trust = Trust {
        addresses: flags & 1 != 0,
        identity: flags & 4 != 0,
    };
    let upgrade = flags & 2 != 0;
    let headers = read(input.0);
    request(&headers, trust);
    trailers(&headers);
    response_trailers(&headers);
    response(&headers, upgrade);
}

fn read(lines: &[u8]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for line in lines.split(|byte| *byte == b'\n').take(64) {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else {
            continue;
        };
        let name = HeaderName::from_bytes(&line[..colon]);
        let value = line[colon + 1..].trim_ascii();
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value)) {
            headers
                .try_append(name, value)
                .expect("the input has few headers");
        }
    }
    headers
}

fn is_identity_header(name: &str) -> bool {
    IDENTITY_HEADERS.contains(&name) || CLAIM_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the name as seen by a server that treats every non-alphanumeric character as a hyphen.
/// Returns `None` if the name is unchanged.
fn alias(name: &str) -> Option<String> {
    let plain = name.replace(|byte: char| !byte.is_ascii_alphanumeric(), "-");
    (plain != name).then_some(plain)
}

fn is_forbidden(name: &str, trust: Trust) -> bool {
    match alias(name) {
        Some(plain) => {
            is_identity_header(&plain)
                || ALIASED.contains(&&*plain)
                || CHANGED_BY_POLICIES.contains(&&*plain)
        }
        None if CLIENT_CONNECTION_HEADERS.contains(&name) => !trust.addresses,
        None => !trust.identity && is_identity_header(name),
    }
}

/// Returns the options in `Connection`, in lower case.
fn tokens(headers: &HeaderMap) -> Vec<String> {
    let values = headers.get_all(header::CONNECTION).iter();
    let tokens = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    tokens
        .map(|token| String::from_utf8_lossy(token.trim_ascii()).to_ascii_lowercase())
        .collect()
}

/// True if this option in `Connection` removes the header with the same name.
fn removes_header(token: &str) -> bool {
    !is_identity_header(token)
        && !ALIASED.contains(&token)
        && !["keep-alive", "close", "upgrade"].contains(&token)
}

/// Checks that each header in `left` is also in `all`, with the same values.
fn assert_is_subset(left: &HeaderMap, all: &HeaderMap) {
    for name in left.keys() {
        assert!(
            left.get_all(name).iter().eq(all.get_all(name).iter()),
            "{name} was changed"
        );
    }
}

fn request(before: &HeaderMap, trust: Trust) {
    let mut after = before.clone();
    let HopInfo {
        upgrade, trailers, ..
    } = headers::clean_request(&mut after, trust);
    assert_is_subset(&after, before);

    let tokens = tokens(before);
    assert_eq!(
        upgrade,
        tokens.iter().any(|token| token == "upgrade") && before.contains_key("upgrade")
    );
    assert!(!trailers || before.contains_key("te"));

    for name in before.keys().map(HeaderName::as_str) {
        let hop = HOP_BY_HOP.contains(&name) && !(upgrade && name == "upgrade");
        let named = removes_header(name) && tokens.iter().any(|token| token == name);
        let is_removed = hop || named || is_forbidden(name, trust) || name == "expect";
        assert_eq!(
            after.contains_key(name),
            !is_removed,
            "{name}, {trust:?}, of {before:?}"
        );
    }

    // A second call must not change anything. `Upgrade` is removed first, because its `Connection`
    // header is already gone.
    let mut again = after.clone();
    again.remove(header::UPGRADE);
    let once = again.clone();
    let hop = headers::clean_request(&mut again, trust);
    assert_eq!((hop.upgrade, hop.trailers), (false, false));
    assert_eq!(again, once);
    forwarded(after, trust.addresses);
}

fn forwarded(mut headers: HeaderMap, trusted: bool) {
    let peer = HeaderValue::from_static("192.0.2.9");
    let mut before = headers
        .get_all("x-forwarded-for")
        .iter()
        .map(|value| value.as_bytes().to_vec())
        .collect::<Vec<_>>();
    let entries = headers.get_all(header::VIA).iter().count();
    let _ = forwarded::add(
        &mut headers,
        &peer,
        forwarded::Overrides::default(),
        None,
        Version::HTTP_11,
        false,
    );
    assert!(
        trusted || before.is_empty(),
        "the X-Forwarded-For header of an untrusted client was forwarded"
    );

    before.push(peer.as_bytes().to_vec());
    let chain: Vec<_> = headers.get_all("x-forwarded-for").iter().collect();
    assert_eq!(chain.len(), 1);
    assert_eq!(chain[0].as_bytes(), before.join(&b", "[..]));
    assert!(headers.contains_key("x-forwarded-proto"));
    assert_eq!(headers.get_all(header::VIA).iter().count(), entries + 1);
}

fn trailers(before: &HeaderMap) {
    let mut after = before.clone();
    headers::clean_trailers(&mut after);
    assert_is_subset(&after, before);
    for name in before.keys().map(HeaderName::as_str) {
        let of_head =
            NEVER_IN_TRAILERS.contains(&name) || NEVER_IN_REQUEST_TRAILERS.contains(&name);
        let is_removed = HOP_BY_HOP.contains(&name)
            || of_head
            || is_identity_header(name)
            || alias(name).is_some();
        assert_eq!(after.contains_key(name), !is_removed, "{name} in trailers");
    }
}

fn response_trailers(before: &HeaderMap) {
    let mut after = before.clone();
    headers::clean_response_trailers(&mut after);
    assert_is_subset(&after, before);
    for name in before.keys().map(HeaderName::as_str) {
        let is_removed = HOP_BY_HOP.contains(&name) || NEVER_IN_TRAILERS.contains(&name);
        assert_eq!(
            after.contains_key(name),
            !is_removed,
            "{name} in a response's trailers"
        );
    }
}

fn response(before: &HeaderMap, upgrade: bool) {
    let mut after = before.clone();
    headers::clean_response(&mut after, upgrade);
    assert_is_subset(&after, before);
    let tokens = tokens(before);
    for name in before.keys().map(HeaderName::as_str) {
        let stays = name == "proxy-authenticate" || upgrade && name == "upgrade";
        let named = removes_header(name) && tokens.iter().any(|token| token == name);
        let alias = alias(name).is_some_and(|plain| FRAMING.contains(&&*plain));
        let is_removed = !stays && (HOP_BY_HOP.contains(&name) || named || alias);
        assert_eq!(
            after.contains_key(name),
            !is_removed,
            "{name} in a response"
        );
    }

    let lengths: Vec<_> = before.get_all(header::CONTENT_LENGTH).iter().collect();
    let encodings: Vec<_> = before.get_all(header::TRANSFER_ENCODING).iter().collect();
    let plain = match (&lengths[..], &encodings[..]) {
        ([], []) => true,
        ([length], []) => length
            .to_str()
            .is_ok_and(|text| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())),
        ([], [encoding]) => encoding
            .as_bytes()
            .trim_ascii()
            .eq_ignore_ascii_case(b"chunked"),
        _ => false,
    };
    assert_eq!(headers::has_ambiguous_framing(before), !plain, "{before:?}");
}
