//! A line of the access log, as text or JSON. It does not contain the query, which may contain keys
//! and other secrets.

use std::{
    borrow::Cow,
    fmt,
    io::Write,
    net::IpAddr,
    time::{Duration, SystemTime},
};

use serde::Serialize;

use super::{Entry, StepLine};
use crate::{message::reason::Reason, observe::Outcome};

/// The longest method, host and path in a line, in bytes; the rest is cut off.
const METHOD_BYTES_MAX: usize = 32;
const HOST_BYTES_MAX: usize = 255;
const PATH_BYTES_MAX: usize = 2_048;

/// The fields of a line. Fields without a value are left out.
#[derive(Debug, Serialize)]
pub(super) struct Line<'e> {
    pub(super) timestamp: Timestamp,
    pub(super) client: IpAddr,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) method: Option<&'e str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) host: Option<Cow<'e, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) path: Option<&'e str>,
    pub(super) status: u16,
    /// The reason why the gateway itself rejected the request or failed to serve it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<&'static str>,
    /// The policy that rejected the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) policy: Option<&'e str>,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
    pub(super) duration_ms: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) route: Option<&'e str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) consumer: Option<&'e str>,
    /// The policy that found the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) auth: Option<&'e str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) upstream: Option<&'e str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<&'e str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) target_ms: Option<f64>,
    pub(super) retries: u32,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) hedges: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) hedge_won: bool,
    /// What the cache has done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cache: Option<&'static str>,
    /// The rule of a firewall that has found something.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) waf: Option<u32>,
    /// The score of what firewalls have found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) score: Option<u32>,
    /// The steps of a composition.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub(super) steps: &'e [StepLine],
    pub(super) request_id: &'e str,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl<'e> Line<'e> {
    pub(super) fn new(entry: &'e Entry, now: SystemTime, outcome: &Outcome) -> Self {
        let Outcome { status, reason, bytes_in, bytes_out, duration } = *outcome;
        let head = entry.head.as_ref();
        let host = head.and_then(|head| head.host.as_ref());
        Self {
            timestamp: Timestamp(now),
            client: entry.client,
            method: head.map(|head| truncate(head.method.as_str(), METHOD_BYTES_MAX)),
            host: host.map(|host| {
                let end = host.len().min(HOST_BYTES_MAX);
                String::from_utf8_lossy(&host.as_bytes()[..end])
            }),
            path: head.map(|head| truncate(head.uri.path(), PATH_BYTES_MAX)),
            status: status.as_u16(),
            reason: reason.map(Reason::as_str),
            policy: entry.policy.as_ref().map(|name| name.as_str()),
            bytes_in,
            bytes_out,
            duration_ms: millis(duration),
            route: entry.route.as_ref().map(|name| name.as_str()),
            auth: entry.auth.as_ref().map(|name| name.as_str()),
            consumer: entry.consumer.as_ref().map(|name| name.as_str()),
            upstream: entry.upstream.as_ref().map(|name| name.as_str()),
            target: entry.target.as_deref(),
            // An attempt that is still running ends with the request.
            target_ms: entry.attempt_began.map(|began| began.elapsed()).or(entry.target_time).map(millis),
            retries: entry.attempts.saturating_sub(1 + entry.hedges),
            hedges: entry.hedges,
            hedge_won: entry.hedge_won,
            cache: entry.cache,
            waf: entry.attack.map(|attack| attack.rule),
            score: entry.attack.map(|attack| attack.score),
            steps: &entry.steps,
            request_id: entry.id.to_str().unwrap_or_default(),
        }
    }

    /// The line without its longest parts.
    pub(super) fn shortened(&self, path_bytes_max: usize) -> Self {
        Self {
            timestamp: Timestamp(self.timestamp.0),
            host: self.host.clone(),
            path: self.path.map(|path| truncate(path, path_bytes_max)),
            steps: &[],
            ..*self
        }
    }

    /// Writes the line as a JSON object.
    pub(super) fn json(&self, to: &mut Vec<u8>) {
        json(self, to);
    }

    /// Writes the line as text.
    pub(super) fn text(&self, to: &mut Vec<u8>) {
        let word = |word: Option<&str>| word.map_or_else(|| "-".to_owned(), escape_word);
        let mut text = format!(
            "{} {} {} {} {} {} in={} out={} ms={}",
            self.timestamp,
            self.client,
            word(self.method),
            word(self.host.as_deref()),
            word(self.path),
            self.status,
            self.bytes_in,
            self.bytes_out,
            self.duration_ms,
        );
        let words = [
            ("reason", self.reason),
            ("policy", self.policy),
            ("route", self.route),
            ("consumer", self.consumer),
            ("auth", self.auth),
            ("upstream", self.upstream),
            ("target", self.target),
            ("cache", self.cache),
        ];
        for (name, value) in words {
            if let Some(value) = value {
                text.extend([" ", name, "=", &escape_word(value)]);
            }
        }
        // Writing to a Vec never fails.
        let _ = to.write_all(text.as_bytes());
        if let Some(ms) = self.target_ms {
            let _ = write!(to, " target_ms={ms}");
        }
        let _ = write!(to, " retries={}", self.retries);
        if self.hedges > 0 {
            let _ = write!(to, " hedges={} hedge_won={}", self.hedges, self.hedge_won);
        }
        if let (Some(rule), Some(score)) = (self.waf, self.score) {
            let _ = write!(to, " waf={rule} score={score}");
        }
        for (at, step) in self.steps.iter().enumerate() {
            let status = step.status.map(|status| status.to_string());
            let result = step.reason.or(status.as_deref()).unwrap_or(step.outcome);
            let before = if at == 0 { " steps=" } else { "," };
            let _ = write!(to, "{before}{}:{result}:{}ms", step.step, step.ms);
        }
        let _ = writeln!(to, " id={}", escape_word(self.request_id));
    }
}

