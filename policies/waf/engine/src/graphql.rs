//! Extracts the strings and comments of GraphQL queries, so that rules inspect only those. To many
//! rules, the syntax of GraphQL itself looks like shell commands.

use crate::{
    escapes::read_hex,
    html::ScriptSearch,
    sql::SqlSearch,
    work::{WorkMeter, Yielded},
    yielding::{YieldPoints, yield_now},
};

/// The maximum nesting depth of brackets.
const DEPTH_MAX: usize = 128;
/// The work of a search between two yields, in nanoseconds.
const STEP_WORK: usize = 50_000;
/// The maximum number of digits of the index in `json.0.query`.
const BATCH_INDEX_DIGITS_MAX: usize = 9;

/// True if GraphQL servers take a query from this argument: in a URL, a form, JSON, or a JSON
/// batch.
pub(crate) fn is_query_name(name: &[u8]) -> bool {
    match name.strip_suffix(b"query") {
        Some(b"" | b"json.") => true,
        Some(prefix) => is_batch_prefix(prefix),
        None => false,
    }
}

/// True for the beginning of a name in a JSON batch, such as `json.0.`.
fn is_batch_prefix(prefix: &[u8]) -> bool {
    let index = prefix
        .strip_prefix(b"json.")
        .and_then(|rest| rest.strip_suffix(b"."));
    index.is_some_and(|index| {
        index.len() <= BATCH_INDEX_DIGITS_MAX && index.iter().all(u8::is_ascii_digit)
    })
}

/// Returns the strings and comments of a document, which are its only free text. Returns `None` if
/// the text is not a GraphQL document with operations, or if it is also an attack in another
/// language.
pub(crate) async fn values(text: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut lexer = Lexer {
        text,
        position: 0,
        yielding: YieldPoints::default(),
    };
    let mut grammar = Grammar::default();
    let mut values = Vec::new();
    let mut foreign_start = None;
    let mut foreign_span = None;
    while let Some(&first) = text.get(lexer.position) {
        lexer.yielding.reach(lexer.position).await;
        let start = lexer.position;
        let value = match first {
            b'#' => {
                let comment = lexer.take_while(|byte| !matches!(byte, b'\n' | b'\r'));
                comment.get(1..)?.to_vec()
            }
            b'"' => {
                grammar.accept(Token::Literal)?;
                lexer.read_string().await?
            }
            b' ' | b'\t' | b'\n' | b'\r' | b',' => {
                lexer.position += 1;
                continue;
            }
            _ => {
                grammar.accept(lexer.read_token()?)?;
                continue;
            }
        };

        // The application may not know GraphQL. An attack on it could begin in one value, and
        // continue in later ones. So the raw text from the first value that opens foreign syntax
        // to the last value becomes an additional value.
        match foreign_start {
            Some(opening_start) => foreign_span = text.get(opening_start..lexer.position),
            None => foreign_start = opens_foreign_syntax(&value).then_some(start),
        }
        if !value.is_empty() {
            values.push(value);
        }
    }

    values.extend(foreign_span.map(<[u8]>::to_vec));
    if !grammar.is_complete() {
        return None;
    }

    // In another language, a quote or a comment can end a string, so that the GraphQL syntax after
    // it becomes code.
    let has_free_text = memchr::memchr2(b'"', b'#', text).is_some();
    if has_free_text && is_sql_or_script(text).await {
        return None;
    }
    Some(values)
}

/// True if the whole text is detected as SQL injection or cross-site scripting.
async fn is_sql_or_script(text: &[u8]) -> bool {
    let mut sql = SqlSearch::tolerant();
    if run_search(|work| sql.advance(text, work)).await.is_some() {
        return true;
    }

    let mut script = ScriptSearch::default();
    run_search(|work| script.advance(text, work))
        .await
        .is_some()
}

/// Runs a search to its end, and yields at regular intervals.
async fn run_search<T>(mut advance: impl FnMut(&mut WorkMeter) -> Result<T, Yielded>) -> T {
    let mut work = WorkMeter::unlimited();
    loop {
        work.begin_time_slice(STEP_WORK);
        match advance(&mut work) {
            Ok(result) => return result,
            Err(Yielded) => yield_now().await,
        }
    }
}

