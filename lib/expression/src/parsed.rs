//! Analyzes the syntax of expressions, so that two versions of a config can be compared.

mod comparer;
mod members;

pub use self::{comparer::Comparer, members::MemberUse};
use crate::syntax::{Form, Relation, Tree, parse};

/// An expression that is parsed, but whose names and functions are not resolved.
#[derive(Debug)]
pub struct ParsedExpression<'t> {
    /// The source to which the spans of `tree` refer.
    text: &'t str,
    tree: Tree,
}

impl<'t> ParsedExpression<'t> {
    /// Parses an expression. Returns `None` for a syntax error.
    pub fn new(text: &'t str) -> Option<Self> {
        let tree = parse(text).ok()?;
        Some(Self { text, tree })
    }

    /// Returns the operands of `a || b`. Any other expression is its only alternative.
    pub fn into_alternatives(self) -> Vec<Self> {
        let text = self.text;
        match self.tree.form {
            Form::Any(parts) => parts
                .into_iter()
                .flat_map(|tree| Self { text, tree }.into_alternatives())
                .collect(),
            _ => vec![self],
        }
    }

    /// True if the condition can only be true together with an operand of `&&`, `||`, `!` and `?:`
    /// whose source `accepts` approves. The operand must select particular values, as `a == 1`
    /// does. `a != 1` and `a.startsWith('')` don't.
    pub fn requires(&self, accepts: &dyn Fn(&str) -> bool) -> bool {
        requires(&self.tree, true, self.text, accepts)
    }

    /// Returns the names that can make the condition evaluate to `result` by being among the
    /// caller's groups. For `!('a' in caller.groups)`, that is `a` for `false`.
    pub fn groups_that_cause(&self, result: bool) -> Vec<String> {
        let mut groups = Vec::new();
        for (test, result) in find_tests(&self.tree, result) {
            let is_all = matches!(&test.form, Form::Call { name, .. } if name == "all");
            let source = self
                .text
                .get(usize::from(test.span.start)..usize::from(test.span.end));
            if result != is_all && source.is_some_and(|source| source.contains("caller.groups")) {
                add_texts(test, &mut groups);
            }
        }
        groups
    }

    /// True if a part of the condition holds for all values but some, as `a != 1` does. Its author
    /// then expects it to hold for a missing value too.
    pub fn has_exclusion(&self) -> bool {
        let mut tests = find_tests(&self.tree, true).into_iter();
        tests.any(|(test, result)| !selects_values(test, result, self.text))
    }
}

/// Returns the operands of `&&`, `||`, `!` and `?:`, each with a result that can make `tree`
/// evaluate to `result`.
fn find_tests(tree: &Tree, result: bool) -> Vec<(&Tree, bool)> {
    match &tree.form {
        Form::All(parts) | Form::Any(parts) => parts
            .iter()
            .flat_map(|part| find_tests(part, result))
            .collect(),
        Form::Not(operand) => find_tests(operand, !result),
        Form::Choice(parts) => {
            let tests = parts.iter().flat_map(|part| find_tests(part, result));
            tests.chain(find_tests(&parts[0], !result)).collect()
        }
        Form::Compare(relation @ (Relation::Equal | Relation::NotEqual), operands)
            if let Some((operand, literal)) = split_boolean(operands) =>
        {
            let is_equal = result == (*relation == Relation::Equal);
            find_tests(operand, is_equal == literal)
        }
        _ => vec![(tree, result)],
    }
}

/// Adds the string literals of a tree.
fn add_texts(tree: &Tree, texts: &mut Vec<String>) {
    if let Form::Literal(value) = &tree.form {
        texts.extend(value.as_text().map(|text| text.to_string()));
    }
    for child in children(tree) {
        add_texts(child, texts);
    }
}

