//! Describes the changes of a write request.

use std::io::IsTerminal;

use model::{
    Name,
    api::{Counts, FileChanges, Reroute, Step, Unprotected, Verb, WriteResult},
    duration, gate,
};
use serde_json::Value;

use crate::{
    error::CommandError,
    input,
    output::{self, Format, command_name, diff, number},
    text::{join, sanitize},
};

/// How many digits of a digest are shown.
const DIGEST_DIGITS: usize = 12;

/// Prints the changes and the warnings of a write request.
pub(crate) fn print_result(format: Format, applied: &WriteResult) -> Result<(), CommandError> {
    output::print(format, applied, format_result)?;
    output::warn(&applied.warnings);
    Ok(())
}

/// Prints the result and the warnings of a dry run.
pub(crate) fn report_plan(format: Format, planned: &WriteResult) -> Result<(), CommandError> {
    output::print(format, planned, format_plan)?;
    output::warn(&planned.warnings);
    Ok(())
}

/// Shows the planned changes and prompts for confirmation. Returns true if the user agrees.
pub(crate) fn ask_for_confirmation(
    format: Format,
    planned: &WriteResult,
    verb: &str,
) -> Result<bool, CommandError> {
    if format != Format::Table || !std::io::stdin().is_terminal() {
        let error = CommandError::usage(
            "can't ask for confirmation without a terminal; nothing was changed",
        );
        let lines = describe_risks(planned);
        let flag = gate::flag(&planned.unprotect).map(|flag| format!(" {flag}"));
        let hint = format!("add --yes{}", flag.unwrap_or_default());
        return Err(error.with_lines(lines).hint(hint));
    }

    report_plan(format, planned)?;
    output::write(&format!("{verb}? [y/N] "))?;
    input::read_confirmation()
}

fn format_result(applied: &WriteResult) -> String {
    let revision = applied.revision;
    if !applied.changed {
        return format!("Nothing to change at revision {revision}\n");
    }

    // Only updates list their fields. For created or deleted objects, they would be noise.
    let is_update = |step: &Step| step.verb == Verb::Update;
    let mut text = steps(&applied.steps, applied.counts, is_update);
    text += &format_unprotected("lose", &applied.unprotected);

    if applied.guarded {
        text += &format!("Revision {revision} is guarded");
    } else {
        text += &format!("Done at revision {revision}");
    }
    if applied.counts.total() > 1 {
        text += &format!(": {}", format_counts(applied.counts, Tense::Past));
    }
    text + "\n"
}

fn format_plan(planned: &WriteResult) -> String {
    let revision = planned.revision;
    let total = planned.counts.total();
    if total == 0 {
        return format!("Nothing to change at revision {revision}\n");
    }

    let steps = steps(&planned.steps, planned.counts, |_| true);
    let unprotected = format_unprotected("would lose", &planned.unprotected);
    let reroutes = format_reroutes(&planned.reroutes);
    let counts = format_counts(planned.counts, Tense::Future);
    let mut text = format!(
        "{steps}{unprotected}{reroutes}{total} to change at revision {revision}: {counts}\n"
    );
    text.extend(list_advice(planned).map(|advice| advice + "\n"));
    if let Some(flag) = gate::flag(&planned.unprotect) {
        text += &format!(
            "This change ends a protection or leaves a gap in one, and needs {}\n",
            sanitize(&flag)
        );
    }
    text
}

/// Lists the requests that lose their protection. `verb` is the verb of the heading.
fn format_unprotected(verb: &str, unprotected: &[Unprotected]) -> String {
    if unprotected.is_empty() {
        return String::new();
    }
    let lines: Vec<String> = unprotected.iter().map(describe_loss).collect();
    format!(
        "Requests that {verb} a protection:\n  {}\n",
        lines.join("\n  ")
    )
}

