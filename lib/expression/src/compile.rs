//! Compiles a syntax tree: resolves names and functions, and reports errors.

mod call;
mod comparison;
mod domain;
mod hint;
mod names;
mod pattern;
mod secret;

use std::collections::BTreeMap;

pub use call::function_names;
pub(crate) use hint::{looks_like_unquoted_string, quoting_hint};

use crate::{
    Diagnostic, Name, Scope, Value,
    compiled_expr::{CompiledExpr, ListElement, ObjectMember},
    cost::Cost,
    eval_error::Span,
    syntax::{Element, Form, Relation, SourceError, Tree},
};

/// How an expression is embedded in the config. Error hints depend on this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Embedding {
    /// It is the whole value of a field.
    Field,
    /// It is in braces within a template.
    Braces,
}

/// A compiled syntax tree.
pub(crate) struct Compiled {
    pub(crate) text: Box<str>,
    pub(crate) expr: CompiledExpr,
    /// The names that the expression reads.
    pub(crate) names: Vec<Name>,
    pub(crate) warnings: Vec<Diagnostic>,
    /// The indexes of the warnings about a constant that never matches.
    pub(crate) mismatches: Vec<usize>,
}

/// Compiles the syntax tree of `text`.
pub(crate) fn compile(
    tree: &Tree,
    text: &str,
    embedding: Embedding,
    scope: &Scope,
) -> Result<Compiled, Vec<SourceError>> {
    let mut compiler = Compiler {
        text,
        embedding,
        scope,
        names: Vec::new(),
        variables: Vec::new(),
        constant_lists: BTreeMap::new(),
        loop_depth: 0,
        errors: Vec::new(),
        warnings: Vec::new(),
        mismatches: Vec::new(),
    };
    let expr = compiler.compile_tree(tree);
    if compiler.errors.is_empty() {
        return Ok(Compiled {
            text: text.into(),
            expr,
            names: compiler.names,
            warnings: compiler.warnings,
            mismatches: compiler.mismatches,
        });
    }

    compiler.errors.sort_by_key(|error| error.offset);
    // Both names in `blue-pen` are unknown, but they get one error.
    compiler.errors.dedup_by(|a, b| a.message == b.message);
    Err(compiler.errors)
}

struct Compiler<'c> {
    text: &'c str,
    embedding: Embedding,
    scope: &'c Scope,
    /// The names that the expression reads.
    names: Vec<Name>,
    /// The variables of the enclosing loops.
    variables: Vec<&'c str>,
    /// The constants that enclosing loops iterate over, by the index of the element's variable.
    constant_lists: BTreeMap<usize, Value>,
    /// The number of enclosing loops.
    loop_depth: usize,
    errors: Vec<SourceError>,
    warnings: Vec<Diagnostic>,
    mismatches: Vec<usize>,
}

impl<'c> Compiler<'c> {
    /// Records an error. The returned expression is never run.
    fn report_error(&mut self, span: Span, message: impl Into<String>) -> CompiledExpr {
        self.errors
            .push(SourceError::new(span.start.into(), message));
        CompiledExpr::Constant(Value::null())
    }

    /// Records a warning about a valid expression. Constants can be credentials, so `message`
    /// quotes none.
    fn report_warning(&mut self, span: Span, message: impl Into<String>) {
        let warning = SourceError::new(span.start.into(), message);
        self.warnings.push(warning.into_diagnostic(self.text));
    }

    /// Records a warning about a constant that never matches.
    fn report_mismatch(&mut self, span: Span, message: impl Into<String>) {
        self.mismatches.push(self.warnings.len());
        self.report_warning(span, message);
    }

    /// True for a loop variable, or the first part of a name in the scope.
    fn is_defined(&self, root: &str) -> bool {
        self.variables.contains(&root) || self.scope.names().iter().any(|name| name.root() == root)
    }

    fn compile_boxed(&mut self, tree: &'c Tree) -> Box<CompiledExpr> {
        Box::new(self.compile_tree(tree))
    }

    fn compile_all(&mut self, trees: &'c [Tree]) -> Box<[CompiledExpr]> {
        trees.iter().map(|tree| self.compile_tree(tree)).collect()
    }

    fn compile_tree(&mut self, tree: &'c Tree) -> CompiledExpr {
        let expr = self.compile_form(tree);
        self.check_comparison(&expr);
        expr
    }

