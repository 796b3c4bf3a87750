//! Helps to find a command: groups in `gwctl --help`, and suggestions for unknown commands.

use std::ffi::OsString;

use clap::{
    Command, Error,
    error::{ContextKind, ContextValue},
};

use crate::{command::policy, text::wrap};

/// The headings of the help, each with its commands. All other commands follow at the end.
const GROUPS: [(&str, &str); 5] = [
    ("Diagnosis", "doctor top traffic request requests tap targets limits usage cache waf console"),
    ("Routing", "route tcp-route upstream policy requirement certificate schema rule-set sink"),
    ("Access", "consumer group key secret revocation issuer"),
    ("Config", "plan apply export edit import history diff revert rollback confirm rollout"),
    ("Cluster", "cluster floating-ip token context audit"),
];
/// The commands that users mean with the words of other tools.
const SYNONYMS: [(&str, &[&str]); 4] = [
    ("status health", &["cluster status", "doctor"]),
    ("log logs tail", &["tap", "request", "audit"]),
    ("node nodes", &["cluster members"]),
    ("stats metrics", &["traffic", "top"]),
];
/// The width of the column with the names of commands.
const NAME_WIDTH: usize = 13;
/// The width of the descriptions, so that a line has at most 80 columns.
const ABOUT_WIDTH: usize = 78 - NAME_WIDTH;

/// Lists the commands in groups in the help. clap has only one heading for all commands.
pub(super) fn with_groups(root: Command) -> Command {
    let mut rest: Vec<&Command> = root.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    let mut groups = String::new();
    for (heading, names) in GROUPS {
        let commands = names.split(' ').filter_map(|name| {
            let position = rest.iter().position(|command| command.get_name() == name)?;
            Some(rest.remove(position))
        });
        groups.push_str(&format_group(heading, commands));
    }
    groups.push_str(&format_group("Other", rest.into_iter()));
    let head = "{before-help}{about-with-newline}\n{usage-heading} {usage}";
    root.help_template(format!("{head}\n\n{groups}Global options:\n{{options}}{{after-help}}"))
}

/// Lists the policy types in the help of `policy add`. This parses the config's schema, so call it
/// only if the help may be shown.
pub(super) fn with_policy_types(root: Command) -> Command {
    let types = policy::list_types().unwrap_or_default();
    root.mut_subcommand("policy", |policy| policy.mut_subcommand("add", |add| add.after_help(types)))
}

fn format_group<'c>(heading: &str, commands: impl Iterator<Item = &'c Command>) -> String {
    let mut text = format!("{heading} commands:\n");
    for command in commands {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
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
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand).cloned() else {
        return error;
    };
    let mut before = words.iter().skip(1).take_while(|word| word.to_str() != Some(unknown.as_str()));
    if before.any(|word| root.find_subcommand(word).is_some()) {
        return error;
    }
    let meant: Vec<String> =
        match SYNONYMS.iter().find(|(known, _)| known.split(' ').any(|one| one == unknown)) {
            Some((_, commands)) => commands.iter().map(|command| (*command).to_owned()).collect(),
            None => {
                let parents =
                    root.get_subcommands().filter(|parent| parent.find_subcommand(&unknown).is_some());
                parents.map(|parent| format!("{} {unknown}", parent.get_name())).collect()
            }
        };
    if !meant.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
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
    fn each_command_is_in_a_group() {
        let help = output("gwctl --help");
        assert!(help.contains("Diagnosis commands:\n  doctor ") && help.contains("--timeout"), "{help}");
        let other = help.split_once("Other commands:\n").unwrap().1.split_once("\n\n").unwrap().0;
        let entries = other.lines().filter(|line| !line.starts_with("   "));
        let names: Vec<&str> = entries.filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(names, ["completions", "version"]);
    }

    #[test]
    fn the_help_of_policy_add_lists_the_types() {
        for line in ["gwctl policy add --help", "gwctl policy add -h", "gwctl help policy add"] {
            assert!(output(line).contains("\n  api-key\n"), "{line}");
        }
    }

    #[test]
    fn unknown_commands_lead_to_the_right_ones() {
        for (line, meant) in [
            ("gwctl status", "'cluster status', 'doctor'"),
            ("gwctl -o json logs", "'tap'"),
            ("gwctl purge", "'cache purge'"),
            ("gwctl rotue", "'route'"),
        ] {
            assert!(output(line).contains(meant), "{}", output(line));
        }
        assert!(!output("gwctl key status").contains("cluster"));
    }
}
