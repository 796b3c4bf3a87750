//! The report on the parts of a config that were not translated exactly.

use std::{collections::BTreeMap, fmt, sync::Arc};

use crate::text::remove_repeats;

/// A line of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourcePosition {
    /// The name of the file.
    pub file: Arc<str>,
    /// The line number, starting at 1.
    pub line: usize,
}

impl fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// The effect of a [`Finding`] on requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// `gwctl apply` refuses the document until the user changes this.
    Invalid,
    /// Routes are closed until the user changes them.
    Closed,
    /// Routes are omitted from the document, so other routes may match their requests.
    Missing,
    /// Routes are open, but clients or targets will probably fail.
    Breaking,
    /// Something works differently, which is harmless for most applications.
    Changed,
    /// The user must do something before clients can use the routes.
    Step,
}

/// A part of the old config that was not translated, or not completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The effect on requests.
    pub effect: Effect,
    /// The untranslated part, the reason, and the closest manual workaround.
    pub text: String,
    /// The lines in the old config.
    pub positions: Vec<SourcePosition>,
    /// The names of the affected routes. Empty if the finding is not about single routes.
    pub routes: Vec<String>,
}

/// A key or directive that an importer has neither read nor reported.
#[derive(Debug)]
pub(crate) struct Leftover {
    /// The key with its parents, such as `consumers.custom_id`.
    pub(crate) path: String,
    pub(crate) position: SourcePosition,
}

/// Identifies a rule before its routes have their final names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    /// The preferred name of the rule.
    pub(crate) name: String,
    pub(crate) position: SourcePosition,
}

/// A finding with the rules that it is about.
#[derive(Debug)]
struct Entry {
    finding: Finding,
    rules: Vec<Origin>,
}

/// Collects findings. Duplicates are merged into one finding with several positions.
#[derive(Debug, Default)]
pub(crate) struct Report {
    entries: Vec<Entry>,
    /// The index in `entries` for each effect and text.
    indexes: BTreeMap<(Effect, String), usize>,
    /// The final names of the routes that were made from each rule.
    routes: BTreeMap<Origin, Vec<String>>,
}

impl Report {
    pub(crate) fn add(
        &mut self,
        effect: Effect,
        position: &SourcePosition,
        text: impl Into<String>,
    ) {
        self.entry(effect, position, text.into());
    }

    /// Adds a finding about a route that has its final name, or that is left out.
    pub(crate) fn add_route(
        &mut self,
        effect: Effect,
        position: &SourcePosition,
        text: &str,
        route: &str,
    ) {
        let entry = self.entry(effect, position, text.to_owned());
        entry.finding.routes.push(route.to_owned());
    }

    /// Adds a finding about all routes that are made from a rule.
    pub(crate) fn add_rule(
        &mut self,
        effect: Effect,
        position: &SourcePosition,
        text: &str,
        rule: Origin,
    ) {
        let entry = self.entry(effect, position, text.to_owned());
        entry.rules.push(rule);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Records the final name of a route that was made from a rule.
    pub(crate) fn record_route(&mut self, rule: Origin, route: &str) {
        self.routes.entry(rule).or_default().push(route.to_owned());
    }

    /// Finds or adds the entry with this effect and text, and adds the position to it.
    fn entry(&mut self, effect: Effect, position: &SourcePosition, text: String) -> &mut Entry {
        let next = self.entries.len();
        let index = *self.indexes.entry((effect, text.clone())).or_insert(next);
        if index == next {
            let finding = Finding {
                effect,
                text,
                positions: Vec::new(),
                routes: Vec::new(),
            };
            self.entries.push(Entry {
                finding,
                rules: Vec::new(),
            });
        }

        let entry = &mut self.entries[index];
        entry.finding.positions.push(position.clone());
        entry
    }

    /// Returns the findings sorted by severity, then by first position.
    pub(crate) fn into_sorted(self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for Entry { mut finding, rules } in self.entries {
            for rule in rules {
                match self.routes.get(&rule) {
                    Some(routes) => finding.routes.extend_from_slice(routes),
                    // A rule that is left out keeps its old name.
                    None => finding.routes.push(rule.name),
                }
            }
            remove_repeats(&mut finding.routes);
            finding.positions.sort();
            finding.positions.dedup();
            findings.push(finding);
        }

        findings.sort_by(|left, right| {
            (left.effect, &left.positions).cmp(&(right.effect, &right.positions))
        });
        findings
    }
}

/// Names at most two routes. The alternate form (`{:#}`) names all.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(first) = self.positions.first() {
            write!(f, "{first}: ")?;
        }
        write!(f, "{}", self.text)?;
        match self.positions.len() {
            0 | 1 => {}
            // The route names that follow are enough to find the other locations.
            count if count <= self.routes.len() => {}
            2 => f.write_str(" (and in 1 other location)")?,
            count => write!(f, " (and in {} other locations)", count - 1)?,
        }
        match &self.routes[..] {
            [] => Ok(()),
            [route] => write!(f, " (route {route})"),
            [first, second, rest @ ..] if !rest.is_empty() && !f.alternate() => {
                write!(f, " (routes {first}, {second} and {} more)", rest.len())
            }
            routes => write!(f, " (routes {})", routes.join(", ")),
        }
    }
}