/// Returns the lines with which a plan is refused: its losses, and its warnings. These have the
/// causes of losses, and the losses that belong to no route.
pub(crate) fn describe_risks(planned: &WriteResult) -> Vec<String> {
    let losses = planned.unprotected.iter().map(describe_loss);
    let warnings = planned.warnings.iter().map(|warning| sanitize(warning));
    losses.chain(list_advice(planned)).chain(warnings).collect()
}

/// Returns the node's advice about the losses of a plan, unless the warnings have it.
fn list_advice(planned: &WriteResult) -> impl Iterator<Item = String> {
    let losses = planned.unprotected.iter();
    losses
        .filter(|loss| !loss.advice.is_empty())
        .map(Unprotected::warning)
        .filter(|advice| !planned.warnings.contains(advice))
        .map(|advice| sanitize(&advice))
}

/// Says in one line which requests lose which policies.
fn describe_loss(loss: &Unprotected) -> String {
    match loss.examples.first() {
        // A share of 0 would read as harmless, but only means that there was no traffic.
        Some(request) if loss.share <= 0.0 => format!("{loss}: for example {}", sanitize(request)),
        _ => format!(
            "{loss}: {} of recent requests{}",
            number::share(loss.share),
            format_example(&loss.examples)
        ),
    }
}

/// Formats the most frequent request as the end of a line.
fn format_example(examples: &[String]) -> String {
    examples
        .first()
        .map(|request| format!(", such as {}", sanitize(request)))
        .unwrap_or_default()
}

/// Lists the recent requests that would match a different route.
fn format_reroutes(reroutes: &[Reroute]) -> String {
    if reroutes.is_empty() {
        return String::new();
    }

    let mut text = "Recent requests that would get another route:\n".to_owned();
    for reroute in reroutes {
        let from = reroute.from.as_ref().map_or("(no route)", Name::as_str);
        let to = reroute.to.as_ref().map_or("(no route)", Name::as_str);
        text += &format!("  {from} -> {to}");
        // The share is 0 if all examples are older than the period for which it is measured.
        if reroute.share > 0.0 {
            let bound = if reroute.is_upper_bound { "up to " } else { "" };
            text += &format!(": {bound}{}", number::share(reroute.share));
        }
        text += &format_example(&reroute.examples);
        text.push('\n');
    }
    text
}

/// Formats the steps, including the changed fields if `shows_fields` returns true. `totals` also
/// counts the steps that the node omitted from `steps`.
pub(crate) fn steps(
    steps: &[Step],
    totals: Counts,
    shows_fields: impl Fn(&Step) -> bool,
) -> String {
    let mut text = String::new();
    for step in steps {
        text += &format!("{} {} {}\n", step.verb, command_name(step.kind), step.name);
        let is_detailed = shows_fields(step);
        if is_detailed {
            text += &format_fields(step);
        }
        if let Some(files) = &step.files {
            text += &format_files(files, is_detailed);
        }
    }

    let shown = Counts::from_iter(steps.iter().map(|step| step.verb));
    let missing = Counts {
        create: totals.create - shown.create,
        update: totals.update - shown.update,
        delete: totals.delete - shown.delete,
    };
    if missing.total() > 0 {
        let counts = format_counts(missing, Tense::Future);
        text += &format!("{} more are not shown: {counts}\n", missing.total());
    }
    text
}

/// Lists the changed fields of a step.
fn format_fields(step: &Step) -> String {
    let [before, after] = [&step.before, &step.after].map(|fields| {
        let mut fields = fields.clone()?;
        if step.kind.has_files()
            && let Some(Value::String(digest)) = fields.get_mut("digest")
        {
            *digest = digest.chars().take(DIGEST_DIGITS).collect();
        }
        Some(fields)
    });

    let mut text = String::new();
    for change in diff::changes(before.as_ref(), after.as_ref()) {
        text += &format!("  {}\n", change.line());
    }
    text
}

