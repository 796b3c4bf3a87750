//! A parser for operators with precedences (a Pratt parser). Its recursion is bounded by
//! [`LEVELS_MAX`].

use super::{
    Element, Form, Relation, SourceError, Tree,
    lexer::{Kind, Lexer, Token},
};
use crate::{LEVELS_MAX, TEXT_MAX, Value, eval_error::Span, value::Operation};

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
    let tree = parser.parse_expression()?;
    if parser.token.kind == Kind::End {
        Ok(tree)
    } else {
        Err(parser.unexpected("the end or an operator"))
    }
}

struct Parser<'t> {
    lexer: Lexer<'t>,
    /// The lookahead: the next token that is not consumed yet.
    token: Token<'t>,
    /// The end of the token before `token`.
    last_end: usize,
    /// The current nesting depth.
    levels: usize,
}

/// The precedence of `||`.
const LOWEST_PRECEDENCE: u8 = 1;

/// The kind of a binary operator.
#[derive(Clone, Copy)]
enum Binary {
    Or,
    And,
    Compare(Relation),
    Calculate(Operation),
}

/// Returns an operator and its precedence. A higher precedence binds more tightly.
fn binary_operator(kind: &Kind<'_>) -> Option<(Binary, u8)> {
    Some(match kind {
        Kind::Symbol("||") => (Binary::Or, LOWEST_PRECEDENCE),
        Kind::Symbol("&&") => (Binary::And, 2),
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

/// True if `operation` has the precedence of a chain's operators, and so can extend the chain.
fn continues_chain(chain: &[(Operation, Tree)], operation: Operation) -> bool {
    chain
        .first()
        .is_some_and(|(first, _)| is_additive(*first) == is_additive(operation))
}

impl<'t> Parser<'t> {
    /// Consumes the next token, and returns it.
    fn advance(&mut self) -> Result<Token<'t>, SourceError> {
        let next = self.lexer.next()?;
        self.last_end = self.token.end;
        Ok(std::mem::replace(&mut self.token, next))
    }

    /// Consumes a symbol. Returns `false` if the next token is something else.
    fn consume_if(&mut self, symbol: &'static str) -> Result<bool, SourceError> {
        let is_match = self.token.kind == Kind::Symbol(symbol);
        if is_match {
            self.advance()?;
        }
        Ok(is_match)
    }

    fn expect(&mut self, symbol: &'static str) -> Result<(), SourceError> {
        if self.consume_if(symbol)? {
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
            Kind::Integer(_) => "a number".to_owned(),
            Kind::Literal(value) => format!("a value of the type {}", value.type_of().name()),
        };
        SourceError::new(
            self.token.start,
            format!("expected {expected}, not {found}"),
        )
    }

    /// Returns a node that spans from `start` to the previous token. `child_levels` is the depth of
    /// its deepest child, or 0 for a leaf.
    fn new_node(&self, start: usize, child_levels: usize, form: Form) -> Result<Tree, SourceError> {
        if child_levels >= LEVELS_MAX {
            return Err(too_deep(start));
        }
        // Offsets fit, because the text has at most `TEXT_MAX` bytes.
        let position = |offset| u16::try_from(offset).unwrap_or(u16::MAX);
        let span = Span {
            start: position(start),
            end: position(self.last_end),
        };
        Ok(Tree {
            span,
            form,
            levels: child_levels + 1,
        })
    }

    /// Returns a node without children that spans from `start` to the previous token.
    fn new_leaf(&self, start: usize, form: Form) -> Result<Tree, SourceError> {
        self.new_node(start, 0, form)
    }

    /// Parses a complete expression, which may be a conditional: `a ? b : c`.
    fn parse_expression(&mut self) -> Result<Tree, SourceError> {
        let start = self.token.start;
        if self.levels == LEVELS_MAX {
            return Err(too_deep(start));
        }

        self.levels += 1;
        let mut tree = self.parse_binary(LOWEST_PRECEDENCE)?;
        if self.consume_if("?")? {
            let if_true = self.parse_binary(LOWEST_PRECEDENCE)?;
            self.expect(":")?;
            let if_false = self.parse_expression()?;
            let child_levels = tree.levels.max(if_true.levels).max(if_false.levels);
            tree = self.new_node(
                start,
                child_levels,
                Form::Choice(Box::new([tree, if_true, if_false])),
            )?;
        }
        self.levels -= 1;
        Ok(tree)
    }

    /// Parses operators with at least this precedence.
    fn parse_binary(&mut self, precedence_min: u8) -> Result<Tree, SourceError> {
        let start = self.token.start;
        let mut left = self.parse_unary()?;
        while let Some((operator, precedence)) = binary_operator(&self.token.kind)
            && precedence >= precedence_min
        {
            self.advance()?;
            // The higher minimum makes the operators left-associative.
            let right = self.parse_binary(precedence + 1)?;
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
        let nested_levels = left.levels.max(right.levels);
        // An operand that extends a chain becomes a sibling of the chain's operands.
        let chained_levels = (left.levels - 1).max(right.levels);

        let (child_levels, form) = match (operator, left.form) {
            (Binary::Or, Form::Any(mut parts)) => {
                parts.push(right);
                (chained_levels, Form::Any(parts))
            }
            (Binary::And, Form::All(mut parts)) => {
                parts.push(right);
                (chained_levels, Form::All(parts))
            }
            (Binary::Calculate(operation), Form::Chain(first, mut rest))
                if continues_chain(&rest, operation) =>
            {
                rest.push((operation, right));
                (chained_levels, Form::Chain(first, rest))
            }
            (operator, form) => {
                // The match has moved the form out of `left`, so put it back.
                let left = Tree { form, ..left };
                let form = match operator {
                    Binary::Or => Form::Any(vec![left, right]),
                    Binary::And => Form::All(vec![left, right]),
                    Binary::Compare(relation) => Form::Compare(relation, Box::new([left, right])),
                    Binary::Calculate(operation) => {
                        Form::Chain(Box::new(left), vec![(operation, right)])
                    }
                };
                (nested_levels, form)
            }
        };
        self.new_node(start, child_levels, form)
    }

    fn parse_unary(&mut self) -> Result<Tree, SourceError> {
        let start = self.token.start;
        let is_not = self.token.kind == Kind::Symbol("!");
        if !is_not && self.token.kind != Kind::Symbol("-") {
            let first = self.parse_primary()?;
            return self.parse_selectors(start, first);
        }

        self.advance()?;
        // The sign is part of an integer literal, because `i64::MIN` has no positive counterpart.
        if !is_not && let Kind::Integer(magnitude) = self.token.kind {
            self.advance()?;
            let value = 0_i64
                .checked_sub_unsigned(magnitude)
                .ok_or_else(|| SourceError::new(start, "this number is too small"))?;
            let literal = self.new_leaf(start, Form::Literal(value.into()))?;
            return self.parse_selectors(start, literal);
        }

        if self.levels == LEVELS_MAX {
            return Err(too_deep(start));
        }
        self.levels += 1;
        let operand = self.parse_unary()?;
        self.levels -= 1;

        let child_levels = operand.levels;
        let operand = Box::new(operand);
        let form = if is_not {
            Form::Not(operand)
        } else {
            Form::Negative(operand)
        };
        self.new_node(start, child_levels, form)
    }

    /// Parses `.name`, `.name(…)` and `[key]` after a value.
    fn parse_selectors(&mut self, start: usize, mut tree: Tree) -> Result<Tree, SourceError> {
        loop {
            if self.consume_if(".")? {
                tree = self.parse_member_or_method(start, tree)?;
            } else if self.consume_if("[")? {
                tree = self.parse_index(start, tree)?;
            } else {
                return Ok(tree);
            }
        }
    }

    /// Parses `name`, `?name` or `name(…)` after a dot.
    fn parse_member_or_method(&mut self, start: usize, parent: Tree) -> Result<Tree, SourceError> {
        let is_optional = self.consume_if("?")?;
        let (Kind::Name(name) | Kind::Quoted(name)) = self.token.kind else {
            return Err(self.unexpected("the name of a member"));
        };
        self.advance()?;

        let name = name.to_owned();
        let parent_levels = parent.levels;
        if !is_optional && self.consume_if("(")? {
            let (arguments, levels) = self.parse_arguments()?;
            let form = Form::Call {
                target: Some(Box::new(parent)),
                name,
                arguments,
            };
            return self.new_node(start, parent_levels.max(levels), form);
        }

        let form = Form::Member {
            parent: Box::new(parent),
            name,
            is_optional,
        };
        self.new_node(start, parent_levels, form)
    }

    /// Parses `key]` or `?key]` after an opening bracket.
    fn parse_index(&mut self, start: usize, parent: Tree) -> Result<Tree, SourceError> {
        let is_optional = self.consume_if("?")?;
        let key = self.parse_expression()?;
        self.expect("]")?;

        let child_levels = parent.levels.max(key.levels);
        let form = Form::Index {
            parent: Box::new(parent),
            key: Box::new(key),
            is_optional,
        };
        self.new_node(start, child_levels, form)
    }

    fn parse_primary(&mut self) -> Result<Tree, SourceError> {
        let start = self.token.start;
        match self.token.kind.clone() {
            Kind::Literal(value) => {
                self.advance()?;
                self.new_leaf(start, Form::Literal(value))
            }
            Kind::Integer(value) => {
                let value = i64::try_from(value)
                    .map_err(|_| SourceError::new(start, "this number is too large"))?;
                self.advance()?;
                self.new_leaf(start, Form::Literal(value.into()))
            }
            Kind::Name(name) if name != "in" => {
                self.advance()?;
                self.parse_name_or_call(start, name)
            }
            Kind::Symbol("(") => {
                self.advance()?;
                let tree = self.parse_expression()?;
                self.expect(")")?;
                Ok(tree)
            }
            Kind::Symbol("[") => self.parse_list(start),
            Kind::Symbol("{") => self.parse_object(start),
            _ => Err(self.unexpected("a value")),
        }
    }

    /// Parses a keyword, a name or a function call. The identifier is already consumed.
    fn parse_name_or_call(&mut self, start: usize, name: &str) -> Result<Tree, SourceError> {
        let form = match name {
            "true" => Form::Literal(Value::from(true)),
            "false" => Form::Literal(Value::from(false)),
            "null" => Form::Literal(Value::null()),
            _ if self.token.kind == Kind::Symbol("(") => {
                self.advance()?;
                let (arguments, levels) = self.parse_arguments()?;
                let call = Form::Call {
                    target: None,
                    name: name.to_owned(),
                    arguments,
                };
                return self.new_node(start, levels, call);
            }
            _ => Form::Name(name.to_owned()),
        };
        self.new_leaf(start, form)
    }

    /// Parses the remaining arguments of a call. Also returns their depth.
    fn parse_arguments(&mut self) -> Result<(Vec<Tree>, usize), SourceError> {
        let mut arguments = Vec::new();
        let mut levels = 0;
        while !self.consume_if(")")? {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            let argument = self.parse_expression()?;
            levels = levels.max(argument.levels);
            arguments.push(argument);
        }
        Ok((arguments, levels))
    }

    fn parse_list(&mut self, start: usize) -> Result<Tree, SourceError> {
        self.expect("[")?;

        let mut elements = Vec::new();
        let mut levels = 0;
        while !self.consume_if("]")? {
            let is_optional = self.consume_if("?")?;
            let value = self.parse_expression()?;
            levels = levels.max(value.levels);
            elements.push(Element { value, is_optional });
            if self.token.kind != Kind::Symbol("]") {
                self.expect(",")?;
            }
        }
        self.new_node(start, levels, Form::List(elements))
    }

    fn parse_object(&mut self, start: usize) -> Result<Tree, SourceError> {
        self.expect("{")?;

        let mut members = Vec::new();
        let mut levels = 0;
        while !self.consume_if("}")? {
            let is_optional = self.consume_if("?")?;
            let key = self.parse_expression()?;
            self.expect(":")?;
            let value = self.parse_expression()?;
            levels = levels.max(key.levels).max(value.levels);
            members.push((key, Element { value, is_optional }));
            if self.token.kind != Kind::Symbol("}") {
                self.expect(",")?;
            }
        }
        self.new_node(start, levels, Form::Object(members))
    }
}

#[cold]
fn too_deep(offset: usize) -> SourceError {
    SourceError::new(
        offset,
        format!("the expression has more than {LEVELS_MAX} levels"),
    )
}
