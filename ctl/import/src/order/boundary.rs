//! Replaces conditions that compare a path prefix as a string. In Phalanx, a prefix matches whole
//! segments: `/a` matches `/a/b`, but not `/ab`.

use serde_json::json;

use super::{copy, narrow};
use crate::{
    Effect, host,
    output::Output,
    path::Path,
    rule::{Condition, Rewrite, Rule, Treatment},
};

/// Replaces every [`Path::Start`].
///
/// A rule without a prefix rewrite gets an extra condition for paths such as `/ab`, unless
/// `whole_segments` is set. A rule with a prefix rewrite can't, and no client needs that. Such
/// requests must still not fall through to a rule with fewer checks.
pub(super) fn resolve(rules: &mut Vec<Rule>, output: &mut Output) {
    for at in 0..rules.len() {
        for index in 0..rules[at].conditions.len() {
            let condition = rules[at].conditions[index].clone();
            let Path::Start(start) = &condition.path else {
                continue;
            };

            let base = start.trim_end_matches('/').to_owned();
            let with_path = |path| Condition {
                path,
                ..condition.clone()
            };
            if base.is_empty() {
                rules[at].conditions[index].path = Path::ANY;
            } else if base == *start {
                rules[at].conditions[index].path = Path::Below(base.clone());
                handle_partial_segments(rules, at, with_path(Path::Longer(base)), output);
            } else {
                rules[at].conditions[index].path = Path::Inside(base.clone());
                preserve_exact_path(rules, at, &with_path(Path::Exact(base)), output);
            }
        }
    }
}

/// Handles the partial-segment matches of the old rule, such as `/ab` for `/a`.
fn handle_partial_segments(
    rules: &mut Vec<Rule>,
    at: usize,
    longer: Condition,
    output: &mut Output,
) {
    let next = find_next_overlap(rules, at, &longer);
    let is_taken_alike = next.is_some_and(|(next, index)| {
        let (next, condition) = (&rules[next], &rules[next].conditions[index]);
        let has_paths = condition.path == Path::ANY || condition.path.covers(&longer.path);
        next.treats_alike(&rules[at])
            && has_paths
            && covers_except_path(next, condition, &rules[at], &longer)
    });
    let next = next.map(|(next, _)| &rules[next]);
    let replaces_prefix = matches!(rules[at].rewrite(), Rewrite::Prefix(_));
    if !replaces_prefix && !output.options.whole_segments {
        if !is_taken_alike {
            rules[at].conditions.push(longer);
        }
        return;
    }
    if next.is_some_and(|next| output.is_weaker(next, &rules[at])) {
        let mut rest = copy(&rules[at]);
        rest.name.push_str("-rest");
        rest.conditions = vec![longer];
        rest.notes = vec![format!(
            "Keeps these paths from a route with fewer checks. `{}` took them before.",
            rules[at].name
        )];
        rest.treatment = Treatment::default();
        rest.treatment.answer("respond", json!({"status": 404}));
        rules.push(rest);
    }
    let text = "a path such as `/a` also took `/ab`. Here it takes only `/a` and `/a/…`";
    output.report(Effect::Changed, &rules[at].position, text, &rules[at]);
}

/// The old prefix `/a/` does not match `/a`, but a Phalanx prefix does. So the rules that used to
/// match `/a` get an exact condition for it.
fn preserve_exact_path(rules: &mut Vec<Rule>, at: usize, exact: &Condition, output: &mut Output) {
    let rule = rules[at].clone();
    let mut others: Vec<&Rule> = rules
        .iter()
        .filter(|other| rule.shares_host(other))
        .collect();
    others.sort_by_key(|other| other.rank);

    let mut copies = Vec::new();
    let mut is_taken = false;
    let candidates = others
        .iter()
        .flat_map(|other| other.conditions.iter().map(move |one| (*other, one)));
    for (other, condition) in candidates.filter(|(_, condition)| exact.may_overlap(condition)) {
        let is_settled =
            other.rank < rule.rank || condition.path == exact.path || other.treats_alike(&rule);
        let from = match &condition.path {
            Path::Start(start) => Condition {
                path: Path::below(start),
                ..condition.clone()
            },
            _ => condition.clone(),
        };
        if !is_settled {
            let to = Condition {
                path: exact.path.clone(),
                ..condition.clone()
            };
            let Some(mut copy) = narrow(other, &from, to) else {
                break;
            };

            let shared = other.patterns().flat_map(|one| {
                rule.patterns()
                    .filter_map(move |two| host::intersect(one, two))
            });
            copy.hosts = shared
                .filter(|host| *host != host::ANY)
                .map(str::to_owned)
                .collect();
            copies.push(copy);
        }

        is_taken = covers_except_path(other, condition, &rule, exact);
        if is_taken {
            break;
        }
    }

    rules.append(&mut copies);
    if !is_taken {
        let text = "a path such as `/a/` did not take `/a`. Here it does";
        output.report(Effect::Changed, &rule.position, text, &rule);
    }
}

/// True if `wider` covers all hosts of `rule`, and `condition` is no stricter than `wanted`,
/// ignoring the path.
fn covers_except_path(
    wider: &Rule,
    condition: &Condition,
    rule: &Rule,
    wanted: &Condition,
) -> bool {
    rule.patterns()
        .all(|host| wider.patterns().any(|wider| host::covers(wider, host)))
        && (condition.equals_except_path(wanted)
            || condition.equals_except_path(&Condition::new(Path::ANY)))
}

/// Returns the indexes of the next rule after `at` and of its condition that overlaps `condition`.
fn find_next_overlap(rules: &[Rule], at: usize, condition: &Condition) -> Option<(usize, usize)> {
    let others = rules.iter().enumerate();
    let others =
        others.filter(|(_, other)| other.rank > rules[at].rank && rules[at].shares_host(other));
    let taken = others.filter_map(|(at, other)| {
        let index = other
            .conditions
            .iter()
            .position(|other| condition.may_overlap(other))?;
        Some((other.rank, (at, index)))
    });
    taken.min().map(|(_, found)| found)
}
