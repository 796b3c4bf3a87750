//! Inspects requests without a rule set, for SQL injection and cross-site scripting.

use std::ops::Range;

use crate::{
    escapes::{decode_again, decode_path},
    exception::Exception,
    find_script, find_sql,
    request::{Field, Request},
    target::Variable,
    unclear::Unclear,
};

/// The most findings of a request. The rest is then not inspected.
pub const FINDINGS_MAX: usize = 100;
/// The score of a finding: that of critical rules in CRS.
pub const CRITICAL: u32 = 5;
/// The most bytes that are kept of a value.
const VALUE_MAX: usize = 100;

/// A rule that works without a rule set. The ids and tags are those of CRS and of ModSecurity, so that
/// exceptions remain valid when a rule set is added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// Its number in exceptions.
    pub id: u32,
    /// Its tag in exceptions.
    pub tag: &'static str,
}

/// Finds SQL injection.
const SQL: Rule = Rule { id: 942_100, tag: "attack-sqli" };
/// Finds cross-site scripting.
const SCRIPT: Rule = Rule { id: 941_100, tag: "attack-xss" };
/// Finds requests that applications may read in different ways.
const UNCLEAR: Rule = Rule { id: 200_002, tag: "attack-protocol" };

/// The rule in findings about bodies that are too large to be inspected. It has no exceptions.
pub const TOO_LARGE_RULE: u32 = 200_008;

/// All rules that work without a rule set.
pub const RULES: [Rule; 3] = [SQL, SCRIPT, UNCLEAR];

/// Something suspicious in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The id of the rule.
    pub rule: u32,
    /// Where it was found, written as in exceptions: `ARGS:comment`.
    pub target: String,
    /// The part of the value around the match.
    pub value: String,
    /// The part that shows the attack.
    pub matched: String,
    /// How much it adds to the score of the request.
    pub score: u32,
}

/// Returns the finding for a body that applications may read in different ways, unless an exception for
/// `REQUEST_BODY` ignores it.
pub fn unclear_body(reason: Unclear, exceptions: &[Exception]) -> Option<Finding> {
    unclear(Variable::Body, reason, exceptions)
}

/// Returns the finding for a head with too many values, unless an exception for `REQUEST_LINE` ignores it.
pub fn unclear_head(reason: Unclear, exceptions: &[Exception]) -> Option<Finding> {
    unclear(Variable::Head, reason, exceptions)
}

fn unclear(variable: Variable, reason: Unclear, exceptions: &[Exception]) -> Option<Finding> {
    let is_ignored = exceptions.iter().any(|exception| exception.covers(UNCLEAR, variable, b""));
    let (target, value) = (variable.target(b""), reason.to_string());
    (!is_ignored).then_some(Finding {
        rule: UNCLEAR.id,
        target,
        value,
        matched: String::new(),
        score: CRITICAL,
    })
}

/// Inspects the path, the query, the cookies, and the headers that applications often store.
pub fn inspect_head(request: &Request, exceptions: &[Exception]) -> Vec<Finding> {
    let mut inspection = Inspection { exceptions, findings: Vec::new() };
    let path = decode_path(request.path());
    inspection.value(Variable::Path, b"", &path);
    // A segment is a value of its own in most applications.
    for segment in path.split(|byte| *byte == b'/') {
        inspection.find(SQL, find_sql, Variable::Path, b"", segment);
    }
    for header in request.headers.iter().filter(|header| matches!(&*header.name, b"user-agent" | b"referer"))
    {
        inspection.value(Variable::Header, &header.name, &header.value);
    }
    inspection.fields(&request.cookies, Variable::Cookie, Variable::CookieName);
    inspection.fields(&request.query, Variable::QueryArgument, Variable::QueryName);
    inspection.findings
}

/// Inspects the values of the body, and the names of its files.
pub fn inspect_body(request: &Request, exceptions: &[Exception]) -> Vec<Finding> {
    let mut inspection = Inspection { exceptions, findings: Vec::new() };
    let body = &request.body;
    inspection.fields(&body.arguments, Variable::BodyArgument, Variable::BodyName);
    body.files.iter().for_each(|file| inspection.value(Variable::File, &file.field, &file.name));
    body.xml_texts.iter().for_each(|text| inspection.value(Variable::XmlText, b"", text));
    body.xml_attributes.iter().for_each(|text| inspection.value(Variable::XmlAttribute, b"", text));
    inspection.findings
}

#[derive(Debug)]
struct Inspection<'a> {
    exceptions: &'a [Exception],
    findings: Vec<Finding>,
}

