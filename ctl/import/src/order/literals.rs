//! Rewrites conditions that Phalanx would reject because they look like another router's wildcard
//! syntax, such as `location /a/*`. The old gateway compared them literally, so the result does
//! too.

use model::check::foreign_syntax;

use super::regexes;
use crate::{Effect, output::Output, path::Path, rule::Rule};

/// Turns paths that look like patterns into regexes, and removes methods such as `ANY`.
pub(super) fn preserve(rules: &mut Vec<Rule>, output: &mut Output) {
    // A conversion can append a rule, whose path needs a conversion too.
    let mut rule_index = 0;
    while rule_index < rules.len() {
        convert_apparent_patterns(rules, rule_index, output);
        remove_method_wildcards(&mut rules[rule_index], output);
        rule_index += 1;
    }
}

fn convert_apparent_patterns(rules: &mut Vec<Rule>, rule_index: usize, output: &mut Output) {
    while let Some(index) = find_apparent_pattern(&rules[rule_index]) {
        let rule = &rules[rule_index];
        let text = "a path seems to have a wildcard or a placeholder, but is compared literally. \
                    If you meant a pattern, use `prefix` or `template`";
        output.report(Effect::Step, &rule.position, text, rule);
        if regexes::convert(rules, rule_index, index).is_none() {
            // A closed rule has no rewrite, so the next conversion succeeds.
            rules[rule_index].close_itself(
                "the prefix of such a path can't be replaced. Use `request.path.full`",
            );
        }
    }
}

fn remove_method_wildcards(rule: &mut Rule, output: &mut Output) {
    for mut condition in std::mem::take(&mut rule.conditions) {
        let is_for_all_methods = condition.methods.is_empty();
        condition
            .methods
            .retain(|method| !foreign_syntax::is_method_wildcard(method));
        // An emptied list would match all methods, so drop such a condition.
        if is_for_all_methods || !condition.methods.is_empty() {
            rule.conditions.push(condition);
        }
    }
    if rule.conditions.is_empty() && !rule.is_synthetic {
        output.skip(
            &rule.position,
            &rule.name,
            "no request has the method `ANY` or `ALL`",
        );
    }
}

/// Returns the index of a condition whose path looks like a pattern.
fn find_apparent_pattern(rule: &Rule) -> Option<usize> {
    rule.conditions
        .iter()
        .position(|condition| looks_like_pattern(&condition.path))
}

fn looks_like_pattern(path: &Path) -> bool {
    match path {
        Path::Exact(text) | Path::Start(text) | Path::Below(text) | Path::Inside(text) => {
            foreign_syntax::check_literal(text).is_err()
        }
        Path::Template(text) => foreign_syntax::check_template(text).is_err(),
        Path::Longer(_) | Path::Regex(_) => false,
    }
}

/// Rewrites a regex that Phalanx would mistake for a glob or for a prefix match. Adds only a `$` or
/// a group, so the regex matches the same paths.
pub(super) fn preserve_regex(path: &mut Path) {
    let mut regex = path.to_regex();

    let text = regex.trim_start_matches("(?i)");
    let looks_like_prefix =
        text.starts_with('^') || text.ends_with('/') || !text.contains(['[', '(', '*', '+']);
    let has_explicit_end = text.ends_with('$') || text.trim_end_matches([')', '?']).ends_with(".*");
    if looks_like_prefix && !has_explicit_end {
        regex.push('$');
    }
    if foreign_syntax::check_regex(&regex).is_err()
        || foreign_syntax::check_protected_regex(&regex).is_err()
    {
        regex = format!("(?:{regex})");
    }

    if regex != path.to_regex() {
        *path = Path::Regex(regex);
    }
}
