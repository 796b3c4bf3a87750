//! `gwnode check` accepts the export of a cluster that has followed a recipe.

use std::{fs, path::Path};

use phalanx_tests::{
    gwctl::{Gwctl, formed},
    namespace::in_own_network,
};

use super::doc_examples::{ROOT, blocks, gwnode_check};

/// The value of each secret that a recipe reads from a file.
const SECRET: &str = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
/// Commands with these words are left out. They need a real network, or block later changes.
const SKIPPED: [&str; 4] = ["context", "certificate", "floating-ip", "--confirm-within"];

/// A call of `gwctl`.
struct Step {
    arguments: Vec<String>,
    input: String,
}

/// Splits a command at its spaces, except within single quotes.
pub(super) fn split_words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in command.split('\'').enumerate() {
        if index % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

/// Returns the step of a line that adds or sets an object.
fn parse_step(line: &str) -> Option<Step> {
    let (pipe, command) = line.split_once("gwctl ")?;
    let command = command.split(" #").next()?.split(" <").next()?;
    let arguments = split_words(command);
    let is_skipped = arguments.iter().any(|word| SKIPPED.contains(&&**word));
    if is_skipped || !matches!(arguments.get(1)?.as_str(), "add" | "set") {
        return None;
    }

    let input = if pipe.starts_with("echo ") || pipe.starts_with("printf ") {
        split_words(pipe.split('|').next()?).pop()?
    } else {
        SECRET.to_owned()
    };
    Some(Step { arguments, input })
}

/// Returns the documents and commands of a page. Its secrets come first.
fn find_steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for block in blocks(page) {
        match block.language {
            "yaml" => steps.push(Step {
                arguments: split_words("apply -f -"),
                input: block.text,
            }),
            "sh" => steps.extend(
                block
                    .text
                    .replace("\\\n", " ")
                    .lines()
                    .filter_map(parse_step),
            ),
            _ => {}
        }
    }
    steps.sort_by_key(|step| step.arguments[0] != "secret");
    steps
}

fn follow_and_check_each_recipe() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let mut exports = String::new();
    let mut accepted_count = 0;
    for entry in fs::read_dir(Path::new(ROOT).join("docs/recipes")).unwrap() {
        let path = entry.unwrap().path();
        let steps = find_steps(&fs::read_to_string(&path).unwrap());
        if steps.is_empty() {
            continue;
        }

        // A step may fail, because it needs a file or an object that only the reader has.
        for step in steps {
            let mut command = gwctl.command("");
            command.args(&step.arguments);
            if Gwctl::finish(command, &step.input).code == 0 {
                accepted_count += 1;
            }
        }

        let export = gwctl.must("export --all-owners");
        if let Err(errors) = gwnode_check(&export) {
            panic!("{}: {errors}\n{export}", path.display());
        }
        exports.push_str(&export);
        let emptied = gwctl.feed("apply -f - --prune --unprotect all-objects", "version: 1");
        assert_eq!(emptied.code, 0, "{}: {emptied:?}", path.display());
    }

    assert!(accepted_count > 70, "only {accepted_count} steps have run");
    assert!(exports.contains("slack-path"), "{exports}");
}

/// The node must not reach the hosts that the recipes name, so it gets a network of its own.
#[test]
#[ignore = "needs ip and user namespaces: run `cargo xtask test`"]
fn the_export_of_each_recipe_passes_the_check() {
    in_own_network(
        "cli::doc_exports::the_export_of_each_recipe_passes_the_check",
        follow_and_check_each_recipe,
    );
}
