//! `gwctl history` and `gwctl diff`: list changes of the config, and compare revisions.

use std::{collections::BTreeMap, time::Duration};

use base::clock::Timestamp;
use clap::Args;
use model::{
    Kind, Name, Revision,
    api::{
        ChangeReport, DiffReport, EventFilter, GetChange, GetDiff, HistoryReport, ListChanges,
        UnconfirmedChange, Verb,
    },
    duration,
    event::{Event, OBJECTS_MAX},
};

use crate::{
    command::{rollout, team::note_omitted_teams},
    error::CommandError,
    global::Global,
    output::{
        self, changes,
        fit::line_width,
        table::{Columns, optional},
        time::format_time,
    },
    text::{paragraph, sanitize},
};

/// The options of `gwctl history`.
#[derive(Debug, Args)]
pub(crate) struct History {
    /// Show only this change, with all its fields.
    revision: Option<u64>,
    #[command(flatten)]
    events: EventOptions,
    #[command(flatten)]
    object: ObjectFilter,
}

/// Filters for a list of events.
#[derive(Debug, Args)]
pub(crate) struct EventOptions {
    /// Only events that are newer than this, such as `1d` or `2h`.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    since: Option<Duration>,
    /// Only events by the owner of this admin token, or by the controller `kubernetes:REGISTRY`.
    #[arg(long, value_name = "LABEL")]
    by: Option<String>,
    /// Maximum number of events to list.
    #[arg(long, default_value_t = 100, value_name = "NUMBER")]
    limit: usize,
}

impl EventOptions {
    /// Returns the options as parameters of a request.
    pub(crate) fn filter(&self) -> EventFilter {
        EventFilter {
            since: self.since,
            by: self.by.clone(),
            limit: Some(self.limit),
        }
    }

    /// Returns a note if a list with this number of events may be truncated.
    pub(crate) fn limit_note(&self, listed: usize) -> String {
        if listed < self.limit {
            return String::new();
        }
        format!("These are the newest {listed}. For more, use --limit\n")
    }
}

/// Options that restrict the history to one object.
#[derive(Debug, Args)]
#[group(multiple = false)]
struct ObjectFilter {
    /// Only changes of this route, and of the upstreams and policies that it uses.
    #[arg(long, value_name = "NAME")]
    route: Option<Name>,
    /// Only changes of this upstream.
    #[arg(long, value_name = "NAME")]
    upstream: Option<Name>,
    /// Only changes of this policy.
    #[arg(long, value_name = "NAME")]
    policy: Option<Name>,
    /// Only changes of this consumer, its groups and its keys.
    #[arg(long, value_name = "NAME")]
    consumer: Option<Name>,
    /// Only changes of this group.
    #[arg(long, value_name = "NAME")]
    group: Option<Name>,
    /// Only changes of this TCP route.
    #[arg(long, value_name = "NAME")]
    tcp_route: Option<Name>,
    /// Only changes of this sink.
    #[arg(long, value_name = "NAME")]
    sink: Option<Name>,
    /// Only changes of this requirement.
    #[arg(long, value_name = "NAME")]
    requirement: Option<Name>,
    /// Only changes of this floating IP.
    #[arg(long, value_name = "NAME")]
    floating_ip: Option<Name>,
    /// Only changes of this site.
    #[arg(long, value_name = "NAME")]
    site: Option<Name>,
    /// Only changes of this schema.
    #[arg(long, value_name = "NAME")]
    schema: Option<Name>,
    /// Only changes of this rule set.
    #[arg(long, value_name = "NAME")]
    rule_set: Option<Name>,
    /// Only changes of this address list.
    #[arg(long, value_name = "NAME")]
    address_list: Option<Name>,
    /// Only changes of this registry.
    #[arg(long, value_name = "NAME")]
    registry: Option<Name>,
}

impl History {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        if let Some(revision) = self.revision {
            let revision = Revision(revision);
            let change = client.call(&GetChange { revision }).await?;
            return output::print(global.output, &change, describe_change);
        }

        let list = ListChanges {
            filter: self.events.filter(),
            route: self.object.route,
            upstream: self.object.upstream,
            policy: self.object.policy,
            consumer: self.object.consumer,
            group: self.object.group,
            tcp_route: self.object.tcp_route,
            sink: self.object.sink,
            requirement: self.object.requirement,
            floating_ip: self.object.floating_ip,
            site: self.object.site,
            schema: self.object.schema,
            rule_set: self.object.rule_set,
            address_list: self.object.address_list,
            registry: self.object.registry,
        };
        let report = client.call(&list).await?;
        output::print(global.output, &report, |report| {
            describe(report, Timestamp::now().as_millis())
                + &self.events.limit_note(report.items.len())
        })
    }
}