/// Writes an object as a line of JSON.
pub(super) fn json(line: &impl Serialize, to: &mut Vec<u8>) {
    let before = to.len();
    match serde_json::to_writer(&mut *to, line) {
        Ok(()) => to.push(b'\n'),
        // This never happens for texts and finite numbers.
        Err(_) => to.truncate(before),
    }
}

/// Returns the duration in milliseconds, with a precision of microseconds.
pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// The text as one word. Bytes with which a client could end the line or begin another word are
/// escaped.
pub(super) fn escape_word(text: &str) -> String {
    let mut word = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_graphic() {
            word.push(char::from(byte));
        } else {
            word.push_str(&format!("%{byte:02X}"));
        }
    }
    word
}

/// A time that is formatted only if a line is written.
#[derive(Debug)]
pub(super) struct Timestamp(SystemTime);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&timestamp(self.0))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&timestamp(self.0))
    }
}

/// Formats a time as in RFC 3339, in UTC, with milliseconds.
pub(super) fn timestamp(time: SystemTime) -> String {
    let passed = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let (days, second) = (passed.as_secs() / 86_400, passed.as_secs() % 86_400);
    let (year, month, day) = date(days);
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    let ms = passed.subsec_millis();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

/// Returns year, month and day for a number of days since the Unix epoch. Years begin in March, so
/// that a leap day is the last day of its year. Eras of 400 years all have the same length.
fn date(days: u64) -> (u64, u64, u64) {
    const DAYS_TO_EPOCH: u64 = 719_468; // from the 1st of March of the year 0
    const DAYS_PER_ERA: u64 = 146_097;
    let days = days + DAYS_TO_EPOCH;
    let (era, day) = (days / DAYS_PER_ERA, days % DAYS_PER_ERA);
    let leap_days = day / 1_460 - day / 36_524 + day / (DAYS_PER_ERA - 1);
    let year = (day - leap_days) / 365;
    let day = day - (year * 365 + year / 4 - year / 100);
    // Counted from March, every five months have 153 days.
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (month, later) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    (era * 400 + year + later, month, day)
}

#[cfg(test)]
mod tests {
    use http::{HeaderValue, StatusCode};
    use proptest::prelude::*;

    use super::*;
    use crate::observe::access::Note;

    const OUTCOME: Outcome = Outcome {
        status: StatusCode::OK,
        reason: None,
        bytes_in: 0,
        bytes_out: 7,
        duration: Duration::from_micros(1_500),
    };

    #[test]
    fn values_can_not_break_a_line() {
        let id = HeaderValue::from_static("id");
        let entry = Entry::new(IpAddr::from([192, 0, 2, 1]), id);
        let line = |path| Line {
            path: Some(path),
            reason: Some("no_route"),
            ..Line::new(&entry, SystemTime::UNIX_EPOCH, &OUTCOME)
        };
        let mut text = Vec::new();
        line("/a b\n\"é").text(&mut text);
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "1970-01-01T00:00:00.000Z 192.0.2.1 - - /a%20b%0A\"%C3%A9 200 in=0 out=7 ms=1.5 reason=no_route retries=0 id=id\n"
        );
        let mut json = Vec::new();
        line("/a b\n\"é").json(&mut json);
        let json = String::from_utf8(json).unwrap();
        assert!(json.ends_with("}\n") && json.lines().count() == 1, "{json}");
        let read: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!((&read["path"], &read["duration_ms"]), (&"/a b\n\"é".into(), &1.5.into()));
    }

    #[test]
    fn hedges_are_logged_and_are_not_retries() {
        let mut entry = Entry::new(IpAddr::from([192, 0, 2, 1]), HeaderValue::from_static("id"));
        (entry.attempts, entry.hedges, entry.hedge_won) = (3, 1, true);
        let line = Line::new(&entry, SystemTime::UNIX_EPOCH, &OUTCOME);
        let (mut text, mut json) = (Vec::new(), Vec::new());
        line.text(&mut text);
        assert!(String::from_utf8(text).unwrap().ends_with(" retries=1 hedges=1 hedge_won=true id=id\n"));
        line.json(&mut json);
        let read: serde_json::Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(
            (&read["retries"], &read["hedges"], &read["hedge_won"]),
            (&1.into(), &1.into(), &true.into())
        );
    }

    #[test]
    fn attacks_are_logged_with_their_rule() {
        let mut entry = Entry::new(IpAddr::from([192, 0, 2, 1]), HeaderValue::from_static("id"));
        entry.attack = Some(super::super::Attack { rule: 942_100, score: 5 });
        let line = Line::new(&entry, SystemTime::UNIX_EPOCH, &OUTCOME);
        let mut text = Vec::new();
        line.text(&mut text);
        assert!(String::from_utf8(text).unwrap().ends_with(" retries=0 waf=942100 score=5 id=id\n"));
    }

    #[test]
    fn a_running_attempt_has_a_time() {
        let mut note =
            Note(Some(Box::new(Entry::new(IpAddr::from([192, 0, 2, 1]), HeaderValue::from_static("id")))));
        let upstream = model::Name::new("u").unwrap();
        note.attempt(&upstream, "first");
        note.end_attempt();
        let told = |entry: &Entry| Line::new(entry, SystemTime::UNIX_EPOCH, &OUTCOME).target_ms;
        note.0.as_mut().unwrap().target_time = Some(Duration::from_secs(3_600));
        assert_eq!(told(note.0.as_deref().unwrap()), Some(3_600_000.0));
        // The line contains the time of the last attempt.
        note.attempt(&upstream, "second");
        assert!(told(&note.take().unwrap()).is_some_and(|ms| ms < 3_600_000.0));
    }

    #[test]
    fn long_words_are_cut() {
        assert_eq!(truncate("aé", 2), "a");
        assert_eq!(truncate("aé", 3), "aé");
    }

    proptest! {
        #[test]
        fn dates_are_correct(seconds in 0..253_402_300_800_u64) {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            // "Sun, 06 Nov 1994 08:49:37 GMT"
            let want = httpdate::fmt_http_date(time);
            let months = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
            let month = months.iter().position(|month| *month == &want[8..11]).unwrap() + 1;
            let want = format!("{}-{month:02}-{}T{}.000Z", &want[12..16], &want[5..7], &want[17..25]);
            prop_assert_eq!(timestamp(time), want);
        }
    }
}
