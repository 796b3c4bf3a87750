//! Compiles calls of functions, and the macros, which look like calls.

use regex::RegexBuilder;

use super::{Compiler, pattern::ticks_for_16_bytes};
use crate::{
    LOOPS_MAX,
    code::{Code, Loop, LoopKind},
    failure::Span,
    function,
    suggest::nearest,
    syntax::{Form, Tree},
};

/// The maximum memory for a compiled regex, in bytes.
const REGEX_SIZE_MAX: usize = 1 << 20;
/// The maximum nesting depth of a regular expression. Compiling takes up to 14 KiB of stack for
/// each level.
const REGEX_LEVELS_MAX: u32 = 64;

/// The loop macros, with their minimum and maximum argument counts.
const LOOPS: [(&str, LoopKind, usize, usize); 10] = [
    ("all", LoopKind::All, 2, 3),
    ("exists", LoopKind::Exists, 2, 3),
    ("exists_one", LoopKind::ExistsOne, 2, 3),
    ("existsOne", LoopKind::ExistsOne, 2, 3),
    ("filter", LoopKind::Filter, 2, 2),
    ("map", LoopKind::Map, 2, 3),
    ("sortBy", LoopKind::SortBy, 2, 2),
    ("transformList", LoopKind::Map, 3, 4),
    ("transformMap", LoopKind::Values, 3, 4),
    ("transformMapEntry", LoopKind::Entries, 3, 4),
];

/// The other functions that the compiler treats in a special way.
const SPECIAL: [&str; 6] = [
    "has",
    "cel.bind",
    "matches",
    "optFlatMap",
    "optMap",
    "secret",
];

/// Returns the names of all functions of the language, such as `size` and `math.ceil`.
pub fn function_names() -> impl Iterator<Item = &'static str> {
    function::names()
        .chain(LOOPS.iter().map(|(name, ..)| *name))
        .chain(SPECIAL)
}

impl<'c> Compiler<'c> {
    pub(super) fn call(
        &mut self,
        target: Option<&'c Tree>,
        name: &'c str,
        arguments: &'c [Tree],
        at: Span,
    ) -> Code {
        let Some(target) = target else {
            return if name == "has" {
                self.has(arguments, at)
            } else {
                self.function(name, arguments, at)
            };
        };
        // `math.ceil(x)` is a function, unless there is a variable or name `math`.
        if let Form::Name(space) = &target.form
            && function::is_namespace(space)
            && !self.variables.contains(&space.as_str())
            && !self.scope.names().iter().any(|known| known.root() == space)
        {
            return match (space.as_str(), name) {
                ("cel", "bind") => self.bind(arguments, at),
                _ => self.function(&format!("{space}.{name}"), arguments, at),
            };
        }
        match name {
            "matches" => self.matches(target, arguments, at),
            "optMap" | "optFlatMap" => self.bind_optional(target, name, arguments, at),
            _ => match LOOPS.iter().find(|(known, ..)| *known == name) {
                Some((_, purpose, min, max)) => {
                    self.check_count(name, arguments.len(), (*min, *max), at);
                    if (*min..=*max).contains(&arguments.len()) {
                        return self.repeat(target, *purpose, arguments, *min == 3, at);
                    }
                    self.code(target)
                }
                None => self.method(target, name, arguments, at),
            },
        }
    }

    fn function(&mut self, name: &str, arguments: &'c [Tree], at: Span) -> Code {
        if name == "matches"
            && let [target, pattern] = arguments
        {
            return self.matches(target, std::slice::from_ref(pattern), at);
        }
        if name == "secret" {
            return self.misplaced_secret(at);
        }

        let codes = self.arguments(name, arguments);
        if let Some(function) = function::global(name) {
            self.check_count(name, arguments.len(), function.counts, at);
            return Code::Call(function, codes, at);
        }

        let message =
            if function::method(name).is_some() || LOOPS.iter().any(|(known, ..)| *known == name) {
                format!("write `{name}` after the value: VALUE.{name}(…)")
            } else {
                unknown_function_message(name)
            };
        self.report_error(at, message)
    }

    fn method(&mut self, target: &'c Tree, name: &str, arguments: &'c [Tree], at: Span) -> Code {
        let mut codes = vec![self.code(target)];
        codes.extend(arguments.iter().map(|tree| self.code(tree)));
        if let Some(function) = function::method(name) {
            self.check_count(name, arguments.len(), function.counts, at);
            return Code::Call(function, codes.into(), at);
        }
        let message = if function::global(name).is_some() {
            format!("write `{name}` before the value: {name}(VALUE)")
        } else {
            unknown_function_message(name)
        };
        self.report_error(at, message)
    }

    fn check_count(&mut self, name: &str, count: usize, (min, max): (usize, usize), at: Span) {
        if (min..=max).contains(&count) {
            return;
        }
        let needs = match (min, max) {
            (0, 0) => "no arguments".to_owned(),
            (1, 1) => "one argument".to_owned(),
            (_, usize::MAX) => format!("at least {min} arguments"),
            _ if min == max => format!("{min} arguments"),
            _ => format!("{min} to {max} arguments"),
        };
        self.report_error(at, format!("`{name}` needs {needs}, not {count}"));
    }