impl Inspection<'_> {
    fn fields(&mut self, fields: &[Field], value: Variable, name: Variable) {
        for field in fields {
            self.value(name, &field.name, &field.name);
            self.value(value, &field.name, &field.value);
        }
    }

    /// Inspects a value with the name that exceptions use for it.
    fn value(&mut self, variable: Variable, name: &[u8], value: &[u8]) {
        // Most values are harmless because of their bytes alone.
        if value.iter().all(u8::is_ascii_alphanumeric) {
            return;
        }
        // A random session id such as `9--rrsH8…` is no comment of SQL. It would lock out its user.
        if !(variable == Variable::Cookie && is_token(value) || is_password(value)) {
            self.find(SQL, find_sql, variable, name, value);
        }
        self.find(SCRIPT, find_script, variable, name, value);
    }

    fn find(
        &mut self,
        rule: Rule,
        find: fn(&[u8]) -> Option<Range<usize>>,
        variable: Variable,
        name: &[u8],
        value: &[u8],
    ) {
        let is_ignored = || self.exceptions.iter().any(|exception| exception.covers(rule, variable, name));
        if self.findings.len() >= FINDINGS_MAX || is_ignored() {
            return;
        }
        let finding =
            |value: &[u8]| find(value).map(|found| self::finding(rule, variable, name, value, found));
        let found = finding(value).or_else(|| finding(&decode_again(value)?));
        // The path is inspected as a whole, and in segments.
        if let Some(finding) = found
            && !(variable == Variable::Path && self.findings.iter().any(|earlier| earlier.rule == rule.id))
        {
            self.findings.push(finding);
        }
    }
}

/// True for long values that are only base64.
fn is_token(value: &[u8]) -> bool {
    value.len() >= 16 && value.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_=.".contains(byte))
}

/// True for texts such as `Secret!@#`, with which many passwords end. No database accepts `!@#` after a name or
/// number, unless a quote before makes it a text.
fn is_password(value: &[u8]) -> bool {
    let before = memchr::memmem::find(value, b"!@#").and_then(|at| value.get(..at));
    before.is_some_and(|before| {
        before.last().is_some_and(u8::is_ascii_alphanumeric)
            && !before.iter().any(|byte| matches!(byte, b'\'' | b'"' | b'`'))
    })
}

