//! Removes the members that a target could confuse with an edited member.

use std::borrow::Cow;

use super::{Draft, Entry, Part};
use crate::{Failure, Spelling, Step, cost::Cost, json::decode};

/// The names of the changed members of an object.
struct EditedNames<'e> {
    names: &'e [Box<str>],
    spelling: Spelling,
}

impl Draft<'_> {
    /// Removes variant spellings of `names` from the objects at a path. From objects that only some
    /// targets resolve this path to, it removes the exact names too.
    pub(in crate::edit) fn remove_lookalikes(
        &mut self,
        path: &[Step],
        names: &[Box<str>],
        spelling: Spelling,
        cost: &mut Cost<'_>,
    ) -> Result<(), Failure> {
        EditedNames { names, spelling }.clean(&mut self.0, path, true, cost)
    }
}

impl EditedNames<'_> {
    /// Follows the rest of a path. `is_exact` is true while the edit itself takes this branch.
    fn clean(
        &self,
        part: &mut Part<'_>,
        path: &[Step],
        is_exact: bool,
        cost: &mut Cost<'_>,
    ) -> Result<(), Failure> {
        cost.spend(1)?;
        let Some(container) = part.open(cost)? else {
            return Ok(());
        };

        let is_list = container.start == b'[';
        let entries = &mut container.entries;
        match path.split_first() {
            Some((Step::Each, rest)) => {
                // PHP and Rails treat the members of an object as list elements.
                for entry in entries {
                    self.clean(&mut entry.value, rest, is_exact && is_list, cost)?;
                }
                // In XML, a list with one element looks like the element.
                if !is_list {
                    self.clean(part, rest, false, cost)?;
                }
            }
            // A repeated XML element is a list here, but a target may read it as one object.
            _ if is_list => {
                for entry in entries {
                    self.clean(&mut entry.value, path, false, cost)?;
                }
            }
            Some((Step::Member(name), rest)) => {
                cost.spend(comparison_ticks(entries))?;
                for entry in entries {
                    let sent = entry.name();
                    let is_alike = self.spelling.matches(&sent, name);
                    let is_same = *sent == **name;
                    if is_alike {
                        self.clean(&mut entry.value, rest, is_exact && is_same, cost)?;
                    }
                }
            }
            None => {
                cost.spend(comparison_ticks(entries).saturating_mul(self.names.len() as u64))?;
                entries.retain(|entry| {
                    let sent = entry.name();
                    !self
                        .names
                        .iter()
                        .any(|name| self.spelling.matches(&sent, name))
                        || (is_exact && self.names.iter().any(|name| **name == *sent))
                });
            }
        }
        Ok(())
    }
}

/// Returns the cost in ticks of comparing all member names with one name.
fn comparison_ticks(entries: &[Entry<'_>]) -> u64 {
    let bytes = |entry: &Entry<'_>| {
        entry
            .new_name
            .as_ref()
            .map_or((entry.name.1 - entry.name.0) as usize, |name| name.len())
    };
    (entries.iter().map(bytes).sum::<usize>() / 32 + entries.len() / 4) as u64
}

impl Entry<'_> {
    /// Returns the decoded name of a member.
    fn name(&self) -> Cow<'_, str> {
        if let Some(name) = &self.new_name {
            return Cow::Borrowed(name);
        }
        let quoted = &self.before[self.name.0 as usize..self.name.1 as usize];
        let inner = String::from_utf8_lossy(
            quoted
                .get(1..quoted.len().saturating_sub(1))
                .unwrap_or_default(),
        );
        if inner.contains('\\') {
            decode(&inner).into()
        } else {
            inner
        }
    }
}
