//! A compiled expression.

use std::{fmt, sync::Arc};

use smallvec::SmallVec;

use crate::{
    Absence, AbsenceEffect, Diagnostic, EvalError, Facts, Name, Scope, Value, absence,
    compile::{Compiled, Embedding, compile, looks_like_unquoted_string, quoting_hint},
    compiled_expr::CompiledExpr,
    cost::{Cost, CostLimit},
    requirement::{self, MemberTest},
    run::Run,
    syntax::{SourceError, parse},
    value::Kind,
};

/// A compiled expression. It can be run any number of times, by several threads at once. Cloning it
/// is cheap.
#[derive(Clone)]
pub struct Program(Arc<Compiled>);

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Program").field(&self.0.text).finish()
    }
}

impl Program {
    /// Compiles an expression. Reports syntax errors, unknown names and functions, and wrong
    /// numbers of arguments.
    ///
    /// # Errors
    ///
    /// All errors that were found, at least one, in the order of their columns.
    pub fn compile(text: &str, scope: &Scope) -> Result<Self, Vec<Diagnostic>> {
        Self::compile_at(Embedding::Field, text, scope)
    }

    /// Compiles an expression, with hints for the way it is embedded in the config.
    pub(crate) fn compile_at(
        embedding: Embedding,
        text: &str,
        scope: &Scope,
    ) -> Result<Self, Vec<Diagnostic>> {
        let tree = parse(text).map_err(|error| {
            let error = match embedding {
                Embedding::Field => add_syntax_hint(error, text, scope),
                Embedding::Braces => error,
            };
            vec![error.into_diagnostic(text)]
        })?;
        let compiled = compile(&tree, text, embedding, scope).map_err(|errors| {
            errors
                .into_iter()
                .map(|error| error.into_diagnostic(text))
                .collect::<Vec<_>>()
        })?;

        Ok(Self(Arc::new(compiled)))
    }

    /// Returns the parts of the expression that are valid, but probably don't work as intended.
    pub fn warnings(&self) -> &[Diagnostic] {
        &self.0.warnings
    }

    /// Returns the [warnings](Self::warnings) about a constant that never matches. Regexes don't
    /// count, because their other alternatives may work.
    pub fn mismatches(&self) -> impl Iterator<Item = &Diagnostic> {
        let indexes = self.0.mismatches.iter();
        indexes.map(|index| &self.0.warnings[*index])
    }

    /// Returns the text of the expression.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// Returns the names of the scope that the expression reads, without duplicates or loop
    /// variables. A name that is read with several [keys](Name::key) is listed once for each key.
    pub fn names(&self) -> &[Name] {
        &self.0.names
    }

    /// Returns the value of an expression that is a constant, such as `'app-1'`.
    pub fn as_constant(&self) -> Option<&Value> {
        if let CompiledExpr::Constant(value) = &self.0.expr {
            Some(value)
        } else {
            None
        }
    }

    /// Returns the effect on the expression if the values of these names are absent, as far as
    /// static analysis can tell.
    pub fn absence_effect(&self, absence: &dyn Fn(&Name) -> Option<Absence>) -> AbsenceEffect {
        absence::effect(&self.0.expr, &self.0.names, absence)
    }

    /// True if the condition can only be true together with a comparison that `accepts` approves.
    /// The analysis follows `&&` and `||`, and returns false if in doubt.
    pub fn requires(&self, accepts: fn(MemberTest<'_>) -> bool) -> bool {
        requirement::requires(&self.0.expr, accepts)
    }

    /// Evaluates the expression. `cost_max` limits the time and memory of the run, and the size of
    /// the result as JSON. A unit is about 0.2 µs, or 64 bytes.
    ///
    /// # Errors
    ///
    /// If a member is missing, a value has the wrong type, or the run reaches `cost_max`.
    pub fn run(&self, facts: &dyn Facts, cost_max: impl CostLimit) -> Result<Value, EvalError> {
        Cost::limit(cost_max, &facts, |cost| self.run_within(facts, cost))
    }

    /// Evaluates the expression as a part of a larger run.
    pub(crate) fn run_within(
        &self,
        facts: &dyn Facts,
        cost: &mut Cost<'_>,
    ) -> Result<Value, EvalError> {
        let value = self.evaluate(facts, cost)?;
        // Callers get the content of an optional result, or null.
        let value = match value.0 {
            Kind::Optional(inner) => inner.map_or(Value::null(), |value| (*value).clone()),
            kind => Value(kind),
        };

        // The result counts towards the limit with its size as JSON.
        value
            .measure(cost)
            .and_then(|size| cost.spend_memory(size))
            .map_err(|error| self.explain(error))?;
        Ok(value)
    }

    /// Evaluates the expression, and returns its value as JSON. This is faster than
    /// [`run`](Self::run) if the expression makes new lists and objects.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    pub fn run_json(
        &self,
        facts: &dyn Facts,
        cost_max: impl CostLimit,
    ) -> Result<Vec<u8>, EvalError> {
        Cost::limit(cost_max, &facts, |cost| {
            let mut json = Vec::new();
            let mut run = Run {
                facts,
                names: &self.0.names,
                cost,
                variables: SmallVec::new(),
            };
            run.write(&self.0.expr, &mut json)
                .map_err(|error| self.explain(error))?;
            Ok(json)
        })
    }

