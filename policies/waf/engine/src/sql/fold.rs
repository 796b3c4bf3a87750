//! Folds the tokens of a value into the few that form its fingerprint.
//!
//! `1 + 2 * 3` folds to a number, and `a, b, c` to a name: padding that an attacker can repeat must
//! not hide the rest. The rules come from libinjection, since its fingerprints depend on them.
//!
//! A cursor moves over a small buffer of tokens. Each round tries the rules for the pair and then
//! for the triple at the cursor. A rule that folds tokens usually moves the cursor back, because
//! its result may fold with earlier tokens. If no rule applies, the cursor advances.

use super::{
    lexer::{Context, Lexer},
    token::{Kind, Token},
    words,
};
use crate::work::{WorkMeter, Yielded};

/// The cost per token, in nanoseconds.
const TOKEN_COST: usize = 35;
/// The cost per byte, in nanoseconds.
const BYTE_COST: usize = 3;
/// The cost per dot or backtick in a word, in nanoseconds. The lexer looks for a keyword at each.
const DOT_COST: usize = 20;
/// The cost of trying the folding rules on a pair or a triple.
const RULES_COST: usize = 20;
/// The maximum number of tokens of a fingerprint.
pub(super) const TOKENS_MAX: usize = 5;
/// The size of the token buffer: a fingerprint, and the lookahead for folding.
const BUFFER_TOKENS: usize = TOKENS_MAX + 3;

/// Names that are functions if a parenthesis follows.
const FUNCTIONS: [&str; 11] = [
    "user_id",
    "user_name",
    "database",
    "password",
    "user",
    "current_user",
    "current_date",
    "current_time",
    "current_timestamp",
    "localtime",
    "localtimestamp",
];

/// The folded tokens of a value.
#[derive(Debug)]
pub(super) struct Folded<'a> {
    pub(super) tokens: &'a [Token<'a>],
    /// The number of tokens before folding.
    pub(super) count: usize,
    /// True if MySQL would see different comments than other databases.
    pub(super) depends_on_dialect: bool,
}

/// The result of trying the folding rules at the cursor.
#[derive(Debug, PartialEq, Eq)]
enum RuleOutcome {
    /// The rule has changed something: try all rules again.
    Changed,
    /// No rule applies.
    NotFolded,
    /// The value is ambiguous: stop folding.
    Stop,
}

/// How far the cursor moves back after a rule has folded tokens.
#[derive(Debug, Clone, Copy)]
enum Rewind {
    None,
    OneToken,
    ToStart,
}

/// The next stage of folding.
#[derive(Debug, Clone, Copy)]
enum Stage {
    /// Skips insignificant leading tokens.
    Beginning,
    /// Decides whether to go on.
    Round,
    /// Tries the rules for two tokens.
    Pair,
    /// Tries the rules for three tokens.
    Triple,
}

/// Reads and reduces a value. It can yield before any token.
#[derive(Debug)]
pub(super) struct Fold<'a> {
    stage: Stage,
    lexer: Lexer<'a>,
    tokens: [Token<'a>; BUFFER_TOKENS],
    /// The number of tokens in `tokens`.
    len: usize,
    /// The number of leading tokens that no rule can fold further.
    cursor: usize,
    /// The last comment, if no other token follows.
    comment: Option<Token<'a>>,
    /// True once the lexer has no more tokens.
    is_at_end: bool,
}

/// A [`Fold`] that has yielded. It does not borrow the value.
#[derive(Debug)]
pub(super) struct SuspendedFold {
    fold: Fold<'static>,
    /// The texts of the tokens, and then the text of the comment.
    texts: Vec<Vec<u8>>,
}

impl SuspendedFold {
    /// Continues with the same value.
    pub(super) fn resume<'a>(&'a self, value: &'a [u8]) -> Fold<'a> {
        self.fold
            .with_buffers(value, self.texts.iter().map(Vec::as_slice))
    }
}

impl<'a> Fold<'a> {
    pub(super) fn new(value: &'a [u8], context: Context) -> Self {
        Self {
            stage: Stage::Beginning,
            lexer: Lexer::new(value, context),
            tokens: [Token::default(); BUFFER_TOKENS],
            len: 0,
            cursor: 0,
            comment: None,
            is_at_end: false,
        }
    }

    pub(super) fn suspend(&self) -> SuspendedFold {
        let texts = self
            .tokens
            .iter()
            .chain(&self.comment)
            .map(|token| token.text().to_vec())
            .collect();
        SuspendedFold {
            fold: self.with_buffers(&[], std::iter::empty()),
            texts,
        }
    }

