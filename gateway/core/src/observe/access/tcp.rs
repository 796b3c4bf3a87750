//! The access log's line for a connection to a TCP route.

use std::{net::IpAddr, time::Duration};

use serde::Serialize;

use super::{
    format,
    line::{Item, millis},
};

/// The fields of a line for a TCP connection. Fields without a value are omitted.
#[derive(Debug)]
pub struct TcpLine<'p> {
    pub client: IpAddr,
    /// The listener's name.
    pub listener: &'p str,
    /// The host name in the client's ClientHello.
    pub sni: Option<&'p str>,
    /// How the connection ended, in one word.
    pub end: &'p str,
    /// The number of bytes from the client.
    pub bytes_in: u64,
    /// The number of bytes from the target.
    pub bytes_out: u64,
    pub took: Duration,
    pub route: Option<&'p str>,
    pub upstream: Option<&'p str>,
    pub target: Option<&'p str>,
    /// How long it took to connect to the target.
    pub target_took: Option<Duration>,
    /// The number of attempts to connect to a target.
    pub attempts: u32,
}

#[derive(Serialize)]
struct Json<'p> {
    timestamp: String,
    client: IpAddr,
    listener: &'p str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sni: Option<&'p str>,
    end: &'p str,
    bytes_in: u64,
    bytes_out: u64,
    duration_ms: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    tcp_route: Option<&'p str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upstream: Option<&'p str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<&'p str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_ms: Option<f64>,
    retries: u32,
}

impl TcpLine<'_> {
    /// Writes the line as a JSON object. `now_us` is the time in microseconds since 1970.
    pub(super) fn json(&self, now_us: u64, to: &mut Vec<u8>) {
        let mut timestamp = Vec::new();
        format::plain(Item::Time(now_us), &mut timestamp);
        let json = Json {
            timestamp: String::from_utf8(timestamp).unwrap_or_default(),
            client: self.client,
            listener: self.listener,
            sni: self.sni,
            end: self.end,
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
            duration_ms: millis(self.took),
            tcp_route: self.route,
            upstream: self.upstream,
            target: self.target,
            target_ms: self.target_took.map(millis),
            retries: self.attempts.saturating_sub(1),
        };
        format::json(&json, to);
    }

    /// Writes the line as text.
    pub(super) fn text(&self, now_us: u64, to: &mut Vec<u8>) {
        format::plain(Item::Time(now_us), to);
        let words = ["TCP", self.listener, self.sni.unwrap_or_default(), self.end].map(Item::Text);
        for word in std::iter::once(Item::Address(self.client)).chain(words) {
            to.push(b' ');
            format::plain(word, to);
        }
        let pairs = [
            ("in", Some(Item::Number(self.bytes_in))),
            ("out", Some(Item::Number(self.bytes_out))),
            ("ms", Some(Item::Millis(self.took))),
            ("tcp_route", self.route.map(Item::Text)),
            ("upstream", self.upstream.map(Item::Text)),
            ("target", self.target.map(Item::Text)),
            ("target_ms", self.target_took.map(Item::Millis)),
            ("retries", Some(Item::Number(self.attempts.saturating_sub(1).into()))),
        ];
        for (name, item) in pairs {
            if let Some(item) = item {
                format::pair(name, item, to);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_values_are_omitted() {
        let line = TcpLine {
            client: IpAddr::from([192, 0, 2, 1]),
            listener: "postgres",
            sni: None,
            end: "closed",
            bytes_in: 7,
            bytes_out: 8,
            took: Duration::from_micros(1_500),
            route: Some("db"),
            upstream: Some("pool"),
            target: Some("10.0.0.1:5432"),
            target_took: Some(Duration::from_micros(250)),
            attempts: 2,
        };
        let (mut text, mut json) = (Vec::new(), Vec::new());
        line.text(0, &mut text);
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "1970-01-01T00:00:00.000Z 192.0.2.1 TCP postgres - closed in=7 out=8 ms=1.5 tcp_route=db upstream=pool \
             target=10.0.0.1:5432 target_ms=0.25 retries=1"
        );
        TcpLine { sni: Some("a b\n"), route: None, ..line }.json(0, &mut json);
        let read: serde_json::Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(
            (&read["sni"], &read["retries"], read.get("tcp_route")),
            (&"a b\n".into(), &1.into(), None)
        );
        assert!(!json.contains(&b'\n'));
    }
}
