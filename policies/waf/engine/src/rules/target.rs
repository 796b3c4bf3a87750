//! The parts of a request that rules inspect: `ARGS|!ARGS:comment|&REQUEST_HEADERS:Host`.

use super::{
    error::RuleError,
    names::{Names, TxId},
    pattern::{Pattern, is_word},
};
use crate::work::WorkMeter;

/// The fixed cost of comparing a name with a selector, in nanoseconds.
const NAME_COST: usize = 4;
/// The cost per byte of searching a name for a pattern, in nanoseconds.
const SEARCH_COST: usize = 3;
/// The cost per byte of [`with_array_names`], in nanoseconds.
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
    /// The number of lists. `ResponseBody` must remain the last variant.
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
        /// True for all matches, and false for only the last.
        all: bool,
        /// True for the names of the values, instead of their content.
        names: bool,
    },
}

/// The supported ModSecurity variables. The order matters for [`List::variable`].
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
    match VARIABLES.iter().find(|(name, _)| *name == variable) {
        Some((_, Source::Request(lists))) => lists,
        _ => &[],
    }
}

/// Looks up a variable, ignoring case. Returns its canonical name and its source.
fn find_variable(name: &str) -> Option<(&'static str, Source)> {
    VARIABLES
        .iter()
        .copied()
        .find(|(variable, _)| variable.eq_ignore_ascii_case(name))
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

impl Selector {
    /// Parses the text after the colon of a target.
    fn parse(text: &str, source: Source, names: &mut Names) -> Result<Self, RuleError> {
        let text = text.trim_matches('\'');
        let pattern = text
            .strip_prefix('/')
            .and_then(|rest| rest.strip_suffix('/'));
        Ok(match pattern {
            Some(pattern) => Self::Pattern(Box::new(NamePattern::parse(pattern, names)?)),
            None if source == Source::Tx => Self::Tx(names.intern(text.as_bytes())),
            None => Self::Name(text.to_ascii_lowercase().into_bytes()),
        })
    }
}

/// A rule variable with a selector. A leading `&` selects the number of values instead.
#[derive(Debug, Clone)]
pub(super) struct RuleTarget {
    pub variable: &'static str,
    pub source: Source,
    pub selector: Selector,
    pub is_count: bool,
}

impl RuleTarget {
    /// Parses `ARGS`, `&ARGS:name` or `ARGS:/pattern/`.
    pub(super) fn parse(text: &str, names: &mut Names) -> Result<Self, RuleError> {
        let is_count = text.starts_with('&');
        let text = text.strip_prefix('&').unwrap_or(text);

        // Look up the text before splitting it at the colon, since `XML:/*` is a variable name.
        if let Some((variable, source)) = find_variable(text) {
            return Ok(Self {
                variable,
                source,
                selector: Selector::All,
                is_count,
            });
        }
        if let Some((name, selector)) = text.split_once(':')
            && !selector.is_empty()
            && let Some((variable, source)) = find_variable(name)
        {
            return Ok(Self {
                variable,
                source,
                selector: Selector::parse(selector, source, names)?,
                is_count,
            });
        }
        Err(RuleError::unsupported(&format!(
            "the variable {text} is not supported"
        )))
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
        let searched_bytes = if matches!(self.selector, Selector::Pattern(_)) {
            name.len()
        } else {
            0
        };
        work.add(NAME_COST + searched_bytes * SEARCH_COST);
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

        // Rewriting makes a name longer, so it can only equal a selector that is longer still.
        let is_selector_too_short =
            matches!(&self.selector, Selector::Name(wanted) if wanted.len() <= name.len());
        let can_rewrite = name.len() <= REWRITTEN_BYTES_MAX && name.starts_with(b"json.");
        if is_selector_too_short || !can_rewrite {
            return false;
        }
        work.add(name.len() * REWRITING_COST);
        self.selects_metered(&with_array_names(name), work)
    }

    /// True if the target reads a group of a match: `TX:1` to `TX:9`.
    pub(super) fn reads_groups(&self) -> bool {
        let selects_group = |digit: u8| match self.selector {
            Selector::Tx(id) => TxId::capture(usize::from(digit - b'0')) == Some(id),
            _ => self.selects(&[digit]),
        };
        self.source == Source::Tx && (b'1'..=b'9').any(selects_group)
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
    let mut output = Vec::with_capacity(name.len() + "array_".len());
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

/// A list such as `ARGS|!ARGS:comment`.
#[derive(Debug)]
pub(super) struct TargetList {
    pub targets: Vec<RuleTarget>,
    /// The targets that begin with `!`.
    pub excluded: Vec<RuleTarget>,
}

/// Parses a list of targets. They are separated by `|` or `,`, except within quotes and patterns.
pub(super) fn parse_targets(text: &str, names: &mut Names) -> Result<TargetList, RuleError> {
    let mut targets = Vec::new();
    let mut excluded = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let end = end_of_target(rest);
        let target = rest.get(..end).unwrap_or_default().trim();
        rest = rest.get(end + 1..).unwrap_or_default();
        match target.strip_prefix('!') {
            Some(target) => excluded.push(RuleTarget::parse(target, names)?),
            None => targets.push(RuleTarget::parse(target, names)?),
        }
    }
    Ok(TargetList { targets, excluded })
}

/// Returns the offset at which the first target of a list ends. In `ARGS:/a|b/|FILES`, that is the
/// second `|`.
fn end_of_target(text: &str) -> usize {
    const SEPARATORS: [char; 2] = ['|', ','];

    let first_separator = text.find(SEPARATORS).unwrap_or(text.len());
    let Some((variable, selector)) = text.split_once(':') else {
        return first_separator;
    };
    // The slash in `XML:/*` does not start a regex.
    let is_xml = variable.trim_start_matches(['!', '&']).starts_with("XML");
    let is_colon_in_later_target = variable.len() > first_separator;
    if is_xml || is_colon_in_later_target {
        return first_separator;
    }

    let closing = match selector.as_bytes() {
        [b'\'', b'/', ..] => "/'",
        [b'\'', ..] => "'",
        [b'/', ..] => "/",
        _ => return first_separator,
    };
    // The delimiter may also occur inside the selector. It closes the selector only if a separator
    // or the end of the list follows.
    for (offset, _) in selector.match_indices(closing) {
        let rest = selector.get(offset + closing.len()..).unwrap_or_default();
        if rest.is_empty() || rest.starts_with(SEPARATORS) {
            return text.len() - rest.len();
        }
    }
    first_separator
}

/// A pattern for names. Case is ignored.
#[derive(Debug, Clone)]
pub(super) enum NamePattern {
    /// The name starts with these bytes.
    Prefix(Vec<u8>),
    /// The name contains these bytes.
    Substring(Vec<u8>),
    Regex(regex::bytes::Regex),
}

impl NamePattern {
    fn parse(text: &str, names: &mut Names) -> Result<Self, RuleError> {
        // Patterns such as `^word` and `word.*` need no regex.
        let trimmed = text.strip_suffix(".*").unwrap_or(text);
        let is_prefix = trimmed.starts_with('^');
        let word = trimmed.strip_prefix('^').unwrap_or(trimmed);
        if !word.bytes().all(is_word) {
            names.count_regex()?;
            let regex = Pattern::parse(text)?.for_names(names.regex_bytes_max)?;
            return Ok(Self::Regex(regex));
        }

        let word = word.to_ascii_lowercase().into_bytes();
        if is_prefix {
            Ok(Self::Prefix(word))
        } else {
            Ok(Self::Substring(word))
        }
    }

    pub(super) fn is_match(&self, name: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => name
                .get(..prefix.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(prefix)),
            // `windows` panics for a length of 0.
            Self::Substring(part) if part.is_empty() => true,
            Self::Substring(part) => name
                .windows(part.len())
                .any(|window| window.eq_ignore_ascii_case(part)),
            Self::Regex(regex) => regex.is_match(name),
        }
    }
}
