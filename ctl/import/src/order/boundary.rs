//! Replaces conditions that compare a path prefix as a string. In Phalanx, a prefix matches whole
//! segments: `/a` matches `/a/b`, but not `/ab`.

use model::HostPattern;
use serde_json::json;

use super::{narrow, synthetic_copy};
use crate::{
    Effect, host,
    output::Output,
    overlaps::Overlaps,
    path::Path,
    rule::{Condition, Rule, Treatment},
};

/// Replaces every [`Path::Start`].
///
/// A rule without a prefix rewrite gets an extra condition for paths such as `/ab`, unless
/// `whole_segments` is set. A prefix rewrite can't be applied to such paths, so a rule with one
/// loses them. They get 404 if they would otherwise fall through to a rule with fewer checks.
pub(super) fn resolve(rules: &mut Vec<Rule>, output: &mut Output) {
    let mut overlaps = Overlaps::new(rules);
    for rule_index in 0..rules.len() {
        for condition_index in 0..rules[rule_index].conditions.len() {
            let condition = rules[rule_index].conditions[condition_index].clone();
            let Path::Start(start) = &condition.path else {
                continue;
            };
            overlaps.add_appended(rules);

            let base = start.trim_end_matches('/').to_owned();
            let with_path = |path| Condition {
                path,
                ..condition.clone()
            };
            let has_trailing_slash = base != *start;
            if base.is_empty() {
                rules[rule_index].conditions[condition_index].path = Path::ANY;
            } else if !has_trailing_slash {
                rules[rule_index].conditions[condition_index].path = Path::Below(base.clone());
                handle_partial_segments(
                    rules,
                    &overlaps,
                    rule_index,
                    with_path(Path::Longer(base)),
                    output,
                );
            } else {
                rules[rule_index].conditions[condition_index].path = Path::Inside(base.clone());
                preserve_exact_path(
                    rules,
                    &overlaps,
                    rule_index,
                    &with_path(Path::Exact(base)),
                    output,
                );
            }
        }
    }
}

/// Handles the partial-segment matches of the old rule, such as `/ab` for `/a`.
fn handle_partial_segments(
    rules: &mut Vec<Rule>,
    overlaps: &Overlaps,
    rule_index: usize,
    longer: Condition,
    output: &mut Output,
) {
    // Without an extra condition, these paths fall through to the next overlapping rule.
    let next = find_next_overlap(rules, overlaps, rule_index, &longer);
    let next_is_equivalent = next.is_some_and(|(next, condition)| {
        let covers_paths = condition.path == Path::ANY || condition.path.covers(&longer.path);
        next.treats_alike(&rules[rule_index])
            && covers_paths
            && covers_except_path(next, condition, &rules[rule_index], &longer)
    });
    let next = next.map(|(next, _)| next);

    let replaces_prefix = rules[rule_index].new_prefix().is_some();
    if !replaces_prefix && !output.options.whole_segments {
        if !next_is_equivalent {
            rules[rule_index].conditions.push(longer);
        }
        return;
    }

    // A closed rule keeps all of its requests, because the old gateway may still serve them.
    let is_closed = !rules[rule_index].problems.is_empty();
    let keeps_paths = is_closed && !output.options.whole_segments;
    if keeps_paths || next.is_some_and(|next| output.is_weaker(next, &rules[rule_index])) {
        let not_found = not_found_rule(&rules[rule_index], longer);
        rules.push(not_found);
    }

    let text = "a path such as `/a` also took `/ab`. Here it takes only `/a` and `/a/…`";
    output.report(
        Effect::Changed,
        &rules[rule_index].position,
        text,
        &rules[rule_index],
    );
}

/// Returns a rule that responds with 404 to requests that `rule` no longer matches.
fn not_found_rule(rule: &Rule, condition: Condition) -> Rule {
    let mut not_found = synthetic_copy(rule);
    not_found.name.push_str("-rest");
    not_found.conditions = vec![condition];
    not_found.notes = vec![format!(
        "Keeps these paths from a route with fewer checks. `{}` took them before.",
        rule.name
    )];
    not_found.treatment = Treatment::default();
    if !rule.problems.is_empty() {
        // A closed route may forward to the old gateway, which relies on the policies `ip`.
        not_found
            .treatment
            .policies
            .clone_from(&rule.treatment.policies);
    }
    not_found
        .treatment
        .answer("respond", json!({"status": 404}));
    not_found
}

