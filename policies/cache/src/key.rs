//! The cache key: everything in a request that selects the response, except the `Vary` headers.
//!
//! A key is a sequence of bytes. It begins with the version of the config, the route and the URL,
//! which [`KeyUrl`] can decode again. Then come the headers that can change the response, and the
//! [`Owner`]s by which the policy partitions the cache.

pub(crate) mod query;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use model::{Name, route::Scheme};
use policy::{
    CONSUMER_HEADER, Dependence, Exchange,
    caller::CallerFact,
    message::headers::{identifies_client, is_same_in_any_spelling},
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
pub(crate) type KeyBytes = SmallVec<u8, 256>;

/// Appends a length-prefixed part.
fn write_part(part: &[u8], key: &mut KeyBytes) {
    key.extend_from_slice_copy(&u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
    key.extend_from_slice_copy(part);
}

/// Ends a list of parts with an empty part.
fn end_list(key: &mut KeyBytes) {
    write_part(b"", key);
}

/// Returns the key for a request, or `None` if the cache is partitioned by caller and the caller is
/// unknown. `version` identifies the config of the rest of the route.
pub(crate) fn key(exchange: &Exchange<'_>, version: u64, owners: &[Owner]) -> Option<KeyBytes> {
    let mut key = KeyBytes::new();
    let headers = &*exchange.headers;
    key.extend_from_slice_copy(&version.to_le_bytes());
    write_part(exchange.route.as_str().as_bytes(), &mut key);
    key.push(exchange.arrival.scheme(headers) as u8);

    // The host includes the port, because some targets put the port into links.
    write_lines(headers, header::HOST.as_str(), &mut key);
    write_part(exchange.path.as_bytes(), &mut key);
    // An empty query differs from no query.
    key.push(u8::from(exchange.query.is_some()));
    let query = exchange.query.as_deref().unwrap_or_default();
    write_part(query.as_bytes(), &mut key);

    let is_keyed = |name: &str| is_original_url_header(name) || SHAPING_HEADERS.contains(&name);
    write_headers(headers, |name| is_keyed(name.as_str()), &mut key);
    write_forwarded(headers, &mut key);
    for name in exchange.remaining.chosen_headers() {
        write_headers(
            headers,
            |sent| is_same_in_any_spelling(sent, name),
            &mut key,
        );
    }

    for owner in owners {
        write_owner(exchange, owner, &mut key)?;
    }
    Some(key)
}

/// Appends the caller or header for which a response is stored. Returns `None` if it is unknown.
fn write_owner(exchange: &Exchange<'_>, owner: &Owner, key: &mut KeyBytes) -> Option<()> {
    let caller = exchange.caller.as_ref();
    match owner {
        Owner::Header(name) => {
            let headers = exchange.headers_with_credentials();
            let changes = exchange.hooks.notes.get::<PersonalChanges>();
            let is_changed = changes.is_some_and(|changes| changes.headers.contains(name));
            // A policy has removed the header. Without its value, all callers would get one key.
            if is_changed && !headers.contains_key(name) {
                return None;
            }
            write_headers(&headers, |sent| is_same_in_any_spelling(sent, name), key);
        }
        Owner::Consumer => write_part(caller?.consumer.as_ref()?.as_str().as_bytes(), key),
        Owner::Group => {
            let groups = &caller?.groups;
            if groups.is_empty() {
                return None;
            }
            write_groups(groups, key);
        }
        Owner::Subject => {
            // A subject is only unique for its issuer.
            for fact in [CallerFact::Issuer, CallerFact::Subject] {
                write_part(caller?.fact(fact)?.as_text()?.as_bytes(), key);
            }
        }
    }
    Some(())
}

/// Returns the request headers with credentials and identities. The policies of the route have
/// either declared these headers, or changed them without a declaration.
pub(crate) fn identity_headers(exchange: &Exchange<'_>) -> SmallVec<HeaderName, 4> {
    let mut names: SmallVec<HeaderName, 4> = SmallVec::new();
    if let Some(changes) = exchange.hooks.notes.get::<PersonalChanges>() {
        names.extend(changes.headers.iter().cloned());
    }
    exchange.remaining.for_each_declaration(&mut |policy| {
        names.extend(policy.credential_headers());
        names.extend(policy.identity_headers.iter().cloned());
    });
    names
}

/// Appends everything about the caller that shapes the response. One consumer can stand for many
/// people, and the gateway may name each of them to the target. `dependence` describes the rest of
/// the route.
pub(crate) fn write_identity(
    exchange: &Exchange<'_>,
    owners: &[Owner],
    dependence: Dependence,
    key: &mut KeyBytes,
) {
    let reads_caller = dependence == Dependence::Caller;
    // `by: group` states that it does not matter which member sends a request.
    // The target still gets `X-Consumer`. In the key, it would make the setting useless. Removing
    // it would break the personal pages of the same route.
    let distinguishes_members = reads_caller || !owners.contains(&Owner::Group);
    let names = identity_headers(exchange);
    let is_identifying = |name: &HeaderName| match name.as_str() {
        CONSUMER_HEADER => distinguishes_members,
        // A request with cookies gets only public responses.
        "cookie" => reads_caller,
        _ => names.contains(name) || identifies_client(name),
    };
    write_headers(exchange.headers, is_identifying, key);

    match exchange.certificate {
        Some(certificate) if distinguishes_members => {
            write_part(certificate.info.fingerprint.as_bytes(), key)
        }
        // An empty part keeps the positions of the following parts.
        _ => write_part(b"", key),
    }

    if reads_caller && let Some(caller) = exchange.caller.as_ref() {
        for fact in [
            CallerFact::Consumer,
            CallerFact::Groups,
            CallerFact::Key,
            CallerFact::Claims,
        ] {
            let json = caller.fact(fact).map(|value| value.to_json());
            write_part(&json.unwrap_or_default(), key);
        }
        // The revision stands for the labels, which only expressions of their owner may read.
        let consumer = caller.consumer.as_ref();
        let revision = consumer.and_then(|name| exchange.directory.consumer_revision(name));
        write_part(&revision.unwrap_or_default().0.to_le_bytes(), key);
        // A step of a composed route can send the hidden credentials to its target.
        for value in caller.hidden.values() {
            write_part(value, key);
        }
    }
}

/// Appends the whole set of groups, since each can affect the response.
fn write_groups(groups: &[Name], key: &mut KeyBytes) {
    let mut names: SmallVec<&str, 8> = groups.iter().map(Name::as_str).collect();
    names.sort_unstable();
    names.dedup();
    // One part per name, terminated by an empty part. Group names are never empty.
    for name in names {
        write_part(name.as_bytes(), key);
    }
    end_list(key);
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
        let mut reader = KeyReader { rest: key };
        let _version = u64::from_le_bytes(reader.read_array()?);
        let route = reader.read_part()?;
        let is_https = reader.read_byte()? == Scheme::Https as u8;

        // An HTTP/1.0 request can have no host.
        let host_lines = u16::from_le_bytes(reader.read_array()?);
        let host = if host_lines == 1 {
            reader.read_part()?
        } else {
            ""
        };

        let path = reader.read_part()?;
        let has_query = reader.read_byte()? == 1;
        let query = reader.read_part()?;
        Some(Self {
            route,
            is_https,
            host,
            path,
            query: has_query.then_some(query),
        })
    }
}

/// A cursor in an encoded key.
struct KeyReader<'k> {
    rest: &'k [u8],
}

