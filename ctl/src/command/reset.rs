//! The options and the output that `gwctl usage reset` and `gwctl limits reset` share.

use clap::{ArgGroup, Args};
use model::{
    Name,
    api::{CommonParameters, KeySelection, ResetKey, ResetResult},
};

use crate::{
    error::CommandError,
    global::Global,
    output::{self, table::Columns},
};

/// The keys to reset.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("keys").required(true).args(["consumer", "by", "all"])))]
pub(crate) struct Reset {
    /// Reset the counts of this consumer.
    #[arg(long, value_name = "NAME")]
    consumer: Option<Name>,
    /// Reset the counts with exactly this text in the column BY, or of this IP address.
    #[arg(long, value_name = "TEXT")]
    by: Option<String>,
    /// Reset the counts of all clients of a policy.
    #[arg(long, requires = "policy")]
    all: bool,
    /// Reset only the counts of this policy.
    #[arg(long, value_name = "NAME")]
    policy: Option<Name>,
    /// Reason for the reset, which is kept in the audit log.
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
}

impl Reset {
    /// Returns the body and the parameters of the request.
    pub(super) fn into_request(self) -> (KeySelection, CommonParameters) {
        let selection = KeySelection {
            policy: self.policy,
            consumer: self.consumer,
            by: self.by,
            all: self.all,
        };
        let parameters = CommonParameters {
            message: self.message,
            ..CommonParameters::default()
        };
        (selection, parameters)
    }
}

/// Prints the keys that were reset. Fails if a node has not applied the reset yet.
pub(super) fn print(global: &Global, result: &ResetResult) -> Result<(), CommandError> {
    output::print(global.output, result, format_result)?;
    if result.lagging.is_empty() {
        return Ok(());
    }
    Err(
        CommandError::unknown("the reset was made, but not applied in time")
            .on_nodes(&result.lagging)
            .hint("these nodes apply it as soon as they can; don't repeat the reset"),
    )
}

fn format_result(result: &ResetResult) -> String {
    let table = Columns::new(&result.items)
        .column("POLICY", |item: &ResetKey| {
            format_policy(&item.policy, &item.limit)
        })
        .column("BY", |item| &item.by);
    let noun = if result.keys == 1 { "key" } else { "keys" };
    format!("{}reset {} {noun}\n", table.text(), result.keys)
}

/// Formats the name of a policy, with the name of its limit if it has several.
pub(super) fn format_policy(policy: &str, limit: &str) -> String {
    if limit.is_empty() {
        policy.to_owned()
    } else {
        format!("{policy}/{limit}")
    }
}
