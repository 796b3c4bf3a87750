//! The cache key: everything in a request that selects the response, except the `Vary` headers.

pub(crate) mod query;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use model::{Name, route::Scheme};
use policy::{
    CONSUMER_HEADER, Dependence, Exchange,
    caller::CallerFact,
    message::headers::{identifies_client, is_same_for_some},
    notes::PersonalChanges,
};
use smallvec::SmallVec;

/// Headers in which proxies pass on the original URL. Some targets copy them into links, or even
/// serve another path. For untrusted clients, the gateway strips only the best-known ones.
const ORIGINAL_URL_HEADERS: [&str; 20] = [
    "front-end-https",
    "x-forwarded-host",
    "x-forwarded-path",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-forwarded-uri",
    "x-host",
    "x-http-host-override",
    "x-original-host",
    "x-original-uri",
    "x-original-url",
    "x-rewrite-url",
    "x-scheme",
    "x-script-name",
    "x-url-scheme",
];

/// Headers that choose the form of a response, but that targets often omit from `Vary`: preferences
/// (RFC 7240), deltas (RFC 3229), and the paging and the schema of PostgREST.
const SHAPING_HEADERS: [&str; 4] = ["a-im", "accept-profile", "prefer", "range-unit"];

/// The caller or header for which a response is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Owner {
    Consumer,
    Group,
    Subject,
    Header(HeaderName),
}

/// An encoded key. Each part is length-prefixed, so that different requests never collide.
pub(crate) type KeyBytes = SmallVec<[u8; 256]>;

/// Appends a length-prefixed part.
fn write(part: &[u8], key: &mut KeyBytes) {
    key.extend_from_slice(&u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
    key.extend_from_slice(part);
}

/// Returns the key for a request, or `None` if the cache is partitioned by caller and the caller is
/// unknown. `version` identifies the config of the rest of the route.
pub(crate) fn key(exchange: &Exchange<'_>, version: u64, owners: &[Owner]) -> Option<KeyBytes> {
    let mut key = KeyBytes::new();
    let headers = &*exchange.headers;
    key.extend_from_slice(&version.to_le_bytes());
    write(exchange.route.as_str().as_bytes(), &mut key);
    key.push(exchange.arrival.scheme(headers) as u8);

    // With the port, because some targets put it into links.
    write_lines(headers, header::HOST.as_str(), &mut key);
    write(exchange.path.as_bytes(), &mut key);
    // An empty query differs from no query.
    key.push(u8::from(exchange.query.is_some()));
    write(
        exchange.query.as_deref().unwrap_or_default().as_bytes(),
        &mut key,
    );

    let is_keyed = |name: &str| is_original_url_header(name) || SHAPING_HEADERS.contains(&name);
    write_headers(headers, |name| is_keyed(name.as_str()), &mut key);
    write_forwarded(headers, &mut key);
    for name in exchange.remaining.chosen_headers() {
        write_headers(headers, |sent| is_same_for_some(sent, name), &mut key);
    }

    let changes = exchange.hooks.notes.get::<PersonalChanges>();
    let is_removed = |name: &HeaderName| {
        changes.is_some_and(|changes| changes.headers.contains(name))
            && !exchange.headers_with_credentials().contains_key(name)
    };
    for owner in owners {
        let caller = exchange.caller.as_ref();
        match owner {
            // Without the value, all callers would get one key.
            Owner::Header(name) if is_removed(name) => return None,
            Owner::Header(name) => write_headers(
                &exchange.headers_with_credentials(),
                |sent| is_same_for_some(sent, name),
                &mut key,
            ),
            Owner::Consumer => write(caller?.consumer.as_ref()?.as_str().as_bytes(), &mut key),
            Owner::Group => write_groups(&caller?.groups, &mut key)?,
            Owner::Subject => {
                // A subject is only unique for its issuer.
                for fact in [CallerFact::Issuer, CallerFact::Subject] {
                    write(caller?.fact(fact)?.as_text()?.as_bytes(), &mut key);
                }
            }
        }
    }
    Some(key)
}

/// Returns the request headers with credentials and identities: those that the policies of the
/// route declare, and those that they have changed without a declaration.
pub(crate) fn identity_headers(exchange: &Exchange<'_>) -> SmallVec<[HeaderName; 4]> {
    let changes = exchange.hooks.notes.get::<PersonalChanges>();
    let mut names = changes.map_or_else(SmallVec::new, |changes| {
        SmallVec::from(&changes.headers[..])
    });
    exchange.remaining.for_each_declaration(&mut |policy| {
        names.extend(
            policy
                .credential_headers()
                .chain(policy.identity_headers.iter().cloned()),
        );
    });
    names
}

/// Appends everything about the caller that shapes the response. One consumer can stand for many
/// people, and the gateway may name each of them to the target. `dependence` is that of the rest of
/// the route.
pub(crate) fn write_identity(
    exchange: &Exchange<'_>,
    owners: &[Owner],
    dependence: Dependence,
    key: &mut KeyBytes,
) {
    let reads_caller = dependence == Dependence::Caller;
    // `by: group` states that it does not matter which member sends a request.
    let names_member = reads_caller || !owners.contains(&Owner::Group);
    let names = identity_headers(exchange);
    let identifies = |name: &HeaderName| match name.as_str() {
        CONSUMER_HEADER => names_member,
        // A request with cookies gets only public responses.
        "cookie" => reads_caller,
        _ => names.contains(name) || identifies_client(name),
    };
    write_headers(exchange.headers, identifies, key);

    let certificate = exchange.certificate.filter(|_| names_member);
    write(
        certificate.map_or(&[], |certificate| certificate.info.fingerprint.as_bytes()),
        key,
    );
    if let Some(caller) = exchange.caller.as_ref().filter(|_| reads_caller) {
        for fact in [
            CallerFact::Consumer,
            CallerFact::Groups,
            CallerFact::Key,
            CallerFact::Claims,
        ] {
            write(
                &caller
                    .fact(fact)
                    .map(|value| value.to_json())
                    .unwrap_or_default(),
                key,
            );
        }
        // A step can send them.
        for value in caller.hidden.values() {
            write(value, key);
        }
    }
}

/// Appends the whole set of groups, since each can affect the response. Returns `None` if it is
/// empty.
fn write_groups(groups: &[Name], key: &mut KeyBytes) -> Option<()> {
    let mut names: SmallVec<[&str; 8]> = groups.iter().map(Name::as_str).collect();
    names.sort_unstable();
    names.dedup();
    // One part per name, terminated by an empty part. Group names are never empty.
    names
        .iter()
        .chain([&""])
        .for_each(|name| write(name.as_bytes(), key));
    (!names.is_empty()).then_some(())
}

/// The URL in a key, and the route.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyUrl<'k> {
    pub(crate) route: &'k str,
    pub(crate) is_https: bool,
    /// The `Host` header.
    pub(crate) host: &'k str,
    pub(crate) path: &'k str,
    pub(crate) query: Option<&'k str>,
}

