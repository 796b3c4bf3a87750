//! Inspects requests without a rule set, for SQL injection and cross-site scripting.
//!
//! An inspection runs in time slices. It consists of nested loops, whose positions are stored so
//! that they can resume: [`Detection`] goes through the values, `ValueSearch` through the rules and
//! both forms of a value (raw and decoded), and `RuleSearch` through one text.

use std::{mem::take, ops::Range};

use crate::{
    built_in::{Rule, SCRIPT, SQL, UNCLEAR},
    conversion::Conversion,
    escapes::{decode_again, decode_path},
    html::ScriptSearch,
    request::{Field, File, Request},
    rules::{
        Exception, FINDINGS_MAX, Finding, List, format_target,
        signatures::{self, SignatureSearch},
    },
    sql::SqlSearch,
    unclear::Unclear,
    work::{Progress, WorkMeter, Yielded},
};

/// The score of a finding. Critical rules in CRS have the same score.
pub const CRITICAL: u32 = 5;
/// The maximum size of a value excerpt in a finding, in bytes.
const EXCERPT_BYTES_MAX: usize = 100;
/// The length from which a cookie may be a random session id.
const SESSION_ID_BYTES_MIN: usize = 16;
/// The cost per inspected value, and per byte, in nanoseconds.
const VALUE_COST: usize = 20;
const BYTE_COST: usize = 1;

/// Returns the finding for an ambiguous body, unless an exception for `REQUEST_BODY` suppresses it.
pub fn unclear_body(reason: Unclear, exceptions: &[Exception]) -> Option<Finding> {
    unclear_finding(List::Body, reason, exceptions)
}

/// Returns the finding for a head with too many values, unless an exception for `REQUEST_LINE`
/// ignores it.
pub fn unclear_head(reason: Unclear, exceptions: &[Exception]) -> Option<Finding> {
    unclear_finding(List::RequestLine, reason, exceptions)
}

fn unclear_finding(list: List, reason: Unclear, exceptions: &[Exception]) -> Option<Finding> {
    let is_ignored = exceptions
        .iter()
        .any(|exception| exception.covers(UNCLEAR, list, b""));
    if is_ignored {
        return None;
    }
    let explanation = reason.to_string();
    Some(finding(UNCLEAR, list, b"", explanation.as_bytes(), 0..0))
}

/// The inspection of one request. Begin a part (the head or the body), and then call
/// [`advance`](Self::advance) until the part is done.
#[derive(Debug, Default)]
pub struct Detection {
    /// The remaining sections of the current part (head or body).
    sections: &'static [Section],
    /// The index of the next value in the current section. For segments, an offset in the path.
    index: usize,
    /// The decoded path.
    path: Vec<u8>,
    /// `None` between two values.
    current: Option<ValueSearch>,
    findings: Vec<Finding>,
    work: WorkMeter,
}

/// A group of request values that are inspected together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Section {
    Path,
    /// Most applications treat each path segment as a separate value.
    Segments,
    /// The headers that applications often store.
    Headers,
    Cookies,
    Query,
    Arguments,
    FileNames,
    XmlTexts,
    XmlAttributes,
}

/// A value, with the name that exceptions use for it.
#[derive(Debug, Clone, Copy)]
struct Value<'a> {
    list: List,
    name: &'a [u8],
    bytes: &'a [u8],
}

impl<'a> Value<'a> {
    fn unnamed(list: List, bytes: &'a [u8]) -> Self {
        Self {
            list,
            name: b"",
            bytes,
        }
    }

    /// A field counts as two values: its name at an even `index`, and then its value.
    fn from_field(
        (name, value): (&'a [u8], &'a [u8]),
        index: usize,
        names: List,
        values: List,
    ) -> Self {
        let (list, bytes) = if index.is_multiple_of(2) {
            (names, name)
        } else {
            (values, value)
        };
        Self { list, name, bytes }
    }
}

/// The state of the searches in one value.
#[derive(Debug)]
struct ValueSearch {
    /// The rules that have not run yet.
    rules: &'static [Rule],
    /// The value after a second decoding.
    decoded: Conversion,
    /// True once the current rule has moved on from the raw value to its decoded form.
    reads_decoded: bool,
    search: RuleSearch,
}