    fn compile_form(&mut self, tree: &'c Tree) -> CompiledExpr {
        let span = tree.span;
        match &tree.form {
            Form::Literal(value) => CompiledExpr::Constant(value.clone()),
            Form::Name(_) | Form::Member { .. } | Form::Index { .. } => {
                self.compile_selection(tree)
            }
            Form::Call {
                target,
                name,
                arguments,
            } => self.compile_call(target.as_deref(), name, arguments, span),
            Form::List(elements) => self.compile_list(elements, span),
            Form::Object(members) => self.compile_object(members, span),
            Form::Not(operand) => CompiledExpr::Not(self.compile_boxed(operand), span),
            Form::Negative(operand) => CompiledExpr::Negative(self.compile_boxed(operand), span),
            Form::All(parts) => CompiledExpr::All(self.compile_all(parts), span),
            Form::Any(parts) => CompiledExpr::Any(self.compile_all(parts), span),
            Form::Chain(first, rest) => {
                let first = self.compile_boxed(first);
                let rest = rest
                    .iter()
                    .map(|(operation, tree)| (*operation, self.compile_tree(tree)))
                    .collect();
                CompiledExpr::Chain(first, rest, span)
            }
            Form::Compare(relation, operands) => {
                let [left, right] = &**operands;
                if *relation == Relation::In {
                    return self.compile_in(left, right, span);
                }
                CompiledExpr::Compare(
                    *relation,
                    Box::new((self.compile_tree(left), self.compile_tree(right))),
                    span,
                )
            }
            Form::Choice(parts) => {
                let [condition, yes, no] = &**parts;
                CompiledExpr::Choice(
                    Box::new((
                        self.compile_tree(condition),
                        self.compile_tree(yes),
                        self.compile_tree(no),
                    )),
                    span,
                )
            }
        }
    }

    /// Compiles a list. A list of constants becomes a constant, so that runs don't build it again.
    fn compile_list(&mut self, elements: &'c [Element], span: Span) -> CompiledExpr {
        let elements: Vec<ListElement> = elements
            .iter()
            .map(|element| ListElement {
                value: self.compile_tree(&element.value),
                is_optional: element.is_optional,
            })
            .collect();

        let constants = elements.iter().map(|element| match &element.value {
            CompiledExpr::Constant(value) if !element.is_optional => Some(value.clone()),
            _ => None,
        });
        match constants.collect::<Option<Vec<Value>>>() {
            Some(constants) => CompiledExpr::Constant(constants.into()),
            None => CompiledExpr::List(elements.into(), span),
        }
    }

    fn compile_object(&mut self, members: &'c [(Tree, Element)], span: Span) -> CompiledExpr {
        let mut keys: Vec<Value> = Vec::new();
        let mut compiled = Vec::with_capacity(members.len());
        for (key, element) in members {
            let expr = self.compile_key(key);
            if let CompiledExpr::Constant(key_value) = &expr {
                if keys.contains(key_value) {
                    let name = key_value.to_text().unwrap_or_default().into_owned();
                    self.report_error(key.span, format!("the member `{name}` occurs twice"));
                }
                keys.push(key_value.clone());
            }
            compiled.push(ObjectMember {
                key: expr,
                value: self.compile_tree(&element.value),
                is_optional: element.is_optional,
            });
        }

        let constants = compiled
            .iter()
            .map(|member| match (&member.key, &member.value) {
                (CompiledExpr::Constant(key), CompiledExpr::Constant(value))
                    if !member.is_optional =>
                {
                    Some((key.clone(), value.clone()))
                }
                _ => None,
            });
        match constants.collect::<Option<Vec<_>>>() {
            Some(constants) => CompiledExpr::Constant(Value::from_members(constants)),
            None => CompiledExpr::Object(compiled.into(), span),
        }
    }

    /// Compiles a member key. Users often forget its quotes.
    fn compile_key(&mut self, tree: &'c Tree) -> CompiledExpr {
        if let Form::Name(name) = &tree.form
            && !self.is_defined(name)
        {
            return self.report_error(tree.span, format!("names of members need quotes: '{name}'"));
        }

        let expr = self.compile_tree(tree);
        if let CompiledExpr::Constant(value) = &expr
            && value.is_key(&mut Cost::unlimited()) != Ok(true)
        {
            let message = "the name of a member must be a string, an integer or a boolean";
            return self.report_error(tree.span, message);
        }
        expr
    }
}
