//! Finds product code that searches a text for people. Any release can reword such a text.

use std::{collections::BTreeSet, fs, path::Path};

use super::{
    docs::{ROOT, find_files},
    urls::is_product,
};

/// The files that may search a message, each with its reason.
const EXCEPTIONS: &[(&str, &str)] = &[
    (
        "model/src/document/reader/error.rs",
        "serde names the expected type only in a text",
    ),
    (
        "model/src/event.rs",
        "stored events of 0.4.0 have the reverted revision only in a text",
    ),
    (
        "node/discovery/src/api_server/watching.rs",
        "Kubernetes reports an unknown API group only in a text",
    ),
    (
        "node/src/cli/check_upgrade.rs",
        "searches the JSON of a policy, which is no message",
    ),
    (
        "node/src/cluster/admission.rs",
        "omits an error that any policy type may repeat",
    ),
    (
        "policies/auth/src/provider/grant_error.rs",
        "Auth0 reports a blocked user only in a text",
    ),
    (
        "policies/transform/contract/src/operation/compile.rs",
        "avoids that a message has the name of its operation twice",
    ),
    (
        "policies/transform/contract/src/tree.rs",
        "serde_json reports its limit of nesting only in a text",
    ),
    (
        "policies/waf/src/log.rs",
        "hides a secret that the message of a rule quotes",
    ),
];

/// The usual names of texts for people.
const TEXTS: [&str; 11] = [
    "advice",
    "description",
    "detail",
    "error",
    "error.text",
    "hint",
    "message",
    "problem",
    "reason",
    "to_string()",
    "warning",
];

/// The methods of Rust and JavaScript that search a text.
const SEARCHES: [&str; 11] = [
    ".contains(",
    ".ends_with(",
    ".rsplit_once(",
    ".split_once(",
    ".starts_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".endsWith(",
    ".includes(",
    ".match(",
    ".startsWith(",
];

/// True if the code that follows a text searches it for words.
fn is_search(rest: &str) -> bool {
    let rest = rest.trim_start_matches('?');
    let mut arguments = SEARCHES.iter().filter_map(|name| rest.strip_prefix(name));
    if let Some(argument) = arguments.next() {
        return !argument.starts_with('\'');
    }

    // A string without a space is a code, such as `invalid_grant`.
    let string = rest.strip_prefix(" == \"").or(rest.strip_prefix(" != \""));
    let string = string.and_then(|string| string.split('"').next());
    string.is_some_and(|string| string.contains(' '))
}

/// Returns the first name of a text that this source searches.
fn find_searched_text(source: &str) -> Option<&'static str> {
    // A chain of calls can have several lines.
    let code: String = source
        .lines()
        .take_while(|line| !line.ends_with("mod tests {"))
        .map(str::trim)
        .filter(|line| !line.starts_with("//"))
        .collect();
    TEXTS
        .into_iter()
        .find(|name| code.split(name).skip(1).any(is_search))
}

#[test]
fn product_code_decides_by_types_and_not_by_messages() {
    let mut files = BTreeSet::new();
    find_files(Path::new(""), ".rs", &mut files).unwrap();
    find_files(Path::new("node/console"), ".js", &mut files).unwrap();
    files.retain(|file| is_product(file));

    let mut unused: BTreeSet<&Path> = EXCEPTIONS.iter().map(|(file, _)| Path::new(file)).collect();
    let mut report = Vec::new();
    for file in &files {
        let source = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        if let Some(name) = find_searched_text(&source)
            && !unused.remove(file.as_path())
        {
            report.push(format!("{}: {name}", file.display()));
        }
    }
    assert!(report.is_empty(), "use a field or a kind in {report:#?}");
    assert!(unused.is_empty(), "delete the exceptions {unused:#?}");
}

#[test]
fn the_usual_ways_to_search_a_message_are_found() {
    for (source, is_found) in [
        ("violation.message.contains(ADVICE)", true),
        ("violation\n    .message\n    .starts_with(&prefix)", true),
        (r#"error.to_string().contains("denied")"#, true),
        (r#"error.split_once(": ")"#, true),
        (r#"status.message == "not found""#, true),
        (r#"guard.message?.startsWith("revision")"#, true),
        (r#"error == "invalid_grant""#, false),
        ("message.split_once('.')", false),
        ("errors.contains(&error)", false),
        ("// message.contains(ADVICE)", false),
    ] {
        assert_eq!(find_searched_text(source).is_some(), is_found, "{source}");
    }
}