/// The search of one rule in a raw or decoded value. The rule's tokenizer runs first. If it finds
/// nothing, the rule's signatures are tried.
#[derive(Debug)]
enum RuleSearch {
    Tokens(SqlSearch, ScriptSearch),
    Signatures(SignatureSearch),
}

impl Default for RuleSearch {
    fn default() -> Self {
        Self::Tokens(SqlSearch::tolerant(), ScriptSearch::default())
    }
}

impl Detection {
    /// Starts an inspection. Its work limit is `work_factor` times the limit for a 256 KiB body.
    pub fn new(work_factor: usize) -> Self {
        let mut work = WorkMeter::for_level(1);
        work.multiply_max(work_factor);
        Self {
            work,
            ..Self::default()
        }
    }

    /// Starts inspecting the path, query, cookies, and headers that applications often store.
    pub fn begin_head(&mut self, request: &Request) {
        self.path = decode_path(request.path());
        self.begin(&[
            Section::Path,
            Section::Segments,
            Section::Headers,
            Section::Cookies,
            Section::Query,
        ]);
    }

    /// Starts inspecting the body's values and file names.
    pub fn begin_body(&mut self) {
        self.begin(&[
            Section::Arguments,
            Section::FileNames,
            Section::XmlTexts,
            Section::XmlAttributes,
        ]);
    }

    fn begin(&mut self, sections: &'static [Section]) {
        self.sections = sections;
        self.index = 0;
        self.current = None;
    }

    /// Continues the current part for about `slice_ns` nanoseconds.
    pub fn advance(
        &mut self,
        request: &Request,
        exceptions: &[Exception],
        slice_ns: usize,
    ) -> Progress {
        self.work.begin_time_slice(slice_ns);
        // Values borrow from the path while `inspect` changes `self`.
        let path = take(&mut self.path);
        let inspected = self.inspect(request, &path, exceptions);
        self.path = path;
        match inspected {
            Ok(()) => Progress::Done,
            Err(Yielded) if self.work.is_exhausted() => Progress::TooMuch,
            Err(Yielded) => Progress::More,
        }
    }

    /// Returns the findings so far.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    fn inspect(
        &mut self,
        request: &Request,
        path: &[u8],
        exceptions: &[Exception],
    ) -> Result<(), Yielded> {
        while let Some((section, rest)) = self.sections.split_first()
            && self.findings.len() < FINDINGS_MAX
        {
            let Some(value) = section.value(self.index, request, path) else {
                self.begin(rest);
                continue;
            };
            self.work.check()?;
            self.inspect_value(value, *section, exceptions)?;
            // A segment is skipped together with its slash.
            self.index += if *section == Section::Segments {
                value.bytes.len() + 1
            } else {
                1
            };
        }
        Ok(())
    }

    fn inspect_value(
        &mut self,
        value: Value<'_>,
        section: Section,
        exceptions: &[Exception],
    ) -> Result<(), Yielded> {
        if self.current.is_none() {
            self.current = self.select_searches(value, section, exceptions);
        }
        let Some(searches) = &mut self.current else {
            return Ok(());
        };

        while let Some((rule, rest)) = searches.rules.split_first()
            && self.findings.len() < FINDINGS_MAX
        {
            let finding = searches.find(*rule, value, &mut self.work)?;
            self.findings.extend(finding);
            searches.rules = rest;
            searches.reads_decoded = false;
        }
        self.current = None;
        Ok(())
    }

    /// Returns `None` if no rule inspects the value.
    fn select_searches(
        &mut self,
        value: Value<'_>,
        section: Section,
        exceptions: &[Exception],
    ) -> Option<ValueSearch> {
        let len = value.bytes.len() + value.name.len();
        self.work.add(VALUE_COST + len * BYTE_COST);

        let candidates = section.rules(value);
        let applies =
            |rule: Rule| candidates.contains(&rule) && !self.is_suppressed(rule, value, exceptions);
        let rules: &[Rule] = match (applies(SQL), applies(SCRIPT)) {
            (true, true) => &[SQL, SCRIPT],
            (true, false) => &[SQL],
            (false, true) => &[SCRIPT],
            (false, false) => return None,
        };
        Some(ValueSearch {
            rules,
            decoded: Conversion::default(),
            reads_decoded: false,
            search: RuleSearch::default(),
        })
    }

    /// True if a finding would be a duplicate, or if an exception covers it.
    fn is_suppressed(&self, rule: Rule, value: Value<'_>, exceptions: &[Exception]) -> bool {
        // The path is inspected as a whole, and in segments.
        if value.list == List::Path && self.findings.iter().any(|earlier| earlier.rule == rule.id) {
            return true;
        }
        exceptions
            .iter()
            .any(|exception| exception.covers(rule, value.list, value.name))
    }
}