/// True if `tree` can only evaluate to `result` together with an approved operand.
fn requires(tree: &Tree, result: bool, text: &str, accepts: &dyn Fn(&str) -> bool) -> bool {
    let is_guarded = |part: &Tree| requires(part, result, text, accepts);
    match (&tree.form, result) {
        (Form::All(parts), true) | (Form::Any(parts), false) => parts.iter().any(is_guarded),
        (Form::Any(parts), true) | (Form::All(parts), false) => parts.iter().all(is_guarded),
        (Form::Not(operand), _) => requires(operand, !result, text, accepts),
        (Form::Choice(parts), _) => {
            // The condition does not guard `no`, which applies to everybody who fails the test.
            let [condition, yes, no] = &**parts;
            (requires(condition, true, text, accepts) || is_guarded(yes)) && is_guarded(no)
        }
        (Form::Literal(value), _) => value.as_bool() == Some(!result),
        (Form::Compare(relation @ (Relation::Equal | Relation::NotEqual), operands), _)
            if let Some((operand, literal)) = split_boolean(operands) =>
        {
            let is_equal = result == (*relation == Relation::Equal);
            requires(operand, is_equal == literal, text, accepts)
        }
        _ => {
            let source = text.get(usize::from(tree.span.start)..usize::from(tree.span.end));
            selects_values(tree, result, text) && source.is_some_and(accepts)
        }
    }
}

/// Returns `a` and `true` for the operands of `a == true` and `true == a`.
fn split_boolean([left, right]: &[Tree; 2]) -> Option<(&Tree, bool)> {
    match (&left.form, &right.form) {
        (_, Form::Literal(value)) => Some((left, value.as_bool()?)),
        (Form::Literal(value), _) => Some((right, value.as_bool()?)),
        _ => None,
    }
}

/// False if a test has this result for all values but some.
fn selects_values(test: &Tree, result: bool, text: &str) -> bool {
    match &test.form {
        // An empty text is often a value that was left out by accident.
        _ if children(test).into_iter().any(is_empty_text) => false,
        Form::Compare(Relation::NotEqual, _) => !result,
        Form::Call { name, .. } => match (name.as_str(), children(test).last()) {
            // Everybody has `caller.subject`, but not `caller.claims.admin`.
            ("has" | "hasValue", Some(member)) => result && depth(member) > 2,
            ("all", _) => false,
            ("exists", Some(condition)) => result && requires(condition, true, text, &|_| true),
            _ => result,
        },
        _ => result,
    }
}

/// True for `''`, and for a list with it.
fn is_empty_text(tree: &Tree) -> bool {
    match &tree.form {
        Form::Literal(value) => value.as_text().is_some_and(|text| text.is_empty()),
        Form::List(_) => children(tree).into_iter().any(is_empty_text),
        _ => false,
    }
}

/// Returns the number of names in `a.b.c`.
fn depth(tree: &Tree) -> usize {
    match &tree.form {
        Form::Member { parent, .. } | Form::Index { parent, .. } => depth(parent) + 1,
        _ => 1,
    }
}

/// Returns the children of a node, in the order of the source.
fn children(tree: &Tree) -> Vec<&Tree> {
    match &tree.form {
        Form::Literal(_) | Form::Name(_) => Vec::new(),
        Form::Member { parent: child, .. } | Form::Not(child) | Form::Negative(child) => {
            vec![&**child]
        }
        Form::Index { parent, key, .. } => vec![&**parent, &**key],
        Form::Call {
            target, arguments, ..
        } => target.as_deref().into_iter().chain(arguments).collect(),
        Form::List(elements) => elements.iter().map(|element| &element.value).collect(),
        Form::Object(members) => members
            .iter()
            .flat_map(|(key, element)| [key, &element.value])
            .collect(),
        Form::All(parts) | Form::Any(parts) => parts.iter().collect(),
        Form::Chain(first, rest) => {
            let operands = rest.iter().map(|(_, operand)| operand);
            std::iter::once(&**first).chain(operands).collect()
        }
        Form::Compare(_, operands) => operands.iter().collect(),
        Form::Choice(parts) => parts.iter().collect(),
    }
}