    /// Evaluates a condition.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run), or if the result is not a boolean.
    pub fn run_condition(
        &self,
        facts: &dyn Facts,
        cost_max: impl CostLimit,
    ) -> Result<bool, EvalError> {
        let value = Cost::limit(cost_max, &facts, |cost| self.evaluate(facts, cost))?;
        value.as_bool().ok_or_else(|| {
            let message = format!("the condition is {}, not true or false", value.describe());
            self.explain(EvalError::invalid(message))
        })
    }

    fn evaluate(&self, facts: &dyn Facts, cost: &mut Cost<'_>) -> Result<Value, EvalError> {
        let mut run = Run {
            facts,
            names: &self.0.names,
            cost,
            variables: SmallVec::new(),
        };
        run.evaluate(&self.0.expr)
            .map_err(|error| self.explain(error))
    }

    /// Adds the text and the names of this expression to its error.
    #[cold]
    pub(crate) fn explain(&self, error: EvalError) -> EvalError {
        error.locate(&self.0.text).with_names(&self.0.names)
    }
}

/// Replaces a syntax error with a hint if the text shows a common error: an expression in braces,
/// as in a template, or a string without quotes.
fn add_syntax_hint(error: SourceError, text: &str, scope: &Scope) -> SourceError {
    let trimmed = text.trim();
    let in_braces = trimmed
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'));
    if in_braces.is_some_and(|in_braces| parse(in_braces).is_ok()) {
        return SourceError::new(0, "this field is an expression: leave out the braces");
    }

    let starts_with_known_name = scope
        .names()
        .iter()
        .any(|name| trimmed.starts_with(name.root()));
    if looks_like_unquoted_string(trimmed) && !starts_with_known_name {
        return SourceError::new(0, quoting_hint(trimmed));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Sample, evaluate};

    #[test]
    fn conditions_read_the_request_and_the_caller() {
        let condition = |text: &str| {
            let program = Program::compile(text, &Sample::scope()).unwrap();
            program
                .run_condition(&Sample::default(), 1_000)
                .map_err(|error| error.to_string())
        };
        assert_eq!(
            condition("request.method == 'GET' && 'admin' in caller.groups"),
            Ok(true)
        );
        assert_eq!(condition("request.headers['x-team'] == 'red'"), Ok(false));
        assert_eq!(
            condition("'x-team' in request.headers && !has(request.query.size)"),
            Ok(true)
        );
        assert_eq!(
            condition("1"),
            Err("the condition is a number, not true or false".to_owned())
        );
    }

    #[test]
    fn names_are_those_of_the_scope_without_variables() {
        let text =
            "body.items.filter(i, i.price > 2).map(n, n.name + request.headers.accept) + [body.id]";
        let program = Program::compile(text, &Sample::scope()).unwrap();
        let names: Vec<&str> = program.names().iter().map(Name::as_str).collect();
        assert_eq!(names, ["body", "request.headers"]);
    }

    #[test]
    fn unchanged_values_keep_their_bytes() {
        assert_eq!(
            evaluate("{'b': body.price, 'a': body.long}"),
            r#"{"b":19.90,"a":123456789012345678901234567890}"#
        );
        assert_eq!(
            evaluate("body.customer"),
            r#"{"mail":"a@b.example","tags":["x","y"]}"#
        );
        assert_eq!(
            evaluate("body.customer.merge({'id': 1, 'mail': null})"),
            r#"{"mail":null,"tags":["x","y"],"id":1}"#
        );
    }

    #[test]
    fn numbers_mix() {
        for (text, expected) in [
            ("7 * 2.5", "17.5"),
            ("7 / 2", "3"),
            ("7 / 2.0", "3.5"),
            ("body.total * 1.5", "30"),
            ("body.price + 1", "20.9"),
            ("1 == 1.0", "true"),
            ("body.total == 20.0", "true"),
            ("2 - 3u", "-1"),
            ("10 - 2 - 3 * 2", "2"),
            ("-body.id % 4", "-3"),
        ] {
            assert_eq!(evaluate(text), expected, "{text}");
        }
    }

    #[test]
    fn errors_quote_the_expression_and_not_the_values() {
        for (text, expected) in [
            ("body.customer.name", "! `body.customer.name` is missing"),
            ("body.items[2].name", "! `body.items[2]` is missing"),
            ("body.items.map(i, i.size)", "! `i.size` is missing"),
            (
                "request.headers['x-none']",
                "! `request.headers['x-none']` is missing",
            ),
            (
                "'a' + body.id",
                "! `'a' + body.id`: a string and a number can't be added; write string(x) for a \
                 number",
            ),
            (
                "body.customer.mail > 3",
                "! `body.customer.mail > 3`: a string and a number can't be compared",
            ),
            (
                "int(body.customer.mail)",
                "! `int(body.customer.mail)`: this string is not an integer",
            ),
            ("body.id / 0", "! `body.id / 0`: division by zero"),
        ] {
            assert_eq!(evaluate(text), expected, "{text}");
        }
    }

    #[test]
    fn an_ascii_class_gets_a_warning_if_the_text_can_have_other_characters() {
        for (text, count) in [
            (r"request.headers.a.matches(r'\bx')", 1),
            (r"request.headers.a.matches(r'(?u)\bx')", 0),
            (r"request.path.matches(r'\bx')", 0),
        ] {
            let program = Program::compile(text, &Scope::new().request()).unwrap();
            assert_eq!(program.warnings().len(), count, "{text}");
        }
    }

    #[test]
    fn errors_know_whose_value_is_wrong() {
        for (text, expected) in [
            ("now + body.none_such", &["body"][..]),
            ("[now, body.customer['x'].y]", &["body"]),
            (
                "{'a': body.id, 'b': request.headers.none}",
                &["request.headers"],
            ),
            ("body.id + request.method", &["body", "request.method"]),
            ("body.items.map(i, i.none + now)", &["body", "now"]),
        ] {
            let program = Program::compile(text, &Sample::scope()).unwrap();
            let error = program.run(&Sample::default(), 1_000).unwrap_err();
            let names: Vec<&str> = error.names().iter().map(Name::as_str).collect();
            assert_eq!(names, expected, "{text}");
        }
    }

    #[test]
    fn diagnostics_name_the_column_and_the_nearest_name() {
        for (text, expected) in [
            (
                "bdy.id",
                "! column 1: unknown name `bdy`; did you mean `body`?",
            ),
            (
                "1 + method",
                "! column 5: unknown name `method`; did you mean `request.method`?",
            ),
            (
                "request.metod",
                "! column 1: `request` has no member `metod`; did you mean `request.method`?",
            ),
            (
                "request",
                "! column 1: `request` has no value; use one of its members: method, scheme, \
                 host, port, authority, path, query_string, address, id, query, headers, params, \
                 cookies",
            ),
            (
                "request.query",
                "! column 1: `request.query` is only for one entry at a time: \
                 request.query['NAME']",
            ),
            (
                "gold == 1",
                "! column 1: unknown name `gold`; a string needs quotes: 'gold'",
            ),
            (
                "'é' + body.id.sizes()",
                "! column 7: unknown function `sizes`; did you mean `size`?",
            ),
            (
                "body.toJson(1)",
                "! column 1: `toJson` needs no arguments, not 1",
            ),
            (
                "toJson(body)",
                "! column 1: write `toJson` after the value: VALUE.toJson(…)",
            ),
            (
                "body.string()",
                "! column 1: write `string` before the value: string(VALUE)",
            ),
            ("{a: 1}", "! column 2: names of members need quotes: 'a'"),
            (
                "{'a': 1, 'a': 2}",
                "! column 10: the member `a` occurs twice",
            ),
            (
                "'a'.matches('(')",
                "! column 1: invalid regular expression: unclosed group",
            ),
            (
                "'a'.matches(body.id)",
                "! column 1: `matches` needs one regular expression in quotes: matches('^a+$')",
            ),
            (
                "body.id = 7",
                "! column 9: unexpected `=`; to compare two values, write `==`",
            ),
            ("1 +", "! column 4: expected a value, not the end"),
            ("", "! column 1: the expression is empty"),
            (
                "a + b * 2.0",
                "! column 1: unknown name `a`; a string needs quotes: 'a'; column 5: unknown name \
                 `b`; a string needs quotes: 'b'",
            ),
        ] {
            assert_eq!(evaluate(text), expected, "{text}");
        }
    }

    #[test]
    fn frequent_first_tries_get_the_right_expression() {
        const KNOWN: &str = "known here: request, body, caller, now";
        for (text, expected) in [
            (
                "web",
                r#"unknown name `web`; a string needs two pairs of quotes in YAML: "'web'""#,
            ),
            (
                "app-one",
                r#"unknown name `app-one`; a string needs two pairs of quotes in YAML: "'app-one'""#,
            ),
            (
                "blue pen",
                r#"a string needs two pairs of quotes in YAML: "'blue pen'""#,
            ),
            (
                "https://a.example/",
                r#"a string needs two pairs of quotes in YAML: "'https://a.example/'""#,
            ),
            (
                "request.method == my-app",
                "unknown name `my-app`; a string needs quotes: 'my-app'",
            ),
            ("item.id == 1", &format!("unknown name `item`; {KNOWN}")),
            (
                "body.first-name",
                "names with a hyphen need brackets: write body['first-name']",
            ),
            (
                "1 + body.a.x-y-z.size()",
                "names with a hyphen need brackets: write body.a['x-y-z']",
            ),
            (
                "request.headers.x-team == 'a'",
                "names with a hyphen need brackets: write request.headers['x-team']",
            ),
            (
                "{body.items}",
                "this field is an expression: leave out the braces",
            ),
            (
                " {body.a == 1} ",
                "this field is an expression: leave out the braces",
            ),
            ("{'a': 1", "expected `,`, not the end"),
        ] {
            let diagnostics = Program::compile(text, &Sample::scope()).unwrap_err();
            let messages: Vec<&str> = diagnostics
                .iter()
                .map(|diagnostic| &*diagnostic.message)
                .collect();
            assert_eq!(messages, [expected], "{text}");
        }
    }

    #[test]
    fn deep_and_long_expressions_are_refused() {
        let nested =
            |levels: usize| evaluate(&format!("{}1{}", "(".repeat(levels), ")".repeat(levels)));
        assert_eq!(nested(60), "1");
        assert!(nested(70).contains("more than 64 levels"));

        for text in [
            "!".repeat(1_000),
            "-".repeat(1_000),
            "[".repeat(1_000),
            "{1:".repeat(1_000),
        ] {
            assert!(evaluate(&text).contains("more than 64 levels"), "{text}");
        }
        assert!(evaluate(&format!("body{}", ".a".repeat(1_000))).contains("more than 64 levels"));
        assert_eq!(evaluate(&format!("1{}", "+1".repeat(1_000))), "1001");
        assert_eq!(evaluate(&format!("false{}", "||true".repeat(600))), "true");
        assert!(evaluate(&" ".repeat(5_000)).contains("4 KiB"));
        let loops = "[1].map(a, [1].map(b, [1].map(c, [1].map(d, 1))))";
        assert!(evaluate(loops).contains("at most 3 loops can be nested"));
    }

    #[test]
    fn the_deepest_expressions_run_with_the_stack_of_a_thread() {
        for (start, middle, end) in [
            ("[", "1", "]"),
            ("{'a': ", "1", "}"),
            ("-(", "1", ")"),
            ("[1].map(x, ", "1", ")"),
            ("math.abs(", "1", ")"),
            ("(1 == 2 ? 0 : ", "1", ")"),
            ("cel.bind(a, 1, ", "a", ")"),
        ] {
            let loops = if start.contains("map") { 3 } else { 30 };
            let text = format!("{}{middle}{}", start.repeat(loops), end.repeat(loops));
            assert!(!evaluate(&text).starts_with('!'), "{text}");
        }
    }

    #[test]
    fn expensive_runs_are_stopped() {
        const STOPPED: &str = "! the expression needs too much time or memory for these values";
        for text in [
            "lists.range(1000000000)",
            "lists.range(1000).map(a, lists.range(1000).map(b, b)).size()",
            "cel.bind(a, 'xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx'.replace('', 'yyyyyyyyyyyyyyy'), \
             a.replace('', a).replace('', a)).size()",
            "lists.range(1000).map(i, body.customer.merge(body)).map(i, [i, i, i, i])",
            "lists.range(3000).exists(i, lists.range(100).exists(j, i == -1))",
        ] {
            assert_eq!(evaluate(text), STOPPED, "{text}");
        }
    }
}
