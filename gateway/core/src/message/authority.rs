//! Reads the host to which a request is addressed.

use std::{cell::RefCell, rc::Rc};

use http::{HeaderValue, Method, Version, header, request::Parts};

use crate::message::{error::ErrorResponse, host};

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

        let text = authority
            .to_str()
            .ok()
            .filter(|text| is_host(text.as_bytes()))?;
        let host: Rc<str> = host::canonical(text)?.into();
        *self.0.borrow_mut() = Some(CachedHost {
            authority: authority.as_bytes().into(),
            host: host.clone(),
        });
        Some(host)
    }
}

/// Reads the host of a request (RFC 9112, section 3.2). Rejects requests that two parsers could
/// read differently.
pub fn read(
    head: &Parts,
    target_bytes_max: usize,
    last: &LastHost,
) -> Result<RequestHost, ErrorResponse> {
    if head.method == Method::CONNECT {
        return Err(ErrorResponse::bad_request(
            "The gateway does not support CONNECT",
        ));
    }

    let target = head
        .uri
        .path_and_query()
        .map_or(0, |target| target.as_str().len());
    if target > target_bytes_max {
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
        if head.version >= Version::HTTP_11 || head.uri.authority().is_some() {
            return Err(ErrorResponse::bad_request("The request has no Host header"));
        }
        return Ok(RequestHost {
            authority: None,
            host: Rc::from(""),
        });
    };

    let name = last
        .normalise(host)
        .ok_or_else(|| ErrorResponse::bad_request("The Host header is not valid"))?;
    if let Some(named) = head.uri.authority() {
        if !matches!(head.uri.scheme_str(), Some("http" | "https")) {
            return Err(ErrorResponse::bad_request(
                "The scheme of the request target is not http or https",
            ));
        }
        if !named
            .as_str()
            .as_bytes()
            .eq_ignore_ascii_case(host.as_bytes())
        {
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

/// True for a name or address with an optional port. User names, paths and anything ambiguous are
/// invalid.
fn is_host(host: &[u8]) -> bool {
    let port_at = match host {
        [b'[', ..] => host
            .iter()
            .position(|byte| *byte == b']')
            .map(|end| end + 1),
        _ => Some(
            host.iter()
                .position(|byte| *byte == b':')
                .unwrap_or(host.len()),
        ),
    };
    let Some((name, port)) = port_at.and_then(|at| host.split_at_checked(at)) else {
        return false;
    };

    let is_valid_name = match name {
        [b'[', inner @ .., b']'] => inner
            .iter()
            .all(|byte| byte.is_ascii_hexdigit() || b":.".contains(byte)),
        name => name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(byte)),
    };
    let is_valid_port = match port {
        [] => true,
        [b':', digits @ ..] => digits.len() <= 5 && digits.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    !name.is_empty() && name.len() <= 255 && is_valid_name && is_valid_port
}