    /// Returns the same state, borrowing the value and the token texts from other buffers.
    fn with_buffers<'b>(
        &self,
        value: &'b [u8],
        mut texts: impl Iterator<Item = &'b [u8]>,
    ) -> Fold<'b> {
        let mut rebind = |token: Token<'_>| token.with_text(texts.next().unwrap_or_default());
        let tokens = self.tokens.map(&mut rebind);
        let comment = self.comment.map(&mut rebind);
        Fold {
            stage: self.stage,
            lexer: self.lexer.with_value(value),
            tokens,
            len: self.len,
            cursor: self.cursor,
            comment,
            is_at_end: self.is_at_end,
        }
    }

    /// Continues until no further token can change the result.
    pub(super) fn advance(&mut self, work: &mut WorkMeter) -> Result<(), Yielded> {
        self.run(work)?;
        self.len = self.len.min(TOKENS_MAX);

        // PHP applications often have a trailing backtick, which opens no name. After at least two
        // other tokens, it counts as a comment.
        if let Some([_, _, .., last]) = self.tokens.get_mut(..self.len)
            && last.is_lone_backtick()
        {
            last.kind = Kind::Comment;
        }
        Ok(())
    }

    /// Returns the result, once [`advance`](Self::advance) has succeeded.
    pub(super) fn folded(&self) -> Folded<'_> {
        let tokens = self.tokens.get(..self.len).unwrap_or_default();
        Folded {
            tokens,
            count: self.lexer.count,
            depends_on_dialect: self.lexer.depends_on_dialect,
        }
    }

    fn run(&mut self, work: &mut WorkMeter) -> Result<(), Yielded> {
        loop {
            self.stage = match self.stage {
                Stage::Beginning => {
                    work.check()?;
                    let Some(token) = self.read(work) else {
                        return Ok(());
                    };
                    let is_insignificant =
                        matches!(token.kind, Kind::Comment | Kind::Open | Kind::Type)
                            || token.is_unary();
                    if is_insignificant {
                        continue;
                    }
                    self.put(0, token);
                    self.len = 1;
                    Stage::Round
                }
                Stage::Round => {
                    if self.len >= TOKENS_MAX {
                        self.drop_expression();
                    }
                    if self.is_at_end || self.cursor >= TOKENS_MAX {
                        break;
                    }
                    Stage::Pair
                }
                Stage::Pair => {
                    let has_pair = self.fetch(2, work)?;
                    if !has_pair {
                        self.skip_to_next_round();
                        continue;
                    }
                    match self.fold_pair() {
                        RuleOutcome::Changed => Stage::Round,
                        RuleOutcome::Stop => return Ok(()),
                        RuleOutcome::NotFolded => Stage::Triple,
                    }
                }
                Stage::Triple => {
                    let has_triple = self.fetch(3, work)?;
                    if !has_triple {
                        self.skip_to_next_round();
                        continue;
                    }
                    if self.fold_triple() == RuleOutcome::NotFolded {
                        self.cursor += 1;
                    }
                    Stage::Round
                }
            };
        }

        // Only a trailing comment is part of the fingerprint.
        if let Some(comment) = self.comment
            && self.len < TOKENS_MAX
        {
            self.put(self.len, comment);
            self.len += 1;
        }
        Ok(())
    }

    /// Keeps the remaining tokens unchanged, because they are too few to fold.
    fn skip_to_next_round(&mut self) {
        self.cursor = self.len;
        self.stage = Stage::Round;
    }

    /// Reads the next token, and counts its work.
    #[inline]
    fn read(&mut self, work: &mut WorkMeter) -> Option<Token<'a>> {
        let start = self.lexer.position();
        let token = self.lexer.next();
        let word: &[u8] = match token {
            Some(token) if token.kind == Kind::Word => token.text(),
            _ => &[],
        };
        let dots = word
            .iter()
            .filter(|byte| matches!(byte, b'.' | b'`'))
            .count();
        work.add(TOKEN_COST + (self.lexer.position() - start) * BYTE_COST + dots * DOT_COST);
        token
    }

    /// Reads tokens until `wanted` of them are ready to fold. Returns `false` if there are too few.
    fn fetch(&mut self, wanted: usize, work: &mut WorkMeter) -> Result<bool, Yielded> {
        while !self.is_at_end && self.len <= TOKENS_MAX && self.len < self.cursor + wanted {
            work.check()?;
            match self.read(work) {
                Some(token) if token.kind == Kind::Comment => self.comment = Some(token),
                Some(token) => {
                    self.comment = None;
                    self.put(self.len, token);
                    self.len += 1;
                }
                None => self.is_at_end = true,
            }
        }
        work.add(RULES_COST);
        Ok(self.len >= self.cursor + wanted)
    }

    /// Reduces five tokens of a harmless expression, so that the following tokens are inspected.
    fn drop_expression(&mut self) {
        use Kind::{Close, Comma, Number, Open, Operator, Word};
        let [first, second, third, fourth, fifth, ..] = &self.tokens;
        let is_expression = matches!(
            [first.kind, second.kind, third.kind, fourth.kind, fifth.kind],
            [Number, Operator | Comma, Open, Number, Close]
                | [Word, Operator, Open, Word | Number, Close]
                | [Number, Close, Comma, Open, Number]
                | [Word, Close, Operator, Open, Word]
        );
        if is_expression {
            self.cursor = 0;
            // Keep the first token, and the lookahead token if there is one.
            if self.len > TOKENS_MAX {
                self.put(1, self.token(TOKENS_MAX));
                self.len = 2;
            } else {
                self.len = 1;
            }
        }
    }

    /// Reduces the next two tokens.
    fn fold_pair(&mut self) -> RuleOutcome {
        use Kind::{
            Backslash, Close, CloseBrace, Collate, Evil, Function, Keyword, Logic, Number, Open,
            OpenBrace, Operator, Semicolon, Text, Transact, Type, Variable, Word,
        };

        let left = self.token(self.cursor);
        let right = self.token(self.cursor + 1);
        let is_unary = right.is_unary();
        match (left.kind, right.kind) {
            (Text, Text) | (Semicolon, Semicolon) => return self.drop_last(Rewind::None),
            (Operator | Logic, _) if is_unary || right.kind == Type => {
                return self.drop_last(Rewind::ToStart);
            }
            (Open, _) if is_unary => return self.drop_last(Rewind::OneToken),
            _ => {}
        }
        let is_phrase = self.join_words(left, right);
        if is_phrase {
            return self.drop_last(Rewind::OneToken);
        }

        match (left.kind, right.kind) {
            // `IF` begins a statement in Transact-SQL.
            (Semicolon, Function) if right.starts_with("if") => {
                self.set_kind(self.cursor + 1, Transact)
            }
            (Word | Variable, Open) if left.is_any(&FUNCTIONS) => {
                self.set_kind(self.cursor, Function)
            }
            // `IN` is an operator only before a list.
            (Keyword, _) if left.is_any(&["in", "not in"]) => {
                let kind = if right.kind == Open { Operator } else { Word };
                self.set_kind(self.cursor, kind)
            }
            // `LIKE(a, b)` is a function call.
            (Operator, _) if left.is_any(&["like", "not like"]) => {
                if right.kind == Open {
                    self.set_kind(self.cursor, Function);
                }
                RuleOutcome::NotFolded
            }
            (Type, Word | Number | Type | Open | Function | Variable | Text) => self.drop_left(),
            (Collate, Word) => {
                // Names of collations contain an underscore, such as `utf8_bin`.
                if right.text().contains(&b'_') {
                    self.set_kind(self.cursor + 1, Type);
                    self.cursor = 0;
                }
                RuleOutcome::NotFolded
            }
            // Transact-SQL reads `\%1` as `0 % 1`, and `\1` as `1`.
            (Backslash, _) if right.is_arithmetic() => {
                self.set_kind(self.cursor, Number);
                self.cursor = 0;
                RuleOutcome::Changed
            }
            (Backslash, _) => self.drop_left(),
            (Open, Open) | (Close, Close) => self.drop_last(Rewind::ToStart),
            // MySQL reads "{``.``.id}" as a name.
            (OpenBrace, Word) if right.text().is_empty() => {
                // The first token is certain to be kept.
                self.set_kind(0, Evil);
                RuleOutcome::Stop
            }
            // `{d '2000-01-01'}` is a value.
            (OpenBrace, Word) => self.drop_last_two(),
            (_, CloseBrace) => self.drop_last(Rewind::ToStart),
            _ => RuleOutcome::NotFolded,
        }
    }

    /// Reduces the next three tokens.
    fn fold_triple(&mut self) -> RuleOutcome {
        use Kind::{
            Comma, Dot, Function, Group, Keyword, Logic, Number, Open, Operator, Statement, Text,
            Type, Variable, Word,
        };

        let first = self.token(self.cursor);
        let second = self.token(self.cursor + 1);
        let third = self.token(self.cursor + 2);
        let is_unary = second.is_unary();
        match (first.kind, second.kind, third.kind) {
            // Expressions, lists and qualified names fold to their first token: `1 + 2`, `a, b`,
            // `a.b`.
            (Number, Operator, Number)
            | (Logic, _, Logic)
            | (Variable, Operator, Variable | Number | Word)
            | (Word | Number, Operator, Number | Word)
            | (Word | Number | Text | Variable, Comma, Number | Word | Text | Variable)
            | (Word, Dot, Word) => self.drop_last_two(),
            (Operator, middle, Operator) if middle != Open => self.drop_last_two(),
            // A cast in PostgreSQL: `1::text`.
            (Word | Number | Variable | Text, Operator, Type) if second.text() == b"::" => {
                self.drop_last_two()
            }
            // A unary operator is dropped: `SELECT -(1)`, `SELECT -1`.
            (Statement | Group | Comma, _, Open) if is_unary => self.drop_second(third),
            (Keyword | Statement | Group, _, Number | Word | Variable | Text | Function)
                if is_unary =>
            {
                self.drop_second(third)
            }
            // `1, -1` folds to `1`.
            (Comma, _, Number | Word | Variable | Text) if is_unary => {
                self.put(self.cursor + 1, third);
                self.len = self.len.saturating_sub(3);
                self.cursor = 0;
                RuleOutcome::Changed
            }
            (Comma, _, Function) if is_unary => self.drop_second(third),
            (Statement, Dot, Word) => self.drop_second(third),
            // The function USER has no arguments.
            (Function, Open, kind) if kind != Kind::Close && first.is_word("user") => {
                self.set_kind(self.cursor, Word);
                RuleOutcome::NotFolded
            }
            _ => RuleOutcome::NotFolded,
        }
    }

    /// Joins two words that are a phrase, such as `UNION ALL`, in the left token. Returns `false`
    /// if they are not a phrase.
    fn join_words(&mut self, left: Token<'a>, right: Token<'a>) -> bool {
        let kinds_fit = left.kind.may_begin_phrase()
            && (right.kind.may_begin_phrase() || right.kind == Kind::Logic);
        // No keyword phrase contains symbols.
        let is_word = |token: &Token<'_>| token.first().is_ascii_alphanumeric();
        if !kinds_fit || !is_word(&left) || !is_word(&right) {
            return false;
        }

        let Some((phrase, kind)) = words::phrase(left.text(), right.text()) else {
            return false;
        };
        if let Some(token) = self.tokens.get_mut(self.cursor) {
            token.join(&right, phrase, kind);
        }
        true
    }

    fn token(&self, index: usize) -> Token<'a> {
        self.tokens.get(index).copied().unwrap_or_default()
    }

    fn put(&mut self, index: usize, token: Token<'a>) {
        if let Some(slot) = self.tokens.get_mut(index) {
            *slot = token;
        }
    }

    fn set_kind(&mut self, index: usize, kind: Kind) -> RuleOutcome {
        if let Some(token) = self.tokens.get_mut(index) {
            token.kind = kind;
        }
        RuleOutcome::Changed
    }

    /// Removes the last token, and moves the cursor back.
    fn drop_last(&mut self, rewind: Rewind) -> RuleOutcome {
        self.len = self.len.saturating_sub(1);
        self.cursor = match rewind {
            Rewind::None => self.cursor,
            Rewind::OneToken => self.cursor.saturating_sub(1),
            Rewind::ToStart => 0,
        };
        RuleOutcome::Changed
    }

    /// Replaces the first of the next two tokens by the second.
    fn drop_left(&mut self) -> RuleOutcome {
        self.put(self.cursor, self.token(self.cursor + 1));
        self.drop_last(Rewind::ToStart)
    }

    /// Replaces the second of the next three tokens by the third.
    fn drop_second(&mut self, third: Token<'a>) -> RuleOutcome {
        self.put(self.cursor + 1, third);
        self.drop_last(Rewind::ToStart)
    }

    fn drop_last_two(&mut self) -> RuleOutcome {
        self.len = self.len.saturating_sub(2);
        self.cursor = 0;
        RuleOutcome::Changed
    }
}
