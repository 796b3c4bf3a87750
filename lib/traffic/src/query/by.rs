//! How the rows of an answer are grouped.

use std::str::FromStr;

/// How requests are grouped, as in `gwctl traffic --by`.
#[derive(Debug, Clone, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum By {
    /// `route`
    Route,
    /// `label:NAME`: by the value that routes have for this label.
    #[strum(to_string = "label:{0}")]
    Label(String),
    /// `consumer`
    Consumer,
    /// `route,consumer`
    #[strum(to_string = "route,consumer")]
    RouteConsumer,
    /// `label:NAME,consumer`
    #[strum(to_string = "label:{0},consumer")]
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
    #[strum(to_string = "reason,policy")]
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
        "'{0}' is not possible: use route, consumer, upstream, target, node, status, reason, \
         address, path, label:NAME, 'route,consumer', 'reason,policy' or 'label:NAME,consumer'"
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
        let label = |text: &str| {
            text.strip_prefix("label:")
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
        };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grouping_is_shown_as_it_is_written() {
        for text in [
            "route",
            "label:team",
            "route,consumer",
            "label:team,consumer",
            "reason,policy",
            "path",
        ] {
            assert_eq!(text.parse::<By>().unwrap().to_string(), text);
        }
    }
}