/// The old prefix `/a/` does not match `/a`, but a Phalanx prefix does. So the rules that used to
/// match `/a` get an exact condition for it.
fn preserve_exact_path(
    rules: &mut Vec<Rule>,
    overlaps: &Overlaps,
    rule_index: usize,
    exact: &Condition,
    output: &mut Output,
) {
    let rule = rules[rule_index].clone();
    let mut others = overlaps.select(rules, &rule);
    others.retain(|other| rule.shares_host(other));
    others.sort_by_key(|other| other.rank);

    let mut copies = Vec::new();
    let mut is_fully_covered = false;
    let candidates = others.iter().flat_map(|other| {
        other
            .conditions
            .iter()
            .map(move |condition| (*other, condition))
    });
    for (other, condition) in candidates.filter(|(_, condition)| exact.may_overlap(condition)) {
        // No copy is needed if the other rule wins anyway, or if the choice makes no difference.
        let is_settled =
            other.rank < rule.rank || condition.path == exact.path || other.treats_alike(&rule);
        if !is_settled {
            let Some(mut copy) = copy_for_path(other, condition, &exact.path) else {
                break;
            };
            copy.hosts = shared_hosts(other, &rule);
            copies.push(copy);
        }

        // Once a rule takes all requests for the exact path, later rules get none.
        is_fully_covered = covers_except_path(other, condition, &rule, exact);
        if is_fully_covered {
            break;
        }
    }

    rules.append(&mut copies);
    if !is_fully_covered {
        let text = "a path such as `/a/` did not take `/a`. Here it does";
        output.report(Effect::Changed, &rule.position, text, &rule);
    }
}

/// Returns a copy of `rule` with `condition` narrowed to `path`. Returns `None` if the copy can't
/// preserve the path rewrite.
fn copy_for_path(rule: &Rule, condition: &Condition, path: &Path) -> Option<Rule> {
    let from = match &condition.path {
        // `resolve` has not reached this condition yet.
        Path::Start(start) => Condition {
            path: Path::below(start),
            ..condition.clone()
        },
        _ => condition.clone(),
    };
    let to = Condition {
        path: path.clone(),
        ..condition.clone()
    };
    narrow(rule, &from, to)
}

/// Returns the host patterns that two overlapping rules share. Empty for all hosts.
fn shared_hosts(left: &Rule, right: &Rule) -> Vec<String> {
    let mut hosts = Vec::new();
    for left_host in left.patterns() {
        for right_host in right.patterns() {
            if let Some(shared) = HostPattern::new(left_host).intersection(right_host)
                && shared != host::ANY
            {
                hosts.push(shared.to_owned());
            }
        }
    }
    hosts
}

/// True if `wider` covers all hosts of `rule`, and `condition` is no stricter than `wanted`,
/// ignoring the path.
fn covers_except_path(
    wider: &Rule,
    condition: &Condition,
    rule: &Rule,
    wanted: &Condition,
) -> bool {
    let covers_hosts = rule.patterns().all(|host| {
        wider
            .patterns()
            .any(|pattern| HostPattern::new(pattern).contains(host))
    });
    let has_only_path = condition.equals_except_path(&Condition::new(Path::ANY));
    covers_hosts && (has_only_path || condition.equals_except_path(wanted))
}

/// Returns the next rule by rank that overlaps `condition`, and its overlapping condition.
fn find_next_overlap<'r>(
    rules: &'r [Rule],
    overlaps: &Overlaps,
    rule_index: usize,
    condition: &Condition,
) -> Option<(&'r Rule, &'r Condition)> {
    let rule = &rules[rule_index];
    overlaps
        .select(rules, rule)
        .into_iter()
        .filter(|later| later.rank > rule.rank && rule.shares_host(later))
        .filter_map(|later| {
            let overlap = later
                .conditions
                .iter()
                .find(|candidate| condition.may_overlap(candidate))?;
            Some((later, overlap))
        })
        .min_by_key(|(later, _)| later.rank)
}
