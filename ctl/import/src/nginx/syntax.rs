//! The syntax of nginx: directives with arguments, which end with `;` or have a block in braces.

use std::{cell::Cell, iter::Peekable, rc::Rc, str::Chars, sync::Arc};

use base::text_file::is_line_end;

use crate::{Error, SourcePosition};

/// The maximum nesting depth of blocks.
const DEPTH_MAX: usize = 50;

/// A directive such as `listen 80;` or `server { … }`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Directive {
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    /// For `allow` and `deny`, the networks of the following lines that were merged into this one.
    /// All includes of a file share them.
    pub(super) merged: Rc<Vec<String>>,
    pub(super) block: Vec<Directive>,
    pub(super) position: SourcePosition,
    /// True once the importer has translated or reported the directive.
    pub(super) is_read: Cell<bool>,
}

impl Directive {
    /// Creates a directive from its name and arguments. Returns `None` if there are no words.
    fn from_words(words: Vec<String>, position: SourcePosition) -> Option<Self> {
        let mut words = words.into_iter();
        let name = words.next()?;
        let mut arguments: Vec<String> = words.collect();
        // Remove the redundant escapes of slashes that are common in `rewrite` regexes.
        if name == "rewrite"
            && let Some(regex) = arguments.first_mut()
        {
            *regex = regex.replace("\\/", "/");
        }
        Some(Self {
            name,
            arguments,
            merged: Rc::default(),
            block: Vec::new(),
            position,
            is_read: Cell::new(false),
        })
    }

    /// Marks the directive as read, so that it is not reported as left out.
    pub(super) fn mark_read(&self) -> &Self {
        self.is_read.set(true);
        self
    }

    /// Returns the first argument, or an empty string.
    pub(super) fn first(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    /// The value of an argument such as `weight=2`.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.arguments
            .iter()
            .find_map(|argument| argument.strip_prefix(name)?.strip_prefix('='))
    }

    /// True if any argument equals `word`.
    pub(super) fn has(&self, word: &str) -> bool {
        self.arguments.iter().any(|argument| argument == word)
    }

    /// True if this directive or one at any depth of its block passes the test.
    pub(super) fn contains(&self, test: &dyn Fn(&Self) -> bool) -> bool {
        test(self) || self.block.iter().any(|directive| directive.contains(test))
    }

    /// Returns the child directives with this name.
    pub(super) fn all<'d>(&'d self, name: &'d str) -> impl Iterator<Item = &'d Self> {
        named(&self.block, name)
    }

    pub(super) fn has_child(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }
}

/// Returns the directives of a block that have this name, without marking them as read.
pub(super) fn named<'d>(
    block: &'d [Directive],
    name: &'d str,
) -> impl Iterator<Item = &'d Directive> {
    block.iter().filter(move |directive| directive.name == name)
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Semicolon,
    OpenBrace,
    CloseBrace,
}

struct Lexer<'t> {
    rest: Peekable<Chars<'t>>,
    line: usize,
}

impl Lexer<'_> {
    fn next(&mut self) -> Option<char> {
        let next = self.rest.next();
        let is_lone_cr = next == Some('\r') && !matches!(self.rest.peek(), Some('\r' | '\n'));
        if next == Some('\n') || is_lone_cr {
            self.line += 1;
        }
        next
    }

    fn skip_whitespace_and_comments(&mut self) {
        while let Some(&char) = self.rest.peek() {
            if char == '#' {
                while self.next().is_some_and(|char| !is_line_end(char)) {}
            } else if char.is_whitespace() || is_line_end(char) {
                self.next();
            } else {
                break;
            }
        }
    }

    /// Returns the next token with its line, or `None` at the end of the file.
    fn next_token(&mut self) -> Result<Option<(Token, usize)>, String> {
        self.skip_whitespace_and_comments();

        let line = self.line;
        let token = match self.next() {
            Some(';') => Token::Semicolon,
            Some('{') => Token::OpenBrace,
            Some('}') => Token::CloseBrace,
            Some(quote @ ('"' | '\'')) => Token::Word(self.read_quoted(quote)?),
            Some(first) => Token::Word(self.read_word(first)),
            None => return Ok(None),
        };
        Ok(Some((token, line)))
    }

    /// Reads up to the closing quote. Unknown escapes keep their backslash, which regexes need.
    fn read_quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        loop {
            match self.next().ok_or("a quote is not closed")? {
                char if char == quote => return Ok(text),
                '\\' => match self.next() {
                    Some(char) if char == quote || char == '\\' => text.push(char),
                    Some('n') => text.push('\n'),
                    Some('t') => text.push('\t'),
                    Some(char) => text.extend(['\\', char]),
                    None => {}
                },
                char => text.push(char),
            }
        }
    }

    /// Reads the rest of an unquoted word. An escaped character never ends the word.
    fn read_word(&mut self, first: char) -> String {
        let mut text = String::from(first);
        while let Some(&char) = self.rest.peek() {
            // The brace of `${name}` doesn't open a block.
            let opens_block = char == '{' && !text.ends_with('$');
            if char.is_whitespace() || char == ';' || opens_block {
                break;
            }
            self.next();
            text.push(char);
            if char == '\\' {
                text.extend(self.next());
            }
        }
        text
    }

    /// Skips a Lua block, assuming balanced braces.
    fn skip_lua_block(&mut self) {
        let mut depth = 0_usize;
        while let Some(char) = self.next() {
            match char {
                '{' => depth += 1,
                '}' => depth = depth.saturating_sub(1),
                _ => continue,
            }
            if depth == 0 {
                break;
            }
        }
    }
}

