//! Builds objects by filtering and merging members.

use super::{Index, Value};
use crate::{EvalError, cost::Cost};

/// The memory of a member of an object.
const MEMBER_BYTES: usize = 2 * size_of::<Value>();

/// How a list of names selects the members of an object.
#[derive(Clone, Copy)]
pub(crate) enum MemberFilter {
    /// Keeps only the named members.
    Pick,
    /// Removes the named members.
    Omit,
}

impl Value {
    /// Returns an object with only the named members, or without them. For a list, this applies to
    /// each element. Other values are returned unchanged.
    pub(crate) fn filter_members(
        &self,
        names: impl Iterator<Item = Self>,
        filter: MemberFilter,
        cost: &mut Cost<'_>,
    ) -> Result<Self, EvalError> {
        let mut index = Index::default();
        for name in names {
            index.add(name, cost)?;
        }

        let Some(elements) = self.list() else {
            return self.filter_object(&index, filter, cost);
        };
        let mut filtered = Vec::new();
        for element in elements {
            cost.spend_memory(size_of::<Self>())?;
            filtered.push(element.filter_object(&index, filter, cost)?);
        }
        Ok(filtered.into())
    }

    fn filter_object(
        &self,
        names: &Index,
        filter: MemberFilter,
        cost: &mut Cost<'_>,
    ) -> Result<Self, EvalError> {
        let Some(members) = self.object_members() else {
            return Ok(self.clone());
        };
        // In a strict document, a named member must not occur twice or in another case.
        if self.has_strict_members() {
            for name in names.values().iter().filter_map(Self::raw_text) {
                self.check_member(name, cost)?;
            }
        }

        let mut selected = Vec::new();
        let mut is_changed = false;
        for (key, value) in members {
            cost.spend(1)?;
            let is_named = names.find(&key, cost)?.is_some();
            let is_kept = match filter {
                MemberFilter::Pick => is_named,
                MemberFilter::Omit => !is_named,
            };
            if is_kept {
                cost.spend_memory(MEMBER_BYTES)?;
                selected.push((key, value));
            } else {
                is_changed = true;
            }
        }

        Ok(if is_changed {
            Self::from_members(selected)
        } else {
            self.clone()
        })
    }

    /// Returns an object with the members of both objects. Members of `other` replace members with
    /// the same name, keeping their position. Returns `None` unless both values are objects.
    pub(crate) fn merge(
        &self,
        other: &Self,
        cost: &mut Cost<'_>,
    ) -> Result<Option<Self>, EvalError> {
        let Some(members) = self.object_members() else {
            return Ok(None);
        };
        let Some(replacements) = other.object_members() else {
            return Ok(None);
        };
        self.check_against(other, cost)?;
        other.check_against(self, cost)?;

        // The replacement values, by the index of their name. Each is taken when used.
        let mut names = Index::default();
        let mut values = Vec::new();
        for (key, value) in replacements {
            match names.find(&key, cost)? {
                Some(position) => values[position] = Some(value),
                None => {
                    names.add(key, cost)?;
                    values.push(Some(value));
                }
            }
        }

        let mut merged = Vec::new();
        for (key, value) in members {
            cost.spend_memory(MEMBER_BYTES)?;
            let Some(position) = names.find(&key, cost)? else {
                merged.push((key, value));
                continue;
            };
            // A document can have duplicate members. Later ones are dropped.
            if let Some(replacement) = values[position].take() {
                merged.push((key, replacement));
            }
        }

        // The unused replacements are new members.
        cost.spend_memory(values.len() * MEMBER_BYTES)?;
        let added = names.into_values().into_iter().zip(values);
        merged.extend(added.filter_map(|(key, value)| Some((key, value?))));
        Ok(Some(Self::from_members(merged)))
    }
}
