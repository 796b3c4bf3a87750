//! A parser for operators with precedences (a Pratt parser). Its recursion is bounded by
//! [`LEVELS_MAX`].

use super::{
    Element, Form, Relation, SourceError, Tree,
    lexer::{Kind, Lexer, Token},
};
use crate::{LEVELS_MAX, TEXT_MAX, Value, failure::Span, value::Operation};

/// Parses an expression.
pub(crate) fn parse(text: &str) -> Result<Tree, SourceError> {
    if text.len() > TEXT_MAX {
        return Err(SourceError::new(
            0,
            format!("an expression may have at most {} KiB", TEXT_MAX / 1024),
        ));
    }

    let mut lexer = Lexer::new(text);
    let token = lexer.next()?;
    if token.kind == Kind::End {
        return Err(SourceError::new(0, "the expression is empty"));
    }

    let mut parser = Parser {
        lexer,
        token,
        last_end: 0,
        levels: 0,
    };
    let tree = parser.expression()?;
    if parser.token.kind == Kind::End {
        Ok(tree)
    } else {
        Err(parser.unexpected("the end or an operator"))
    }
}

struct Parser<'t> {
    lexer: Lexer<'t>,
    token: Token<'t>,
    /// The end of the token before `token`.
    last_end: usize,
    /// The current nesting depth.
    levels: usize,
}

/// The kind of a binary operator.
#[derive(Clone, Copy)]
enum Binary {
    Any,
    All,
    Compare(Relation),
    Calculate(Operation),
}

/// Returns an operator and its precedence.
fn binary(kind: &Kind<'_>) -> Option<(Binary, u8)> {
    Some(match kind {
        Kind::Symbol("||") => (Binary::Any, 1),
        Kind::Symbol("&&") => (Binary::All, 2),
        Kind::Symbol("==") => (Binary::Compare(Relation::Equal), 3),
        Kind::Symbol("!=") => (Binary::Compare(Relation::NotEqual), 3),
        Kind::Symbol("<") => (Binary::Compare(Relation::Less), 3),
        Kind::Symbol("<=") => (Binary::Compare(Relation::LessOrEqual), 3),
        Kind::Symbol(">") => (Binary::Compare(Relation::Greater), 3),
        Kind::Symbol(">=") => (Binary::Compare(Relation::GreaterOrEqual), 3),
        Kind::Name("in") => (Binary::Compare(Relation::In), 3),
        Kind::Symbol("+") => (Binary::Calculate(Operation::Add), 4),
        Kind::Symbol("-") => (Binary::Calculate(Operation::Subtract), 4),
        Kind::Symbol("*") => (Binary::Calculate(Operation::Multiply), 5),
        Kind::Symbol("/") => (Binary::Calculate(Operation::Divide), 5),
        Kind::Symbol("%") => (Binary::Calculate(Operation::Remainder), 5),
        _ => return None,
    })
}

/// True for `+` and `-`. The other operations have a higher precedence.
fn is_additive(operation: Operation) -> bool {
    matches!(operation, Operation::Add | Operation::Subtract)
}