/// The options of `gwctl diff`.
#[derive(Debug, Args)]
pub(crate) struct Diff {
    /// First revision.
    from: u64,
    /// Second revision. By default, the current one.
    to: Option<u64>,
}

impl Diff {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let diff = GetDiff {
            from: Revision(self.from),
            to: self.to.map(Revision),
        };
        let client = global.client()?;
        let diff = client.call(&diff).await?;
        output::print(global.output, &diff, describe_diff)?;
        note_omitted_teams(&client, "diff").await;
        Ok(())
    }
}

/// Formats the author of an event, for example `ana` or `ci (team pay)`.
pub(crate) fn format_author(event: &Event) -> String {
    match &event.action.team {
        Some(team) => format!("{} (team {team})", event.author),
        None => event.author.clone(),
    }
}

/// Describes the objects of an event, for example `create 3 routes, update upstream orders`.
pub(crate) fn describe_objects(event: &Event) -> String {
    if event.objects_total > OBJECTS_MAX {
        return format!("{} objects", event.objects_total);
    }

    let mut names_by_verb_and_kind: BTreeMap<(Option<Verb>, &str), Vec<&str>> = BTreeMap::new();
    for object in &event.objects {
        names_by_verb_and_kind
            .entry((object.verb, object.kind.as_str()))
            .or_default()
            .push(&object.name);
    }

    let parts: Vec<String> = names_by_verb_and_kind
        .into_iter()
        .map(|((verb, kind), names)| match verb {
            Some(verb) => format!("{verb} {}", name_or_count(kind, &names)),
            None => name_or_count(kind, &names),
        })
        .collect();
    parts.join(", ")
}

/// Formats objects of one kind, such as `route orders` or `3 routes`.
fn name_or_count(singular: &str, names: &[&str]) -> String {
    if let [name] = names {
        return format!("{} {name}", singular.replace('_', "-"));
    }
    let kind = Kind::ALL
        .into_iter()
        .find(|kind| kind.singular() == singular);
    let plural = kind.map(Kind::plural).unwrap_or(singular);
    format!("{} {}", names.len(), plural.replace('_', "-"))
}

fn describe(report: &HistoryReport, now_ms: u64) -> String {
    let mut table = Columns::new(&report.items)
        .column("REVISION", |event| event.revision.unwrap_or_default())
        .column("TIME", |event| format_time(event.at_ms, now_ms))
        .column("BY", format_author)
        .column("CHANGED", describe_objects);
    let has_verdicts = report
        .items
        .iter()
        .any(|event| rollout::format::verdict(event).is_some());
    if has_verdicts {
        table = table.column("GUARD", |event| optional(rollout::format::verdict(event)));
    }

    let table = table.column("MESSAGE", |event| &event.action.message);
    // The columns CHANGED and MESSAGE are wrapped.
    let wrapped = if has_verdicts { [3, 5] } else { [3, 4] };
    let mut text = if report.items.is_empty() {
        "No changes\n".to_owned()
    } else {
        table.wrapped_text(&wrapped)
    };

    if let Some(UnconfirmedChange {
        revision,
        author,
        left_ms,
    }) = &report.unconfirmed
    {
        let left = model::duration::format(Duration::from_secs(left_ms / 1_000));
        let author = sanitize(author);
        text.push_str(&format!(
            "Revision {revision} by {author} is reverted in {left}, unless somebody runs: gwctl \
             confirm\n"
        ));
    }

    let is_truncated = report.since.0 > 0;
    if is_truncated {
        text.push_str(&format!(
            "The history begins with revision {}\n",
            report.since
        ));
    }
    if let Some(since) = report.consumers_since {
        text.push_str(&format!(
            "The history of consumers begins with revision {since}\n"
        ));
    }
    text
}

/// Describes a change: its author, its message, its fields and the verdict of its guard.
pub(crate) fn describe_change(change: &ChangeReport) -> String {
    let ChangeReport {
        event,
        guard,
        counts,
        steps,
    } = change;
    let revision = event.revision.unwrap_or_default();
    let mut text = format!(
        "revision {revision} by {}, {}\n",
        sanitize(&format_author(event)),
        format_time(event.at_ms, Timestamp::now().as_millis())
    );
    if !event.action.message.is_empty() {
        text.push_str(&format!("  {}\n", sanitize(&event.action.message)));
    }

    if steps.is_empty() {
        text.push_str(&format!("{}\n", sanitize(&describe_objects(event))));
    }
    text.push_str(&changes::steps(steps, *counts, |_| true));
    if let Some(guard) = guard {
        let verdict = format!("Guard: {}", guard.message);
        text.push_str(&paragraph("", &verdict, line_width()));
        text.push_str(&rollout::format::rows(&guard.rows));
    }
    text
}

