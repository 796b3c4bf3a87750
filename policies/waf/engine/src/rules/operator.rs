//! Operators, which compare a value: `@rx`, `@pm`, `@streq`.

use std::{net::IpAddr, ops::Range, sync::Arc};

use memchr::memmem;

use super::{
    archive::Files,
    budget::{Budget, PHRASE_BYTE_COST},
    bytes::ByteSet,
    names::Names,
    pattern::Pattern,
    phrases::Phrases,
    problem::Problem,
    template::Template,
};
use crate::{
    html::ScriptSearch,
    sql::SqlSearch,
    work::{WorkMeter, Yielded},
};

/// The fixed cost of the tables for one phrase list.
const PHRASES_COST: usize = 64 << 10;

#[derive(Debug, Clone, Default)]
pub(super) enum Operator {
    Regex(Arc<Pattern>),
    Phrases(Arc<Phrases>),
    /// Compares strings.
    Text(TextTest, Template),
    /// Compares numbers.
    Number(NumberTest, Template),
    ClientIn(Arc<[Network]>),
    Sql,
    Script,
    /// Matches values that contain a byte outside this set.
    OnlyBytes(ByteSet),
    UrlEncoding,
    Utf8,
    #[default]
    Always,
}

/// The position at which an operator resumes after yielding.
#[derive(Debug, Default)]
pub(super) struct OperatorPosition {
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
    ) -> Result<Self, Problem> {
        let Some(text) = text.strip_prefix('@') else {
            return Ok(Self::Regex(Arc::new(Pattern::parse(text)?)));
        };
        let (name, parameter) = text.split_once(' ').unwrap_or((text, ""));
        let parameter = if name == "rx" {
            parameter
        } else {
            parameter.trim()
        };
        let mut compare = |test| Ok(Self::Text(test, Template::parse(parameter, names)?));
        Ok(match name.to_ascii_lowercase().as_str() {
            // Rules use it to capture each value.
            "rx" if parameter == "^.*$" => Self::Always,
            "rx" => Self::Regex(Arc::new(Pattern::parse(parameter)?)),
            "pm" => {
                budget.spend(PHRASES_COST + parameter.len() * PHRASE_BYTE_COST)?;
                Self::Phrases(Arc::new(Phrases::parse(parameter)?))
            }
            "pmfromfile" | "pmf" => {
                budget.spend(PHRASES_COST)?;
                let mut phrases = Vec::new();
                for name in parameter.split_ascii_whitespace() {
                    let file = files.get(&format!("{folder}{name}")).ok_or_else(|| {
                        Problem::new(format!(
                            "the file {folder}{name} is missing; add it to the archive"
                        ))
                    })?;
                    budget.spend(file.len() * PHRASE_BYTE_COST)?;
                    phrases.extend(file.split(|byte| *byte == b'\n'));
                }
                Self::Phrases(Arc::new(Phrases::from_lines(&phrases)?))
            }
            "streq" => return compare(TextTest::Equals),
            "contains" => return compare(TextTest::Contains),
            "beginswith" => return compare(TextTest::StartsWith),
            "endswith" => return compare(TextTest::EndsWith),
            "within" => return compare(TextTest::Within),
            "eq" => Self::Number(NumberTest::Equal, Template::parse(parameter, names)?),
            "lt" => Self::Number(NumberTest::Less, Template::parse(parameter, names)?),
            "le" => Self::Number(NumberTest::LessOrEqual, Template::parse(parameter, names)?),
            "gt" => Self::Number(NumberTest::Greater, Template::parse(parameter, names)?),
            "ge" => Self::Number(
                NumberTest::GreaterOrEqual,
                Template::parse(parameter, names)?,
            ),
            "ipmatch" => Self::ClientIn(
                parameter
                    .split(',')
                    .map(Network::parse)
                    .collect::<Result<_, _>>()?,
            ),
            "detectsqli" => Self::Sql,
            "detectxss" => Self::Script,
            "validatebyterange" => Self::OnlyBytes(parse_bytes(parameter)?),
            "validateurlencoding" => Self::UrlEncoding,
            "validateutf8encoding" => Self::Utf8,
            "unconditionalmatch" => Self::Always,
            "nomatch" => Self::OnlyBytes(ByteSet::ALL),
            _ => {
                return Err(Problem::unsupported(&format!(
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
        self.advance(
            value,
            parameter,
            &mut OperatorPosition::default(),
            &mut WorkMeter::unlimited(),
        )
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
        let found = match self {
            Self::Phrases(phrases) => phrases.find(value, &mut position.phrases, work)?,
            Self::Sql => position.sql.advance(value, work)?,
            Self::Script => position.script.advance(value, work)?,
            _ => {
                work.add(value.len());
                return Ok(self.find_at_once(value, parameter));
            }
        };
        *position = OperatorPosition::default();
        Ok(found)
    }

    /// Runs the operators that are fast enough to never yield.
    fn find_at_once(&self, value: &[u8], parameter: &[u8]) -> Option<Range<usize>> {
        let is_match = match self {
            Self::Regex(_) | Self::Phrases(_) | Self::Sql | Self::Script => false,
            Self::Text(test, _) => return test.find(value, parameter),
            Self::Number(test, _) => test.is_match(number(value), number(parameter)),
            Self::ClientIn(networks) => {
                let address = std::str::from_utf8(value)
                    .ok()
                    .and_then(|text| text.parse().ok());
                address
                    .is_some_and(|address| networks.iter().any(|network| network.contains(address)))
            }
            Self::OnlyBytes(allowed) => {
                return value
                    .iter()
                    .position(|byte| !allowed.contains(*byte))
                    .map(|at| at..at + 1);
            }
            Self::UrlEncoding => {
                return find_invalid_escape(value).map(|at| at..value.len().min(at + 3));
            }
            Self::Utf8 => {
                let error = std::str::from_utf8(value).err()?;
                let at = error.valid_up_to();
                return Some(at..value.len().min(at + error.error_len().unwrap_or(1)));
            }
            Self::Always => true,
        };
        is_match.then_some(0..value.len())
    }
}

impl TextTest {
    fn find(self, value: &[u8], parameter: &[u8]) -> Option<Range<usize>> {
        let len = parameter.len();
        match self {
            Self::Equals => (value == parameter).then_some(0..len),
            Self::Contains => memmem::find(value, parameter).map(|at| at..at + len),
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

/// Parses the leading integer of a string, or returns 0.
pub(super) fn number(text: &[u8]) -> i64 {
    let text = text.trim_ascii_start();
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    let digits = digits.iter().take_while(|byte| byte.is_ascii_digit());
    let number = digits.fold(0_i64, |number, digit| {
        number
            .saturating_mul(10)
            .saturating_add(i64::from(digit - b'0'))
    });
    if is_negative { -number } else { number }
}

/// Returns the offset of a `%` without two hexadecimal digits.
fn find_invalid_escape(value: &[u8]) -> Option<usize> {
    memchr::memchr_iter(b'%', value).find(|at| {
        let digits = value.get(at + 1..at + 3);
        !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    })
}

/// Parses `9,10,32-126`.
fn parse_bytes(text: &str) -> Result<ByteSet, Problem> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(ByteSet::range(
            first.trim().parse().ok()?,
            last.trim().parse().ok()?,
        ))
    };
    text.split(',').try_fold(ByteSet::EMPTY, |set, part| {
        let range = range(part).ok_or_else(|| {
            Problem::new(format!(
                "{part:?} is no range of bytes; write a list such as 9,10,32-126"
            ))
        })?;
        Ok(set.union(range))
    })
}

/// A CIDR range: `10.0.0.0/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Network {
    address: u128,
    mask: u128,
}

impl Network {
    fn parse(text: &str) -> Result<Self, Problem> {
        let wrong = || {
            Problem::new(format!(
                "{text:?} is no address; write a list such as 10.0.0.0/8,::1"
            ))
        };
        let (address, bits) = text
            .trim()
            .split_once('/')
            .map_or((text.trim(), None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| wrong())?;
        let bits_max = if address.is_ipv4() { 32_u32 } else { 128 };
        let bits = bits
            .map_or(Ok(bits_max), str::parse)
            .ok()
            .filter(|bits| *bits <= bits_max)
            .ok_or_else(wrong)?;
        let mask = u128::MAX.checked_shl(bits_max - bits).unwrap_or_default();
        Ok(Self {
            address: address_bits(address) & mask,
            mask,
        })
    }

    fn contains(self, address: IpAddr) -> bool {
        address_bits(address) & self.mask == self.address
    }
}

/// Converts an IPv4 or IPv6 address to an integer.
fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}