/// Counts the changed files of a step, and names the first ones if it `is_detailed`.
fn format_files(files: &FileChanges, is_detailed: bool) -> String {
    if let Some(networks) = &files.networks {
        let before = number::count(networks.before as u64);
        let after = number::count(networks.after as u64);
        return format!("  networks: {before} before, {after} after\n");
    }

    let total = files.added + files.changed + files.deleted;
    let mut text = match total {
        0 => return String::new(),
        1 => "  1 file changes\n".to_owned(),
        _ => format!("  {} files change\n", number::count(total as u64)),
    };
    if is_detailed {
        for example in &files.examples {
            text += &format!("    {}\n", sanitize(example));
        }
        if total > files.examples.len() {
            text += &format!("    and {} more\n", total - files.examples.len());
        }
    }
    if let Some(kept) = &files.kept_assets {
        let assets = match kept.count {
            1 => "1 deleted asset is".to_owned(),
            count => format!("{} deleted assets are", number::count(count as u64)),
        };
        let keep = duration::format(kept.keep);
        text += &format!(
            "  {assets} still served for {keep} after this change; `keep: 0s` ends that\n"
        );
    }
    text
}

#[derive(Clone, Copy)]
enum Tense {
    /// As in `1 created, 2 deleted`.
    Past,
    /// As in `1 to create, 2 to delete`.
    Future,
}

/// Formats the counts that are not zero.
fn format_counts(counts: Counts, tense: Tense) -> String {
    let by_verb = [
        (counts.create, Verb::Create),
        (counts.update, Verb::Update),
        (counts.delete, Verb::Delete),
    ];
    let parts =
        by_verb
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, verb)| match tense {
                Tense::Past => format!("{count} {verb}d"),
                Tense::Future => format!("{count} to {verb}"),
            });
    join(parts, ", ")
}

#[cfg(test)]
mod tests {
    use model::{Kind, Revision};
    use serde_json::json;

    use super::*;

    fn applied(changed: bool, counts: Counts) -> WriteResult {
        let step = |verb, name: &str, before, after| Step {
            verb,
            kind: Kind::TcpRoute,
            name: Name::new(name).unwrap(),
            before,
            after,
            files: None,
        };
        let steps = vec![
            step(Verb::Delete, "gone", Some(json!({"upstream": "u"})), None),
            step(
                Verb::Update,
                "old",
                Some(json!({"upstream": "u"})),
                Some(json!({"upstream": "v"})),
            ),
        ];
        WriteResult {
            revision: Revision(7),
            changed,
            counts,
            steps,
            ..WriteResult::default()
        }
    }

    #[test]
    fn a_plan_shows_the_effects_on_requests() {
        let planned = json!({
            "revision": 7,
            "changed": false,
            "counts": {"create": 1, "update": 0, "delete": 0},
            "unprotected": [
                {
                    "from": "pay",
                    "to": "cards",
                    "kind": "policy",
                    "cause": "change",
                    "policies": ["keys"],
                    "share": 0.021,
                    "examples": ["GET a/pay"],
                },
            ],
            "reroutes": [
                {
                    "from": "legacy",
                    "to": null,
                    "samples": 2,
                    "share": 0.004,
                    "examples": ["GET a/v1", "GET a/v2"],
                },
                {
                    "from": "gold",
                    "to": "free",
                    "samples": 1,
                    "share": 0.002,
                    "is_upper_bound": true,
                    "examples": [],
                },
            ],
        });
        let want = "Requests that would lose a protection:
  pay -> cards loses the policy keys: 2.1 % of recent requests, such as GET a/pay
Recent requests that would get another route:
  legacy -> (no route): 0.4 %, such as GET a/v1
  gold -> free: up to 0.2 %
";
        let text = format_plan(&serde_json::from_value(planned).unwrap());
        assert!(text.contains(want), "{text}");
    }

