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
