//! Helps to find a command: a short help, groups in `gwctl --help`, and suggestions for unknown
//! commands.

use std::ffi::OsString;

use base::command_line::{has_option, innermost_command, suggest_option};
use clap::{
    Command, Error,
    error::{ContextKind, ContextValue, ErrorKind},
};
use model::Kind;

use crate::{output::guide, text::wrap};

/// The output of `gwctl` and `gwctl -h`. It fits a terminal of 80 by 24, with the prompts.
const SHORT_HELP: &str = "\
Usage: gwctl [OPTIONS] <COMMAND>

Serve an API:
  route add       Forward requests: gwctl route add NAME --path /a --to URL
  route list      List the routes
  policy add      Add authentication, a rate limit, a cache or another policy
  consumer add    Add a client of your API
  key create      Create an API key for a consumer
  apply           Apply a config file
  revert          Undo a change that `gwctl history` lists

Run a cluster:
  cluster token   Create, list and delete join tokens
  cluster join    Let the node on this machine join a cluster
  cluster status  Show the members and their health

Find a problem:
  doctor          Check the cluster, and suggest fixes
  top             Watch the traffic live
  console         Open the web console

`gwctl --help` lists all commands, and `gwctl COMMAND --help` explains one.";
/// The headings of the full help, each with its commands. All other commands follow at the end.
const GROUPS: [(&str, &str); 6] = [
    (
        "Diagnosis",
        "doctor top traffic request requests tap targets limits usage cache waf console",
    ),
    (
        "Routing",
        "route tcp-route upstream site registry policy requirement certificate schema rule-set sink",
    ),
    (
        "Access",
        "consumer group key secret revocation issuer address-list",
    ),
    ("Incident", "block maintenance"),
    (
        "Config",
        "plan apply export edit import history diff revert rollback confirm rollout",
    ),
    (
        "Cluster",
        "cluster floating-ip team token sso login logout context audit",
    ),
];
/// Command names of other tools, separated by spaces, each with the commands to suggest instead.
const SYNONYMS: [(&str, &[&str]); 11] = [
    ("status health ping", &["cluster status", "doctor"]),
    ("log logs tail", &["tap", "request", "audit"]),
    ("node nodes", &["cluster members"]),
    ("stats metrics", &["traffic", "top"]),
    ("validate check lint", &["plan", "gwnode check"]),
    ("serve start run", &["gwnode serve", "gwnode run"]),
    ("undo", &["revert", "rollback"]),
    ("reload sync", &["apply"]),
    ("dump", &["export"]),
    ("service services backend", &["upstream"]),
    ("plugin plugins middleware", &["policy"]),
];
/// Options of other tools, separated by spaces, each with the option to suggest instead.
const OPTION_SYNONYMS: [(&str, &str); 2] = [
    ("--url --target --backend", "--to"),
    ("--strip-path --strip-prefix", "--rewrite-prefix"),
];
/// Pairs of an alias and the verb that it stands for. Some commands have `add` and others have
/// `create`, so each is an alias of the other.
const ALIASES: &[(&str, &str)] = &[
    ("create", "add"),
    ("add", "create"),
    ("update", "set"),
    ("show", "get"),
    ("describe", "get"),
    ("ls", "list"),
    ("rm", "delete"),
];
/// The end of the help for one policy type.
const POLICY_FOOTER: &str = "\
To apply a policy to a route: gwctl route set ROUTE --add policies=POLICY
Without --type, --help shows all types and options.";
/// The width of the column with the names of commands.
const NAME_WIDTH: usize = 13;
/// The width of the descriptions, so that a line with its indent of 2 has at most 80 columns.
const ABOUT_WIDTH: usize = 78 - NAME_WIDTH;

/// Selects the help of `gwctl` itself. Only `--help` and `help` list all commands.
pub(super) fn with_overview(root: Command, words: &[OsString]) -> Command {
    if words.iter().any(|word| word == "--help" || word == "help") {
        with_groups(root)
    } else {
        root.override_help(SHORT_HELP)
    }
}

/// Lists the commands in groups in the help. clap has only one heading for all commands.
fn with_groups(root: Command) -> Command {
    let mut ungrouped: Vec<&Command> = root
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .collect();
    let mut groups = String::new();
    for (heading, names) in GROUPS {
        let mut commands = Vec::new();
        for name in names.split(' ') {
            if let Some(position) = ungrouped
                .iter()
                .position(|command| command.get_name() == name)
            {
                commands.push(ungrouped.remove(position));
            }
        }
        groups.push_str(&format_group(heading, &commands));
    }
    groups.push_str(&format_group("Other", &ungrouped));

    let head = "{before-help}{about-with-newline}\n{usage-heading} {usage}";
    root.help_template(format!(
        "{head}\n\n{groups}Global options:\n{{options}}{{after-help}}"
    ))
}

