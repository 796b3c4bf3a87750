//! Operators, which compare a value: `@rx`, `@pm`, `@streq`.

use std::{net::IpAddr, ops::Range, sync::Arc};

use base::{address_set::AddressSet, cidr::Cidr, text_file};
use memchr::memmem;

use super::{
    archive::Files,
    budget::{Budget, PHRASE_BYTE_COST},
    bytes::ByteSet,
    error::RuleError,
    names::Names,
    pattern::Pattern,
    phrases::Phrases,
    template::Template,
};
use crate::{
    html::ScriptSearch,
    sql::SqlSearch,
    work::{WorkMeter, Yielded},
};

/// The fixed cost of the tables for one phrase list.
const PHRASES_COST: usize = 64 << 10;
/// The length of a percent escape such as `%2f`.
const ESCAPE_LEN: usize = 3;

/// The operator of a rule, with its parsed parameter.
#[derive(Debug, Clone, Default)]
pub(super) enum Operator {
    /// `@rx`
    Regex(Arc<Pattern>),
    /// `@pm` and `@pmFromFile`
    Phrases(Arc<Phrases>),
    /// Compares strings.
    Text(TextTest, Template),
    /// Compares numbers.
    Number(NumberTest, Template),
    /// `@ipMatch`
    ClientIn(Arc<AddressSet>),
    /// `@detectSQLi`
    Sql,
    /// `@detectXSS`
    Script,
    /// `@validateByteRange`: matches values that contain a byte outside this set.
    OnlyBytes(ByteSet),
    /// `@validateUrlEncoding`: matches values with an invalid percent escape.
    UrlEncoding,
    /// `@validateUtf8Encoding`: matches values that are not valid UTF-8.
    Utf8,
    /// `@unconditionalMatch`, and the operator of a `SecAction`.
    #[default]
    Always,
}

