//! A real node accepts the config examples in the docs, and so does `gwnode check`.
//!
//! A block marked `yaml` is a whole config document. Any other YAML is marked `yaml,part`.

use std::{fs, path::Path, process::Command};

use phalanx_tests::{
    gwctl::{Gwctl, formed},
    gwnode,
};

/// The root of the repository.
pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A fenced code block of a Markdown page.
pub(crate) struct Block<'a> {
    /// The number of the line with the opening fence.
    line: usize,
    /// The text after the opening fence, such as `sh`.
    pub(crate) language: &'a str,
    /// The contents, without the indentation of the fence.
    pub(crate) text: String,
}

/// Returns the code blocks of a page.
pub(crate) fn blocks(page: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let Some(language) = line.trim().strip_prefix("```") else {
            continue;
        };
        let indent = line.len() - line.trim_start().len();
        let mut text = String::new();
        for (_, inner) in lines
            .by_ref()
            .take_while(|(_, inner)| inner.trim() != "```")
        {
            text.push_str(inner.get(indent..).unwrap_or_default());
            text.push('\n');
        }
        blocks.push(Block {
            line: index + 1,
            language,
            text,
        });
    }
    blocks
}

/// Plans a document on an empty config, and returns the errors. Missing objects of the kinds
/// in `may_lack` are no errors.
fn plan(gwctl: &Gwctl, document: &str, may_lack: &[&str]) -> Result<(), String> {
    let plan = gwctl.feed("plan -f -", document);
    let is_allowed = |error: &str| {
        may_lack
            .iter()
            .any(|kind| error.contains(&format!(": there is no {kind} ")))
    };
    let mut errors = plan.err.lines().filter(|line| line.starts_with("  - "));
    if plan.code == 0 || is_allowed(&plan.err) && errors.all(is_allowed) {
        Ok(())
    } else {
        Err(plan.err.clone())
    }
}

/// Returns the output of `gwnode check` for a document, as an error if the check fails.
pub(crate) fn gwnode_check(document: &str) -> Result<String, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("example.yaml");
    fs::write(&file, document).unwrap();
    let checked = Command::new(gwnode())
        .args(["check", "-f"])
        .arg(&file)
        .output()
        .unwrap();

    let printed = String::from_utf8_lossy(&[checked.stdout, checked.stderr].concat()).into_owned();
    if checked.status.success() {
        Ok(printed)
    } else {
        Err(printed)
    }
}

/// Plans a whole document, and fails if `gwnode check` comes to another result.
fn plan_and_check(gwctl: &Gwctl, document: &str, may_lack: &[&str]) -> Result<(), String> {
    let checked = gwnode_check(document);
    let planned = plan(gwctl, document, may_lack);
    assert_eq!(
        checked.is_ok(),
        planned.is_ok(),
        "{document}\n{checked:?}\n{planned:?}"
    );
    planned
}

/// Checks a block. Returns `None` if the block contains no config.
fn check(gwctl: &Gwctl, block: &Block<'_>) -> Option<Result<(), String>> {
    /// The objects that a document can't contain, because commands store them.
    const STORED: [&str; 4] = ["secret", "schema", "rule set", "certificate"];
    /// A part may leave out any object that it refers to.
    const ANY: [&str; 8] = [
        "secret",
        "schema",
        "rule set",
        "certificate",
        "upstream",
        "policy",
        "group",
        "consumer",
    ];

    const KINDS: [&str; 5] = [
        "upstreams:",
        "policies:",
        "groups:",
        "routes:",
        "tcp_routes:",
    ];

    let text = block.text.as_str();
    let first = text
        .lines()
        .find(|line| !line.is_empty() && !line.starts_with('#'))
        .unwrap_or_default();
    let has_version = first.starts_with("version: 1");

    // Alerts of Prometheus are in groups, too. A text with an ellipsis is shortened, and one with
    // `!value` needs other files.
    let is_config = !["\n  - name:", "…", "!value "]
        .iter()
        .any(|mark| text.contains(mark));
    match block.language {
        "yaml" if has_version => Some(plan_and_check(gwctl, text, &STORED)),
        "yaml" => Some(Err(
            "begin the block with `version: 1`, or mark it `yaml,part`".to_owned(),
        )),
        "yaml,part" if is_config && has_version => Some(plan(gwctl, text, &ANY)),
        "yaml,part" if is_config && KINDS.iter().any(|kind| text.starts_with(kind)) => {
            Some(plan(gwctl, &format!("version: 1\n{text}"), &ANY))
        }
        _ => None,
    }
}

#[test]
fn config_examples_in_the_docs_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let read = |page: &str| fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
    let summary = read("docs/SUMMARY.md");
    let links = summary
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    let pages = links.map(|link| format!("docs/{link}"));
    let mut count = 0;
    let mut refused = Vec::new();
    for page in pages.chain(["README.md".to_owned()]) {
        for block in blocks(&read(&page)) {
            let Some(result) = check(&gwctl, &block) else {
                continue;
            };
            count += 1;
            refused.extend(
                result
                    .err()
                    .map(|error| format!("{page}:{}: {error}", block.line)),
            );
        }
    }
    assert!(count > 30, "only {count} examples found");
    assert!(refused.is_empty(), "{}", refused.join("\n"));
}

#[test]
fn invalid_examples_are_found() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    for (language, text, is_valid) in [
        (
            "yaml",
            "# A comment\nversion: 1\npolicies: {a: {type: basic, users: {secret: a}}}",
            true,
        ),
        ("yaml", "routes: {a: {respond: {status: 200}}}", false),
        (
            "yaml",
            "version: 1\nroutes: {a: {upstream: missing}}",
            false,
        ),
        ("yaml,part", "routes: {a: {upstream: missing}}", true),
        (
            "yaml,part",
            "routes: {a: {upstream: missing, typo: 1}}",
            false,
        ),
    ] {
        let page = format!("```{language}\n{text}\n```\n");
        let result = check(&gwctl, &blocks(&page)[0]).unwrap();
        assert_eq!(result.is_ok(), is_valid, "{text}: {result:?}");
    }
}