impl Section {
    /// Returns the value at `index`, or `None` at the end of the section.
    fn value<'a>(self, index: usize, request: &'a Request, path: &'a [u8]) -> Option<Value<'a>> {
        let body = &request.body;
        let value = match self {
            Self::Path if index == 0 => Value::unnamed(List::Path, path),
            Self::Path => return None,
            Self::Segments => {
                let rest = path.get(index..)?;
                let len = memchr::memchr(b'/', rest).unwrap_or(rest.len());
                Value::unnamed(List::Path, rest.get(..len)?)
            }
            Self::Headers => {
                let Field { name, value } = request.headers.get(index)?;
                Value {
                    list: List::Headers,
                    name,
                    bytes: value,
                }
            }
            // In the next four sections, each field has two indexes: see `Value::from_field`.
            Self::Cookies => {
                let cookie = request.cookies.get(index / 2)?.parts();
                Value::from_field(cookie, index, List::CookieNames, List::Cookies)
            }
            Self::Query => {
                let argument = request.query.get(index / 2)?.parts();
                Value::from_field(argument, index, List::QueryNames, List::QueryArguments)
            }
            Self::Arguments => {
                let argument = body.arguments.get(index / 2)?;
                Value::from_field(argument, index, List::BodyNames, List::BodyArguments)
            }
            Self::FileNames => {
                let File { field, name, .. } = body.files.get(index / 2)?;
                Value::from_field((field, name), index, List::BodyNames, List::Files)
            }
            Self::XmlTexts => Value::unnamed(List::XmlTexts, body.xml_texts.get(index)?),
            Self::XmlAttributes => {
                Value::unnamed(List::XmlAttributes, body.xml_attributes.get(index)?)
            }
        };
        Some(value)
    }

