//! The parts of a request that rules inspect: `ARGS|!ARGS:comment|&REQUEST_HEADERS:Host`.

use super::{
    names::{Names, TxId},
    pattern::{Pattern, is_word},
    problem::Problem,
};
use crate::work::WorkMeter;

/// The time for comparing a name, and for each byte if it is searched or rewritten, in nanoseconds.
const NAME_COST: usize = 4;
const SEARCH_COST: usize = 3;
const REWRITING_COST: usize = 8;
/// The maximum length of a name that is also compared in its `array_0` form, in bytes.
const REWRITTEN_BYTES_MAX: usize = 4 << 10;

/// A list of request values. Some rule variables span several lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub(crate) enum List {
    QueryArguments,
    BodyArguments,
    QueryNames,
    BodyNames,
    ArgumentsSize,
    Cookies,
    CookieNames,
    Headers,
    HeaderNames,
    Files,
    FileFields,
    FilesSize,
    PartHeaders,
    XmlTexts,
    XmlAttributes,
    RequestLine,
    Method,
    Protocol,
    Uri,
    Path,
    LastSegment,
    Query,
    ClientAddress,
    RequestId,
    Body,
    BodySize,
    BodySyntax,
    ResponseStatus,
    ResponseHeaders,
    ResponseHeaderNames,
    ResponseBody,
}

impl List {
    pub(super) const COUNT: usize = Self::ResponseBody as usize + 1;

    /// Returns the first variable that has this list, such as `ARGS`.
    pub(crate) fn variable(self) -> &'static str {
        let has_list =
            |source: &Source| matches!(source, Source::Request(lists) if lists.contains(&self));
        VARIABLES
            .iter()
            .find(|(_, source)| has_list(source))
            .map_or("", |(name, _)| name)
    }
}

/// The source of a variable's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Request(&'static [List]),
    /// The TX variables, which rules set.
    Tx,
    /// The value that matched last, or the values that matched in this chain.
    Matched {
        all: bool,
        names: bool,
    },
}

#[rustfmt::skip]
const VARIABLES: &[(&str, Source)] = &[
    ("ARGS", Source::Request(&[List::QueryArguments, List::BodyArguments])),
    ("ARGS_GET", Source::Request(&[List::QueryArguments])),
    ("ARGS_POST", Source::Request(&[List::BodyArguments])),
    ("ARGS_NAMES", Source::Request(&[List::QueryNames, List::BodyNames])),
    ("ARGS_GET_NAMES", Source::Request(&[List::QueryNames])),
    ("ARGS_POST_NAMES", Source::Request(&[List::BodyNames])),
    ("ARGS_COMBINED_SIZE", Source::Request(&[List::ArgumentsSize])),
    ("REQUEST_COOKIES", Source::Request(&[List::Cookies])),
    ("REQUEST_COOKIES_NAMES", Source::Request(&[List::CookieNames])),
    ("REQUEST_HEADERS", Source::Request(&[List::Headers])),
    ("REQUEST_HEADERS_NAMES", Source::Request(&[List::HeaderNames])),
    ("FILES", Source::Request(&[List::Files])),
    ("FILES_NAMES", Source::Request(&[List::FileFields])),
    ("FILES_COMBINED_SIZE", Source::Request(&[List::FilesSize])),
    ("MULTIPART_PART_HEADERS", Source::Request(&[List::PartHeaders])),
    ("REQUEST_LINE", Source::Request(&[List::RequestLine])),
    ("REQUEST_METHOD", Source::Request(&[List::Method])),
    ("REQUEST_PROTOCOL", Source::Request(&[List::Protocol])),
    ("REQUEST_URI", Source::Request(&[List::Uri])),
    ("REQUEST_URI_RAW", Source::Request(&[List::Uri])),
    ("REQUEST_FILENAME", Source::Request(&[List::Path])),
    ("REQUEST_BASENAME", Source::Request(&[List::LastSegment])),
    ("QUERY_STRING", Source::Request(&[List::Query])),
    ("REMOTE_ADDR", Source::Request(&[List::ClientAddress])),
    ("UNIQUE_ID", Source::Request(&[List::RequestId])),
    ("REQUEST_BODY", Source::Request(&[List::Body])),
    ("REQUEST_BODY_LENGTH", Source::Request(&[List::BodySize])),
    ("REQBODY_PROCESSOR", Source::Request(&[List::BodySyntax])),
    ("RESPONSE_STATUS", Source::Request(&[List::ResponseStatus])),
    ("RESPONSE_HEADERS", Source::Request(&[List::ResponseHeaders])),
    ("RESPONSE_HEADERS_NAMES", Source::Request(&[List::ResponseHeaderNames])),
    ("RESPONSE_BODY", Source::Request(&[List::ResponseBody])),
    ("TX", Source::Tx),
    ("MATCHED_VAR", Source::Matched { all: false, names: false }),
    ("MATCHED_VARS", Source::Matched { all: true, names: false }),
    ("MATCHED_VAR_NAME", Source::Matched { all: false, names: true }),
    ("MATCHED_VARS_NAMES", Source::Matched { all: true, names: true }),
    ("XML:/*", Source::Request(&[List::XmlTexts])),
    ("XML://@*", Source::Request(&[List::XmlAttributes])),
];