fn describe_diff(diff: &DiffReport) -> String {
    let DiffReport {
        from,
        to,
        consumers_since,
        counts,
        steps,
    } = diff;
    let mut text = match counts.total() {
        0 => format!("Nothing differs between the revisions {from} and {to}\n"),
        total => {
            let steps = changes::steps(steps, *counts, |_| true);
            let objects = if total == 1 {
                "1 object differs"
            } else {
                &format!("{total} objects differ")
            };
            format!("{steps}{objects} between the revisions {from} and {to}\n")
        }
    };
    if let Some(since) = consumers_since {
        text.push_str(&format!(
            "Consumers are left out, because their history begins with revision {since}\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use model::{
        Revision,
        event::{Action, Subject},
        rollout::GuardReport,
    };

    use super::*;

    fn event(revision: u64, objects: &[(&str, &str)], message: &str) -> Event {
        let objects: Vec<Subject> = objects
            .iter()
            .map(|(kind, name)| Subject {
                kind: (*kind).to_owned(),
                name: (*name).to_owned(),
                verb: None,
                consumer: None,
            })
            .collect();
        Event {
            number: revision,
            at_ms: 1_000_000,
            author: "ana".into(),
            action: Action::of_cluster("", message.into()),
            objects_total: objects.len(),
            objects,
            revision: Some(Revision(revision)),
        }
    }

    #[test]
    fn a_history_has_a_line_for_each_change() {
        let routes = [("route", "a"), ("route", "b"), ("tcp_route", "db")];
        let mut report = HistoryReport {
            revision: Revision(42),
            since: Revision(7),
            consumers_since: Some(Revision(30)),
            unconfirmed: None,
            items: vec![
                event(42, &[("upstream", "orders")], "new orders target"),
                event(41, &routes, "release 2.14"),
            ],
        };
        let want = "\
REVISION  TIME    BY   CHANGED                 MESSAGE
42        5m ago  ana  upstream orders         new orders target
41        5m ago  ana  2 routes, tcp-route db  release 2.14
The history begins with revision 7
The history of consumers begins with revision 30
";
        assert_eq!(describe(&report, 1_300_000), want);

        report.items.clear();
        report.unconfirmed = Some(UnconfirmedChange {
            revision: Revision(42),
            author: "ana".into(),
            left_ms: 61_000,
        });

        let text = describe(&report, 0);
        assert!(
            text.contains("Revision 42 by ana is reverted in 61s"),
            "{text}"
        );
    }

    #[test]
    fn a_reverted_change_is_marked_but_its_revert_is_not() {
        let mut items = vec![
            event(43, &[("route", "a")], "undo"),
            event(42, &[("route", "a")], "try"),
        ];
        for item in &mut items {
            item.action.guard = Some(Box::new(GuardReport::reverted_by("ana", Revision(42))));
        }
        items[0].action.reverted = Some(Revision(42));

        let report = HistoryReport {
            revision: Revision(43),
            since: Revision(0),
            consumers_since: None,
            unconfirmed: None,
            items,
        };
        let want = "\
REVISION  TIME    BY   CHANGED  GUARD     MESSAGE
43        5m ago  ana  route a  -         undo
42        5m ago  ana  route a  reverted  try
";
        assert_eq!(describe(&report, 1_300_000), want);
    }

    #[test]
    fn older_events_have_a_date_and_a_full_list_says_that_there_may_be_more() {
        assert_eq!(format_time(0, 300_000), "5m ago");
        assert!(format_time(1_798_120_800_000, u64::MAX).contains(':'));
        let events = EventOptions {
            since: None,
            by: None,
            limit: 2,
        };
        assert!(events.limit_note(1).is_empty() && events.limit_note(2).contains("--limit"));
    }

    #[test]
    fn objects_are_grouped_by_what_happened_to_them() {
        let mut change = event(
            1,
            &[
                ("group", "trial"),
                ("route", "a"),
                ("route", "b"),
                ("route", "c"),
            ],
            "",
        );
        let verbs = [Verb::Delete, Verb::Create, Verb::Update, Verb::Create];
        for (object, verb) in change.objects.iter_mut().zip(verbs) {
            object.verb = Some(verb);
        }
        assert_eq!(
            describe_objects(&change),
            "create 2 routes, update route b, delete group trial"
        );
    }

    #[test]
    fn an_author_has_a_team_only_if_the_event_has_one() {
        let mut change = event(1, &[("route", "pay.cards")], "");
        assert_eq!(format_author(&change), "ana");
        change.action.team = Some(Name::new("pay").unwrap());
        assert_eq!(format_author(&change), "ana (team pay)");
    }

    #[test]
    fn many_objects_are_only_counted() {
        let mut large = event(1, &[("route", "a")], "");
        large.objects_total = 10_000;
        assert_eq!(describe_objects(&large), "10000 objects");
    }
}
