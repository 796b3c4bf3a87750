//! The syntax of expressions: from text to a tree.

mod lexer;
mod literal;
mod parser;
mod regexes;

pub(crate) use lexer::find_closing_brace;
pub(crate) use parser::parse;
pub use regexes::find_regexes;

use crate::{Diagnostic, Value, eval_error::Span, value::Operation};

/// An error at a position in the text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceError {
    /// The offset of the first invalid byte.
    pub(crate) offset: usize,
    pub(crate) message: String,
}

impl SourceError {
    pub(crate) fn new(offset: usize, message: impl Into<String>) -> Self {
        Self {
            offset,
            message: message.into(),
        }
    }

    /// Returns the error with its column in this text.
    pub(crate) fn into_diagnostic(self, text: &str) -> Diagnostic {
        let before = text
            .char_indices()
            .take_while(|(offset, _)| *offset < self.offset)
            .count();
        Diagnostic {
            column: before + 1,
            message: self.message,
        }
    }
}

/// A part of an expression.
#[derive(Debug)]
pub(crate) struct Tree {
    pub(crate) span: Span,
    pub(crate) form: Form,
    /// The depth of this tree.
    levels: usize,
}

/// The kind of a syntax node, with its children.
#[derive(Debug)]
pub(crate) enum Form {
    Literal(Value),
    Name(String),
    /// `a.b`, or `a.?b`.
    Member {
        parent: Box<Tree>,
        name: String,
        is_optional: bool,
    },
    /// `a[b]`, or `a[?b]`.
    Index {
        parent: Box<Tree>,
        key: Box<Tree>,
        is_optional: bool,
    },
    /// `name(…)`, or `target.name(…)`.
    Call {
        target: Option<Box<Tree>>,
        name: String,
        arguments: Vec<Tree>,
    },
    List(Vec<Element>),
    Object(Vec<(Tree, Element)>),
    Not(Box<Tree>),
    Negative(Box<Tree>),
    /// `a && b && c`
    All(Vec<Tree>),
    /// `a || b || c`
    Any(Vec<Tree>),
    /// `a + b - c`, from left to right.
    Chain(Box<Tree>, Vec<(Operation, Tree)>),
    Compare(Relation, Box<[Tree; 2]>),
    /// `condition ? yes : no`
    Choice(Box<[Tree; 3]>),
}

/// An element of a list, or the value of a member. Optional ones (`?a`) may be left out.
#[derive(Debug)]
pub(crate) struct Element {
    pub(crate) value: Tree,
    pub(crate) is_optional: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
}
