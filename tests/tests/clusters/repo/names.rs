//! One idea has one name and one notation in all fields of the config and all flags
//! (docs/design/build.md#names).
//!
//! Old names have no aliases. The error for an unknown field suggests or lists the valid names.
//!
//! These differences are deliberate:
//!
//! - Keys and tokens also accept `issue` and `revoke`, which are as natural as `create` and
//!   `delete`.
//! - `headers` and `--by` have several meanings, but no meaning has a second name.
//! - `waf` requires `shadow`, because neither default is safe.
//! - Routes and upstreams refuse a plain `timeout: 60s`. It would look like the only timeout, while
//!   the upstream's `timeout.response` still applies.
//! - `tap --for` is how long the command runs, and no deadline.
//! - `block add --for` reads as the sentence that an admin says, also with the value `ever`.
//! - `cluster remove` takes a node out of the cluster and deletes nothing, as in etcd.
//! - A report names a list that is not its only content: `rows` of traffic, `problems` of `doctor`.
//! - A time in JSON has its unit in its name: `_s` for traffic and quotas, `_ms` for events.

use std::{path::Path, process::Command};

use serde_json::{Value, json};

/// The chosen names, each with the synonyms that no field, flag or command may have.
const NAMES: [(&str, &[&str]); 12] = [
    (
        "max",
        &[
            "max_size",
            "max_bytes",
            "max_body",
            "max_body_size",
            "size_max",
        ],
    ),
    ("timeout.request", &["total", "total_timeout", "deadline"]),
    ("on_partition", &["on_isolation"]),
    ("partition_after", &["isolation_after"]),
    (
        "ttl",
        &[
            "good",
            "expires_in",
            "valid_for",
            "cache_for",
            "time_to_live",
        ],
    ),
    ("negative_ttl", &["bad"]),
    ("shadow", &["monitor", "observe", "detect_only"]),
    ("when", &["if", "condition"]),
    ("--limit", &["top", "rows", "count"]),
    ("--since", &["last"]),
    ("create", &["issue", "generate", "new"]),
    ("delete", &["revoke", "destroy", "rm"]),
];

/// Returns the name to use instead of `name`, if `name` is a synonym.
fn chosen_name(name: &str) -> Option<&'static str> {
    let name = name.trim_start_matches('-').replace('-', "_");
    NAMES
        .iter()
        .find(|(_, synonyms)| synonyms.contains(&name.as_str()))
        .map(|(chosen, _)| *chosen)
}

/// Returns true if the name's last word is in `words`.
fn ends_with(name: &str, words: &[&str]) -> bool {
    name.rsplit(['_', '-'])
        .next()
        .is_some_and(|last| words.contains(&last))
}

fn is_duration(name: &str) -> bool {
    ends_with(
        name,
        &["ttl", "lifetime", "timeout", "interval", "within", "since"],
    )
}

fn is_size(name: &str) -> bool {
    name.contains("bytes")
        || ends_with(name, &["memory", "disk", "buffer", "spool"])
        || name == "min_size"
}

/// Returns true if the schema, or one of its alternatives, has a pattern that contains `part`.
fn has_pattern(schema: &Value, part: &str) -> bool {
    let mut alternatives = schema["anyOf"].as_array().into_iter().flatten();
    schema["pattern"]
        .as_str()
        .is_some_and(|pattern| pattern.contains(part))
        || alternatives.any(|alternative| has_pattern(alternative, part))
}

/// Returns the rule that a field breaks. `parent` is the enclosing field or type.
fn broken_field_rule(parent: &str, name: &str, schema: &Value) -> Option<String> {
    let duration = has_pattern(schema, "ms|s|m|h|d");
    let size = has_pattern(schema, "KiB");
    let is_object = schema.get("properties").is_some() || schema.to_string().contains("$ref");
    let rule = match name {
        "for" if duration => "an expiry is `ttl`",
        "max" if duration && parent != "Backoff" => "an expiry is `ttl` or `lifetime`",
        "when" if is_object => "`when` is an expression; structured conditions are `match`",
        // It is a registry's only setting for TLS.
        "ca" if parent == "Registry" => return None,
        "ca" if !parent.to_lowercase().ends_with("tls") => "a CA belongs into `tls`",
        _ if is_duration(name) && !duration && !is_object => "use `model::duration::Text`",
        _ if is_size(name) && !size => "use `model::size::Text`",
        _ if ends_with(name, &["ms", "seconds", "kb", "mb"]) => "the unit belongs into the value",
        _ => return chosen_name(name).map(|chosen| format!("write `{chosen}`")),
    };
    Some(rule.to_owned())
}