/// The position at which an operator resumes after yielding.
#[derive(Debug, Default)]
pub(super) struct OperatorPosition {
    /// The offset in the value at which the phrase search continues.
    phrases: usize,
    sql: SqlSearch,
    script: ScriptSearch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TextTest {
    Equals,
    Contains,
    StartsWith,
    EndsWith,
    /// The value is a substring of the parameter.
    Within,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NumberTest {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Operator {
    /// Parses `@streq text`. A text without an operator is a regular expression. Files with phrases
    /// are read from `folder`, which contains the rule file.
    pub(super) fn parse(
        text: &str,
        folder: &str,
        files: &Files,
        names: &mut Names,
        budget: &Budget,
    ) -> Result<Self, RuleError> {
        let Some(text) = text.strip_prefix('@') else {
            return Ok(Self::Regex(Arc::new(Pattern::parse(text)?)));
        };
        let (name, parameter) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        // Spaces are significant in a regex.
        let parameter = if name == "rx" {
            parameter
        } else {
            parameter.trim()
        };

        let mut template = || Template::parse(parameter, names);
        Ok(match name.to_ascii_lowercase().as_str() {
            // This pattern matches every value. Rules use it only to capture the value.
            "rx" if parameter == "^.*$" => Self::Always,
            "rx" => Self::Regex(Arc::new(Pattern::parse(parameter)?)),
            "pm" => {
                budget.spend(PHRASES_COST + parameter.len() * PHRASE_BYTE_COST)?;
                Self::Phrases(Arc::new(Phrases::parse(parameter)?))
            }
            "pmfromfile" | "pmf" => {
                let phrases = read_phrase_files(parameter, folder, files, budget)?;
                Self::Phrases(Arc::new(phrases))
            }
            "streq" => Self::Text(TextTest::Equals, template()?),
            "contains" => Self::Text(TextTest::Contains, template()?),
            "beginswith" => Self::Text(TextTest::StartsWith, template()?),
            "endswith" => Self::Text(TextTest::EndsWith, template()?),
            "within" => Self::Text(TextTest::Within, template()?),
            "eq" => Self::Number(NumberTest::Equal, template()?),
            "lt" => Self::Number(NumberTest::Less, template()?),
            "le" => Self::Number(NumberTest::LessOrEqual, template()?),
            "gt" => Self::Number(NumberTest::Greater, template()?),
            "ge" => Self::Number(NumberTest::GreaterOrEqual, template()?),
            "ipmatch" => {
                let networks = parameter.split(',').map(parse_network);
                Self::ClientIn(Arc::new(networks.collect::<Result<AddressSet, _>>()?))
            }
            "detectsqli" => Self::Sql,
            "detectxss" => Self::Script,
            "validatebyterange" => Self::OnlyBytes(parse_bytes(parameter)?),
            "validateurlencoding" => Self::UrlEncoding,
            "validateutf8encoding" => Self::Utf8,
            "unconditionalmatch" => Self::Always,
            // No byte is outside this set.
            "nomatch" => Self::OnlyBytes(ByteSet::ALL),
            _ => {
                return Err(RuleError::unsupported(&format!(
                    "the operator @{name} is not supported"
                )));
            }
        })
    }

    /// Returns the template that values are compared with.
    pub(super) fn parameter(&self) -> Option<&Template> {
        if let Self::Text(_, template) | Self::Number(_, template) = self {
            Some(template)
        } else {
            None
        }
    }

    pub(super) fn parameter_mut(&mut self) -> Option<&mut Template> {
        if let Self::Text(_, template) | Self::Number(_, template) = self {
            Some(template)
        } else {
            None
        }
    }

    /// Compares a value, and returns the range of the match. [`Regex`](Self::Regex) never matches
    /// here, since a regex search needs scratch memory.
    pub(super) fn find(&self, value: &[u8], parameter: &[u8]) -> Option<Range<usize>> {
        let mut position = OperatorPosition::default();
        // With an unlimited meter, the search never yields.
        self.advance(value, parameter, &mut position, &mut WorkMeter::unlimited())
            .unwrap_or_default()
    }

    /// Like [`find`](Self::find), but can yield. To resume, pass the same value and position.
    pub(super) fn advance(
        &self,
        value: &[u8],
        parameter: &[u8],
        position: &mut OperatorPosition,
        work: &mut WorkMeter,
    ) -> Result<Option<Range<usize>>, Yielded> {
        let range = match self {
            Self::Phrases(phrases) => phrases.find(value, &mut position.phrases, work)?,
            Self::Sql => position.sql.advance(value, work)?,
            Self::Script => position.script.advance(value, work)?,
            _ => {
                work.add(value.len());
                return Ok(self.find_at_once(value, parameter));
            }
        };
        // The search is complete, so the next value starts from the beginning.
        *position = OperatorPosition::default();
        Ok(range)
    }

    /// Runs the operators that are fast enough to never yield.
    fn find_at_once(&self, value: &[u8], parameter: &[u8]) -> Option<Range<usize>> {
        let full_range = 0..value.len();
        match self {
            Self::Regex(_) | Self::Phrases(_) | Self::Sql | Self::Script => None,
            Self::Text(test, _) => test.find(value, parameter),
            Self::Number(test, _) => test
                .is_match(parse_integer(value), parse_integer(parameter))
                .then_some(full_range),
            Self::ClientIn(networks) => {
                let address: IpAddr = std::str::from_utf8(value).ok()?.parse().ok()?;
                let is_listed = networks.contains(address);
                is_listed.then_some(full_range)
            }
            Self::OnlyBytes(allowed) => {
                let start = value.iter().position(|byte| !allowed.contains(*byte))?;
                Some(start..start + 1)
            }
            Self::UrlEncoding => {
                let start = find_invalid_escape(value)?;
                Some(start..value.len().min(start + ESCAPE_LEN))
            }
            Self::Utf8 => {
                let error = std::str::from_utf8(value).err()?;
                let start = error.valid_up_to();
                // The error has no length if the value ends in the middle of a character.
                let len = error.error_len().unwrap_or(1);
                Some(start..value.len().min(start + len))
            }
            Self::Always => Some(full_range),
        }
    }
}

impl TextTest {
    fn find(self, value: &[u8], parameter: &[u8]) -> Option<Range<usize>> {
        let len = parameter.len();
        match self {
            Self::Equals => (value == parameter).then_some(0..len),
            Self::Contains => memmem::find(value, parameter).map(|start| start..start + len),
            Self::StartsWith => value.starts_with(parameter).then_some(0..len),
            Self::EndsWith => value
                .ends_with(parameter)
                .then(|| value.len() - len..value.len()),
            Self::Within => memmem::find(parameter, value).map(|_| 0..value.len()),
        }
    }
}

impl NumberTest {
    pub(super) fn is_match(self, value: i64, parameter: i64) -> bool {
        match self {
            Self::Equal => value == parameter,
            Self::Less => value < parameter,
            Self::LessOrEqual => value <= parameter,
            Self::Greater => value > parameter,
            Self::GreaterOrEqual => value >= parameter,
        }
    }
}

/// Reads the phrases in the files that `@pmFromFile` names.
fn read_phrase_files(
    file_names: &str,
    folder: &str,
    files: &Files,
    budget: &Budget,
) -> Result<Phrases, RuleError> {
    budget.spend(PHRASES_COST)?;

    let mut lines = Vec::new();
    for name in file_names.split_ascii_whitespace() {
        let path = format!("{folder}{name}");
        let Some(file) = files.get(&path) else {
            return Err(RuleError::new(format!(
                "the file {path} is missing; add it to the archive"
            )));
        };
        budget.spend(file.len() * PHRASE_BYTE_COST)?;
        let text = str::from_utf8(file)
            .map_err(|_| RuleError::new(format!("the file {path} must be text in UTF-8")))?;
        lines.extend(text_file::lines(text).map(str::as_bytes));
    }
    Phrases::from_lines(&lines)
}

/// Parses the leading integer of a string, or returns 0.
pub(super) fn parse_integer(text: &[u8]) -> i64 {
    let text = text.trim_ascii_start();
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };

    let mut number = 0_i64;
    for byte in digits.iter().take_while(|byte| byte.is_ascii_digit()) {
        let digit = i64::from(byte - b'0');
        number = number.saturating_mul(10).saturating_add(digit);
    }
    if is_negative { -number } else { number }
}

/// Returns the offset of a `%` without two hexadecimal digits.
fn find_invalid_escape(value: &[u8]) -> Option<usize> {
    memchr::memchr_iter(b'%', value).find(|start| {
        let digits = value.get(start + 1..start + ESCAPE_LEN);
        !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    })
}

/// Parses `9,10,32-126`.
fn parse_bytes(text: &str) -> Result<ByteSet, RuleError> {
    let mut set = ByteSet::EMPTY;
    for part in text.split(',') {
        let Some(range) = parse_byte_range(part) else {
            return Err(RuleError::new(format!(
                "{part:?} is no range of bytes; write a list such as 9,10,32-126"
            )));
        };
        set = set.union(range);
    }
    Ok(set)
}

fn parse_byte_range(text: &str) -> Option<ByteSet> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = first.trim().parse().ok()?;
    let last = last.trim().parse().ok()?;
    Some(ByteSet::range(first, last))
}

/// Parses an address or a CIDR range: `10.0.0.0/8`.
fn parse_network(text: &str) -> Result<Cidr, RuleError> {
    text.trim().parse().map_err(|_| {
        RuleError::new(format!(
            "{text:?} is no address; write a list such as 10.0.0.0/8,::1"
        ))
    })
}
