//! What the cache has done for a request, for metrics and the access log.

/// What the cache has done for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheOutcome {
    /// A fresh response was stored.
    Hit,
    /// The client got a stale response.
    Stale,
    /// The target has confirmed the stored response.
    Revalidated,
    /// The client got the response to the request of another client.
    Joined,
    /// The request was forwarded.
    Miss,
    /// The cache does not handle the request.
    Bypass,
}

impl CacheOutcome {
    /// All outcomes. The number of an outcome is its index.
    pub(crate) const ALL: [Self; 6] =
        [Self::Hit, Self::Stale, Self::Revalidated, Self::Joined, Self::Miss, Self::Bypass];

    /// Returns the name in metrics and in the access log.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Stale => "stale",
            Self::Revalidated => "revalidated",
            Self::Joined => "joined",
            Self::Miss => "miss",
            Self::Bypass => "bypass",
        }
    }
}