    #[test]
    fn a_plan_and_its_refusal_have_the_advice_about_a_loss_once() {
        let planned = json!({
            "revision": 7,
            "changed": false,
            "counts": {"create": 1, "update": 0, "delete": 0},
            "unprotected": [
                {
                    "from": "intranet",
                    "to": "shop",
                    "kind": "policy",
                    "cause": "bypass",
                    "policies": ["keys"],
                    "share": 0,
                    "examples": [],
                    "message": "route shop serves a copy",
                    "advice": "leave it out",
                },
            ],
        });
        let mut planned: WriteResult = serde_json::from_value(planned).unwrap();
        let advice = "route shop serves a copy: leave it out";
        assert!(format_plan(&planned).contains(advice));
        assert_eq!(describe_risks(&planned)[1..], [advice]);

        planned.warnings.push(advice.to_owned());
        assert!(!format_plan(&planned).contains(advice));
        assert_eq!(describe_risks(&planned)[1..], [advice]);
    }

    #[test]
    fn a_plan_omits_unknown_shares_and_repeated_names() {
        let planned = json!({
            "revision": 7,
            "changed": false,
            "counts": {"create": 1, "update": 0, "delete": 0},
            "unprotected": [
                {
                    "from": "pay",
                    "to": "pay",
                    "kind": "policy",
                    "cause": "change",
                    "policies": ["keys"],
                    "share": 0.5,
                    "examples": [],
                },
            ],
            "reroutes": [
                {"from": "legacy", "to": null, "samples": 2, "share": 0, "examples": ["GET a/v1"]},
            ],
        });
        let text = format_plan(&serde_json::from_value(planned).unwrap());
        assert!(text.contains("  pay loses the policy keys: "), "{text}");
        assert!(
            text.contains("  legacy -> (no route), such as GET a/v1\n"),
            "{text}"
        );
    }

    #[test]
    fn a_plan_names_the_changed_files_and_shortens_digests() {
        let step = json!({
            "verb": "update",
            "kind": "site",
            "name": "shop",
            "before": {"digest": "a".repeat(64)},
            "after": {"digest": "b".repeat(64)},
            "files": {
                "added": 1,
                "changed": 1,
                "deleted": 1,
                "examples": ["+ a.js", "- b.js"],
                "kept_assets": {"count": 1, "keep": "7d"},
            },
        });
        let counts = Counts::from_iter([Verb::Update]);
        let want = "update site shop
  ~ digest: aaaaaaaaaaaa -> bbbbbbbbbbbb
  3 files change
    + a.js
    - b.js
    and 1 more
  1 deleted asset is still served for 7d after this change; `keep: 0s` ends that
";
        assert_eq!(
            steps(&[serde_json::from_value(step).unwrap()], counts, |_| true),
            want
        );
    }

    #[test]
    fn a_guarded_change_is_not_called_done() {
        let result = WriteResult {
            guarded: true,
            ..applied(
                true,
                Counts {
                    create: 0,
                    update: 1,
                    delete: 1,
                },
            )
        };
        assert!(format_result(&result).ends_with("Revision 7 is guarded: 1 updated, 1 deleted\n"));
    }

    #[test]
    fn a_plan_shows_fields_and_totals() {
        let cut = applied(
            false,
            Counts {
                create: 40_000,
                update: 1,
                delete: 1,
            },
        );
        let want = "delete tcp-route gone
  - upstream: u
update tcp-route old
  ~ upstream: u -> v
40000 more are not shown: 40000 to create
40002 to change at revision 7: 40000 to create, 1 to update, 1 to delete
";
        assert_eq!(format_plan(&cut), want);
    }

    #[test]
    fn a_change_shows_the_fields_that_were_updated() {
        let want = "delete tcp-route gone
update tcp-route old
  ~ upstream: u -> v
Done at revision 7: 1 updated, 1 deleted
";
        assert_eq!(
            format_result(&applied(
                true,
                Counts {
                    create: 0,
                    update: 1,
                    delete: 1
                }
            )),
            want
        );
    }
}
