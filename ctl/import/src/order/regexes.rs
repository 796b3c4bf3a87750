//! Turns paths into regexes, and changes the rank of a regex without changing its matches.

use super::{folders, literals};
use crate::{
    overlaps::Overlaps,
    path::Path,
    rule::{Condition, Rewrite, Rule},
    text,
};

/// Converts the path of a condition to a regex. Returns `None` if the rule is open, and its
/// rewrite needs a prefix. May append a rule for the redirect of a site.
pub(super) fn convert(rules: &mut Vec<Rule>, rule_index: usize, index: usize) -> Option<()> {
    let redirect = folders::split_off_redirect(&mut rules[rule_index]);
    rules.extend(redirect);

    let rule = &mut rules[rule_index];
    if rule.new_prefix().is_some() {
        let converted = prefix_to_regex(rule);
        if converted.is_some() || rule.problems.is_empty() {
            return converted;
        }
    }
    to_regex(&mut rule.conditions, index);
    Some(())
}

/// Converts a rule with a prefix rewrite to a regex rewrite. Returns `None` unless its only
/// condition is a prefix.
fn prefix_to_regex(rule: &mut Rule) -> Option<()> {
    let Rewrite::Prefix(new_prefix) = &rule.treatment.rewrite else {
        return None;
    };
    let [Condition { path, .. }] = &mut rule.conditions[..] else {
        return None;
    };

    // The new path is the new prefix, `slash`, and the group that `rest_regex` captures.
    let (old_prefix, rest_regex, slash) = match (&*path, new_prefix.is_empty()) {
        (Path::Inside(old_prefix), _) => (old_prefix, "/(.*)", "/"),
        // Without a new prefix, `/a` must become `/` and not an empty path.
        (Path::Below(old_prefix), true) => (old_prefix, "(?:/(.*))?", "/"),
        (Path::Below(old_prefix), false) => (old_prefix, "(/.*)?", ""),
        _ => return None,
    };
    *path = Path::Regex(regex::escape(old_prefix) + rest_regex);
    rule.treatment.rewrite = Rewrite::Parts(format!(
        "{}{slash}{}",
        model::template::escape(new_prefix),
        text::group("1")
    ));
    Some(())
}

/// Converts a path condition to a regex.
fn to_regex(conditions: &mut Vec<Condition>, index: usize) {
    let condition = conditions[index].clone();
    if let Path::Below(path) = &condition.path {
        // `Below` and `Longer` are the two halves of a string prefix, so one regex replaces both.
        let is_other_half = |other: &Condition| {
            other.path == Path::Longer(path.clone()) && other.equals_except_path(&condition)
        };
        if let Some(longer) = conditions.iter().position(is_other_half) {
            conditions[longer].path = Path::Regex(Path::Start(path.clone()).to_regex());
            conditions.remove(index);
            return;
        }
    }
    conditions[index].path = Path::Regex(condition.path.to_regex());
}

/// Gives the regex of a condition the lowest rank that a regex can have.
pub(super) fn lower(rule: &mut Rule, index: usize) {
    let path = &mut rule.conditions[index].path;
    *path = Path::Regex(format!("^?{}", path.to_regex()));
    rule.add_note("`^?` only lowers the priority: the expression ranks like the prefix `/`.");
}

/// Pads regexes of the same rank to preserve their order, because Phalanx prefers the longest one.
pub(super) fn pad(rules: &mut [Rule]) {
    let mut overlaps = Overlaps::new(rules);
    // Go backwards, because each regex must exceed the final lengths of the later ones.
    for rule_index in (0..rules.len()).rev() {
        for index in 0..rules[rule_index].conditions.len() {
            let condition = &rules[rule_index].conditions[index];
            if !condition.path.is_regex() {
                continue;
            }

            let text = condition.path.to_regex();
            let others = overlaps.select(rules, &rules[rule_index]);
            let padding =
                length_to_win(&others, &rules[rule_index], condition).saturating_sub(text.len());
            let rule = &mut rules[rule_index];
            if padding > 0 {
                // A leading `^` always matches, so it is harmless padding.
                rule.conditions[index].path = Path::Regex("^".repeat(padding) + &text);
                rule.add_note("`^` at the beginning changes nothing: the longest expression wins.");
            }
            // This can make the regex longer, so it must happen before earlier rules are padded.
            literals::preserve_regex(&mut rule.conditions[index].path);
        }
        overlaps.update(rule_index, &rules[rule_index]);
    }
}

/// Returns the length that the regex of a condition needs to win against later rules.
fn length_to_win(others: &[&Rule], rule: &Rule, condition: &Condition) -> usize {
    let rank = condition.path.rank();
    let mut length = 0;
    for later in others {
        if later.rank <= rule.rank || later.treats_alike(rule) {
            continue;
        }
        let has_same_host = rule
            .patterns()
            .any(|host| later.patterns().any(|later_host| host == later_host));
        if !has_same_host {
            continue;
        }
        for other in &later.conditions {
            if other.path.is_regex() && condition.may_overlap(other) && other.path.rank() == rank {
                length = length.max(other.path.to_regex().len() + 1);
            }
        }
    }
    length
}
