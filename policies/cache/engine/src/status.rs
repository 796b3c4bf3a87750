//! The header `Cache-Status`, which reports how the cache handled a request (RFC 9211).

use http::{HeaderName, HeaderValue};

use crate::judge::Unstorable;

/// The name of the header.
pub const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// Why a request went to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Forwarded {
    /// The cache does not handle this request.
    Bypass,
    /// The cache handles no requests with this method.
    Method,
    /// Nothing is stored for the URL.
    UriMiss,
    /// No stored response for the URL matches this request.
    VaryMiss,
    /// The stored response was stale.
    Stale,
    /// The client asked for a fresh response, or may not be served the stored one.
    Request,
}

/// How the cache handled a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheStatus {
    /// The stored response was used. It is fresh for this many seconds, or stale if the number is
    /// negative.
    Hit {
        /// The remaining freshness lifetime, in seconds.
        ttl_s: i64,
    },
    /// The request was sent to the target.
    Forwarded {
        /// Why it was sent.
        why: Forwarded,
        /// The target's status, if it differs from the status sent to the client.
        status: Option<u16>,
        /// Whether the response was stored, or why not. `None` if that was not tried.
        stored: Option<Result<(), Unstorable>>,
    },
    /// The request was collapsed with another client's request and shares its response.
    Collapsed,
}

impl CacheStatus {
    /// Returns the value of the header.
    #[must_use]
    pub fn to_value(self) -> HeaderValue {
        let text = match self {
            Self::Hit { ttl_s } => format!("phalanx; hit; ttl={ttl_s}"),
            Self::Collapsed => return HeaderValue::from_static("phalanx; fwd=uri-miss; collapsed"),
            Self::Forwarded {
                why,
                status,
                stored,
            } => {
                let mut text = format!("phalanx; fwd={why}");
                if let Some(status) = status {
                    text += &format!("; fwd-status={status}");
                }
                match stored {
                    Some(Ok(())) => text += "; stored",
                    Some(Err(reason)) => text += &format!("; detail={}", reason.as_str()),
                    None => {}
                }
                text
            }
        };
        base::header_value::from_text(text).unwrap_or(HeaderValue::from_static("phalanx"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_form_of_the_rfc() {
        let forwarded = |why, status, stored| CacheStatus::Forwarded {
            why,
            status,
            stored,
        };
        for (status, want) in [
            (CacheStatus::Hit { ttl_s: -3 }, "phalanx; hit; ttl=-3"),
            (CacheStatus::Collapsed, "phalanx; fwd=uri-miss; collapsed"),
            (
                forwarded(Forwarded::UriMiss, None, Some(Ok(()))),
                "phalanx; fwd=uri-miss; stored",
            ),
            (
                forwarded(Forwarded::Stale, Some(304), Some(Err(Unstorable::NoStore))),
                "phalanx; fwd=stale; fwd-status=304; detail=no-store",
            ),
            (
                forwarded(Forwarded::Bypass, None, None),
                "phalanx; fwd=bypass",
            ),
        ] {
            assert_eq!(status.to_value(), want);
            assert!(
                sfv::Parser::new(want).parse::<sfv::List>().is_ok(),
                "{want}"
            );
        }
    }
}