/// Adds the types to the help of `add` and `set` of policies and sinks, or only the `chosen` type.
/// This parses the config's schema, so call it only if the help may be shown.
pub(super) fn with_types(mut root: Command, chosen: Option<&str>) -> Command {
    for kind in [Kind::Policy, Kind::Sink] {
        for verb in ["add", "set"] {
            root = root.mut_subcommand(kind.singular(), |parent| {
                parent.mut_subcommand(verb, |command| add_type_help(command, kind, chosen))
            });
        }
    }
    root
}

fn add_type_help(command: Command, kind: Kind, chosen: Option<&str>) -> Command {
    let text = match chosen.and_then(|name| guide::describe_type(kind, name)) {
        // Unlike sinks, policies have no options for their fields, so the description of the type
        // replaces the whole help.
        Some(text) if kind == Kind::Policy => {
            return command.override_help(format!("{text}\n{POLICY_FOOTER}"));
        }
        Some(text) => text,
        None => guide::list_types(kind),
    };
    let before_help = match command.get_before_help() {
        Some(examples) => format!("{examples}\n\n{text}"),
        None => text,
    };
    command.before_help(before_help)
}

/// True if clap may show the help for this command line.
pub(super) fn is_requested(words: &[OsString]) -> bool {
    words
        .iter()
        .any(|word| matches!(word.to_str(), Some("-h" | "--help" | "help")))
}

/// Returns the value of `--type`. clap stops at `--help`, and returns no values.
pub(super) fn chosen_type(words: &[OsString]) -> Option<&str> {
    let mut words = words.iter().filter_map(|word| word.to_str());
    let option = words.find(|word| word.starts_with("--type"))?;
    option.strip_prefix("--type=").or_else(|| words.next())
}

/// Adds [`ALIASES`] to all subcommands, unless a sibling command has the alias as its name.
pub(super) fn with_aliases(parent: Command) -> Command {
    let mut available = ALIASES.to_vec();
    available.retain(|(alias, _)| parent.find_subcommand(alias).is_none());
    parent.mut_subcommands(|command| {
        let aliases: Vec<&str> = available
            .iter()
            .filter(|(_, verb)| *verb == command.get_name())
            .map(|(alias, _)| *alias)
            .collect();
        with_aliases(command.aliases(aliases))
    })
}

fn format_group(heading: &str, commands: &[&Command]) -> String {
    let mut text = format!("{heading} commands:\n");
    for command in commands {
        let about = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        for (number, line) in wrap(&about, ABOUT_WIDTH).into_iter().enumerate() {
            let name = if number == 0 { command.get_name() } else { "" };
            text.push_str(&format!("  {name:<NAME_WIDTH$}{line}\n"));
        }
    }
    text + "\n"
}

/// If the first command in `words` is unknown, suggests the commands with that meaning or with a
/// subcommand of that name. Otherwise clap's suggestions of similar words remain.
pub(super) fn suggest(root: &Command, words: &[OsString], mut error: Error) -> Error {
    if error.kind() == ErrorKind::UnknownArgument {
        return suggest_field(root, words, error);
    }
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand).cloned()
    else {
        return error;
    };

    // For an unknown subcommand, as in `gwctl route status`, clap's suggestions fit better.
    let follows_a_command = words
        .iter()
        .skip(1)
        .take_while(|word| word.to_str() != Some(unknown.as_str()))
        .any(|word| root.find_subcommand(word).is_some());
    if follows_a_command {
        return error;
    }

    let suggestions = related_commands(root, &unknown);
    if !suggestions.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(suggestions),
        );
    }
    error
}

/// Returns the synonyms of a word, or else the subcommands with this name.
fn related_commands(root: &Command, word: &str) -> Vec<String> {
    for (synonyms, commands) in SYNONYMS {
        if synonyms.split(' ').any(|synonym| synonym == word) {
            return commands.iter().copied().map(str::to_owned).collect();
        }
    }
    root.get_subcommands()
        .filter(|parent| parent.find_subcommand(word).is_some())
        .map(|parent| format!("{} {word}", parent.get_name()))
        .collect()
}

