//! Describes the changes of a write request.

use model::{
    Name,
    api::{Counts, Reroute, Step, Unprotected, Verb, WriteResult},
};

use crate::{
    command::{Confirm, object::command_name, traffic::format},
    failure::Failure,
    global::Global,
    output::{self, diff},
    text::{join, sanitize},
};

/// Prints the changes of a write request that can't have a guard. Fails if some nodes did not
/// install them in time.
pub(crate) async fn report(global: &Global, applied: &WriteResult) -> Result<(), Failure> {
    Confirm::default().report(global, applied).await
}

/// Prints the changes and the warnings of a write request.
pub(super) fn print_result(global: &Global, applied: &WriteResult) -> Result<(), Failure> {
    output::print(global.output, applied, format_result)?;
    output::warn(&applied.warnings);
    Ok(())
}

/// Prints the result and the warnings of a dry run.
pub(crate) fn report_plan(global: &Global, applied: &WriteResult) -> Result<(), Failure> {
    output::print(global.output, applied, format_plan)?;
    output::warn(&applied.warnings);
    Ok(())
}

fn format_result(applied: &WriteResult) -> String {
    let counts = applied.counts;
    // Only updates list their fields. For created or deleted objects, they would be noise.
    let steps = steps(&applied.steps, counts, |step| step.verb == Verb::Update)
        + &format_unprotected("lose", &applied.unprotected);
    let state = match applied.guarded {
        true => format!("Revision {} is guarded", applied.revision),
        false => format!("Done at revision {}", applied.revision),
    };
    match applied.changed {
        true if counts.total() > 1 => {
            format!("{steps}{state}: {}\n", format_counts(counts, "", "d"))
        }
        true => format!("{steps}{state}\n"),
        false => format!("Nothing to change at revision {}\n", applied.revision),
    }
}

fn format_plan(applied: &WriteResult) -> String {
    let counts = applied.counts;
    match counts.total() {
        0 => format!("Nothing to change at revision {}\n", applied.revision),
        total => {
            let words = format_counts(counts, "to ", "");
            let steps = steps(&applied.steps, counts, |_| true);
            let effects = format_unprotected("would lose", &applied.unprotected)
                + &format_reroutes(&applied.reroutes);
            format!(
                "{steps}{effects}{total} to change at revision {}: {words}\n",
                applied.revision
            )
        }
    }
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

/// Says in one line which requests lose which policies.
pub(super) fn describe_loss(loss: &Unprotected) -> String {
    match loss.examples.first() {
        // A share of 0 would read as harmless, but only means that there was no traffic.
        Some(request) if loss.share <= 0.0 => format!("{loss}: for example {}", sanitize(request)),
        _ => format!(
            "{loss}: {} of recent requests{}",
            format::share(loss.share),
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
    let name = |route: &Option<Name>| {
        route
            .as_ref()
            .map_or_else(|| "(no route)".to_owned(), Name::to_string)
    };
    let mut text = "Recent requests that would get another route:\n".to_owned();
    for Reroute {
        from,
        to,
        share,
        examples,
        ..
    } in reroutes
    {
        // The share is 0 if the requests are older than the time that it covers.
        let share = if *share > 0.0 {
            format!(": {}", format::share(*share))
        } else {
            String::new()
        };
        let example = format_example(examples);
        text.push_str(&format!(
            "  {} -> {}{share}{example}\n",
            name(from),
            name(to)
        ));
    }
    text
}

/// Formats the steps, including the changed fields if `has_fields` returns true. `all` also counts
/// the steps that the node omitted from `steps`.
pub(crate) fn steps(steps: &[Step], all: Counts, has_fields: impl Fn(&Step) -> bool) -> String {
    let mut text = String::new();
    for step in steps {
        text.push_str(&format!(
            "{} {} {}\n",
            step.verb,
            command_name(step.kind),
            step.name
        ));
        if has_fields(step) {
            for change in diff::changes(step.before.as_ref(), step.after.as_ref()) {
                text.push_str(&format!("  {}\n", change.line()));
            }
        }
    }

    let shown = Counts::from_iter(steps.iter().map(|step| step.verb));
    let missing = Counts {
        create: all.create - shown.create,
        update: all.update - shown.update,
        delete: all.delete - shown.delete,
    };
    if missing.total() > 0 {
        let counts = format_counts(missing, "to ", "");
        text.push_str(&format!(
            "{} more are not shown: {counts}\n",
            missing.total()
        ));
    }
    text
}

/// Formats the counts, such as `1 to create, 2 to delete`. `before` and `after` wrap each verb.
fn format_counts(counts: Counts, before: &str, after: &str) -> String {
    let parts = [
        (counts.create, Verb::Create),
        (counts.update, Verb::Update),
        (counts.delete, Verb::Delete),
    ];
    let parts = parts.into_iter().filter(|(count, _)| *count > 0);
    join(
        parts.map(|(count, verb)| format!("{count} {before}{verb}{after}")),
        ", ",
    )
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
            ],
        });
        let want = "Requests that would lose a protection:
  pay -> cards loses the policy keys: 2.1 % of recent requests, such as GET a/pay
Recent requests that would get another route:
  legacy -> (no route): 0.4 %, such as GET a/v1
";
        let text = format_plan(&serde_json::from_value(planned).unwrap());
        assert!(text.contains(want), "{text}");
    }

    #[test]
    fn a_plan_omits_unknown_shares_and_repeated_names() {
        let planned = json!({
            "revision": 7,
            "changed": false,
            "counts": {"create": 1, "update": 0, "delete": 0},
            "unprotected": [
                {"from": "pay", "to": "pay", "policies": ["keys"], "share": 0.5, "examples": []},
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
