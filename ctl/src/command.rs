//! All commands. Each has its own module.

pub(crate) mod apply;
pub(crate) mod audit;
pub(crate) mod cache;
pub(crate) mod certificate;
pub(crate) mod changes;
pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod consumer;
pub(crate) mod context;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod group;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod issuer;
pub(crate) mod key;
pub(crate) mod limits;
pub(crate) mod object;
pub(crate) mod plan;
pub(crate) mod policy;
pub(crate) mod revocation;
pub(crate) mod route;
pub(crate) mod rule_set;
pub(crate) mod schema;
pub(crate) mod secret;
pub(crate) mod sink;
pub(crate) mod tap;
pub(crate) mod targets;
pub(crate) mod tcp_route;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod traffic;
pub(crate) mod trial;
pub(crate) mod undo;
pub(crate) mod upstream;
pub(crate) mod usage;
pub(crate) mod waf;

use clap::Args;
use model::api::WriteResult;

pub(crate) use crate::input::{read, secret};
use crate::{client, failure::Failure, global::Global, output};

/// Options of all commands that change the config.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Wait {
    /// Reason for the change, which `gwctl history` shows.
    #[arg(short, long, value_name = "TEXT")]
    pub(crate) message: Option<String>,
    /// Wait until all nodes, a majority of them or one node (by its id) use the change.
    #[arg(long, value_name = "all|quorum|NODE")]
    pub(crate) wait: Option<String>,
}

impl Wait {
    /// Adds the options to the path of a write request.
    pub(crate) fn on(&self, path: &str, global: &Global) -> Result<String, Failure> {
        let mut path = path.to_owned();
        if let Some(message) = &self.message {
            path = with_parameter(path, &format!("message={}", encode(message)));
        }
        let Some(wait) = &self.wait else { return Ok(path) };
        if wait != "all" && wait != "quorum" && wait.parse::<u64>().is_err() {
            return Err(Failure::usage("--wait must be all, quorum or the id of a node"));
        }
        let timeout = model::duration::format(client::node_timeout(global.timeout));
        Ok(with_parameter(path, &format!("wait={wait}&timeout={timeout}")))
    }
}

/// The option for changes that are reverted unless they are confirmed.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Confirm {
    /// Revert the change unless `gwctl confirm` is run within this time, such as `5m`.
    #[arg(long, value_name = "DURATION")]
    confirm_within: Option<String>,
}

impl Confirm {
    /// Adds the option to the path of a write request.
    pub(crate) fn on(&self, path: String) -> String {
        match &self.confirm_within {
            Some(within) => with_parameter(path, &format!("confirm_within={}", encode(within))),
            None => path,
        }
    }

    /// Reminds the user to confirm the change.
    pub(crate) fn remind(&self, applied: &WriteResult) {
        if let Some(within) = self.confirm_within.as_ref().filter(|_| applied.changed) {
            output::note(&format!("This change is reverted in {within}. To keep it: gwctl confirm"));
        }
    }
}

fn with_parameter(path: String, parameter: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{parameter}")
}

/// Encodes characters that would end a value in a query, and characters that a request can't have.
pub(crate) fn encode(value: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"%&+#<>\"".contains(&byte);
    let encode =
        |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    value.bytes().map(encode).collect()
}

/// Fails if some nodes did not install the change in time.
pub(crate) fn check_lagging(nodes: &[model::NodeId]) -> Result<(), Failure> {
    if nodes.is_empty() {
        return Ok(());
    }
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    Err(Failure::unknown(format!(
        "the change was made, but not installed in time on node {}",
        nodes.join(", ")
    ))
    .hint("these nodes install it as soon as they can; `gwctl cluster wait` waits for them"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_messages_stay_whole_in_a_query() {
        assert_eq!(encode("https://a/b?c=1&d=%41+ü"), "https://a/b?c=1%26d=%2541%2B%C3%BC");
        assert_eq!(with_parameter("/a".into(), &format!("message={}", encode("a b"))), "/a?message=a%20b");
        let visible: String = ('!'..='~').collect();
        assert!(format!("/a?b={}", encode(&visible)).parse::<http::Uri>().is_ok());
        assert_eq!(with_parameter("/a?b=1".into(), "c=2"), "/a?b=1&c=2");
    }
}