impl<'k> KeyReader<'k> {
    fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*bytes)
    }

    fn read_byte(&mut self) -> Option<u8> {
        self.read_array().map(u8::from_le_bytes)
    }

    /// Reads a length-prefixed part as text.
    fn read_part(&mut self) -> Option<&'k str> {
        let length = u32::from_le_bytes(self.read_array()?);
        let (part, rest) = self.rest.split_at_checked(length as usize)?;
        self.rest = rest;
        std::str::from_utf8(part).ok()
    }
}

/// True for the headers in [`ORIGINAL_URL_HEADERS`], in every spelling.
fn is_original_url_header(name: &str) -> bool {
    // All names in the list begin with one of these letters, so most headers skip the search.
    name.starts_with(['x', 'f'])
        && ORIGINAL_URL_HEADERS
            .iter()
            .any(|known| is_same_in_any_spelling(name, known))
}

/// Writes the names and lines of the headers that `is_wanted` accepts. Two spellings of a name get
/// different keys, because only some targets treat them alike.
fn write_headers(headers: &HeaderMap, is_wanted: impl Fn(&HeaderName) -> bool, key: &mut KeyBytes) {
    let mut names: SmallVec<&str, 8> = headers
        .keys()
        .filter(|name| is_wanted(name))
        .map(HeaderName::as_str)
        .collect();
    names.sort_unstable();
    for name in names {
        write_part(name.as_bytes(), key);
        write_lines(headers, name, key);
    }
    end_list(key);
}

/// Writes `host` and `proto` of `Forwarded` (RFC 7239), but not the addresses of clients. Targets
/// read the first or the last element, so the positions count too.
fn write_forwarded(headers: &HeaderMap, key: &mut KeyBytes) {
    let lines = headers.get_all(header::FORWARDED);
    let is_relevant = lines
        .iter()
        .map(HeaderValue::as_bytes)
        .flat_map(|line| line.split(|byte| matches!(byte, b',' | b';')))
        .any(affects_url);
    if is_relevant {
        for line in &lines {
            write_forwarded_line(line, key);
        }
    }
    end_list(key);
}

/// Writes the pairs that affect the URL, with a marker after each element and after the line.
/// `for=a, for=b;host=c` becomes the parts `,`, `host=c`, `,` and a line feed.
fn write_forwarded_line(line: &HeaderValue, key: &mut KeyBytes) {
    for element in line.as_bytes().split(|byte| *byte == b',') {
        let pairs = element
            .split(|byte| *byte == b';')
            .filter(|pair| affects_url(pair));
        for pair in pairs {
            write_part(pair, key);
        }
        write_part(b",", key);
    }
    write_part(b"\n", key);
}

/// True if a pair of `Forwarded` can change the host or scheme that a target reads. Some targets
/// search for `host=` anywhere, and an open quote can hide the pairs after it.
fn affects_url(pair: &[u8]) -> bool {
    let contains_word = |word: &[u8]| {
        pair.windows(word.len())
            .any(|part| part.eq_ignore_ascii_case(word))
    };
    let quotes = pair.iter().filter(|byte| **byte == b'"').count();
    let has_open_quote = quotes % 2 == 1;
    let has_escape = pair.contains(&b'\\');
    contains_word(b"host") || contains_word(b"proto") || has_open_quote || has_escape
}

/// Writes all lines of a header.
fn write_lines(headers: &HeaderMap, name: &str, key: &mut KeyBytes) {
    let lines = headers.get_all(name);
    // A message has at most 32,768 lines.
    let count = u16::try_from(lines.iter().count()).unwrap_or(u16::MAX);
    key.extend_from_slice_copy(&count.to_le_bytes());
    for line in &lines {
        write_part(line.as_bytes(), key);
    }
}
