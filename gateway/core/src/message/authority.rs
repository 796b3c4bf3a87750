//! Checks the URL of a request, and reads the host to which the request is addressed.

use std::{cell::RefCell, rc::Rc};

use http::{HeaderValue, Method, Uri, Version, header, request::Parts, uri::PathAndQuery};

use crate::message::{error::ErrorResponse, host, path};

const PORT_DIGITS_MAX: usize = 5;

/// The host to which a request is addressed.
pub struct RequestHost {
    /// The `Host` header as the client sent it. `None` for an HTTP/1.0 request without one.
    pub authority: Option<HeaderValue>,
    /// The normalised host name, for comparisons. Empty without a `Host` header.
    pub host: Rc<str>,
}

/// The `Host` header of the last request on a connection, with its normalised name. Most clients
/// repeat the same `Host`, so it needs no parsing again.
#[derive(Debug, Default)]
pub struct LastHost(RefCell<Option<CachedHost>>);

#[derive(Debug)]
struct CachedHost {
    /// The header as the client sent it.
    authority: Box<[u8]>,
    /// The normalised host name.
    host: Rc<str>,
}

impl LastHost {
    /// Returns the normalised host name of this header, or `None` if the header is not a valid
    /// host.
    fn normalise(&self, authority: &HeaderValue) -> Option<Rc<str>> {
        if let Some(cached) = &*self.0.borrow()
            && *cached.authority == *authority.as_bytes()
        {
            return Some(cached.host.clone());
        }

        let text = authority.to_str().ok()?;
        if has_long_port(text) {
            return None;
        }
        let host: Rc<str> = host::canonical(text)?.into();
        *self.0.borrow_mut() = Some(CachedHost {
            authority: authority.as_bytes().into(),
            host: host.clone(),
        });
        Some(host)
    }
}

/// Applies [`path::encode_non_ascii`] to the URL of a request.
///
/// # Errors
///
/// Fails if the encoded URL is too long.
#[inline]
pub fn encode_url(uri: &mut Uri) -> Result<(), ErrorResponse> {
    let target = uri.path_and_query().map_or("", PathAndQuery::as_str);
    if !target.is_ascii() {
        *uri = with_encoded_target(uri, target).ok_or_else(ErrorResponse::target_too_long)?;
    }
    Ok(())
}

#[cold]
fn with_encoded_target(uri: &Uri, target: &str) -> Option<Uri> {
    let encoded = path::encode_non_ascii(target).into_owned();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(encoded).ok()?);
    Uri::from_parts(parts).ok()
}

/// Reads the host of a request (RFC 9112, section 3.2).
///
/// # Errors
///
/// Rejects `CONNECT`, a request target that is too long, and a host that is missing, invalid, or
/// could be read differently by two parsers.
pub fn read(
    head: &Parts,
    target_bytes_max: usize,
    cache: &LastHost,
) -> Result<RequestHost, ErrorResponse> {
    if head.method == Method::CONNECT {
        return Err(ErrorResponse::bad_request(
            "The gateway does not support CONNECT",
        ));
    }

    let target_bytes = head
        .uri
        .path_and_query()
        .map_or(0, |target| target.as_str().len());
    if target_bytes > target_bytes_max {
        return Err(ErrorResponse::target_too_long());
    }

    let mut hosts = head.headers.get_all(header::HOST).iter();
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(ErrorResponse::bad_request(
            "The request has more than one Host header",
        ));
    }

    let Some(host) = host else {
        // Only an HTTP/1.0 request whose target has no host may omit the header.
        if head.version >= Version::HTTP_11 || head.uri.authority().is_some() {
            return Err(ErrorResponse::bad_request("The request has no Host header"));
        }
        return Ok(RequestHost {
            authority: None,
            host: Rc::from(""),
        });
    };

    let name = cache
        .normalise(host)
        .ok_or_else(|| ErrorResponse::bad_request("The Host header is not valid"))?;
    if let Some(authority) = head.uri.authority() {
        if !matches!(head.uri.scheme_str(), Some("http" | "https")) {
            return Err(ErrorResponse::bad_request(
                "The scheme of the request target is not http or https",
            ));
        }
        let target_host = authority.as_str().as_bytes();
        if !target_host.eq_ignore_ascii_case(host.as_bytes()) {
            return Err(ErrorResponse::bad_request(
                "The Host header and the request target have different hosts",
            ));
        }
    }

    Ok(RequestHost {
        authority: Some(host.clone()),
        host: name,
    })
}