/// Returns the lists of a variable such as `ARGS`.
pub(super) fn lists_of(variable: &str) -> &'static [List] {
    let known = VARIABLES.iter().find(|(known, _)| *known == variable);
    if let Some((_, Source::Request(lists))) = known {
        lists
    } else {
        &[]
    }
}

/// Selects values of a variable.
#[derive(Debug, Clone)]
pub(super) enum Selector {
    All,
    /// The value with this name, in lower case.
    Name(Vec<u8>),
    /// Values whose names match.
    Pattern(Box<NamePattern>),
    /// A TX variable.
    Tx(TxId),
}

/// A rule variable with a selector. A leading `&` selects the number of values instead.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub variable: &'static str,
    pub source: Source,
    pub selector: Selector,
    pub is_count: bool,
}

impl Target {
    /// Parses `ARGS`, `&ARGS:name` or `ARGS:/pattern/`.
    pub(super) fn parse(text: &str, names: &mut Names) -> Result<Self, Problem> {
        let (is_count, text) = text
            .strip_prefix('&')
            .map_or((false, text), |rest| (true, rest));
        let known = |name: &str| {
            VARIABLES
                .iter()
                .find(|(known, _)| known.eq_ignore_ascii_case(name))
        };
        if let Some((variable, source)) = known(text) {
            return Ok(Self {
                variable,
                source: *source,
                selector: Selector::All,
                is_count,
            });
        }

        let (name, selector) = text.split_once(':').unwrap_or((text, ""));
        let Some((variable, source)) = known(name).filter(|_| !selector.is_empty()) else {
            return Err(Problem::unsupported(&format!(
                "the variable {text} is not supported"
            )));
        };

        let selector = selector.trim_matches('\'');
        let pattern = selector
            .strip_prefix('/')
            .and_then(|rest| rest.strip_suffix('/'));
        let selector = match pattern {
            Some(pattern) => Selector::Pattern(Box::new(NamePattern::parse(pattern, names)?)),
            None if *source == Source::Tx => Selector::Tx(names.id(selector.as_bytes())),
            None => Selector::Name(selector.to_ascii_lowercase().into_bytes()),
        };
        Ok(Self {
            variable,
            source: *source,
            selector,
            is_count,
        })
    }

    /// True if this target selects a value with this name. Selectors of TX variables are not
    /// compared.
    pub(super) fn selects(&self, name: &[u8]) -> bool {
        match &self.selector {
            Selector::All => true,
            Selector::Name(wanted) => name.eq_ignore_ascii_case(wanted),
            Selector::Pattern(pattern) => pattern.is_match(name),
            Selector::Tx(_) => false,
        }
    }

    /// As [`selects`](Self::selects), and counts the work. Attackers choose the length of a name.
    pub(super) fn selects_metered(&self, name: &[u8], work: &mut WorkMeter) -> bool {
        let searched = if matches!(self.selector, Selector::Pattern(_)) {
            name.len()
        } else {
            0
        };
        work.add(NAME_COST + searched * SEARCH_COST);
        self.selects(name)
    }

    /// True if this target excludes a request value. JSON array elements may also be named as in
    /// other engines: `json.items.array_0` for `json.items.0`.
    pub(super) fn excludes(&self, list: List, name: &[u8], work: &mut WorkMeter) -> bool {
        if !self.lists().contains(&list) {
            return false;
        }
        if self.selects_metered(name, work) {
            return true;
        }
        // The `array_0` form of a name is longer.
        let is_too_long = name.len() > REWRITTEN_BYTES_MAX
            || matches!(&self.selector, Selector::Name(wanted) if wanted.len() <= name.len());
        if is_too_long || !name.starts_with(b"json.") {
            return false;
        }
        work.add(name.len() * REWRITING_COST);
        self.selects_metered(&with_array_names(name), work)
    }

