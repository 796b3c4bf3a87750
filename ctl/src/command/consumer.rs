//! `gwctl consumer`: options for consumers, the columns of the list, and the import.

pub(crate) mod import;

use clap::{Args, Subcommand};
use model::Kind;
use serde_json::Value;

use self::import::Import;
use crate::{
    command::object::{Put, Spec, Verbs},
    error::CommandError,
    global::Global,
    input::field,
    output::table::join_strings,
};

/// Commands for consumers.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Object(Box<Verbs<ConsumerSpec>>),
    /// Import consumers and their API keys from a spreadsheet: all rows, or none.
    #[command(before_help = "\
Examples:
  gwctl consumer import customers.csv --dry-run
  gwctl consumer import customers.csv --name ID --key Token --group Plan --label Email

The id `C-4711` gives the name `c-4711`, and `Gold Plan` finds the group `gold-plan`.
For a team, write its prefix into the file, as in `pay.C-4711` and `pay.Gold Plan`.
Only the platform can import a team's keys, with --team.")]
    Import(Box<Import>),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Object(verb) => verb.run(global).await,
            Self::Import(import) => Box::pin(import.run(global)).await,
        }
    }
}

/// The options for a consumer.
#[derive(Debug, Args)]
pub(crate) struct ConsumerSpec {
    /// Replaces all groups; `--add groups=NAME` adds one. Group that the consumer belongs to.
    /// Repeat it for several.
    #[arg(long)]
    group: Vec<String>,
    /// Label that `gwctl usage --month` shows, such as a customer number.
    #[arg(long, value_name = "NAME=VALUE")]
    label: Vec<String>,
    /// Block the consumer: refuse all its requests. `--disabled=false` accepts them again.
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    disabled: Option<bool>,
}

impl Spec for ConsumerSpec {
    const KIND: Kind = Kind::Consumer;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl consumer add acme --group gold --label customer=4711
  gwctl key create --consumer acme";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl consumer set acme --disabled
  gwctl consumer set acme --add groups=beta";
    const COLUMNS: &'static [&'static str] = &["GROUPS", "DISABLED"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["groups"], &self.group);
        field::put_option(spec, &["disabled"], self.disabled);
        for label in &self.label {
            let (name, value) = field::split_option(label)?;
            field::put_option(spec, &["labels", name], value);
        }
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        let disabled = if spec["disabled"] == true { "yes" } else { "" };
        vec![join_strings(&spec["groups"]), disabled.to_owned()]
    }
}

/// Blocks a consumer or ends its block, as `gwctl consumer set --disabled` does.
pub(crate) async fn set_disabled(
    global: &Global,
    name: String,
    disabled: bool,
    message: Option<String>,
) -> Result<(), CommandError> {
    let spec = ConsumerSpec {
        group: Vec::new(),
        label: Vec::new(),
        disabled: Some(disabled),
    };
    let set = Verbs::Set(Put::new(name, spec, message));
    Box::pin(set.run(global)).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        spec: ConsumerSpec,
    }

    #[test]
    fn disabling_a_consumer_keeps_its_groups() {
        let mut spec = json!({"groups": ["gold"]});
        for (flag, disabled) in [("--disabled", true), ("--disabled=false", false)] {
            Line::try_parse_from(["x", flag])
                .unwrap()
                .spec
                .change("acme", &mut spec)
                .unwrap();
            assert_eq!(spec, json!({"groups": ["gold"], "disabled": disabled}));
        }
    }
}
