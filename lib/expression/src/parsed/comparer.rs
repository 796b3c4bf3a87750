//! Decides whether one condition implies another.

use std::{cell::Cell, mem::discriminant};

use super::{ParsedExpression, children};
use crate::syntax::{Element, Form, Relation, Tree};

/// The maximum number of node pairs that a [`Comparer`] visits. Nested `&&` and `||` can need
/// exponentially many.
const STEPS_MAX: u32 = 5_000_000;

/// Compares expressions. All comparisons share one budget, and return `false` once it is spent.
#[derive(Debug, Default)]
pub struct Comparer {
    steps: Cell<u32>,
}

impl Comparer {
    /// True if two expressions differ at most in white space, parentheses and the form of literals.
    pub fn are_equal(&self, a: &ParsedExpression<'_>, b: &ParsedExpression<'_>) -> bool {
        self.is_same(&a.tree, &b.tree)
    }

    /// True if `wide` is true whenever `narrow` is true, and `narrow` is false whenever `wide` is
    /// false. These claims differ, because a condition can also fail.
    ///
    /// Follows `&&`, `||`, `!`, and `in` with a literal list. Returns `false` if in doubt.
    pub fn implies(&self, narrow: &ParsedExpression<'_>, wide: &ParsedExpression<'_>) -> bool {
        self.is_within(&narrow.tree, &wide.tree)
    }

    /// Counts a step. Returns `false` if the budget is spent.
    fn take_step(&self) -> bool {
        self.steps.set(self.steps.get().saturating_add(1));
        self.steps.get() <= STEPS_MAX
    }

    fn is_within(&self, narrow: &Tree, wide: &Tree) -> bool {
        if !self.take_step() {
            return false;
        }
        if is_constant(narrow, false) || is_constant(wide, true) || self.is_same(narrow, wide) {
            return true;
        }

        let is_within_wide = |part: &Tree| self.is_within(part, wide);
        let includes_narrow = |part: &Tree| self.is_within(narrow, part);
        match (&narrow.form, &wide.form) {
            (Form::Any(parts), _) => parts.iter().all(is_within_wide),
            (_, Form::All(parts)) => parts.iter().all(includes_narrow),
            (Form::All(factors), Form::Any(alternatives)) => {
                factors.iter().any(is_within_wide) || alternatives.iter().any(includes_narrow)
            }
            (Form::All(parts), _) => parts.iter().any(is_within_wide),
            (_, Form::Any(parts)) => parts.iter().any(includes_narrow),
            (Form::Not(narrow), Form::Not(wide)) => self.is_within(wide, narrow),
            _ => self.is_sublist(narrow, wide),
        }
    }

    /// True if both conditions look for the same value, and `wide` has all literals of `narrow`.
    fn is_sublist(&self, narrow: &Tree, wide: &Tree) -> bool {
        let Some((narrow, wide)) = Membership::parse(narrow).zip(Membership::parse(wide)) else {
            return false;
        };
        self.is_same(narrow.value, wide.value)
            && narrow.literals.iter().all(|literal| {
                let mut others = wide.literals.iter();
                others.any(|other| self.is_same(literal, other))
            })
    }

    pub(super) fn is_same(&self, a: &Tree, b: &Tree) -> bool {
        if !self.take_step() || !is_same_node(&a.form, &b.form) {
            return false;
        }
        let a = children(a);
        let b = children(b);
        a.len() == b.len() && a.into_iter().zip(b).all(|(a, b)| self.is_same(a, b))
    }
}

/// A condition such as `value in ['a', 'b']` or `value == 'a'`.
struct Membership<'t> {
    value: &'t Tree,
    literals: Vec<&'t Tree>,
}

impl<'t> Membership<'t> {
    fn parse(tree: &'t Tree) -> Option<Self> {
        let Form::Compare(relation, operands) = &tree.form else {
            return None;
        };
        let [value, right] = &**operands;
        let literals = match (relation, &right.form) {
            (Relation::Equal, _) => vec![right],
            (Relation::In, Form::List(_)) => children(right),
            _ => return None,
        };

        let is_literal = |tree: &&Tree| matches!(tree.form, Form::Literal(_));
        if !literals.iter().all(is_literal) {
            return None;
        }
        Some(Self { value, literals })
    }
}