    /// Returns the rules for a value of this section.
    fn rules(self, Value { list, name, bytes }: Value<'_>) -> &'static [Rule] {
        match self {
            Self::Headers if !matches!(name, b"user-agent" | b"referer") => &[],
            // Fast path: alphanumeric values are harmless.
            _ if bytes.iter().all(u8::is_ascii_alphanumeric) => &[],
            Self::Segments => &[SQL],
            // A random session id such as `9--rrsH8…` looks like an SQL comment, and would lock out
            // its user.
            _ if list == List::Cookies && looks_like_session_id(bytes) => &[SCRIPT],
            _ if looks_like_password(bytes) => &[SCRIPT],
            _ => &[SQL, SCRIPT],
        }
    }
}

impl ValueSearch {
    /// Continues the search of a rule in the value, and then in its decoded form.
    fn find(
        &mut self,
        rule: Rule,
        value: Value<'_>,
        work: &mut WorkMeter,
    ) -> Result<Option<Finding>, Yielded> {
        loop {
            let mut bytes = value.bytes;
            if self.reads_decoded {
                let Some(decoded) = decode_again(bytes, &mut self.decoded, work)? else {
                    return Ok(None);
                };
                bytes = decoded;
            }

            let finding = self.search.advance(rule, Value { bytes, ..value }, work)?;
            self.search = RuleSearch::default();
            if finding.is_some() || self.reads_decoded {
                return Ok(finding);
            }
            self.reads_decoded = true;
        }
    }
}

impl RuleSearch {
    /// Continues the search. If it yields, call it again with the same rule and value.
    fn advance(
        &mut self,
        rule: Rule,
        value: Value<'_>,
        work: &mut WorkMeter,
    ) -> Result<Option<Finding>, Yielded> {
        let Value { list, name, bytes } = value;
        loop {
            match self {
                Self::Tokens(sql, script) => {
                    let range = if rule == SQL {
                        sql.advance(bytes, work)?
                    } else {
                        script.advance(bytes, work)?
                    };
                    if let Some(range) = range {
                        return Ok(Some(finding(rule, list, name, bytes, range)));
                    }
                    *self = Self::Signatures(SignatureSearch::default());
                }
                Self::Signatures(search) => {
                    let signatures = if rule == SQL {
                        &signatures::SQL
                    } else {
                        &signatures::SCRIPT
                    };
                    let range = search.advance(signatures, bytes, work)?;
                    return Ok(range.map(|range| finding(rule, list, name, search.text(), range)));
                }
            }
        }
    }
}

/// True for long values with only base64 characters.
fn looks_like_session_id(value: &[u8]) -> bool {
    value.len() >= SESSION_ID_BYTES_MIN
        && value
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_=.".contains(byte))
}

/// True for values such as `Secret!@#`, a common password ending. No database accepts `!@#` after a
/// name or number, unless an earlier quote opens a string.
fn looks_like_password(value: &[u8]) -> bool {
    let ending = memchr::memchr_iter(b'!', value)
        .filter_map(|offset| value.split_at_checked(offset))
        .find(|(_, rest)| rest.starts_with(b"!@#"));
    let Some((before, _)) = ending else {
        return false;
    };

    let is_quote = |byte: &u8| matches!(byte, b'\'' | b'"' | b'`');
    before.last().is_some_and(u8::is_ascii_alphanumeric) && !before.iter().any(is_quote)
}

/// Returns the finding for a match at `range` of the value.
fn finding(rule: Rule, list: List, name: &[u8], value: &[u8], range: Range<usize>) -> Finding {
    // The match is cut to the size of an excerpt. Half of any spare room shows the text before it.
    let match_end = range.start.saturating_add(EXCERPT_BYTES_MAX).min(range.end);
    let match_len = match_end.saturating_sub(range.start);
    let context_len = EXCERPT_BYTES_MAX.saturating_sub(match_len);
    let context_start = range.start.saturating_sub(context_len / 2);

    let excerpt = |start: usize, end: usize| {
        value
            .get(start..end.min(value.len()))
            .unwrap_or_default()
            .to_vec()
    };
    Finding {
        rule: rule.id,
        target: format_target(list.variable(), name),
        value: excerpt(context_start, context_start + EXCERPT_BYTES_MAX),
        matched: excerpt(range.start, match_end),
        score: CRITICAL.into(),
        message: rule.message.to_owned(),
        has_macros: false,
        tags: [rule.tag.to_owned()].into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::Head;

    fn request(path: &str, query: &str, headers: &[(&str, &str)], body: &str) -> Request {
        let head = Head {
            path,
            query: Some(query),
            ..Head::default()
        };
        let headers = headers
            .iter()
            .map(|(name, value)| (*name, value.as_bytes()));
        let mut request = Request::from_head(head, headers);
        crate::run_to_end(request.read_body(body.as_bytes().to_vec())).unwrap();
        request
    }

    /// Inspects a request in turns of this work.
    fn inspect_in_turns(request: &Request, exceptions: &[Exception], turn: usize) -> Vec<Finding> {
        let mut detection = Detection::new(1);
        detection.begin_head(request);
        while detection.advance(request, exceptions, turn) == Progress::More {}
        detection.begin_body();
        while detection.advance(request, exceptions, turn) == Progress::More {}
        detection.findings
    }

    fn inspect(request: &Request, exceptions: &[Exception]) -> Vec<Finding> {
        let findings = inspect_in_turns(request, exceptions, usize::MAX);
        assert_eq!(
            inspect_in_turns(request, exceptions, 1),
            findings,
            "yielding changes the findings"
        );
        findings
    }

    #[test]
    fn a_value_that_is_read_again_and_again_takes_short_turns_until_it_is_too_much() {
        let request = request("/", "", &[], &format!("a='\"{}%2525", "1*".repeat(125_000)));
        for (factor, expected) in [(1, Progress::TooMuch), (8, Progress::Done)] {
            let mut detection = Detection::new(factor);
            detection.begin_body();
            let turns = std::iter::repeat_with(|| detection.advance(&request, &[], 100_000));
            let (count, progress) = turns
                .enumerate()
                .find(|(_, progress)| *progress != Progress::More)
                .unwrap();
            assert_eq!(progress, expected);
            assert!(count > 200, "{count}");
        }
    }

    fn found(request: &Request, exceptions: &[Exception]) -> Vec<String> {
        let findings = inspect(request, exceptions);
        findings
            .iter()
            .map(|finding| format!("{} {}", finding.rule, finding.target))
            .collect()
    }

    #[test]
    fn names_beyond_the_limit_for_names_are_inspected_as_values() {
        let long = "a".repeat(1 << 19);
        let json = format!(r#"{{"{long}": ["", "", {{"<script>": {{"{long}": 1}}}}]}}"#);
        let form = format!("{long}=1&{long}=1&<script>=1");
        for (content_type, body) in [
            ("application/json", json),
            ("application/x-www-form-urlencoded", form),
        ] {
            let headers = [("content-type", content_type.as_bytes())];
            let mut request = Request::from_head(Head::default(), headers.into_iter());
            request.is_tolerant = true;
            crate::run_to_end(request.read_body(body.into_bytes())).unwrap();
            let findings = inspect_in_turns(&request, &[], usize::MAX);
            assert_eq!(findings.len(), 1, "{content_type}");
        }
    }

    #[test]
    fn a_bulk_request_beyond_the_limit_for_names_adds_each_name_once() {
        let records = [r#"{"first_name": "a", "tags": ["b"]}"#; 100].join(",");
        let body = format!(r#"{{"{}": [{records}]}}"#, "a".repeat(1 << 19));
        let headers = [("content-type", &b"application/json"[..])];
        let mut request = Request::from_head(Head::default(), headers.into_iter());
        request.is_tolerant = true;
        crate::run_to_end(request.read_body(body.into_bytes())).unwrap();

        let values = request.body.arguments.iter().map(|(_, value)| value);
        let names: Vec<_> = values.filter(|value| value.starts_with(b".")).collect();
        assert_eq!(names, [&b".tags.0"[..], b".first_name"]);
    }

    #[test]
    fn every_part_of_a_request_is_inspected() {
        let sql = "1'%20or%20'1'='1";
        let all = |path: &str, query: &str, headers: &[(&str, &str)], body: &str| {
            found(&request(path, query, headers, body), &[])
        };
        assert_eq!(
            all(
                "/a/1/b-c.html",
                "q=x+y&z=1-2",
                &[("user-agent", "curl/8.1")],
                "a=b+c"
            ),
            [""; 0]
        );
        assert_eq!(
            all(&format!("/users/{sql}/orders"), "", &[], ""),
            ["942100 REQUEST_FILENAME"]
        );
        assert_eq!(all("/", &format!("q={sql}"), &[], ""), ["942100 ARGS:q"]);
        assert_eq!(
            all("/", "<script>=1", &[], ""),
            ["941100 ARGS_NAMES:<script>"]
        );
        assert_eq!(
            all("/", "", &[("cookie", &format!("a={sql}"))], ""),
            ["942100 REQUEST_COOKIES:a"]
        );
        assert_eq!(
            all("/", "", &[("referer", "<script>")], ""),
            ["941100 REQUEST_HEADERS:referer"]
        );
        assert_eq!(all("/", "", &[], "a=<script>"), ["941100 ARGS:a"]);

        let json = [("content-type", "application/json")];
        assert_eq!(
            all("/", "", &json, r#"{"a":["<script>"]}"#),
            ["941100 ARGS:json.a.0"]
        );

        let xml = [("content-type", "text/xml")];
        assert_eq!(
            all("/", "", &xml, "<a b='&lt;script>'>&lt;script></a>"),
            ["941100 XML:/*", "941100 XML://@*"]
        );

        let multipart = [("content-type", "multipart/form-data; boundary=x")];
        let file = "--x\r\nContent-Disposition: form-data; name=f; filename=\"<script>\"\r\n\r\n\
                    <script>\r\n--x--";
        assert_eq!(
            all("/", "", &multipart, file),
            ["941100 FILES:f"],
            "the content of files is not inspected"
        );
        let file = "--x\r\nContent-Disposition: form-data; name=\"<script>\"; filename=a\r\n\r\n\
                    1\r\n--x--";
        assert_eq!(
            all("/", "", &multipart, file),
            ["941100 ARGS_NAMES:<script>"]
        );
        // Some applications decode twice.
        assert_eq!(all("/", "q=%253Cscript%253E", &[], ""), ["941100 ARGS:q"]);
    }

    #[test]
    fn usual_requests_have_no_findings() {
        let headers = [
            (
                "user-agent",
                "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) \
                 Chrome/130.0.0.0 Safari/537.36",
            ),
            (
                "referer",
                "https://www.search.example/results?q=red+shoes&page=2&sort=-price#top",
            ),
            (
                "cookie",
                "_ga=GA1.2.1203.1698; theme=dark; cart=[1,2]; \
                 t=eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2ln-bmF0_dXJl",
            ),
            ("content-type", "application/json"),
        ];
        let body = r#"{"name": "Ann O'Neil", "bio": "I <3 maps & music; call me (maybe) at 9 -- or later!", "ids": [1, 2],
            "at": "2026-10-27T10:00:00+01:00", "url": "https://a.example/x?y=z", "price": 19.90, "html": "<b>new</b>"}"#;
        let path = "/de/products/red-shoes--size-42_(new)/reviews.html";
        assert_eq!(
            found(
                &request(
                    path,
                    "q=5+%3C+6&from=2026-01-01&filter[a]=b",
                    &headers,
                    body
                ),
                &[]
            ),
            [""; 0]
        );
    }

    #[test]
    fn random_cookies_are_harmless() {
        let found = |cookie: &str| found(&request("/", "", &[("cookie", cookie)], ""), &[]);
        assert_eq!(found("s=9--rrsH8woQdPN6RCm4gDfmStNnxwNU"), [""; 0]);
        assert_eq!(found("s=9--"), ["942100 REQUEST_COOKIES:s"]);
        assert_eq!(
            found("s=9-- rrsH8woQdPN6RCm4gDfmStNnxwNU"),
            ["942100 REQUEST_COOKIES:s"]
        );
    }

    #[test]
    fn passwords_are_harmless() {
        let found = |query: &str| found(&request("/", query, &[], ""), &[]);
        assert_eq!(found("p=Secret!@%23$"), [""; 0]);
        assert_eq!(found("p=a'!@%23'or+1=1--"), ["942100 ARGS:p"]);
    }

    #[test]
    fn exceptions_cover_one_target() {
        let request = request("/", "a=<script>&pref_a=<script>", &[], "a='or+1=1--");
        let rules = |ids: &[u32], target: &str| Exception::for_rules(ids, Some(target)).unwrap();
        let a = "941100 ARGS:a";
        let pref = "941100 ARGS:pref_a";
        assert_eq!(found(&request, &[]), [a, pref, "942100 ARGS:a"]);
        assert_eq!(
            found(&request, &[rules(&[941_100], "ARGS:A")]),
            [pref, "942100 ARGS:a"]
        );
        assert_eq!(
            found(&request, &[rules(&[941_100, 942_100], "ARGS")]),
            [""; 0]
        );
        assert_eq!(
            found(&request, &[rules(&[942_100], "ARGS_GET:a")]),
            [a, pref, "942100 ARGS:a"]
        );
        assert_eq!(
            found(&request, &[rules(&[942_100], "ARGS_POST:a")]),
            [a, pref]
        );
        let tag = Exception::for_tag("attack-xss", Some("ARGS:/^pref_/")).unwrap();
        assert_eq!(found(&request, &[tag]), [a, "942100 ARGS:a"]);
    }

    #[test]
    fn findings_show_the_part_that_matches() {
        let value = format!("{}<script>{}", "a ".repeat(200), "b ".repeat(200));
        let findings = inspect(&request("/", &format!("q={value}"), &[], ""), &[]);
        let [finding] = &*findings else {
            panic!("{findings:?}")
        };
        assert!(
            String::from_utf8_lossy(&finding.value).contains("a <script>b"),
            "{finding:?}"
        );
        assert_eq!(
            (finding.value.len(), &*finding.matched),
            (EXCERPT_BYTES_MAX, &b"<script"[..])
        );
    }

    #[test]
    fn an_exception_can_ignore_bodies_that_are_unclear() {
        let reason = Unclear::Malformed("its body is not valid JSON");
        let finding = unclear_body(reason, &[]).unwrap();
        assert_eq!(
            (finding.target.as_str(), finding.value.as_slice()),
            ("REQUEST_BODY", &b"its body is not valid JSON"[..])
        );
        let exception = Exception::for_rules(&[200_002], Some("REQUEST_BODY")).unwrap();
        assert_eq!(unclear_body(reason, &[exception]), None);
    }

    #[test]
    fn the_number_of_findings_is_limited() {
        let query = vec!["a=<script>"; 1000].join("&");
        assert_eq!(
            inspect(&request("/", &query, &[], ""), &[]).len(),
            FINDINGS_MAX
        );
    }
}
