//! `gwctl rule-set`: WAF rule sets.

use clap::{Args, Subcommand};
use model::{Kind, files::Texts};
use waf_engine::rules::{Files, Phase, Program, RuleError, RuleSet, Settings};

use crate::{command::files, error::CommandError, global::Global, output};

/// The file with the rules that `--skip-unsupported` leaves out.
const SKIPPED_FILE: &str = "skipped.conf";
const PARANOIA_LEVEL_MAX: u8 = 4;

/// Commands for rule sets.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Store rules for policies of the type `waf`, or replace them. All nodes get them.
    ///
    /// A release of the OWASP Core Rule Set can be stored as downloaded. Repeat `-f` to add plugins
    /// and custom rules.
    #[command(before_help = "\
Examples:
  gwctl rule-set set crs -f coreruleset-4.25.0.tar.gz
  gwctl rule-set set crs -f coreruleset-4.25.0.tar.gz -f crs-setup.conf -f own.conf
  gwctl rule-set set crs -f coreruleset-4.25.0.tar.gz -f wordpress-plugin.tar.gz
  gwctl rule-set set crs -f coreruleset-4.25.0/")]
    Set(SetRules),
    /// Show a rule set, or write its files into a folder.
    Get(files::Get),
    /// List all rule sets.
    List,
    /// Delete a rule set that no policy refers to.
    Delete(files::Delete),
}

/// The options of `set`.
#[derive(Debug, Args)]
pub(crate) struct SetRules {
    #[command(flatten)]
    set: files::Set,
    /// Leave out rules that are not supported, and list them.
    #[arg(long)]
    skip_unsupported: bool,
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Set(SetRules {
                set,
                skip_unsupported,
            }) => {
                // This refuses private keys, which the errors of the rule parser would quote.
                let mut files = set.read(Kind::RuleSet)?;
                if skip_unsupported {
                    for rule in disable_unsupported(&mut files)? {
                        output::note(&format!("left out: {rule}"));
                    }
                }
                // Unsupported rules were disabled above, so the node has nothing to skip.
                set.store(global, Kind::RuleSet, files, false).await
            }
            Self::Get(get) => get.run(global, Kind::RuleSet).await,
            Self::List => files::show_all(global, Kind::RuleSet).await,
            Self::Delete(delete) => delete.run(global, Kind::RuleSet).await,
        }
    }
}

/// Disables all unsupported rules, and returns an error for each.
fn disable_unsupported(texts: &mut Texts) -> Result<Vec<RuleError>, CommandError> {
    let mut files = Files::default();
    for (name, text) in &*texts {
        files.insert(name.clone(), text.clone());
    }

    // The last phase and the highest paranoia level include all rules.
    let settings = Settings {
        last_phase: Phase::ResponseBody,
        skips_unsupported: true,
        ..Settings::new(PARANOIA_LEVEL_MAX)
    };
    let program = RuleSet::parse(&files)
        .and_then(|rules| Program::compile(&rules, &settings))
        .map_err(|errors| {
            let errors: Vec<String> = errors.iter().map(RuleError::to_string).collect();
            CommandError::refused(errors.join("\n"))
        })?;

    let ids: Vec<String> = program
        .skipped()
        .iter()
        .filter_map(|error| error.rule)
        .map(|id| id.to_string())
        .collect();
    if !ids.is_empty() {
        texts.insert(
            SKIPPED_FILE.to_owned(),
            format!("SecRuleRemoveById {}\n", ids.join(" ")),
        );
    }
    Ok(program.skipped().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_are_not_supported_can_be_left_out() {
        let rules = "SecRule IP:x \"@rx a\" \"id:1\"\nSecRule ARGS \"@rx b\" \"id:2\"";
        let mut files = Texts::from([("own.conf".to_owned(), rules.to_owned())]);
        let skipped = disable_unsupported(&mut files).unwrap();
        assert_eq!(skipped.len(), 1);
        assert!(
            skipped[0].to_string().starts_with("own.conf:1: rule 1: "),
            "{}",
            skipped[0]
        );
        assert_eq!(files[SKIPPED_FILE], "SecRuleRemoveById 1\n");
        assert_eq!(disable_unsupported(&mut files).unwrap(), []);
    }
}
