//! Finds the members of a variable that an expression uses.

use std::borrow::Cow;

use super::{Comparer, ParsedExpression, children};
use crate::syntax::{Element, Form, Tree};

/// The words of placeholders such as `[REDACTED]`.
const MASK_WORDS: [&str; 6] = ["filtered", "hidden", "masked", "na", "redacted", "removed"];
/// The functions that give a value another form, and leave nothing out.
const CONVERSIONS: [&str; 9] = [
    "double",
    "formatTime",
    "int",
    "lowerAscii",
    "orValue",
    "round",
    "string",
    "trim",
    "upperAscii",
];

/// A member of a variable that an expression uses, with everything below the member.
#[derive(Debug)]
pub struct MemberUse<'t> {
    /// The names that lead to the member, without list indexes. Empty for the whole variable.
    pub path: Vec<String>,
    /// The paths of the members that `omit` leaves out, or that `merge` masks.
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

    /// True if the result may reveal any part of this member.
    pub fn reveals(&self, path: &[String]) -> bool {
        self.overlaps(path) && !self.omitted.iter().any(|member| path.starts_with(member))
    }

    /// True if the used member is this member, contains it, or is a part of it.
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
        Scope::new(variable).find_uses(&self.tree, None)
    }

    /// True if this value, in place of a member of a variable, is meant to hide that member. It is
    /// then a placeholder such as `'***'`, shows only a part of the member, or comes from `caller`.
    pub fn masks(&self, variable: &str, member: &[String]) -> bool {
        Scope::new(variable).is_mask(&self.tree, member)
    }

    /// True if the result is the variable with fewer members, or with further ones that don't come
    /// from the variable.
    pub fn keeps_positions(&self, variable: &str) -> bool {
        let scope = Scope::new(variable);
        let mut tree = &self.tree;
        while let Form::Call {
            target: Some(target),
            name,
            arguments,
        } = &tree.form
        {
            let mut uses = arguments
                .iter()
                .flat_map(|part| scope.find_uses(part, None));
            if !["merge", "omit", "pick"].contains(&name.as_str()) || uses.next().is_some() {
                return false;
            }
            tree = target;
        }
        matches!(&tree.form, Form::Name(name) if name == variable)
    }

    /// Returns the paths of the members of a variable that `omit` names, or that `merge` masks.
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

impl<'s> Scope<'s> {
    fn new(variable: &'s str) -> Self {
        Self {
            variable,
            path: Vec::new(),
            outer: None,
        }
    }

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

    /// Returns the uses in a call of `map`, `merge`, `pick` or `omit` on a member, if the call has
    /// a form that shows which members it selects.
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
        if let ("merge", [added]) = (name.as_str(), arguments.as_slice())
            && let Form::Object(members) = &added.form
        {
            let mut uses = self.find_unmasked_uses(target, members, computation)?;
            uses.extend(self.find_uses(added, computation));
            return Some(uses);
        }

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

    /// Returns the uses in the `target` of `merge`, without the members that `added` masks.
    fn find_unmasked_uses<'t>(
        &self,
        target: &'t Tree,
        added: &[(Tree, Element)],
        computation: Option<&'t Tree>,
    ) -> Option<Vec<MemberUse<'t>>> {
        let path = self.merged_path(target)?;
        let mut uses = match self.member_path(target) {
            Some(path) => vec![MemberUse {
                path,
                omitted: Vec::new(),
                computation,
            }],
            None => self.find_uses(target, computation),
        };

        for (key, element) in added {
            let Some(name) = string_literal(key) else {
                continue;
            };
            let member = [&path[..], &[name]].concat();
            if self.is_mask(&element.value, &member) {
                for used in uses.iter_mut().filter(|used| used.path == path) {
                    used.omitted.push(member.clone());
                }
            }
        }
        Some(uses)
    }

    fn is_mask(&self, value: &Tree, member: &[String]) -> bool {
        let mut uses = self.find_uses(value, None);
        uses.retain(|used| used.path.starts_with(member));
        let is_whole = |used: &MemberUse<'_>| {
            used.path == member
                && used.computation.is_none_or(only_converts)
                && used.omitted.is_empty()
        };
        let shows_part = !uses.is_empty() && !uses.iter().any(is_whole);
        let reads_caller = || !Scope::new("caller").find_uses(value, None).is_empty();
        shows_part || is_placeholder(value) || reads_caller()
    }

    /// Returns `a` for `variable.a`, also after calls of `merge` and `omit`.
    fn merged_path(&self, tree: &Tree) -> Option<Vec<String>> {
        match &tree.form {
            Form::Call {
                target: Some(target),
                name,
                ..
            } if name == "merge" || name == "omit" => self.merged_path(target),
            _ => self.member_path(tree),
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

/// True for arithmetic and changes of the type, as in `string(body.price * 100)`.
fn only_converts(tree: &Tree) -> bool {
    match &tree.form {
        Form::Literal(_) | Form::Name(_) | Form::Member { .. } => true,
        Form::Choice(parts) => {
            let mut branches = parts[1..].iter();
            branches.all(|branch| only_converts(branch) && !is_placeholder(branch))
        }
        Form::Call { name, .. } if !CONVERSIONS.contains(&name.as_str()) => false,
        Form::Call { .. } | Form::Chain(..) | Form::Negative(_) => {
            children(tree).into_iter().all(only_converts)
        }
        _ => false,
    }
}

/// True for a constant without information, such as `null`, `[]`, `'xx-xx'` or `'[REDACTED]'`.
fn is_placeholder(tree: &Tree) -> bool {
    match &tree.form {
        Form::List(_) | Form::Object(_) => children(tree).is_empty(),
        Form::Literal(value) if let Some(text) = value.as_text() => {
            let mut word = text.to_lowercase();
            word.retain(char::is_alphanumeric);
            word.trim_matches(['x', '0']).is_empty() || MASK_WORDS.contains(&word.as_str())
        }
        Form::Literal(value) => value.is_null(),
        _ => false,
    }
}

fn string_literal(tree: &Tree) -> Option<String> {
    match &tree.form {
        Form::Literal(value) => value.as_text().map(Cow::into_owned),
        _ => None,
    }
}