fn finding(rule: Rule, variable: Variable, name: &[u8], value: &[u8], found: Range<usize>) -> Finding {
    let end = found.start.saturating_add(VALUE_MAX).min(found.end);
    // Show some text before the match if there is room.
    let room = VALUE_MAX.saturating_sub(end - found.start.min(end));
    let start = found.start.saturating_sub(room / 2);
    let text = |range: Range<usize>| {
        String::from_utf8_lossy(value.get(range.start..range.end.min(value.len())).unwrap_or_default())
            .into_owned()
    };
    Finding {
        rule: rule.id,
        target: variable.target(name),
        value: text(start..start + VALUE_MAX),
        matched: text(found.start..end),
        score: CRITICAL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::Head;

    fn request(path: &str, query: &str, headers: &[(&str, &str)], body: &str) -> Request {
        let head = Head { path, query: Some(query), ..Head::default() };
        let headers = headers.iter().map(|(name, value)| (*name, value.as_bytes()));
        let mut request = Request::from_head(head, headers);
        request.read_body(body.as_bytes().to_vec()).unwrap();
        request
    }

    fn found(request: &Request, exceptions: &[Exception]) -> Vec<String> {
        let findings = [inspect_head(request, exceptions), inspect_body(request, exceptions)].concat();
        findings.iter().map(|finding| format!("{} {}", finding.rule, finding.target)).collect()
    }

    #[test]
    fn every_part_of_a_request_is_inspected() {
        let sql = "1'%20or%20'1'='1";
        let all = |path: &str, query: &str, headers: &[(&str, &str)], body: &str| {
            found(&request(path, query, headers, body), &[])
        };
        assert_eq!(all("/a/1/b-c.html", "q=x+y&z=1-2", &[("user-agent", "curl/8.1")], "a=b+c"), [""; 0]);
        assert_eq!(all(&format!("/users/{sql}/orders"), "", &[], ""), ["942100 REQUEST_FILENAME"]);
        assert_eq!(all("/", &format!("q={sql}"), &[], ""), ["942100 ARGS:q"]);
        assert_eq!(all("/", "<script>=1", &[], ""), ["941100 ARGS_NAMES:<script>"]);
        assert_eq!(all("/", "", &[("cookie", &format!("a={sql}"))], ""), ["942100 REQUEST_COOKIES:a"]);
        assert_eq!(all("/", "", &[("referer", "<script>")], ""), ["941100 REQUEST_HEADERS:referer"]);
        assert_eq!(all("/", "", &[], "a=<script>"), ["941100 ARGS:a"]);
        let json = [("content-type", "application/json")];
        assert_eq!(all("/", "", &json, r#"{"a":["<script>"]}"#), ["941100 ARGS:json.a.0"]);
        let xml = [("content-type", "text/xml")];
        assert_eq!(
            all("/", "", &xml, "<a b='&lt;script>'>&lt;script></a>"),
            ["941100 XML:/*", "941100 XML://@*"]
        );
        let multipart = [("content-type", "multipart/form-data; boundary=x")];
        let file =
            "--x\r\nContent-Disposition: form-data; name=f; filename=\"<script>\"\r\n\r\n<script>\r\n--x--";
        assert_eq!(
            all("/", "", &multipart, file),
            ["941100 FILES:f"],
            "the content of files is not inspected"
        );
        // Some applications decode twice.
        assert_eq!(all("/", "q=%253Cscript%253E", &[], ""), ["941100 ARGS:q"]);
    }

    #[test]
    fn usual_requests_have_no_findings() {
        let headers = [
            (
                "user-agent",
                "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/130.0.0.0 Safari/537.36",
            ),
            ("referer", "https://www.search.example/results?q=red+shoes&page=2&sort=-price#top"),
            (
                "cookie",
                "_ga=GA1.2.1203.1698; theme=dark; cart=[1,2]; t=eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2ln-bmF0_dXJl",
            ),
            ("content-type", "application/json"),
        ];
        let body = r#"{"name": "Ann O'Neil", "bio": "I <3 maps & music; call me (maybe) at 9 -- or later!", "ids": [1, 2],
            "at": "2026-10-27T10:00:00+01:00", "url": "https://a.example/x?y=z", "price": 19.90, "html": "<b>new</b>"}"#;
        let path = "/de/products/red-shoes--size-42_(new)/reviews.html";
        assert_eq!(
            found(&request(path, "q=5+%3C+6&from=2026-01-01&filter[a]=b", &headers, body), &[]),
            [""; 0]
        );
    }

    #[test]
    fn random_cookies_are_harmless() {
        let found = |cookie: &str| found(&request("/", "", &[("cookie", cookie)], ""), &[]);
        assert_eq!(found("s=9--rrsH8woQdPN6RCm4gDfmStNnxwNU"), [""; 0]);
        assert_eq!(found("s=9--"), ["942100 REQUEST_COOKIES:s"]);
        assert_eq!(found("s=9-- rrsH8woQdPN6RCm4gDfmStNnxwNU"), ["942100 REQUEST_COOKIES:s"]);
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
        let (a, pref) = ("941100 ARGS:a", "941100 ARGS:pref_a");
        assert_eq!(found(&request, &[]), [a, pref, "942100 ARGS:a"]);
        assert_eq!(found(&request, &[rules(&[941_100], "ARGS:A")]), [pref, "942100 ARGS:a"]);
        assert_eq!(found(&request, &[rules(&[941_100, 942_100], "ARGS")]), [""; 0]);
        assert_eq!(found(&request, &[rules(&[942_100], "ARGS_GET:a")]), [a, pref, "942100 ARGS:a"]);
        assert_eq!(found(&request, &[rules(&[942_100], "ARGS_POST:a")]), [a, pref]);
        let tag = Exception::for_tag("attack-xss", Some("ARGS:/^pref_/")).unwrap();
        assert_eq!(found(&request, &[tag]), [a, "942100 ARGS:a"]);
    }

    #[test]
    fn findings_show_the_part_that_matches() {
        let value = format!("{}<script>{}", "a ".repeat(200), "b ".repeat(200));
        let findings = inspect_head(&request("/", &format!("q={value}"), &[], ""), &[]);
        let [finding] = &*findings else { panic!("{findings:?}") };
        assert!(finding.value.contains("a <script>b"), "{finding:?}");
        assert_eq!((finding.value.len(), &*finding.matched), (VALUE_MAX, "<script"));
    }

    #[test]
    fn an_exception_can_ignore_bodies_that_are_unclear() {
        let reason = Unclear::Malformed("its body is not valid JSON");
        let finding = unclear_body(reason, &[]).unwrap();
        assert_eq!(
            (finding.target.as_str(), finding.value.as_str()),
            ("REQUEST_BODY", "its body is not valid JSON")
        );
        let exception = Exception::for_rules(&[200_002], Some("REQUEST_BODY")).unwrap();
        assert_eq!(unclear_body(reason, &[exception]), None);
    }

    #[test]
    fn the_number_of_findings_is_limited() {
        let query = vec!["a=<script>"; 1000].join("&");
        assert_eq!(inspect_head(&request("/", &query, &[], ""), &[]).len(), FINDINGS_MAX);
    }
}
