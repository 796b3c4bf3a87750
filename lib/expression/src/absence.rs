//! Static analysis that finds expressions that would fail on an absent value.
//!
//! The analysis walks the expression like an interpreter, but computes only the [`Presence`] of
//! each value. An expression behind a *presence test*, such as `has(a.b)`, is assumed to handle
//! absent values.

use crate::{
    Name,
    compiled_expr::{CompiledExpr, ListElement, Loop, LoopKind, ObjectMember},
    syntax::Relation,
    value::Operation,
};

/// How the value of a name can be absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// It is null.
    Null,
    /// The name has no value, or no entries.
    Missing,
    /// It is a list, and some of its elements are null.
    NullElements,
}

/// The effect of absent values on an expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AbsenceEffect {
    /// The expression fails.
    pub fails: bool,
    /// The value of the expression is null.
    pub is_null: bool,
    /// The expression tests for the presence of the values, as `has(a.b)` and `a != null` do.
    pub tests_presence: bool,
}

/// Functions that accept null.
const ACCEPT_NULL: [&str; 5] = [
    "dyn",
    "optional.of",
    "optional.ofNonZeroValue",
    "toJson",
    "type",
];

/// The result of the analysis for one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Value,
    Null,
    /// An empty optional, such as the result of `a.?b`.
    EmptyOptional,
    /// A list with null elements.
    NullElements,
}

/// The expression fails.
struct WouldFail;

/// Returns the effect on the expression if the values of these names are absent.
pub(crate) fn effect(
    expr: &CompiledExpr,
    names: &[Name],
    absence: &dyn Fn(&Name) -> Option<Absence>,
) -> AbsenceEffect {
    let mut analysis = AbsenceAnalysis {
        names,
        absence,
        variables: Vec::new(),
        tests_presence: false,
        is_guarded: false,
    };
    let presence = analysis.analyze(expr);
    AbsenceEffect {
        fails: presence.is_err(),
        is_null: matches!(presence, Ok(Presence::Null | Presence::EmptyOptional)),
        tests_presence: analysis.tests_presence,
    }
}

struct AbsenceAnalysis<'c> {
    names: &'c [Name],
    /// Returns how the value of a name is absent, or `None` if it is present.
    absence: &'c dyn Fn(&Name) -> Option<Absence>,
    /// The presence of the variables in scope, from the outermost to the innermost.
    variables: Vec<Presence>,
    /// True if an earlier part has tested for the presence of a value.
    tests_presence: bool,
    /// True in an expression that is guarded by such a test, and so is assumed to handle absent
    /// values.
    is_guarded: bool,
}

