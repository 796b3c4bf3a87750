//! Finds which edits of a change are still in effect after later changes.
//!
//! Edits are compared by field. So a route's new timeout does not overwrite its earlier new host.

use std::{collections::BTreeSet, sync::Arc};

use serde_json::Value;

use super::{Change, Versions};
use crate::Moves;

impl Change {
    /// Returns the part of this change that is in effect after those of `changes` that are newer.
    /// They are sorted the newest first. Returns `None` if no edit is left.
    pub(crate) fn remainder(&self, changes: &[Arc<Self>]) -> Option<Self> {
        let mut remainder = self.clone();
        for (object, versions) in &self.objects {
            let mut later = changes
                .iter()
                .filter(|change| change.revision > self.revision);
            let Some(newest) = later.find_map(|change| change.objects.get(object)) else {
                continue;
            };
            match versions.remainder(newest.new.as_ref()) {
                Some(rest) => remainder.objects.insert(object.clone(), rest),
                None => remainder.objects.remove(object),
            };
        }

        if !remainder.affects_routing() {
            remainder.moves = Moves::default();
        }
        (!remainder.objects.is_empty()).then_some(remainder)
    }

    /// True if this change has undone or replaced any edit of an `earlier` one.
    pub(crate) fn overwrites(&self, earlier: &Self) -> bool {
        earlier.objects.iter().any(|(object, versions)| {
            let later = self.objects.get(object);
            later.is_some_and(|later| {
                versions.remainder(later.new.as_ref()).as_ref() != Some(versions)
            })
        })
    }

    /// True if each edit of this change only returns to a state before one of the `earlier` ones.
    pub(crate) fn is_revert_of(&self, earlier: &[Arc<Self>]) -> bool {
        !self.objects.is_empty()
            && self.objects.iter().all(|(object, versions)| {
                earlier
                    .iter()
                    .filter_map(|change| change.objects.get(object))
                    .any(|first| versions.returns_to(first.old.as_ref()))
            })
    }
}

impl Versions {
    /// Returns the versions without the fields whose edits a `later` version has lost. Returns
    /// `None` if it has lost all.
    fn remainder(&self, later: Option<&Value>) -> Option<Self> {
        let Some((new, later)) = self.new.as_ref().zip(later) else {
            // A kind without a history has no versions, and each write replaces the whole object.
            let stays_deleted = self.old.is_some() && self.new.is_none() && later.is_none();
            return stays_deleted.then(|| self.clone());
        };

        let old = self.old.as_ref().unwrap_or(&Value::Null);
        let (kept, lost): (Vec<&str>, Vec<&str>) = edited_fields(old, new)
            .into_iter()
            .partition(|field| is_kept(&old[*field], &new[*field], &later[*field]));
        if kept.is_empty() && !lost.is_empty() {
            return None;
        }

        let mut rest = self.clone();
        for version in [&mut rest.old, &mut rest.new] {
            if let Some(Value::Object(fields)) = version {
                fields.retain(|field, _| !lost.contains(&field.as_str()));
            }
        }
        Some(rest)
    }

    /// True if each edited field gets the value that it has in an `earlier` version.
    fn returns_to(&self, earlier: Option<&Value>) -> bool {
        let edit = self.old.as_ref().zip(self.new.as_ref());
        let Some(((old, new), earlier)) = edit.zip(earlier) else {
            return self.old != self.new && self.new.as_ref() == earlier;
        };
        let mut fields = edited_fields(old, new).into_iter();
        fields.all(|field| new[field] == earlier[field])
    }
}

/// Returns the fields in which two values differ. Only objects have fields.
fn edited_fields<'v>(old: &'v Value, new: &'v Value) -> BTreeSet<&'v str> {
    [old, new]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|fields| fields.keys())
        .map(String::as_str)
        .filter(|field| old[*field] != new[*field])
        .collect()
}

/// True if a `later` value still has any part of the edit from `old` to `new`. The edit of a list
/// consists of its added items, or else of its removed items.
fn is_kept(old: &Value, new: &Value, later: &Value) -> bool {
    if new == later {
        return true;
    }
    if !old.is_array() && !new.is_array() {
        let mut fields = edited_fields(old, new).into_iter();
        return fields.any(|field| is_kept(&old[field], &new[field], &later[field]));
    }

    let [old, new, later] = [old, new, later].map(items);
    let added: Vec<&Value> = new.iter().filter(|item| !old.contains(item)).collect();
    if added.is_empty() {
        old.iter()
            .any(|item| !new.contains(item) && !later.contains(item))
    } else {
        added.into_iter().any(|item| later.contains(item))
    }
}

/// Returns the items of a list. Other values have none.
fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_edit_is_in_effect_until_its_own_field_or_item_is_overwritten() {
        // The old, the new and the later value.
        let kept = json!([
            [{"a": 1}, {"a": 2}, {"a": 2, "b": 1}],
            [{"a": 1}, {}, {"b": 1}],
            [{"a": {"b": 1}}, {"a": {"b": 2}}, {"a": {"b": 2, "c": 1}}],
            [{}, {"a": [1]}, {"a": [1, 2]}],
            [{"a": [1, 2]}, {"a": [2]}, {"a": [2, 3]}],
        ]);
        let lost = json!([
            [{"a": 1}, {"a": 2}, {"a": 1}],
            [{"a": 1}, {"a": 2}, {"a": 3}],
            [{"a": 1}, {}, {"a": 3}],
            [{"a": [1]}, {"a": [2]}, {"a": [3]}],
            [{"a": [1, 2]}, {"a": [2]}, {"a": [1]}],
            [{"a": [1, 2]}, {"a": [2, 1]}, {"a": [1, 2]}],
        ]);
        for (cases, expected) in [(kept, true), (lost, false)] {
            for case in items(&cases) {
                let versions = Versions {
                    old: Some(case[0].clone()),
                    new: Some(case[1].clone()),
                };
                let remainder = versions.remainder(Some(&case[2]));
                assert_eq!(remainder, expected.then_some(versions), "{case}");
            }
        }
    }

    #[test]
    fn a_remainder_lacks_the_overwritten_fields() {
        let versions = Versions {
            old: Some(json!({"a": 1, "b": 1})),
            new: Some(json!({"a": 2, "b": 2})),
        };
        let rest = versions.remainder(Some(&json!({"a": 3, "b": 2}))).unwrap();
        assert_eq!(rest.old, Some(json!({"b": 1})));
        assert_eq!(rest.new, Some(json!({"b": 2})));
    }
}
