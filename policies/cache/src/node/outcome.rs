//! Cache outcomes, for metrics and the access log.

/// How the cache handled a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum CacheOutcome {
    /// A fresh stored response was served.
    Hit,
    /// The client got a stale response.
    Stale,
    /// The target has confirmed the stored response.
    Revalidated,
    /// The request was collapsed with another client's request.
    Joined,
    /// The request was forwarded.
    Miss,
    /// The cache does not handle the request.
    Bypass,
}

impl CacheOutcome {
    /// All outcomes, indexed by discriminant.
    pub(crate) const ALL: [Self; 6] = [
        Self::Hit,
        Self::Stale,
        Self::Revalidated,
        Self::Joined,
        Self::Miss,
        Self::Bypass,
    ];

    /// Returns the name in metrics and in the access log.
    pub(crate) fn as_str(self) -> &'static str {
        self.into()
    }
}