/// True if the port has more digits than any port needs. Only leading zeros can make it valid.
fn has_long_port(authority: &str) -> bool {
    let is_ipv6_without_port = authority.ends_with(']');
    let (_, port) = authority.rsplit_once(':').unwrap_or_default();
    !is_ipv6_without_port && port.len() > PORT_DIGITS_MAX
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    const TARGET_BYTES_MAX: usize = 16;

    /// The name of the host, or the text of the refusal.
    type Outcome = Result<&'static str, &'static str>;

    fn head(version: Version, target: &str, hosts: &[&str]) -> Parts {
        let mut request = Request::get(target).version(version);
        for host in hosts {
            request = request.header(header::HOST, host.as_bytes());
        }
        request.body(()).unwrap().into_parts().0
    }

    fn read_name(head: &Parts, cache: &LastHost) -> Result<String, ErrorResponse> {
        read(head, TARGET_BYTES_MAX, cache).map(|found| found.host.to_string())
    }

    #[test]
    fn a_request_needs_exactly_one_host_that_agrees_with_its_target() {
        const MISSING: &str = "The request has no Host header";
        const REPEATED: &str = "The request has more than one Host header";
        const DIFFERENT: &str = "The Host header and the request target have different hosts";
        const SCHEME: &str = "The scheme of the request target is not http or https";
        let cases: &[(Version, &str, &[&str], Outcome)] = &[
            (Version::HTTP_11, "/", &["a"], Ok("a")),
            (Version::HTTP_11, "http://A:1/", &["a:1"], Ok("a")),
            (Version::HTTP_11, "https://a/", &["a"], Ok("a")),
            (Version::HTTP_10, "/", &[], Ok("")),
            (Version::HTTP_10, "http://a/", &[], Err(MISSING)),
            (Version::HTTP_11, "/", &[], Err(MISSING)),
            (Version::HTTP_2, "/", &[], Err(MISSING)),
            (Version::HTTP_10, "/", &["a", "a"], Err(REPEATED)),
            (Version::HTTP_2, "/", &["a", "b"], Err(REPEATED)),
            (Version::HTTP_10, "http://b/", &["a"], Err(DIFFERENT)),
            (Version::HTTP_11, "http://a:1/", &["a:2"], Err(DIFFERENT)),
            (Version::HTTP_11, "http://a/", &["a:1"], Err(DIFFERENT)),
            (Version::HTTP_11, "http://u@a/", &["a"], Err(DIFFERENT)),
            (Version::HTTP_11, "ws://a/", &["a"], Err(SCHEME)),
            (Version::HTTP_11, "a:1", &["a:1"], Err(SCHEME)),
        ];
        for &(version, target, hosts, want) in cases {
            assert_eq!(
                read_name(&head(version, target, hosts), &LastHost::default()),
                want.map(str::to_owned).map_err(ErrorResponse::bad_request),
                "{version:?} {target} {hosts:?}"
            );
        }
    }

    #[test]
    fn connect_is_refused_even_with_a_valid_host_and_path() {
        let mut head = head(Version::HTTP_11, "/", &["a"]);
        head.method = Method::CONNECT;
        let error = ErrorResponse::bad_request("The gateway does not support CONNECT");
        assert_eq!(read_name(&head, &LastHost::default()), Err(error));
    }

    #[test]
    fn the_query_counts_towards_the_length_of_the_target() {
        let read_target =
            |target| read_name(&head(Version::HTTP_2, target, &["a"]), &LastHost::default());
        assert_eq!(read_target("/234567?90123456"), Ok("a".to_owned()));
        assert_eq!(
            read_target("/234567?901234567"),
            Err(ErrorResponse::target_too_long())
        );
    }

    #[test]
    fn a_target_that_is_too_long_to_encode_is_refused() {
        let mut uri: Uri = format!("/{}", "é".repeat(11_000)).parse().unwrap();
        assert_eq!(encode_url(&mut uri), Err(ErrorResponse::target_too_long()));
    }

    #[test]
    fn each_host_of_a_connection_is_checked_on_its_own() {
        let cache = LastHost::default();
        for (host, name) in [
            ("a.example", Some("a.example")),
            ("b.example", Some("b.example")),
            ("b.example.org", Some("b.example.org")),
            ("b.example", Some("b.example")),
            ("b.example/", None),
            ("B.example.:65535", Some("b.example")),
            ("b.example:000080", None),
            ("[::ffff:192.0.2.1]", Some("[::ffff:192.0.2.1]")),
            ("[::1]:000080", None),
            ("é.example", None),
        ] {
            let want = name
                .map(str::to_owned)
                .ok_or_else(|| ErrorResponse::bad_request("The Host header is not valid"));
            // The second request finds a valid host in the cache.
            for _ in 0..2 {
                assert_eq!(
                    read_name(&head(Version::HTTP_11, "/", &[host]), &cache),
                    want,
                    "{host}"
                );
            }
        }
    }
}
