//! How the rows of an answer are grouped.

use std::{fmt, str::FromStr};

/// How requests are grouped, as in `gwctl traffic --by`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum By {
    /// `route`
    Route,
    /// `label:NAME`: by the value that routes have for this label.
    Label(String),
    /// `consumer`
    Consumer,
    /// `route,consumer`
    RouteConsumer,
    /// `label:NAME,consumer`
    LabelConsumer(String),
    /// `upstream`: by the upstream that the route has chosen.
    Upstream,
    /// `target`: attempts by target and by its upstream.
    Target,
    /// `node`
    Node,
    /// `status`
    Status,
    /// `reason` or `code`: by the gateway's reason. All errors from targets share one row.
    Reason,
    /// `reason,policy`: also by the policy that has refused the requests.
    ReasonPolicy,
    /// `address`: by the address of the client. The numbers are approximate.
    Address,
    /// `path`: requests that matched no route, by path. The counts are approximate.
    Path,
}

/// Why a query can't be answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// The string is not a valid [`By`].
    #[error(
        "'{0}' is not possible: use route, consumer, upstream, target, node, status, reason, address, path, label:NAME, 'route,consumer', 'reason,policy' or 'label:NAME,consumer'"
    )]
    By(String),
    /// The query has a consumer and an upstream.
    #[error("the requests of a consumer are not counted for each upstream: leave out one filter")]
    ConsumerAndUpstream,
    /// Requests are not counted for this combination of rows and filters.
    #[error("requests by {by} are not counted for each {filter}: ask {instead}")]
    Filter {
        /// The [`By`] value, as a string.
        by: String,
        /// The unsupported filter.
        filter: &'static str,
        /// The suggested alternative.
        instead: &'static str,
    },
}

impl By {
    /// The name of the label that the query needs.
    #[must_use]
    pub fn label(&self) -> Option<&str> {
        match self {
            Self::Label(name) | Self::LabelConsumer(name) => Some(name),
            _ => None,
        }
    }
}

impl FromStr for By {
    type Err = QueryError;

    fn from_str(text: &str) -> Result<Self, QueryError> {
        let label =
            |text: &str| text.strip_prefix("label:").filter(|name| !name.is_empty()).map(str::to_owned);
        let by = match text {
            "route" => Some(Self::Route),
            "consumer" => Some(Self::Consumer),
            "route,consumer" => Some(Self::RouteConsumer),
            "upstream" => Some(Self::Upstream),
            "target" => Some(Self::Target),
            "node" => Some(Self::Node),
            "status" => Some(Self::Status),
            "reason" | "code" => Some(Self::Reason),
            "reason,policy" => Some(Self::ReasonPolicy),
            "address" => Some(Self::Address),
            "path" => Some(Self::Path),
            _ => match text.strip_suffix(",consumer") {
                Some(text) => label(text).map(Self::LabelConsumer),
                None => label(text).map(Self::Label),
            },
        };
        by.ok_or_else(|| QueryError::By(text.to_owned()))
    }
}

impl fmt::Display for By {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Route => f.write_str("route"),
            Self::Label(name) => write!(f, "label:{name}"),
            Self::Consumer => f.write_str("consumer"),
            Self::RouteConsumer => f.write_str("route,consumer"),
            Self::LabelConsumer(name) => write!(f, "label:{name},consumer"),
            Self::Upstream => f.write_str("upstream"),
            Self::Target => f.write_str("target"),
            Self::Node => f.write_str("node"),
            Self::Status => f.write_str("status"),
            Self::Reason => f.write_str("reason"),
            Self::ReasonPolicy => f.write_str("reason,policy"),
            Self::Address => f.write_str("address"),
            Self::Path => f.write_str("path"),
        }
    }
}
