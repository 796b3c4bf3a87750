//! Finds the members of a variable that an expression uses.

use std::borrow::Cow;

use super::{ParsedExpression, children};
use crate::syntax::{Form, Tree};

/// A member of a variable that an expression uses, with everything below the member.
#[derive(Debug)]
pub struct MemberUse {
    /// The names that lead to the member. Empty for the whole variable.
    pub path: Vec<String>,
    /// True if the result contains the member, as in `{'a': body.a}`. False if the result is
    /// computed from the member, and so may contain any part of it.
    pub is_copied: bool,
}

impl ParsedExpression<'_> {
    /// Returns the uses of a variable such as `body`.
    pub fn member_uses(&self, variable: &str) -> Vec<MemberUse> {
        let mut uses = Vec::new();
        collect_uses(&self.tree, variable, true, &mut uses);
        uses
    }

    /// Returns the paths of the members of a variable that calls of `omit` name with literals.
    pub fn omitted_members(&self, variable: &str) -> Vec<Vec<String>> {
        let mut paths = Vec::new();
        let mut pending = vec![&self.tree];
        while let Some(tree) = pending.pop() {
            paths.extend(named_paths(tree, variable, "omit").unwrap_or_default());
            pending.extend(children(tree));
        }
        paths
    }
}

fn collect_uses(tree: &Tree, variable: &str, is_copied: bool, uses: &mut Vec<MemberUse>) {
    if let Some(path) = member_path(tree, variable) {
        uses.push(MemberUse { path, is_copied });
        return;
    }
    if let Some(paths) = named_paths(tree, variable, "pick") {
        uses.extend(paths.into_iter().map(|path| MemberUse { path, is_copied }));
        return;
    }

    let copies_children = match &tree.form {
        Form::List(_) | Form::Object(_) => true,
        Form::Call { name, .. } => name == "merge" || name == "orValue",
        _ => false,
    };
    for child in children(tree) {
        collect_uses(child, variable, is_copied && copies_children, uses);
    }
}

/// Returns `a` and `b` for `variable.a['b']`.
fn member_path(tree: &Tree, variable: &str) -> Option<Vec<String>> {
    let (parent, name) = match &tree.form {
        Form::Name(name) if name == variable => return Some(Vec::new()),
        Form::Member { parent, name, .. } => (parent, name.clone()),
        Form::Index { parent, key, .. } => (parent, string_literal(key)?),
        _ => return None,
    };
    let mut path = member_path(parent, variable)?;
    path.push(name);
    Some(path)
}

/// Returns the paths of `a` and `b` for `variable.method('a', 'b')`, or for a list of both names.
fn named_paths(tree: &Tree, variable: &str, method: &str) -> Option<Vec<Vec<String>>> {
    let Form::Call {
        target: Some(target),
        name,
        arguments,
    } = &tree.form
    else {
        return None;
    };
    if name != method {
        return None;
    }
    let parent = member_path(target, variable)?;
    let names = match arguments.as_slice() {
        [list] if matches!(list.form, Form::List(_)) => children(list),
        _ => arguments.iter().collect(),
    };

    let mut paths = Vec::new();
    for name in names {
        let mut path = parent.clone();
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