fn is_constant(tree: &Tree, expected: bool) -> bool {
    matches!(&tree.form, Form::Literal(value) if value.as_bool() == Some(expected))
}

/// True if two nodes are equal apart from their children.
fn is_same_node(a: &Form, b: &Form) -> bool {
    let is_optional = |element: &Element| element.is_optional;
    match (a, b) {
        // `2 == 2.0`, but `7 / 2 != 7 / 2.0`.
        (Form::Literal(a), Form::Literal(b)) => a.type_of() == b.type_of() && a == b,
        (Form::Name(a), Form::Name(b)) => a == b,
        (
            Form::Member {
                name: a,
                is_optional: is_a_optional,
                ..
            },
            Form::Member {
                name: b,
                is_optional: is_b_optional,
                ..
            },
        ) => a == b && is_a_optional == is_b_optional,
        (Form::Index { is_optional: a, .. }, Form::Index { is_optional: b, .. }) => a == b,
        (
            Form::Call {
                name: a,
                target: a_target,
                ..
            },
            Form::Call {
                name: b,
                target: b_target,
                ..
            },
        ) => a == b && a_target.is_some() == b_target.is_some(),
        (Form::List(a), Form::List(b)) => a.iter().map(is_optional).eq(b.iter().map(is_optional)),
        (Form::Object(a), Form::Object(b)) => {
            let mut pairs = a.iter().zip(b);
            pairs.all(|((_, a), (_, b))| a.is_optional == b.is_optional)
        }
        (Form::Chain(_, a), Form::Chain(_, b)) => a.iter().zip(b).all(|((a, _), (b, _))| a == b),
        (Form::Compare(a, _), Form::Compare(b, _)) => a == b,
        _ => discriminant(a) == discriminant(b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn implies(narrow: &str, wide: &str) -> bool {
        let narrow = ParsedExpression::new(narrow).unwrap();
        let wide = ParsedExpression::new(wide).unwrap();
        Comparer::default().implies(&narrow, &wide)
    }

    #[test]
    fn a_narrow_condition_implies_a_wide_one_but_not_the_reverse() {
        for (narrow, wide) in [
            ("a && b", "a"),
            ("a", "b || a"),
            ("a && b && c", "c && a"),
            ("(a || b) && c", "a || b || d"),
            ("a", "true"),
            ("x in ['a']", "x in ['b', 'a']"),
            ("x == 'a'", "x in ['a', 'b']"),
            ("!(x in [1, 2])", "!(x in [1])"),
        ] {
            assert!(implies(narrow, wide), "{narrow} implies {wide}");
            assert!(!implies(wide, narrow), "{wide} does not imply {narrow}");
        }
    }

    #[test]
    fn only_the_spelling_of_equal_expressions_may_differ() {
        assert!(implies("a.f('x')>1", "( a.f( \"x\" ) > 1 )"));
        for (a, b) in [
            ("x == 'a b'", "x == 'ab'"),
            ("x / 2 == 1", "x / 2.0 == 1"),
            ("x + 1 > 2", "x - 1 > 2"),
            ("x < 1", "x > 1"),
            ("a.b", "a.?b"),
            ("a.f(b)", "f(a, b)"),
            ("x in ['a']", "y in ['a', 'b']"),
            ("x in ['a']", "x in ['a', y]"),
        ] {
            assert!(!implies(a, b) && !implies(b, a), "{a} and {b}");
        }
    }

    #[test]
    fn deeply_nested_conditions_end_at_the_budget() {
        let narrow = format!("{}a{}", "a && (".repeat(30), ")".repeat(30));
        let wide = format!("{}b{}", "b || (".repeat(30), ")".repeat(30));
        assert!(!implies(&narrow, &wide));
    }
}