/// Checks all fields in a schema. Returns their number.
fn check_fields(parent: &str, schema: &Value, errors: &mut Vec<String>) -> usize {
    let mut count = 0;
    for (keyword, value) in schema.as_object().into_iter().flatten() {
        match (keyword.as_str(), value) {
            ("properties" | "$defs" | "definitions", Value::Object(members)) => {
                for (name, member) in members {
                    if keyword == "properties" {
                        let rule = broken_field_rule(parent, name, member);
                        errors.extend(rule.map(|rule| format!("{parent}.{name}: {rule}")));
                        count += 1;
                    }
                    count += check_fields(name, member, errors);
                }
            }
            (_, Value::Array(parts)) => {
                count += parts
                    .iter()
                    .map(|part| check_fields(parent, part, errors))
                    .sum::<usize>();
            }
            _ => count += check_fields(parent, value, errors),
        }
    }
    count
}

/// Returns the rule that a flag breaks. `value` is its placeholder in the help text.
fn broken_flag_rule(command: &str, flag: &str, value: &str) -> Option<String> {
    let rule = match flag {
        "--for" if !matches!(command, "tap" | "block add") && value != "<HOST_PREFIX>" => {
            "an expiry is --ttl, and a deadline is --within"
        }
        _ if is_duration(flag) && value != "<DURATION>" => "its value must be a <DURATION>",
        _ if is_size(flag) && value != "<SIZE>" => "its value must be a <SIZE>",
        _ => return chosen_name(flag).map(|chosen| format!("write {chosen}")),
    };
    Some(rule.to_owned())
}

/// Checks the flags of a command and of all its subcommands. Returns their number.
fn check_flags(binary: &Path, command: &str, errors: &mut Vec<String>) -> usize {
    let output = Command::new(binary)
        .args(command.split_whitespace())
        .arg(if command.is_empty() { "--help" } else { "-h" })
        .output()
        .unwrap();
    let help = String::from_utf8(output.stdout).unwrap();
    let mut count = 0;
    let mut heading = "";
    for line in help.lines() {
        let Some(entry) = line.strip_prefix("  ") else {
            heading = line;
            continue;
        };

        // Descriptions continue in lines with more indentation.
        let mut words = entry
            .split_whitespace()
            .skip_while(|word| word.len() == 3 && word.ends_with(','));
        let name = words.next().unwrap_or_default();
        let value = words.next().unwrap_or_default();
        if heading.to_lowercase().ends_with("commands:")
            && !entry.starts_with(' ')
            && name != "help"
        {
            // `gwctl top` is not a verb for objects.
            let chosen = chosen_name(name).filter(|_| !command.is_empty());
            errors.extend(chosen.map(|chosen| format!("{command} {name}: write {chosen}")));
            count += check_flags(binary, format!("{command} {name}").trim(), errors);
        } else if name.starts_with("--") && !entry.starts_with("     ") {
            let rule = broken_flag_rule(command, name, value);
            errors.extend(rule.map(|rule| format!("{command} {name}: {rule}")));
            count += 1;
        }
    }
    count
}

#[test]
fn all_fields_of_the_config_use_the_chosen_forms() {
    let mut errors = Vec::new();
    let count = check_fields(
        "",
        &serde_json::from_str(phalanx_tests::schema::TEXT).unwrap(),
        &mut errors,
    );
    assert!(
        count > 400 && errors.is_empty(),
        "{count} fields: {errors:#?}"
    );
}

#[test]
fn all_commands_and_flags_use_the_chosen_forms() {
    let gwnode = phalanx_tests::cluster::gwnode();
    for binary in [gwnode.with_file_name("gwctl"), gwnode] {
        let mut errors = Vec::new();
        let count = check_flags(&binary, "", &mut errors);
        assert!(
            count > 100 && errors.is_empty(),
            "{count} flags of {}: {errors:#?}",
            binary.display()
        );
    }
}

#[test]
fn synonyms_and_other_notations_are_found() {
    let schema = json!({"properties": {
        "max_size": {},
        "when": {"properties": {}},
        "token": {"properties": {"ca": {}, "ttl": {"type": "integer"}}},
    }});
    let mut errors = Vec::new();
    check_fields("", &schema, &mut errors);
    assert_eq!(errors.len(), 4, "{errors:#?}");

    for (flag, value) in [
        ("--top", "<N>"),
        ("--for", "<DURATION>"),
        ("--head-bytes-max", "<N>"),
    ] {
        assert!(broken_flag_rule("run", flag, value).is_some(), "{flag}");
    }
}