    /// True if the target reads a group of a match: `TX:1` to `TX:9`.
    pub(super) fn reads_groups(&self) -> bool {
        let reads = |digit: u8| match self.selector {
            Selector::Tx(id) => TxId::capture(usize::from(digit - b'0')) == Some(id),
            _ => self.selects(&[digit]),
        };
        self.source == Source::Tx && (b'1'..=b'9').any(reads)
    }

    /// Returns the lists of the request that the target reads.
    pub(super) fn lists(&self) -> &'static [List] {
        if let Source::Request(lists) = self.source {
            lists
        } else {
            &[]
        }
    }
}

/// Returns `json.items.array_0` for `json.items.0`.
fn with_array_names(name: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(name.len() + 6);
    for part in name.split(|byte| *byte == b'.') {
        if !output.is_empty() {
            output.push(b'.');
        }
        if !part.is_empty() && part.iter().all(u8::is_ascii_digit) {
            output.extend(b"array_");
        }
        output.extend(part);
    }
    output
}

/// Splits a list of targets at `|`, except within quotes and patterns. Returns the targets, and the
/// excluded targets, which begin with `!`.
pub(super) fn parse_targets(
    text: &str,
    names: &mut Names,
) -> Result<(Vec<Target>, Vec<Target>), Problem> {
    let mut targets = Vec::new();
    let mut excluded = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let end = end_of_target(rest);
        let target = rest.get(..end).unwrap_or_default().trim();
        rest = rest.get(end + 1..).unwrap_or_default();
        match target.strip_prefix('!') {
            Some(target) => excluded.push(Target::parse(target, names)?),
            None => targets.push(Target::parse(target, names)?),
        }
    }
    Ok((targets, excluded))
}

fn end_of_target(text: &str) -> usize {
    let separator = |from: usize| {
        let rest = text.get(from..).unwrap_or_default();
        rest.find(['|', ',']).map_or(text.len(), |at| from + at)
    };
    let first = separator(0);
    let colon = text.find(':').unwrap_or(text.len());
    let selector = text.get(colon + 1..).unwrap_or_default();
    match selector.chars().next() {
        // The slash in `XML:/*` does not start a regex.
        Some(quote @ ('\'' | '/'))
            if colon < first && !text.trim_start_matches(['!', '&']).starts_with("XML") =>
        {
            let quote = if selector.starts_with("'/") {
                "/'"
            } else {
                &quote.to_string()
            };
            let mut ends = selector
                .match_indices(quote)
                .map(|(at, _)| colon + 1 + at + quote.len());
            let is_end = |end: &usize| {
                text.get(*end..)
                    .is_none_or(|rest| rest.is_empty() || rest.starts_with(['|', ',']))
            };
            ends.find(is_end).unwrap_or(first)
        }
        _ => first,
    }
}

/// A pattern for names. Case is ignored.
#[derive(Debug, Clone)]
pub(super) enum NamePattern {
    Prefix(Vec<u8>),
    Part(Vec<u8>),
    Regex(regex::bytes::Regex),
}

impl NamePattern {
    fn parse(text: &str, names: &mut Names) -> Result<Self, Problem> {
        let simple = text.strip_suffix(".*").unwrap_or(text);
        let is_simple = |text: &str| text.bytes().all(is_word);
        let lower = |text: &str| text.to_ascii_lowercase().into_bytes();
        Ok(match simple.strip_prefix('^') {
            Some(prefix) if is_simple(prefix) => Self::Prefix(lower(prefix)),
            None if is_simple(simple) => Self::Part(lower(simple)),
            _ => {
                names.count_regex()?;
                Self::Regex(Pattern::parse(text)?.for_names(names.regex_bytes_max)?)
            }
        })
    }

    pub(super) fn is_match(&self, name: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => name
                .get(..prefix.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(prefix)),
            Self::Part(part) => {
                part.is_empty()
                    || name
                        .windows(part.len())
                        .any(|window| window.eq_ignore_ascii_case(part))
            }
            Self::Regex(regex) => regex.is_match(name),
        }
    }
}