    /// Compiles `has(a.b)`.
    fn has(&mut self, arguments: &'c [Tree], at: Span) -> Code {
        if let [tree] = arguments
            && matches!(
                tree.form,
                Form::Member { .. } | Form::Index { .. } | Form::Name(_)
            )
        {
            return Code::Has(self.boxed(tree));
        }
        self.report_error(at, "`has` needs a member, such as has(body.note)")
    }

    /// Compiles `text.matches('regex')`. The regex must be a literal, so it is compiled only once.
    fn matches(&mut self, target: &'c Tree, arguments: &'c [Tree], at: Span) -> Code {
        let target = self.code(target);
        let pattern = match arguments {
            [
                Tree {
                    form: Form::Literal(value),
                    ..
                },
            ] => value.as_text(),
            _ => None,
        };
        let Some(pattern) = pattern else {
            return self.report_error(
                at,
                "`matches` needs one regular expression in quotes: matches('^a+$')",
            );
        };

        let mut builder = RegexBuilder::new(&pattern);
        builder
            .size_limit(REGEX_SIZE_MAX)
            .dfa_size_limit(REGEX_SIZE_MAX)
            .nest_limit(REGEX_LEVELS_MAX);
        match builder.build() {
            Ok(regex) => Code::Matches(Box::new((target, regex, ticks_for_16_bytes(&pattern))), at),
            Err(regex::Error::CompiledTooBig(_)) => {
                self.report_error(at, "this regular expression is too large")
            }
            Err(error) => {
                // The last line of the error has the reason. The others mark the position.
                let reason = error.to_string();
                let reason = reason
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .trim_start_matches("error: ")
                    .to_owned();
                self.report_error(at, format!("invalid regular expression: {reason}"))
            }
        }
    }

    /// Returns the name of a variable that a macro defines.
    fn variable(&mut self, tree: &'c Tree) -> &'c str {
        match &tree.form {
            Form::Name(name) => name,
            _ => {
                self.report_error(tree.at, "expected the name of a variable");
                ""
            }
        }
    }

    /// Compiles code that may use these additional variables.
    fn compile_with_variables(&mut self, variables: &[&'c str], tree: &'c Tree) -> Code {
        self.variables.extend(variables);
        let code = self.code(tree);
        self.variables
            .truncate(self.variables.len() - variables.len());
        code
    }

    /// Compiles a loop: its variables, an optional condition, and the result for each element.
    fn repeat(
        &mut self,
        target: &'c Tree,
        purpose: LoopKind,
        arguments: &'c [Tree],
        needs_pairs: bool,
        at: Span,
    ) -> Code {
        let over = self.code(target);
        // `map` with three arguments has one variable and a condition.
        let has_pairs = needs_pairs || (arguments.len() == 3 && purpose != LoopKind::Map);
        let (names, rest) = arguments.split_at(if has_pairs { 2 } else { 1 });
        let names: Vec<&str> = names.iter().map(|tree| self.variable(tree)).collect();
        if self.loops == LOOPS_MAX {
            return self.report_error(at, format!("at most {LOOPS_MAX} loops can be nested"));
        }
        self.loops += 1;

        let (condition, result) = match rest {
            [condition, result] => (
                Some(self.compile_with_variables(&names, condition)),
                self.compile_with_variables(&names, result),
            ),
            [result, ..] => (None, self.compile_with_variables(&names, result)),
            [] => (None, self.report_error(at, "the loop needs a result")),
        };
        self.loops -= 1;
        Code::Loop(Box::new(Loop {
            purpose,
            over,
            has_pairs,
            condition,
            result,
            at,
        }))
    }

    /// Compiles `cel.bind(name, value, result)`.
    fn bind(&mut self, arguments: &'c [Tree], at: Span) -> Code {
        let [name, value, result] = arguments else {
            return self.report_error(at, "write cel.bind(NAME, VALUE, RESULT)");
        };
        let name = self.variable(name);
        Code::Bind(Box::new((
            self.code(value),
            self.compile_with_variables(&[name], result),
        )))
    }

    /// Compiles `optional.optMap(name, result)` and `optFlatMap`.
    fn bind_optional(
        &mut self,
        target: &'c Tree,
        macro_name: &str,
        arguments: &'c [Tree],
        at: Span,
    ) -> Code {
        let [name, result] = arguments else {
            return self.report_error(at, format!("write VALUE.{macro_name}(NAME, RESULT)"));
        };
        let name = self.variable(name);
        let parts = (
            self.code(target),
            self.compile_with_variables(&[name], result),
        );
        Code::BindOptional(Box::new(parts), macro_name == "optFlatMap", at)
    }
}

fn unknown_function_message(name: &str) -> String {
    match nearest(name, function_names()) {
        Some(meant) => format!("unknown function `{name}`; did you mean `{meant}`?"),
        None => format!("unknown function `{name}`"),
    }
}