impl<'t> Parser<'t> {
    fn advance(&mut self) -> Result<Token<'t>, SourceError> {
        let next = self.lexer.next()?;
        self.last_end = self.token.end;
        Ok(std::mem::replace(&mut self.token, next))
    }

    /// Consumes a symbol. Returns `false` if the next token is something else.
    fn skip(&mut self, symbol: &'static str) -> Result<bool, SourceError> {
        let is_here = self.token.kind == Kind::Symbol(symbol);
        if is_here {
            self.advance()?;
        }
        Ok(is_here)
    }

    fn expect(&mut self, symbol: &'static str) -> Result<(), SourceError> {
        if self.skip(symbol)? {
            Ok(())
        } else {
            Err(self.unexpected(&format!("`{symbol}`")))
        }
    }

    fn unexpected(&self, expected: &str) -> SourceError {
        let found = match &self.token.kind {
            Kind::End => "the end".to_owned(),
            Kind::Name(name) | Kind::Quoted(name) => format!("`{name}`"),
            Kind::Symbol(symbol) => format!("`{symbol}`"),
            Kind::Whole(_) => "a number".to_owned(),
            Kind::Literal(value) => format!("a value of the type {}", value.type_of().name()),
        };
        SourceError::new(
            self.token.start,
            format!("expected {expected}, not {found}"),
        )
    }

    /// Returns a node that spans from `start` to the previous token. `below` is the depth of its
    /// children.
    fn tree(&self, start: usize, below: usize, form: Form) -> Result<Tree, SourceError> {
        if below >= LEVELS_MAX {
            return Err(too_deep(start));
        }
        let position = |offset| u16::try_from(offset).unwrap_or(u16::MAX);
        let at = Span {
            start: position(start),
            end: position(self.last_end),
        };
        Ok(Tree {
            at,
            form,
            levels: below + 1,
        })
    }

    fn expression(&mut self) -> Result<Tree, SourceError> {
        let start = self.token.start;
        if self.levels == LEVELS_MAX {
            return Err(too_deep(start));
        }
        self.levels += 1;

        let mut tree = self.binary(1)?;
        if self.skip("?")? {
            let yes = self.binary(1)?;
            self.expect(":")?;
            let no = self.expression()?;
            let below = tree.levels.max(yes.levels).max(no.levels);
            tree = self.tree(start, below, Form::Choice(Box::new([tree, yes, no])))?;
        }
        self.levels -= 1;
        Ok(tree)
    }

    /// Parses operators with at least this precedence.
    fn binary(&mut self, lowest: u8) -> Result<Tree, SourceError> {
        let start = self.token.start;
        let mut left = self.unary()?;
        while let Some((operator, precedence)) =
            binary(&self.token.kind).filter(|(_, own)| *own >= lowest)
        {
            self.advance()?;
            let right = self.binary(precedence + 1)?;
            left = self.join(start, operator, left, right)?;
        }
        Ok(left)
    }

    /// Joins two operands. Chains such as `a && b && c` become one level.
    fn join(
        &self,
        start: usize,
        operator: Binary,
        left: Tree,
        right: Tree,
    ) -> Result<Tree, SourceError> {
        let left_levels = left.levels;
        let right_levels = right.levels;
        let both = left_levels.max(right_levels);
        let chain = (left_levels - 1).max(right_levels);
        let (below, form) = match (operator, left.form) {
            (Binary::Any, Form::Any(mut parts)) => {
                parts.push(right);
                (chain, Form::Any(parts))
            }
            (Binary::All, Form::All(mut parts)) => {
                parts.push(right);
                (chain, Form::All(parts))
            }
            (Binary::Calculate(operation), Form::Chain(first, mut rest))
                if rest
                    .first()
                    .is_some_and(|(other, _)| is_additive(*other) == is_additive(operation)) =>
            {
                rest.push((operation, right));
                (chain, Form::Chain(first, rest))
            }
            (operator, form) => {
                let left = Tree { form, ..left };
                let form = match operator {
                    Binary::Any => Form::Any(vec![left, right]),
                    Binary::All => Form::All(vec![left, right]),
                    Binary::Compare(relation) => Form::Compare(relation, Box::new([left, right])),
                    Binary::Calculate(operation) => {
                        Form::Chain(Box::new(left), vec![(operation, right)])
                    }
                };
                (both, form)
            }
        };
        self.tree(start, below, form)
    }

    fn unary(&mut self) -> Result<Tree, SourceError> {
        let start = self.token.start;
        let is_not = self.token.kind == Kind::Symbol("!");
        if !is_not && self.token.kind != Kind::Symbol("-") {
            let first = self.primary()?;
            return self.selectors(start, first);
        }
        self.advance()?;
        if !is_not && let Kind::Whole(size) = self.token.kind {
            self.advance()?;
            let value = 0_i64.checked_sub_unsigned(size);
            let value = value.ok_or_else(|| SourceError::new(start, "this number is too small"))?;
            let literal = self.tree(start, 0, Form::Literal(value.into()))?;
            return self.selectors(start, literal);
        }
        if self.levels == LEVELS_MAX {
            return Err(too_deep(start));
        }
        self.levels += 1;

        let operand = self.unary()?;
        self.levels -= 1;
        let below = operand.levels;
        let operand = Box::new(operand);
        self.tree(
            start,
            below,
            if is_not {
                Form::Not(operand)
            } else {
                Form::Negative(operand)
            },
        )
    }

    /// Parses `.name`, `.name(…)` and `[key]` after a value.
    fn selectors(&mut self, start: usize, mut tree: Tree) -> Result<Tree, SourceError> {
        loop {
            if self.skip(".")? {
                let is_optional = self.skip("?")?;
                let (Kind::Name(name) | Kind::Quoted(name)) = self.token.kind else {
                    return Err(self.unexpected("the name of a member"));
                };
                self.advance()?;

                let name = name.to_owned();
                let below = tree.levels;
                if !is_optional && self.skip("(")? {
                    let (arguments, levels) = self.arguments()?;
                    let form = Form::Call {
                        target: Some(Box::new(tree)),
                        name,
                        arguments,
                    };
                    tree = self.tree(start, below.max(levels), form)?;
                } else {
                    let form = Form::Member {
                        of: Box::new(tree),
                        name,
                        is_optional,
                    };
                    tree = self.tree(start, below, form)?;
                }
            } else if self.skip("[")? {
                let is_optional = self.skip("?")?;
                let key = self.expression()?;
                self.expect("]")?;
                let below = tree.levels.max(key.levels);
                let form = Form::Index {
                    of: Box::new(tree),
                    key: Box::new(key),
                    is_optional,
                };
                tree = self.tree(start, below, form)?;
            } else {
                return Ok(tree);
            }
        }
    }

    fn primary(&mut self) -> Result<Tree, SourceError> {
        let start = self.token.start;
        let (below, form) = match self.token.kind.clone() {
            Kind::Literal(value) => {
                self.advance()?;
                (0, Form::Literal(value))
            }
            Kind::Whole(value) => {
                let value = i64::try_from(value)
                    .map_err(|_| SourceError::new(start, "this number is too large"))?;
                self.advance()?;
                (0, Form::Literal(value.into()))
            }
            Kind::Name(name) if name != "in" => {
                self.advance()?;
                self.name(name)?
            }
            _ if self.skip("(")? => {
                let tree = self.expression()?;
                self.expect(")")?;
                return Ok(tree);
            }
            _ if self.skip("[")? => self.list()?,
            _ if self.skip("{")? => self.object()?,
            _ => return Err(self.unexpected("a value")),
        };
        self.tree(start, below, form)
    }

    fn name(&mut self, name: &str) -> Result<(usize, Form), SourceError> {
        let literal = match name {
            "true" => Value::from(true),
            "false" => Value::from(false),
            "null" => Value::null(),
            _ if self.skip("(")? => {
                let (arguments, levels) = self.arguments()?;
                return Ok((
                    levels,
                    Form::Call {
                        target: None,
                        name: name.to_owned(),
                        arguments,
                    },
                ));
            }
            _ => return Ok((0, Form::Name(name.to_owned()))),
        };
        Ok((0, Form::Literal(literal)))
    }

    /// Parses the remaining arguments of a call. Also returns their depth.
    fn arguments(&mut self) -> Result<(Vec<Tree>, usize), SourceError> {
        let mut arguments = Vec::new();
        let mut levels = 0;
        while !self.skip(")")? {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            let argument = self.expression()?;
            levels = levels.max(argument.levels);
            arguments.push(argument);
        }
        Ok((arguments, levels))
    }

    fn list(&mut self) -> Result<(usize, Form), SourceError> {
        let mut elements = Vec::new();
        let mut levels = 0;
        while !self.skip("]")? {
            let is_optional = self.skip("?")?;
            let value = self.expression()?;
            levels = levels.max(value.levels);
            elements.push(Element { value, is_optional });
            if self.token.kind != Kind::Symbol("]") {
                self.expect(",")?;
            }
        }
        Ok((levels, Form::List(elements)))
    }

    fn object(&mut self) -> Result<(usize, Form), SourceError> {
        let mut members = Vec::new();
        let mut levels = 0;
        while !self.skip("}")? {
            let is_optional = self.skip("?")?;
            let key = self.expression()?;
            self.expect(":")?;
            let value = self.expression()?;
            levels = levels.max(key.levels).max(value.levels);
            members.push((key, Element { value, is_optional }));
            if self.token.kind != Kind::Symbol("}") {
                self.expect(",")?;
            }
        }
        Ok((levels, Form::Object(members)))
    }
}

#[cold]
fn too_deep(offset: usize) -> SourceError {
    SourceError::new(
        offset,
        format!("the expression has more than {LEVELS_MAX} levels"),
    )
}
