//! Finds the members of a variable that an expression uses.

use std::borrow::Cow;

use super::{Comparer, ParsedExpression, children};
use crate::syntax::{Form, Tree};

/// A member of a variable that an expression uses, with everything below the member.
#[derive(Debug)]
pub struct MemberUse<'t> {
    /// The names that lead to the member, without list indexes. Empty for the whole variable.
    pub path: Vec<String>,
    /// The paths of the members that `omit` leaves out.
    omitted: Vec<Vec<String>>,
    /// The expression that computes a value from the member, and so may reveal any part of it.
    /// `None` if the result contains the member, as in `{'a': body.a}`.
    computation: Option<&'t Tree>,
}

impl MemberUse<'_> {
    /// True if the result contains the whole variable.
    pub fn copies_everything(&self) -> bool {
        self.computation.is_none() && self.path.is_empty() && self.omitted.is_empty()
    }

    /// True if one of the two members is, or contains, the other member.
    pub fn overlaps(&self, path: &[String]) -> bool {
        self.path.starts_with(path) || path.starts_with(&self.path)
    }

    /// True if this use reveals nothing that `other` hides. Returns `false` if in doubt.
    pub fn is_within(&self, other: &MemberUse<'_>, comparer: &Comparer) -> bool {
        let is_comparable = match (self.computation, other.computation) {
            (_, None) => self.path.starts_with(&other.path),
            (Some(a), Some(b)) => self.path == other.path && comparer.is_same(a, b),
            (None, Some(_)) => false,
        };
        let hides = |member: &Vec<String>| !self.overlaps(member) || self.omitted.contains(member);
        is_comparable && other.omitted.iter().all(hides)
    }
}

impl ParsedExpression<'_> {
    /// Returns the uses of a variable such as `body`.
    pub fn member_uses(&self, variable: &str) -> Vec<MemberUse<'_>> {
        let scope = Scope {
            variable,
            path: Vec::new(),
            outer: None,
        };
        scope.find_uses(&self.tree, None)
    }

    /// Returns the paths of the members of a variable that calls of `omit` name with literals.
    pub fn omitted_members(&self, variable: &str) -> Vec<Vec<String>> {
        let uses = self.member_uses(variable);
        uses.into_iter().flat_map(|used| used.omitted).collect()
    }
}

/// The analyzed variable, or a loop variable of `map` with the path of its list.
struct Scope<'s> {
    variable: &'s str,
    path: Vec<String>,
    outer: Option<&'s Scope<'s>>,
}

impl Scope<'_> {
    /// Returns the uses in `tree`. `computation` is the outermost computation around `tree`.
    fn find_uses<'t>(&self, tree: &'t Tree, computation: Option<&'t Tree>) -> Vec<MemberUse<'t>> {
        if let Some(uses) = self.find_selected_uses(tree, computation) {
            return uses;
        }

        let is_copy = match &tree.form {
            // A loop variable is only a key if `map` runs over an object.
            Form::Name(_) => self.outer.is_none(),
            Form::Member { .. } | Form::Index { .. } => self.member_path(tree).is_some(),
            Form::List(_) | Form::Object(_) => true,
            Form::Call { name, .. } => name == "merge" || name == "orValue",
            _ => false,
        };
        let computation = if is_copy {
            computation
        } else {
            computation.or(Some(tree))
        };
        if let Some(path) = self.member_path(tree) {
            return vec![MemberUse {
                path,
                omitted: Vec::new(),
                computation,
            }];
        }
        let parts = children(tree).into_iter();
        parts
            .flat_map(|part| self.find_uses(part, computation))
            .collect()
    }

    /// Returns the uses in a call of `map`, `pick` or `omit` on a member, if the call has a form
    /// that shows which members it selects.
    fn find_selected_uses<'t>(
        &self,
        tree: &'t Tree,
        computation: Option<&'t Tree>,
    ) -> Option<Vec<MemberUse<'t>>> {
        let Form::Call {
            target: Some(target),
            name,
            arguments,
        } = &tree.form
        else {
            return None;
        };
        let path = self.member_path(target)?;
        let new_use = |path, omitted| MemberUse {
            path,
            omitted,
            computation,
        };

        match (name.as_str(), arguments.as_slice()) {
            ("map", [element, result]) => {
                let Form::Name(variable) = &element.form else {
                    return None;
                };
                let scope = Scope {
                    variable,
                    path,
                    outer: Some(self),
                };
                let mut uses = scope.find_uses(result, computation);
                // A list whose elements are ignored still counts as used.
                if !uses.iter().any(|used| used.path.starts_with(&scope.path)) {
                    uses.extend(self.find_uses(target, computation.or(Some(tree))));
                }
                Some(uses)
            }
            ("pick", [_, ..]) => {
                let picked = named_paths(&path, arguments)?.into_iter();
                Some(picked.map(|path| new_use(path, Vec::new())).collect())
            }
            ("omit", [_, ..]) => {
                let omitted = named_paths(&path, arguments)?;
                Some(vec![new_use(path, omitted)])
            }
            _ => None,
        }
    }

    /// Returns `a` and `b` for `variable.a['b']`.
    fn member_path(&self, tree: &Tree) -> Option<Vec<String>> {
        let (parent, name) = match &tree.form {
            Form::Name(name) if name == self.variable => return Some(self.path.clone()),
            Form::Name(_) => return self.outer?.member_path(tree),
            Form::Member { parent, name, .. } => (parent, name.clone()),
            Form::Index { parent, key, .. } => (parent, string_literal(key)?),
            _ => return None,
        };
        let mut path = self.member_path(parent)?;
        path.push(name);
        Some(path)
    }
}

/// Returns the paths of `a` and `b` for the arguments `'a', 'b'`, or for a list of both names.
fn named_paths(parent: &[String], arguments: &[Tree]) -> Option<Vec<Vec<String>>> {
    let names = match arguments {
        [list] if matches!(&list.form, Form::List(names) if !names.is_empty()) => children(list),
        _ => arguments.iter().collect(),
    };

    let mut paths = Vec::new();
    for name in names {
        let mut path = parent.to_vec();
        path.push(string_literal(name)?);
        paths.push(path);
    }
    Some(paths)
}

fn string_literal(tree: &Tree) -> Option<String> {
    match &tree.form {
        Form::Literal(value) => value.as_text().map(Cow::into_owned),
        _ => None,
    }
}
