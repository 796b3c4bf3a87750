//! Removes the members that a target could confuse with an edited member.

use std::borrow::Cow;

use super::{Draft, Entry, Part};
use crate::{
    EvalError, Spelling, Step,
    cost::{Cost, search_ticks},
    json::decode,
};

/// The names of the changed members of an object.
struct EditedNames<'e> {
    names: &'e [Box<str>],
    spelling: Spelling,
}

impl Draft<'_> {
    /// Removes variant spellings of `names` from the objects at a path.
    ///
    /// An edit of `user.role` removes `user.Role`. It also removes `User.role`: the edit doesn't
    /// reach that member, but some targets would read it.
    pub(in crate::edit) fn remove_lookalikes(
        &mut self,
        path: &[Step],
        names: &[Box<str>],
        spelling: Spelling,
        cost: &mut Cost<'_>,
    ) -> Result<(), EvalError> {
        let is_exact = true;
        EditedNames { names, spelling }.clean(&mut self.0, path, is_exact, cost)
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
    ) -> Result<(), EvalError> {
        cost.spend(1)?;
        let Some(container) = part.open(cost)? else {
            return Ok(());
        };

        let is_list = container.is_list();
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
                    let sent_name = entry.name();
                    let is_alike = self.spelling.matches(&sent_name, name);
                    let is_same = *sent_name == **name;
                    if is_alike {
                        self.clean(&mut entry.value, rest, is_exact && is_same, cost)?;
                    }
                }
            }
            None => {
                cost.spend(comparison_ticks(entries).saturating_mul(self.names.len() as u64))?;
                entries.retain(|entry| !self.must_remove(&entry.name(), is_exact));
            }
        }
        Ok(())
    }

    /// True if a target could read the member `sent_name` as an edited member, and the edit misses
    /// it.
    fn must_remove(&self, sent_name: &str, is_exact: bool) -> bool {
        let is_alike = self
            .names
            .iter()
            .any(|name| self.spelling.matches(sent_name, name));
        if !is_alike {
            return false;
        }
        let is_edited = is_exact && self.names.iter().any(|name| **name == *sent_name);
        !is_edited
    }
}

/// Returns the cost in ticks of comparing all member names with one name.
fn comparison_ticks(entries: &[Entry<'_>]) -> u64 {
    let name_sizes = entries.iter().map(|entry| match &entry.new_name {
        Some(name) => name.len(),
        None => entry.name.len(),
    });
    search_ticks(entries.len(), name_sizes.sum())
}

impl Entry<'_> {
    /// Returns the decoded name of a member.
    fn name(&self) -> Cow<'_, str> {
        if let Some(name) = &self.new_name {
            return Cow::Borrowed(name);
        }
        let raw_name = String::from_utf8_lossy(self.raw_name());
        if raw_name.contains('\\') {
            decode(&raw_name).into()
        } else {
            raw_name
        }
    }
}