impl AbsenceAnalysis<'_> {
    /// Returns the presence of the expression's value, and records presence tests in
    /// `tests_presence`.
    fn analyze(&mut self, expr: &CompiledExpr) -> Result<Presence, WouldFail> {
        Ok(match expr {
            CompiledExpr::Constant(_) => Presence::Value,
            CompiledExpr::Fact(index, _) => match self.absence(*index) {
                None => Presence::Value,
                Some(Absence::Null) => Presence::Null,
                Some(Absence::NullElements) => Presence::NullElements,
                Some(Absence::Missing) => return Err(WouldFail),
            },
            CompiledExpr::Entry(index, key, _) => {
                self.analyze(key)?;
                if self.absence(*index).is_some() {
                    return Err(WouldFail);
                }
                Presence::Value
            }
            CompiledExpr::Variable(index) if !self.is_guarded => self.variables[*index],
            CompiledExpr::Variable(_) => Presence::Value,
            CompiledExpr::Member(parent, ..) => match self.analyze(parent)? {
                Presence::Null => return Err(WouldFail),
                Presence::EmptyOptional => Presence::EmptyOptional,
                _ => Presence::Value,
            },
            CompiledExpr::Index(parts, _) => {
                let (parent, key) = &**parts;
                self.analyze(key)?;
                match self.analyze(parent)? {
                    Presence::Null => return Err(WouldFail),
                    Presence::NullElements => Presence::Null,
                    presence => presence,
                }
            }
            CompiledExpr::Optional(member) => {
                let is_missing = self.check_presence_test(member)?;
                if is_missing {
                    Presence::EmptyOptional
                } else {
                    Presence::Value
                }
            }
            CompiledExpr::Has(member) => {
                self.tests_presence |= self.check_presence_test(member)?;
                Presence::Value
            }
            CompiledExpr::Not(operand, _) | CompiledExpr::Negative(operand, _) => {
                self.check_non_null(operand)?
            }
            CompiledExpr::Matches(search, _) => self.check_non_null(&search.input)?,
            CompiledExpr::All(parts, _) | CompiledExpr::Any(parts, _) => {
                self.check_logical(parts)?
            }
            CompiledExpr::Chain(first, rest, _) => self.check_chain(first, rest)?,
            CompiledExpr::Compare(relation, operands, _) => {
                let (left, right) = &**operands;
                self.check_comparison(*relation, left, right)?
            }
            CompiledExpr::Choice(parts, _) => {
                let (condition, if_true, if_false) = &**parts;
                let tests_presence = self.check_condition(condition)?;
                let if_true = self.check_guarded(tests_presence, if_true)?;
                let if_false = self.check_guarded(tests_presence, if_false)?;
                // Assume the branch that can be absent.
                if if_true == Presence::Value {
                    if_false
                } else {
                    if_true
                }
            }
            CompiledExpr::List(elements, _) => self.check_list(elements)?,
            CompiledExpr::Object(members, _) => self.check_object(members)?,
            CompiledExpr::Call(function, arguments, _) => {
                self.check_call(function.name, arguments)?
            }
            CompiledExpr::Loop(repeat) => self.check_loop(repeat)?,
            CompiledExpr::Bind(parts) => {
                let (value, result) = &**parts;
                let presence = self.analyze(value)?;
                self.check_with_variables(&[presence], |analysis| analysis.analyze(result))?
            }
            CompiledExpr::BindOptional(parts, ..) => {
                let (optional, result) = &**parts;
                let presence = self.analyze(optional)?;
                self.check_with_variables(&[Presence::Value], |analysis| analysis.analyze(result))?;
                presence
            }
        })
    }

    fn check_list(&mut self, elements: &[ListElement]) -> Result<Presence, WouldFail> {
        let mut presence = Presence::Value;
        for element in elements {
            if self.analyze(&element.value)? == Presence::Null && !element.is_optional {
                presence = Presence::NullElements;
            }
        }
        Ok(presence)
    }

    fn check_object(&mut self, members: &[ObjectMember]) -> Result<Presence, WouldFail> {
        for member in members {
            self.check_non_null(&member.key)?;
            self.analyze(&member.value)?;
        }
        Ok(Presence::Value)
    }

    fn check_call(
        &mut self,
        function: &str,
        arguments: &[CompiledExpr],
    ) -> Result<Presence, WouldFail> {
        for (index, argument) in arguments.iter().enumerate() {
            let is_null = self.analyze(argument)? == Presence::Null;
            // Only the receiver or first argument is checked, except in `merge`.
            let needs_value = index == 0 || function == "merge";
            if is_null && needs_value && !ACCEPT_NULL.contains(&function) {
                return Err(WouldFail);
            }
        }

        if function == "hasValue" {
            self.tests_presence = true;
        }
        Ok(Presence::Value)
    }

    /// Returns how the name at this index is absent. In a guarded expression, every name counts as
    /// present.
    fn absence(&self, index: usize) -> Option<Absence> {
        if self.is_guarded {
            None
        } else {
            (self.absence)(&self.names[index])
        }
    }

    /// Checks an expression whose value must not be null.
    fn check_non_null(&mut self, expr: &CompiledExpr) -> Result<Presence, WouldFail> {
        if self.analyze(expr)? == Presence::Null {
            Err(WouldFail)
        } else {
            Ok(Presence::Value)
        }
    }

    /// Checks the operand of `has` or `.?`. Returns true if the operand is missing.
    fn check_presence_test(&mut self, member: &CompiledExpr) -> Result<bool, WouldFail> {
        match member {
            CompiledExpr::Fact(index, _) => Ok(self.absence(*index).is_some()),
            CompiledExpr::Entry(index, key, _) => {
                self.analyze(key)?;
                Ok(self.absence(*index).is_some())
            }
            CompiledExpr::Member(parent, ..) | CompiledExpr::Optional(parent) => {
                self.check_presence_test(parent)
            }
            CompiledExpr::Index(parts, _) => {
                let (parent, key) = &**parts;
                self.analyze(key)?;
                self.check_presence_test(parent)
            }
            _ => Ok(self.analyze(member)? != Presence::Value),
        }
    }

    /// Checks a condition. Returns true if it tests for the presence of a value.
    fn check_condition(&mut self, condition: &CompiledExpr) -> Result<bool, WouldFail> {
        // Clear the flag to see the tests of this condition alone, and merge it back afterwards.
        let tested_before = std::mem::take(&mut self.tests_presence);
        let checked = self.check_non_null(condition);
        let tests_presence = self.tests_presence;
        self.tests_presence |= tested_before;
        checked.map(|_| tests_presence)
    }

    /// Checks an expression that is guarded by a condition, which may be a presence test.
    fn check_guarded(
        &mut self,
        tests_presence: bool,
        expr: &CompiledExpr,
    ) -> Result<Presence, WouldFail> {
        let was_guarded = self.is_guarded;
        self.is_guarded |= tests_presence;
        let presence = self.analyze(expr);
        self.is_guarded = was_guarded;
        presence
    }

    /// Checks the operands of `&&` or `||`. A failing operand is ignored if another one decides the
    /// result, so their order does not matter.
    fn check_logical(&mut self, parts: &[CompiledExpr]) -> Result<Presence, WouldFail> {
        let mut tests_presence = false;
        let mut fails = false;
        for part in parts {
            match self.check_condition(part) {
                Ok(part_tests_presence) => tests_presence |= part_tests_presence,
                Err(WouldFail) => fails = true,
            }
        }
        if fails && !tests_presence {
            Err(WouldFail)
        } else {
            Ok(Presence::Value)
        }
    }

    /// Checks an arithmetic chain such as `a + b - c`. No operand may be null, and a concatenation
    /// of lists keeps their null elements.
    fn check_chain(
        &mut self,
        first: &CompiledExpr,
        rest: &[(Operation, CompiledExpr)],
    ) -> Result<Presence, WouldFail> {
        let mut result = self.analyze(first)?;
        for (_, expr) in rest {
            let presence = self.analyze(expr)?;
            if result == Presence::Null || presence == Presence::Null {
                return Err(WouldFail);
            }
            if presence != Presence::Value {
                result = presence;
            }
        }
        Ok(result)
    }

    fn check_comparison(
        &mut self,
        relation: Relation,
        left: &CompiledExpr,
        right: &CompiledExpr,
    ) -> Result<Presence, WouldFail> {
        let left_presence = self.analyze(left)?;
        let right_presence = self.analyze(right)?;
        let is_left_null = left_presence == Presence::Null;
        let is_right_null = right_presence == Presence::Null;
        let is_null_literal =
            |expr: &CompiledExpr| matches!(expr, CompiledExpr::Constant(value) if value.is_null());

        match relation {
            // `a == null` and `a != null` are presence tests.
            Relation::Equal | Relation::NotEqual => {
                self.tests_presence |= (is_null_literal(left) && is_right_null)
                    || (is_null_literal(right) && is_left_null);
            }
            // A collection may be searched for null.
            Relation::In if !is_right_null => {}
            _ if is_left_null || is_right_null => return Err(WouldFail),
            _ => {}
        }
        Ok(Presence::Value)
    }

    fn check_loop(&mut self, repeat: &Loop) -> Result<Presence, WouldFail> {
        let collection = self.analyze(&repeat.over)?;
        if collection == Presence::Null {
            return Err(WouldFail);
        }

        let element = if collection == Presence::NullElements {
            Presence::Null
        } else {
            Presence::Value
        };
        // The first of two variables is the index or key, which is never absent.
        let key_and_element = [Presence::Value, element];
        let variables = if repeat.has_pairs {
            &key_and_element[..]
        } else {
            &key_and_element[1..]
        };
        self.check_with_variables(variables, |analysis| {
            let tests_presence = match &repeat.condition {
                Some(condition) => analysis.check_condition(condition)?,
                None => false,
            };

            let was_guarded = analysis.is_guarded;
            analysis.is_guarded |= tests_presence;
            let presence = analysis.check_loop_result(repeat, element);
            analysis.is_guarded = was_guarded;
            presence
        })
    }

    /// Checks the expression that a loop runs for each element. Returns the presence of the loop's
    /// value.
    fn check_loop_result(
        &mut self,
        repeat: &Loop,
        element: Presence,
    ) -> Result<Presence, WouldFail> {
        let has_nulls = match repeat.kind {
            LoopKind::Map => self.analyze(&repeat.result)? == Presence::Null,
            LoopKind::Values | LoopKind::Entries => {
                self.analyze(&repeat.result)?;
                false
            }
            LoopKind::Filter | LoopKind::SortBy => {
                let tests_presence = self.check_condition(&repeat.result)?;
                element == Presence::Null && !tests_presence
            }
            LoopKind::All | LoopKind::Exists | LoopKind::ExistsOne => {
                self.check_condition(&repeat.result)?;
                false
            }
        };
        if has_nulls {
            Ok(Presence::NullElements)
        } else {
            Ok(Presence::Value)
        }
    }

    /// Checks an expression that may use these additional variables. Presence tests on these
    /// variables imply nothing about other values.
    fn check_with_variables(
        &mut self,
        variables: &[Presence],
        check: impl FnOnce(&mut Self) -> Result<Presence, WouldFail>,
    ) -> Result<Presence, WouldFail> {
        let outer_variables = self.variables.len();
        let tests_presence = self.tests_presence;
        self.variables.extend(variables);
        let presence = check(self);
        self.variables.truncate(outer_variables);
        self.tests_presence = tests_presence;
        presence
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Program, Scope};

    /// Checks an expression in which `a` can be null, `s.status` and `s.headers` can be missing,
    /// and `l` has null elements.
    fn effect(text: &str) -> AbsenceEffect {
        let scope = ["a", "b", "l", "s.status"]
            .iter()
            .fold(Scope::new(), |scope, name| scope.value(name));
        let program = Program::compile(text, &scope.lookup("s.headers")).unwrap();
        program.absence_effect(&|name| match name.as_str() {
            "a" => Some(Absence::Null),
            "l" => Some(Absence::NullElements),
            "b" => None,
            _ => Some(Absence::Missing),
        })
    }

    #[test]
    fn expressions_that_fail_without_a_value_are_found() {
        for text in [
            "a.id",
            "a['id'] + 1",
            "{'a': a.id}",
            "a.size()",
            "b.merge(a)",
            "a + 'x'",
            "a > 1",
            "!a",
            "a ? 1 : 2",
            "a.map(x, x)",
            "b && a.is_good",
            "b ? a.id : 0",
            "a.?id.orValue(0) + a.id",
            "s.status",
            "s.status == 200",
            "s.headers['x']",
            "l[0].name",
            "l.map(x, x.name)",
            "l.filter(x, x.price > 1)",
            "l.sortBy(x, x.price)",
            "l.filter(x, b).map(x, x.name)",
            "[a].map(x, x.id)",
            "cel.bind(x, a, x.id)",
            "l.filter(x, x != null).size() > 0 && a.id == 1",
        ] {
            assert!(effect(text).fails, "{text}");
        }
    }

    #[test]
    fn expressions_that_work_without_a_value_are_not_reported() {
        for text in [
            "'a.id'",
            "{'a': a}",
            "a == 1",
            "a.?id.orValue(0)",
            "a.?id.name.orValue('')",
            "has(a.id) ? a.id : 0",
            "a == null ? 0 : a.id",
            "a != null && a.id > 1",
            "a.id > 1 && a != null",
            "a.?id.hasValue() ? a.id : 0",
            "a.toJson()",
            "has(s.status) && s.status == 200",
            "s.?status.orValue(0) == 200",
            "s.headers[?'x'].orValue('')",
            "'x' in s.headers ? s.headers.x : ''",
            "l.size()",
            "l.map(x, x.?name.orValue(''))",
            "l.filter(x, x != null).map(x, x.name)",
            "l.map(x, x != null, x.name)",
            "l.map(x, x == null ? '' : x.name)",
            "b.map(a, a.id)",
        ] {
            assert!(!effect(text).fails, "{text}");
        }
    }

    #[test]
    fn null_values_and_presence_tests_are_found() {
        for (text, is_null, tests_presence) in [
            ("a", true, false),
            ("a.?id", true, false),
            ("b ? a : 1", true, false),
            ("b", false, false),
            ("a == null", false, true),
            ("has(s.status)", false, true),
            ("l.exists(x, x != null)", false, false),
        ] {
            assert_eq!(
                effect(text),
                AbsenceEffect {
                    fails: false,
                    is_null,
                    tests_presence
                },
                "{text}"
            );
        }
    }
}