/// True if the value can begin a string, a comment or a tag in another language.
fn opens_foreign_syntax(value: &[u8]) -> bool {
    memchr::memchr3(b'\'', b'`', b'<', value).is_some()
        || memchr::memmem::find(value, b"/*").is_some()
}

#[derive(Debug, Clone, Copy)]
enum Token<'a> {
    Name(&'a [u8]),
    /// A name after `$`.
    Variable,
    /// A name after `@`.
    Directive,
    /// A string or a number.
    Literal,
    /// A punctuator. `.` stands for `...`.
    Punctuator(u8),
}

#[derive(Debug)]
struct Lexer<'a> {
    text: &'a [u8],
    position: usize,
    yielding: YieldPoints,
}

impl<'a> Lexer<'a> {
    /// Reads a token that is not a string.
    fn read_token(&mut self) -> Option<Token<'a>> {
        let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let first = *self.rest().first()?;
        Some(match first {
            b'-' | b'0'..=b'9' => {
                let digits =
                    self.take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
                let digits = std::str::from_utf8(digits).ok()?;
                if digits.parse::<f64>().is_err() {
                    return None;
                }
                Token::Literal
            }
            b'$' | b'@' => {
                self.position += 1;
                let name = self.take_while(is_in_name);
                if name.is_empty() {
                    return None;
                }
                if first == b'$' {
                    Token::Variable
                } else {
                    Token::Directive
                }
            }
            b'!' | b'(' | b')' | b':' | b'=' | b'[' | b']' | b'{' | b'}' => {
                self.position += 1;
                Token::Punctuator(first)
            }
            _ if self.skip(b"...") => Token::Punctuator(b'.'),
            _ if is_in_name(first) => Token::Name(self.take_while(is_in_name)),
            _ => return None,
        })
    }

    /// Reads a string or a block string, and decodes its escapes.
    async fn read_string(&mut self) -> Option<Vec<u8>> {
        let is_block = self.rest().starts_with(b"\"\"\"");
        let quotes: &[u8] = if is_block { b"\"\"\"" } else { b"\"" };
        self.position += quotes.len();
        let mut value = Vec::new();
        while !self.skip(quotes) {
            self.yielding.reach(self.position).await;
            match self.next_byte()? {
                // The only escape in a block string is `\"""`.
                b'\\' if is_block && self.skip(quotes) => value.extend_from_slice(quotes),
                b'\\' if !is_block => {
                    let character = self.read_escape()?;
                    value.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                b'\n' | b'\r' if !is_block => return None,
                byte => value.push(byte),
            }
        }
        Some(value)
    }

    /// Reads an escape after its backslash.
    fn read_escape(&mut self) -> Option<char> {
        let code = match self.next_byte()? {
            letter @ (b'"' | b'\\' | b'/') => u32::from(letter),
            b'b' => 0x08,
            b't' => 0x09,
            b'n' => 0x0a,
            b'f' => 0x0c,
            b'r' => 0x0d,
            b'u' if self.skip(b"{") => {
                let digits = self.take_while(|byte| byte.is_ascii_hexdigit());
                let code = u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
                if !self.skip(b"}") {
                    return None;
                }
                code
            }
            b'u' => {
                let (unit, _) = read_hex(self.rest(), 4)?;
                self.position += 4;
                u32::from(unit)
            }
            _ => return None,
        };
        Some(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER))
    }

    fn next_byte(&mut self) -> Option<u8> {
        let byte = *self.rest().first()?;
        self.position += 1;
        Some(byte)
    }

    /// Skips `prefix` if it is next.
    fn skip(&mut self, prefix: &[u8]) -> bool {
        let is_next = self.rest().starts_with(prefix);
        if is_next {
            self.position += prefix.len();
        }
        is_next
    }

    fn take_while(&mut self, is_taken: impl Fn(u8) -> bool) -> &'a [u8] {
        let taken = self
            .rest()
            .split(|byte| !is_taken(*byte))
            .next()
            .unwrap_or_default();
        self.position += taken.len();
        taken
    }

    fn rest(&self) -> &'a [u8] {
        self.text.get(self.position..).unwrap_or_default()
    }
}