/// Suggests a synonym for an unknown option, or else `--set` if the command changes an object. A
/// similar global option, such as `--ca` for `--cache`, is not suggested.
fn suggest_field(root: &Command, words: &[OsString], mut error: Error) -> Error {
    let command = innermost_command(root, words);
    suggest_option(command, &OPTION_SYNONYMS, &mut error);
    // The dashes of an option may be missing, as in `gwctl history consumer acme`.
    if let [.., word, _] = words {
        let option = format!("--{}", word.to_string_lossy());
        if has_option(command, &option) {
            error.insert(ContextKind::SuggestedArg, ContextValue::String(option));
        }
    }

    let suggests_own_option = error
        .get(ContextKind::SuggestedArg)
        .is_some_and(|similar| has_option(command, &similar.to_string()));

    if has_option(command, "--set") && !suggests_own_option {
        error.remove(ContextKind::SuggestedArg);
        // The usage line repeats the similar option.
        error.remove(ContextKind::Usage);
        let tip = "a field without an option of its own is set with '--set FIELD=VALUE'";
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use crate::cli::Cli;

    fn output(line: &str) -> String {
        Cli::from_line(line.split(' ')).unwrap_err().to_string()
    }

    #[test]
    fn the_short_help_fits_one_screen_and_names_real_commands() {
        let help = output("gwctl -h");
        assert_eq!(output("gwctl"), help);
        assert!(help.lines().count() <= 22, "{help}");
        assert!(help.lines().all(|line| line.len() <= 80), "{help}");

        for entry in help.lines().filter_map(|line| line.strip_prefix("  ")) {
            let (command, _) = entry.split_once("  ").unwrap();
            let own_help = output(&format!("gwctl {command} -h"));
            assert!(
                own_help.contains(&format!("Usage: gwctl {command} ")),
                "{own_help}"
            );
        }
    }

    #[test]
    fn each_command_is_in_a_group() {
        let help = output("gwctl --help");
        assert!(
            help.contains("Diagnosis commands:\n  doctor ") && help.contains("--timeout"),
            "{help}"
        );

        let other = help
            .split_once("Other commands:\n")
            .unwrap()
            .1
            .split_once("\n\n")
            .unwrap()
            .0;
        let entries = other.lines().filter(|line| !line.starts_with("   "));
        let names: Vec<&str> = entries
            .filter_map(|line| line.split_whitespace().next())
            .collect();
        assert_eq!(names, ["completions", "version"]);
    }

    #[test]
    fn the_help_of_policy_add_lists_the_types() {
        for line in [
            "gwctl policy add --help",
            "gwctl policy add -h",
            "gwctl help policy add",
        ] {
            let help = output(line);
            assert!(
                help.split("\nOptions:")
                    .next()
                    .unwrap()
                    .contains("\n  api-key  "),
                "{line}"
            );
        }
        assert!(output("gwctl policy set --type nonsense --help").contains("\n  api-key  "));
        assert!(output("gwctl sink add --help").contains("\n  syslog  "));
    }

    #[test]
    fn the_help_with_a_type_shows_only_that_type() {
        for line in [
            "gwctl policy add --type jwt --help",
            "gwctl policy set a -h --type=jwt",
        ] {
            let help = output(line);
            for part in [
                "gwctl policy add my-jwt --type jwt",
                "      type: jwt\n",
                "  audience (list",
            ] {
                assert!(help.contains(part), "{part} is missing in:\n{help}");
            }
            assert!(!help.contains("rate-limit"), "{help}");
        }
        assert!(
            output("gwctl sink add --type syslog --help").contains("  upstream (string; required)")
        );
    }

    #[test]
    fn the_help_leads_to_canaries_llms_and_mcp() {
        assert!(
            output("gwctl rollout --help")
                .starts_with("Examples:\n  gwctl route set orders --canary ")
        );
        assert!(
            ["LLM", "MCP"]
                .iter()
                .all(|word| output("gwctl --help").contains(word))
        );
    }

    #[test]
    fn the_verbs_of_other_tools_work() {
        super::with_aliases(<Cli as clap::CommandFactory>::command()).debug_assert();
        for line in [
            "route ls",
            "policy create a",
            "upstream show a",
            "route describe a",
            "consumer rm a",
            "key add --consumer a",
        ] {
            assert!(
                Cli::from_line(format!("gwctl {line}").split(' ')).is_ok(),
                "{line}"
            );
        }
    }

    #[test]
    fn unknown_options_lead_to_fields_and_not_to_global_options() {
        let error = output("gwctl policy add a --cache 1");
        assert!(
            error.contains("--set FIELD=VALUE") && !error.contains("'--ca'"),
            "{error}"
        );
        assert!(output("gwctl route add a --hosts b").contains("'--host'"));
        assert!(output("gwctl route add a --url b").contains("'--to'"));
        assert!(output("gwctl history consumer a").contains("'--consumer'"));
        assert!(output("gwctl route add a --strip-path").contains("'--rewrite-prefix'"));
    }

    #[test]
    fn unknown_commands_lead_to_the_right_ones() {
        for (line, meant) in [
            ("gwctl status", "'cluster status', 'doctor'"),
            ("gwctl -o json logs", "'tap'"),
            ("gwctl purge", "'cache purge'"),
            ("gwctl rotue", "'route'"),
            ("gwctl validate -f a.yaml", "'gwnode check'"),
            ("gwctl check", "'gwnode check'"),
            ("gwctl undo", "'revert'"),
        ] {
            assert!(output(line).contains(meant), "{}", output(line));
        }
        assert!(!output("gwctl key status").contains("cluster"));
    }
}
