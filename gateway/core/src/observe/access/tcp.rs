//! The access log's line for a connection to a TCP route.

use std::{net::IpAddr, time::Duration};

use base::clock::Timestamp;

use super::{format, line::Item};

/// The fields of a line for a TCP connection. Fields without a value are omitted.
#[derive(Debug)]
pub struct TcpLine<'p> {
    /// The client's address.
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
    /// How long the connection was open.
    pub took: Duration,
    /// The TCP route that matched.
    pub route: Option<&'p str>,
    /// The upstream that the route chose.
    pub upstream: Option<&'p str>,
    /// The last target that was tried.
    pub target: Option<&'p str>,
    /// How long it took to connect to the target.
    pub target_took: Option<Duration>,
    /// The number of attempts to connect to a target.
    pub attempts: u32,
}

impl TcpLine<'_> {
    /// Writes the line as a JSON object.
    pub(super) fn write_json(&self, now: Timestamp, out: &mut Vec<u8>) {
        let start = out.len();
        let first = [
            ("timestamp", Some(Item::Time(now))),
            ("client", Some(Item::Address(self.client))),
            ("listener", Some(Item::Text(self.listener))),
            ("sni", self.sni.map(Item::Text)),
            ("end", Some(Item::Text(self.end))),
        ];
        let rest = self.fields("bytes_in", "bytes_out", "duration_ms");
        for (name, item) in first.into_iter().chain(rest) {
            if let Some(item) = item {
                format::write_member(name, item, usize::MAX, out);
            }
        }
        format::end_object(start, out);
    }

    /// Writes the line as text.
    pub(super) fn write_text(&self, now: Timestamp, out: &mut Vec<u8>) {
        format::write_plain(Item::Time(now), out);
        let words = ["TCP", self.listener, self.sni.unwrap_or_default(), self.end].map(Item::Text);
        for word in std::iter::once(Item::Address(self.client)).chain(words) {
            out.push(b' ');
            format::write_plain(word, out);
        }
        for (name, item) in self.fields("in", "out", "ms") {
            if let Some(item) = item {
                format::write_pair(name, item, out);
            }
        }
    }

    /// Returns the named fields of both formats. Three of the names depend on the format.
    fn fields(
        &self,
        bytes_in_name: &'static str,
        bytes_out_name: &'static str,
        duration_name: &'static str,
    ) -> [(&'static str, Option<Item<'_>>); 8] {
        let retries = self.attempts.saturating_sub(1);
        [
            (bytes_in_name, Some(Item::Number(self.bytes_in))),
            (bytes_out_name, Some(Item::Number(self.bytes_out))),
            (duration_name, Some(Item::Millis(self.took))),
            ("tcp_route", self.route.map(Item::Text)),
            ("upstream", self.upstream.map(Item::Text)),
            ("target", self.target.map(Item::Text)),
            ("target_ms", self.target_took.map(Item::Millis)),
            ("retries", Some(Item::Number(retries.into()))),
        ]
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
        let mut text = Vec::new();
        let mut json = Vec::new();
        line.write_text(Timestamp::EPOCH, &mut text);
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "1970-01-01T00:00:00.000Z 192.0.2.1 TCP postgres - closed in=7 out=8 ms=1.5 \
             tcp_route=db upstream=pool target=10.0.0.1:5432 target_ms=0.25 retries=1"
        );

        TcpLine {
            sni: Some("a b\n"),
            route: None,
            ..line
        }
        .write_json(Timestamp::EPOCH, &mut json);

        let read: serde_json::Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(
            (&read["sni"], &read["retries"], read.get("tcp_route")),
            (&"a b\n".into(), &1.into(), None)
        );
        assert!(!json.contains(&b'\n'));
    }
}