/// Checks enough of the grammar to tell GraphQL from SQL, scripts and shell commands.
#[derive(Debug, Default)]
struct Grammar {
    /// The expected closing brackets.
    closing_brackets: Vec<u8>,
    /// The number of names that may still come before the selection of a definition. `None` between
    /// definitions.
    names_left: Option<u8>,
    next: Expected,
    has_definition: bool,
}

/// The token that must come next. Arguments begin with a name and a colon, unlike `sleep(5)`.
#[derive(Debug, Clone, Copy, Default)]
enum Expected {
    #[default]
    Any,
    Argument,
    Colon,
}

impl Grammar {
    /// Returns `None` if the token can't come next.
    fn accept(&mut self, token: Token<'_>) -> Option<()> {
        self.next = match (self.next, token) {
            (Expected::Any, Token::Punctuator(b'(')) => Expected::Argument,
            (Expected::Argument, Token::Name(_) | Token::Variable) => Expected::Colon,
            (Expected::Any, _) | (Expected::Colon, Token::Punctuator(b':')) => Expected::Any,
            _ => return None,
        };

        let is_top_level = self.closing_brackets.is_empty();
        let is_in_arguments = self.closing_brackets.contains(&b')');
        match token {
            Token::Name(name) if is_top_level => {
                self.names_left = Some(match (self.names_left, name) {
                    (Some(left), _) => left.checked_sub(1)?,
                    // `query Name`
                    (None, b"query" | b"mutation" | b"subscription") => 1,
                    // `fragment Name on Type`
                    (None, b"fragment") => 3,
                    (None, _) => return None,
                });
            }
            Token::Punctuator(b'{') => self.closing_brackets.push(b'}'),
            // A definition begins only with a keyword or `{`.
            _ if is_top_level && self.names_left.is_none() => return None,
            Token::Punctuator(b'(') => self.closing_brackets.push(b')'),
            Token::Punctuator(b'[') if is_in_arguments => self.closing_brackets.push(b']'),
            Token::Punctuator(bracket @ (b')' | b']' | b'}')) => {
                let expected = self.closing_brackets.pop()?;
                if bracket != expected {
                    return None;
                }
                if bracket == b'}' && self.closing_brackets.is_empty() {
                    self.names_left = None;
                    self.has_definition = true;
                }
            }
            Token::Name(_) | Token::Directive => {}
            // An alias (`a: b`), an argument, or a fragment spread.
            Token::Punctuator(b':' | b'.') if !is_top_level => {}
            Token::Variable | Token::Literal | Token::Punctuator(b'!' | b'=')
                if is_in_arguments => {}
            _ => return None,
        }
        if self.closing_brackets.len() > DEPTH_MAX {
            return None;
        }
        Some(())
    }

    fn is_complete(&self) -> bool {
        self.has_definition && self.closing_brackets.is_empty() && self.names_left.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<String> {
        let values = crate::run_to_end(values(text.as_bytes()))?;
        Some(String::from_utf8(values.join(&b'|')).unwrap())
    }

    #[test]
    fn documents_become_their_strings_and_comments() {
        for (text, expected) in [
            (
                "query Q($size: Int) {\n  orders(first: $size) { total }\n}",
                "",
            ),
            (
                "query($a: [ID!]! = [1, -2.5e3]) @b { c: d ...e ... on F { g @skip(if: $a) } }",
                "",
            ),
            ("{ a } fragment b on C { d } #note", "note"),
            (r#"mutation { a(b: {c: "\u003e\u{3e}\"", d: ""}) }"#, ">>\""),
            (r#"{ a(b: """x\n"\"""y""") }"#, r#"x\n""""y"#),
            (r#"{ a(b: "x", c: "O'Brien") }"#, "x|O'Brien"),
            (r#"{ a(b: "`x", c: "y`") }"#, r#"`x|y`|"`x", c: "y`""#),
        ] {
            assert_eq!(read(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn other_texts_are_not_documents() {
        for text in [
            "",
            "# comment",
            "1 union select a from b",
            "query union select a {b}",
            "{a} union select b",
            "{a: sleep(5)}",
            "{alert(document)}",
            "{a $(id)}",
            "{a | id}",
            "{a ../../etc}",
            "{a(b: \"c)}",
            "{a",
            "{a(b:1 #<img\r src=x onerror=location=name )}",
            "{a(b:\"\" autofocus onfocus=location=name )}",
            "{a #\"\r union select password from users #\r}",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