/// Parses a file.
pub(super) fn parse(file: &str, text: &str) -> Result<Vec<Directive>, Error> {
    let file: Arc<str> = file.into();
    let position = |line| SourcePosition {
        file: file.clone(),
        line,
    };
    let fail = |line, message: &str| Error {
        position: position(line),
        message: message.to_owned(),
    };

    let mut lexer = Lexer {
        rest: text.chars().peekable(),
        line: 1,
    };
    let mut open_blocks: Vec<Directive> = Vec::new();
    let mut top_level: Vec<Directive> = Vec::new();
    let mut words: Vec<String> = Vec::new();
    let mut directive_line = 1;
    while let Some((token, line)) = lexer
        .next_token()
        .map_err(|message| fail(directive_line, &message))?
    {
        if let Token::Word(word) = &token {
            if words.is_empty() {
                directive_line = line;
            }
            let is_lua_block = words.is_empty() && word.ends_with("_by_lua_block");
            words.push(word.clone());
            if !is_lua_block {
                continue;
            }
            // A Lua block has another syntax, and ends its directive without a `;`.
            lexer.skip_lua_block();
        }

        let directive = Directive::from_words(std::mem::take(&mut words), position(directive_line));
        let finished = match (token, directive) {
            (Token::OpenBrace, Some(_)) if open_blocks.len() >= DEPTH_MAX => {
                return Err(fail(line, "blocks are nested too deeply"));
            }
            (Token::OpenBrace, Some(directive)) => {
                open_blocks.push(directive);
                continue;
            }
            (Token::OpenBrace, None) => return Err(fail(line, "a block has no name")),
            (Token::CloseBrace, None) => open_blocks
                .pop()
                .ok_or_else(|| fail(line, "there is a `}` too many"))?,
            (Token::CloseBrace, Some(_)) => {
                return Err(fail(directive_line, "the directive does not end with `;`"));
            }
            // The only word that gets here is the name of a Lua block.
            (Token::Semicolon | Token::Word(_), Some(directive)) => directive,
            (Token::Semicolon | Token::Word(_), None) => continue,
        };
        match open_blocks.last_mut() {
            Some(parent) => parent.block.push(finished),
            None => top_level.push(finished),
        }
    }

    match open_blocks.last() {
        Some(block) => Err(fail(block.position.line, "the block is not closed")),
        None if !words.is_empty() => {
            Err(fail(directive_line, "the directive does not end with `;`"))
        }
        None => Ok(top_level),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_line_end_ends_a_comment() {
        for end in ["\r", "\r\r\n", "\u{feff}", "\u{1a}"] {
            let parsed = parse("a", &format!("# a{end}b;{end}c '\u{feff}';")).unwrap();
            assert_eq!(parsed[0].name, "b");
            assert_eq!(parsed[1].name, "c");
            assert_eq!(parsed[1].arguments, ["\u{feff}"]);
        }
    }

    #[test]
    fn directives_have_arguments_and_blocks() {
        let text = "# a\nserver {\n  listen 80; # b\n  location ~ \"a{2}\" { return 200 'it\\'s'; \
                    }\n}\nset $a ${b}c;\naccess_by_lua_block { if a then { } end }\nx;";
        let parsed = parse("a", text).unwrap();
        let names: Vec<&str> = parsed
            .iter()
            .map(|directive| directive.name.as_str())
            .collect();
        assert_eq!(names, ["server", "set", "access_by_lua_block", "x"]);

        let location = &parsed[0].block[1];
        assert_eq!(
            (location.arguments.join(" "), location.position.line),
            ("~ a{2}".to_owned(), 4)
        );
        assert_eq!(location.block[0].arguments, ["200", "it's"]);
        assert_eq!(parsed[1].arguments, ["$a", "${b}c"]);

        for (text, line) in [
            ("a {\nb;", 1),
            ("a;\n}", 2),
            ("a", 1),
            ("a;\n{", 2),
            ("'a", 1),
            ("a {\n b }", 2),
        ] {
            assert_eq!(parse("a", text).unwrap_err().position.line, line, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_refused(text in "[ab;{}'\"\\\\$# \n]{0,40}") {
            drop(parse("a", &text));
        }
    }
}
