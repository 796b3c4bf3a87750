//! The compiled form of an expression.

use regex::Regex;

use crate::{Value, failure::Span, function::Function, syntax::Relation, value::Operation};

/// A node of a compiled expression. Its span is the source text that errors quote.
#[derive(Debug)]
pub(crate) enum Code {
    Constant(Value),
    /// The value of a name, by its index in the names of the program.
    Fact(usize, Span),
    /// One entry of a name, such as a header.
    Entry(usize, Box<Code>, Span),
    /// A loop variable, by its position on the stack of variables.
    Variable(usize),
    Member(Box<Code>, Box<str>, Span),
    Index(Box<(Code, Code)>, Span),
    /// `a.?b`: the member as an optional value.
    Optional(Box<Code>),
    /// `has(a.b)`
    Has(Box<Code>),
    Not(Box<Code>, Span),
    Negative(Box<Code>, Span),
    All(Box<[Code]>, Span),
    Any(Box<[Code]>, Span),
    Chain(Box<Code>, Box<[(Operation, Code)]>, Span),
    Compare(Relation, Box<(Code, Code)>, Span),
    Choice(Box<(Code, Code, Code)>, Span),
    /// Elements, and whether they are optional.
    List(Box<[(Code, bool)]>, Span),
    /// Keys, values, and whether they are optional.
    Object(Box<[(Code, Code, bool)]>, Span),
    Call(&'static Function, Box<[Code]>, Span),
    /// The input string, the regex, and its cost in ticks per 16 bytes.
    Matches(Box<(Code, Regex, u64)>, Span),
    Loop(Box<Loop>),
    /// `cel.bind(name, value, result)`
    Bind(Box<(Code, Code)>),
    /// `optional.optMap(name, result)`, and whether the result is optional itself.
    BindOptional(Box<(Code, Code)>, bool, Span),
}

/// A macro that evaluates code for each element of a list or member of an object.
#[derive(Debug)]
pub(crate) struct Loop {
    pub(crate) purpose: LoopKind,
    pub(crate) over: Code,
    /// True if the loop has two variables: index and element, or key and value.
    pub(crate) has_pairs: bool,
    /// Elements for which this is false are skipped.
    pub(crate) condition: Option<Code>,
    pub(crate) result: Code,
    pub(crate) at: Span,
}

/// How a loop combines its results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoopKind {
    All,
    Exists,
    ExistsOne,
    Filter,
    Map,
    /// `transformMap`: an object with the same keys.
    Values,
    /// `transformMapEntry`: an object with the members of all results.
    Entries,
    SortBy,
}
