//! The compiled form of an expression.

use base::regex::Regex;

use crate::{Value, eval_error::Span, function::Function, syntax::Relation, value::Operation};

/// A node of a compiled expression. Its span is the source text that errors quote.
#[derive(Debug)]
pub(crate) enum CompiledExpr {
    Constant(Value),
    /// The value of a name, by its index in the names of the program.
    Fact(usize, Span),
    /// One entry of a name, such as a header.
    Entry(usize, Box<CompiledExpr>, Span),
    /// A loop variable, by its position on the stack of variables.
    Variable(usize),
    /// `a.b`
    Member(Box<CompiledExpr>, Box<str>, Span),
    /// `a[b]`
    Index(Box<(CompiledExpr, CompiledExpr)>, Span),
    /// `a.?b`: the member as an optional value.
    Optional(Box<CompiledExpr>),
    /// `has(a.b)`
    Has(Box<CompiledExpr>),
    /// `!a`
    Not(Box<CompiledExpr>, Span),
    /// `-a`
    Negative(Box<CompiledExpr>, Span),
    /// `a && b && c`
    All(Box<[CompiledExpr]>, Span),
    /// `a || b || c`
    Any(Box<[CompiledExpr]>, Span),
    /// `a + b - c`, from left to right.
    Chain(Box<CompiledExpr>, Box<[(Operation, CompiledExpr)]>, Span),
    /// `a < b`, or `a in b`.
    Compare(Relation, Box<(CompiledExpr, CompiledExpr)>, Span),
    /// `condition ? yes : no`
    Choice(Box<(CompiledExpr, CompiledExpr, CompiledExpr)>, Span),
    /// `[a, ?b]`
    List(Box<[ListElement]>, Span),
    /// `{'a': b, ?'c': d}`
    Object(Box<[ObjectMember]>, Span),
    /// A function and its arguments. The receiver of a method is the first argument.
    Call(&'static Function, Box<[CompiledExpr]>, Span),
    /// `a.matches('regex')`
    Matches(Box<RegexSearch>, Span),
    Loop(Box<Loop>),
    /// `cel.bind(name, value, result)`
    Bind(Box<(CompiledExpr, CompiledExpr)>),
    /// `optional.optMap(name, result)`, and whether the result is optional itself.
    BindOptional(Box<(CompiledExpr, CompiledExpr)>, bool, Span),
}

/// An element of a list literal.
#[derive(Debug)]
pub(crate) struct ListElement {
    pub(crate) value: CompiledExpr,
    /// True for `?value`, which is left out if the optional is empty.
    pub(crate) is_optional: bool,
}

/// A member of an object literal.
#[derive(Debug)]
pub(crate) struct ObjectMember {
    pub(crate) key: CompiledExpr,
    pub(crate) value: CompiledExpr,
    /// True for `?key: value`, which is left out if the optional is empty.
    pub(crate) is_optional: bool,
}

/// A search for a regular expression in a string.
#[derive(Debug)]
pub(crate) struct RegexSearch {
    pub(crate) input: CompiledExpr,
    pub(crate) regex: Regex,
    /// The estimated cost of searching 16 bytes of the input.
    pub(crate) ticks_for_16_bytes: u64,
    /// Present if the input is a path, which also has other spellings.
    pub(crate) path_literals: Option<PathLiterals>,
}

/// The literal parts of a regular expression for a path.
#[derive(Debug)]
pub(crate) struct PathLiterals {
    /// The literals that have letters, shortest first.
    pub(crate) texts: Vec<String>,
    pub(crate) has_capitals: bool,
}

/// A macro that evaluates an expression for each element of a list or member of an object.
#[derive(Debug)]
pub(crate) struct Loop {
    pub(crate) kind: LoopKind,
    /// The list or object to iterate over.
    pub(crate) over: CompiledExpr,
    /// True if the loop has two variables: index and element, or key and value.
    pub(crate) has_pairs: bool,
    /// Elements for which this is false are skipped.
    pub(crate) condition: Option<CompiledExpr>,
    pub(crate) result: CompiledExpr,
    pub(crate) span: Span,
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
