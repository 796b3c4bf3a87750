//! The result codes that all interfaces share, with the corresponding HTTP and gRPC status codes.

/// Why a request was refused, or [`Code::Ok`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum Code {
    /// The request succeeded.
    Ok,
    /// The request is malformed or has invalid values.
    Invalid,
    /// The caller is not authenticated.
    Unauthenticated,
    /// The caller is authenticated, but not allowed to do this.
    Denied,
    /// The object does not exist.
    NotFound,
    /// The request conflicts with the current state.
    Conflict,
    /// A limit is exceeded.
    Exhausted,
    /// The service is temporarily not available.
    Unavailable,
    /// The request took too long.
    Timeout,
    /// The request failed because of a bug.
    Internal,
}

impl Code {
    /// Returns the HTTP status (RFC 9110, section 15; for 429: RFC 6585, section 4).
    pub fn http_status(self) -> u16 {
        match self {
            Self::Ok => 200,
            Self::Invalid => 400,
            Self::Unauthenticated => 401,
            Self::Denied => 403,
            Self::NotFound => 404,
            Self::Conflict => 409,
            Self::Exhausted => 429,
            Self::Unavailable => 503,
            Self::Timeout => 504,
            Self::Internal => 500,
        }
    }

    /// Returns the code that is closest to an HTTP error status.
    pub fn from_http_status(status: u16) -> Self {
        match status {
            401 => Self::Unauthenticated,
            403 => Self::Denied,
            404 => Self::NotFound,
            409 => Self::Conflict,
            429 => Self::Exhausted,
            408 | 504 => Self::Timeout,
            400..500 => Self::Invalid,
            _ => Self::Unavailable,
        }
    }

    /// Returns the gRPC status code (grpc/doc/statuscodes.md).
    pub fn grpc_status(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Invalid => 3,          // INVALID_ARGUMENT
            Self::Unauthenticated => 16, // UNAUTHENTICATED
            Self::Denied => 7,           // PERMISSION_DENIED
            Self::NotFound => 5,         // NOT_FOUND
            Self::Conflict => 10,        // ABORTED
            Self::Exhausted => 8,        // RESOURCE_EXHAUSTED
            Self::Unavailable => 14,     // UNAVAILABLE
            Self::Timeout => 4,          // DEADLINE_EXCEEDED
            Self::Internal => 13,        // INTERNAL
        }
    }

    /// Returns the code as it appears in logs, metrics and problem documents.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Parses a code as it appears in logs, metrics and problem documents.
    pub fn parse(word: &str) -> Option<Self> {
        word.parse().ok()
    }
}