impl<'k> KeyUrl<'k> {
    /// Decodes the route and URL at the start of a key.
    pub(crate) fn read(key: &'k [u8]) -> Option<Self> {
        let mut rest = key.get(8..)?;
        let byte = |rest: &mut &'k [u8]| {
            let (byte, after) = rest.split_first()?;
            *rest = after;
            Some(*byte)
        };
        let part = |rest: &mut &'k [u8]| {
            let (length, after) = rest.split_first_chunk::<4>()?;
            let (part, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            *rest = after;
            std::str::from_utf8(part).ok()
        };
        let route = part(&mut rest)?;
        let is_https = byte(&mut rest)? == Scheme::Https as u8;

        // An HTTP/1.0 request can have no host.
        let (hosts, after) = rest.split_first_chunk::<2>()?;
        rest = after;
        let host = if u16::from_le_bytes(*hosts) == 1 {
            part(&mut rest)?
        } else {
            ""
        };
        let path = part(&mut rest)?;
        let has_query = byte(&mut rest)? == 1;
        let query = part(&mut rest)?;
        Some(Self {
            route,
            is_https,
            host,
            path,
            query: has_query.then_some(query),
        })
    }
}

/// True for the headers in [`ORIGINAL_URL_HEADERS`], in every spelling.
fn is_original_url_header(name: &str) -> bool {
    name.starts_with(['x', 'f'])
        && ORIGINAL_URL_HEADERS
            .iter()
            .any(|known| is_same_for_some(name, known))
}

/// Writes the names and lines of the headers that `is_wanted` accepts. Two spellings of a name get
/// different keys, because only some targets treat them alike.
fn write_headers(headers: &HeaderMap, is_wanted: impl Fn(&HeaderName) -> bool, key: &mut KeyBytes) {
    let mut names: SmallVec<[&str; 8]> = headers
        .keys()
        .filter(|name| is_wanted(name))
        .map(HeaderName::as_str)
        .collect();
    names.sort_unstable();
    for name in names {
        write(name.as_bytes(), key);
        write_lines(headers, name, key);
    }
    write(b"", key);
}

/// Writes `host` and `proto` of `Forwarded` (RFC 7239), but not the addresses of clients. Targets
/// read the first or the last element, so the positions count too.
fn write_forwarded(headers: &HeaderMap, key: &mut KeyBytes) {
    let lines = || {
        headers
            .get_all(header::FORWARDED)
            .iter()
            .map(HeaderValue::as_bytes)
    };
    if lines()
        .flat_map(|line| line.split(|byte| matches!(byte, b',' | b';')))
        .any(affects_url)
    {
        for line in lines() {
            for element in line.split(|byte| *byte == b',') {
                let pairs = element
                    .split(|byte| *byte == b';')
                    .filter(|pair| affects_url(pair));
                for pair in pairs {
                    write(pair, key);
                }
                write(b",", key);
            }
            write(b"\n", key);
        }
    }
    write(b"", key);
}

/// True if a pair of `Forwarded` can change the host or scheme that a target reads. Some targets
/// search for `host=` anywhere, and an open quote can hide the pairs after it.
fn affects_url(pair: &[u8]) -> bool {
    let has = |word: &[u8]| {
        pair.windows(word.len())
            .any(|part| part.eq_ignore_ascii_case(word))
    };
    let has_open_quote = pair
        .iter()
        .fold(false, |is_open, byte| is_open != (*byte == b'"'));
    has(b"host") || has(b"proto") || has_open_quote || pair.contains(&b'\\')
}

/// Writes all lines of a header.
fn write_lines(headers: &HeaderMap, name: &str, key: &mut KeyBytes) {
    let lines = headers.get_all(name);
    // A message has at most 32,768 lines.
    let count = u16::try_from(lines.iter().count()).unwrap_or(u16::MAX);
    key.extend_from_slice(&count.to_le_bytes());
    for line in lines.iter() {
        write(line.as_bytes(), key);
    }
}
