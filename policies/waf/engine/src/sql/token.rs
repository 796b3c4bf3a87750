//! The tokens of SQL.

/// The kind of a token. The value of each kind is its letter in fingerprints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub(super) enum Kind {
    /// A placeholder for a missing token.
    #[default]
    None = 0,
    Keyword = b'k',
    Union = b'U',
    /// `GROUP BY`, `LIMIT`, `HAVING` and the like.
    Group = b'B',
    /// A word that begins a statement, such as `SELECT`.
    Statement = b'E',
    Type = b't',
    Function = b'f',
    /// A name, or any other word.
    Word = b'n',
    Number = b'1',
    Variable = b'v',
    Text = b's',
    Operator = b'o',
    /// `AND`, `OR` and the like.
    Logic = b'&',
    Comment = b'c',
    Collate = b'A',
    Open = b'(',
    Close = b')',
    OpenBrace = b'{',
    CloseBrace = b'}',
    Dot = b'.',
    Comma = b',',
    Colon = b':',
    Semicolon = b';',
    /// A statement of Transact-SQL.
    Transact = b'T',
    Backslash = b'\\',
    Unknown = b'?',
    /// Syntax that databases read differently, and that only attackers use.
    Evil = b'X',
}

impl Kind {
    /// Returns the kind for a letter in the keyword table.
    pub(super) fn from_letter(letter: u8) -> Self {
        match letter {
            b'k' => Self::Keyword,
            b'U' => Self::Union,
            b'B' => Self::Group,
            b'E' => Self::Statement,
            b't' => Self::Type,
            b'f' => Self::Function,
            b'1' => Self::Number,
            b'v' => Self::Variable,
            b'o' => Self::Operator,
            b'&' => Self::Logic,
            b'A' => Self::Collate,
            b'T' => Self::Transact,
            _ => Self::Word,
        }
    }

    /// True if a token of this kind can be the first word of a phrase, such as `UNION ALL`.
    pub(super) fn may_begin_phrase(self) -> bool {
        use Kind::{Function, Keyword, Operator, Statement, Transact, Type, Union, Word};
        matches!(
            self,
            Keyword | Word | Operator | Union | Function | Statement | Transact | Type
        )
    }
}

/// The maximum length of the text stored in a token.
pub(super) const TEXT_BYTES_MAX: usize = 31;
/// Stands in for a quote character where there is none.
pub(super) const NO_QUOTE: u8 = 0;

/// A token of a value. It is small, since folding moves tokens often.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    /// The offsets of the token in the value.
    pub(super) start: usize,
    pub(super) end: usize,
    /// The opening quote of a string literal, or [`NO_QUOTE`] if the value starts inside it.
    pub(super) opening: u8,
    /// The closing quote of a string literal, or [`NO_QUOTE`] if it is unterminated.
    pub(super) closing: u8,
    /// The first bytes of the text.
    text: &'a [u8],
}

impl<'a> Token<'a> {
    /// A token whose text is the given part of a value.
    pub(super) fn new(kind: Kind, value: &'a [u8], start: usize, end: usize) -> Self {
        let text = value
            .get(start..end.min(start + TEXT_BYTES_MAX))
            .unwrap_or_default();
        Self {
            kind,
            start,
            end,
            opening: NO_QUOTE,
            closing: NO_QUOTE,
            text,
        }
    }

    /// Sets the opening and closing quotes.
    pub(super) fn with_quotes(self, opening: u8, closing: u8) -> Self {
        Self {
            opening,
            closing,
            ..self
        }
    }

    /// Returns the same token, borrowing its text from another buffer.
    pub(super) fn with_text(self, text: &[u8]) -> Token<'_> {
        Token {
            kind: self.kind,
            start: self.start,
            end: self.end,
            opening: self.opening,
            closing: self.closing,
            text,
        }
    }

    /// The first bytes of the text.
    pub(super) fn text(&self) -> &'a [u8] {
        self.text
    }

    /// The first byte of the text, or 0.
    pub(super) fn first(&self) -> u8 {
        self.text().first().copied().unwrap_or_default()
    }

    /// True if the text is this word, in any case.
    pub(super) fn is_word(&self, word: &str) -> bool {
        self.text().eq_ignore_ascii_case(word.as_bytes())
    }

    /// True if the text equals any listed word, ignoring case.
    pub(super) fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is_word(word))
    }

    /// True if the text begins with this prefix, in any case.
    pub(super) fn starts_with(&self, prefix: &str) -> bool {
        let start = self.text.get(..prefix.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
    }

    /// True for an opening backtick at the end of the value.
    pub(super) fn is_lone_backtick(&self) -> bool {
        let is_unterminated = self.opening == b'`' && self.closing == NO_QUOTE;
        self.kind == Kind::Word && is_unterminated && self.text.is_empty()
    }

    /// True for operators with one operand.
    pub(super) fn is_unary(&self) -> bool {
        if self.kind != Kind::Operator {
            return false;
        }
        matches!(self.text(), b"+" | b"-" | b"!" | b"~" | b"!!") || self.is_word("not")
    }

    /// True for arithmetic operators.
    pub(super) fn is_arithmetic(&self) -> bool {
        self.kind == Kind::Operator && matches!(self.text(), b"*" | b"/" | b"-" | b"+" | b"%")
    }

    /// Merges this token with the next one into a phrase, such as `UNION ALL`.
    pub(super) fn join(&mut self, next: &Self, phrase: &'static [u8], kind: Kind) {
        self.kind = kind;
        self.end = next.end;
        self.text = phrase;
    }
}
