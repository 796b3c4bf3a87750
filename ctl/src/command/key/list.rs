//! `gwctl key list`: lists the keys that the node has selected, without the credentials.

use std::time::Duration;

use base::clock::Timestamp;
use clap::Args;
use model::{
    Kind, Name,
    api::{GetObject, ListObjects, Object},
    duration,
};

use crate::{
    client::Client,
    command::object::{Listing, check_fields, list_with},
    error::CommandError,
    global::Global,
    output::{
        self,
        table::{Columns, optional},
        time::{format_date, format_expiry, format_span},
    },
};

/// The options of the command.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl key list --consumer acme
  gwctl key list --expires-within 7d")]
pub(crate) struct List {
    /// Show only the keys of this consumer.
    #[arg(long, value_name = "NAME")]
    consumer: Option<Name>,
    /// Show only keys that came from there. An operator makes all but those from self-service.
    #[arg(long, value_parser = ["created", "imported", "rotated", "self-service"])]
    origin: Option<String>,
    /// Show only expired keys.
    #[arg(long, conflicts_with = "expires_within")]
    expired: bool,
    /// Show only valid keys that expire within this time, such as `7d`.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    expires_within: Option<Duration>,
    /// Show only keys that contain all these words. A word can name a field, such as `label:ci` or
    /// `hint=a1b2`.
    #[arg(short = 'q', long, value_name = "WORDS")]
    filter: Option<String>,
}

impl List {
    /// Runs the command.
    pub(super) async fn run(self, global: &Global, client: &Client) -> Result<(), CommandError> {
        let request = ListObjects {
            q: self.query(),
            last_use: Some(true),
            ..ListObjects::new(Kind::Key)
        };
        let (Listing { items, silent }, names) =
            client.with_node_names(list_with(client, request)).await?;
        // A mistyped name must not look as if there were no such keys.
        if items.is_empty() {
            check_fields(Kind::Key, self.filter.as_deref().unwrap_or_default())?;
            if let Some(name) = self.consumer {
                let kind = Kind::Consumer;
                client.call(&GetObject { kind, name }).await?;
            }
        }
        output::print_list(global.output, &items, |items| {
            format_table(items, Timestamp::now().as_secs())
        })?;

        for id in silent {
            let node = names.name(id);
            output::note(&format!(
                "warning: node {node} did not respond, so its key usage is missing"
            ));
        }
        Ok(())
    }

    /// Returns the filter for the node, or `None` for all keys.
    fn query(&self) -> Option<String> {
        let mut words = Vec::from_iter(self.filter.clone());
        if let Some(consumer) = &self.consumer {
            words.push(format!("consumer={consumer}"));
        }
        if let Some(origin) = &self.origin {
            words.push(format!("origin={}", origin.replace('-', "_")));
        }
        if self.expired {
            words.push("expires_in<1".to_owned());
        }
        if let Some(within) = self.expires_within {
            let limit_s = within.as_secs().saturating_add(1);
            words.push(format!("expires_in>0 expires_in<{limit_s}"));
        }
        (!words.is_empty()).then(|| words.join(" "))
    }
}

/// Formats the keys as a table.
fn format_table(items: &[Object], now_s: u64) -> String {
    let text_field = |key: &Object, field: &str| optional(key.spec[field].as_str());
    Columns::new(items)
        .column("ID", |key| &key.name)
        .column("CONSUMER", |key| text_field(key, "consumer"))
        .column("LABEL", |key| text_field(key, "label"))
        .column("ENDS WITH", |key| text_field(key, "hint"))
        .column("ORIGIN", format_origin)
        .column("CREATED", |key| {
            optional(key.spec["issued_at_s"].as_u64().map(format_date))
        })
        .column("EXPIRES", format_key_expiry)
        .column("LAST USED", |key| format_last_use(key, now_s))
        .with_optional(&["CREATED", "ENDS WITH", "LABEL", "ORIGIN"])
        .text()
}

/// Formats where a key came from, such as `self-service from k1`. An older key has no origin.
fn format_origin(key: &Object) -> String {
    let origin = key.spec["origin"].as_str().unwrap_or_default();
    let origin = origin.replace('_', "-");
    match key.spec["replaces"].as_str() {
        Some(old) => format!("{origin} from {old}"),
        None => origin,
    }
}

fn format_key_expiry(key: &Object) -> String {
    let Some(expires_at_s) = key.spec["expires_at_s"].as_u64() else {
        return "never".to_owned();
    };
    let expires_at_ms = expires_at_s.saturating_mul(1_000);
    format!(
        "{} ({})",
        format_date(expires_at_s),
        format_expiry(expires_at_ms)
    )
}

/// Formats the time since the last use, or else the date since which no use is recorded.
fn format_last_use(key: &Object, now_s: u64) -> String {
    if let Some(used_at_s) = key.spec["last_used_s"].as_u64() {
        format!("{} ago", format_span(now_s.saturating_sub(used_at_s)))
    } else if let Some(since_s) = key.spec["unused_since_s"].as_u64() {
        format!("not since {}", format_date(since_s))
    } else {
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        list: List,
    }

    #[test]
    fn each_option_becomes_a_filter_for_the_node() {
        for (line, expected) in [
            ("list", None),
            ("list --consumer acme -q ci", Some("ci consumer=acme")),
            ("list --origin self-service", Some("origin=self_service")),
            ("list --expired", Some("expires_in<1")),
            (
                "list --expires-within 1m",
                Some("expires_in>0 expires_in<61"),
            ),
        ] {
            let list = Line::try_parse_from(line.split(' ')).unwrap().list;
            assert_eq!(list.query().as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn keys_are_listed_with_their_origins_and_dates() {
        let key = |more: serde_json::Value| {
            let mut spec =
                serde_json::json!({"consumer": "acme", "hint": "abcd", "issued_at_s": 951_782_400});
            spec.as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            serde_json::from_value(serde_json::json!({
                "kind": "key",
                "name": "k1",
                "created": 1,
                "changed": 1,
                "spec": spec,
            }))
            .unwrap()
        };
        let used = key(serde_json::json!({
            "last_used_s": 951_782_430,
            "origin": "self_service",
            "replaces": "k0",
        }));
        let expired =
            key(serde_json::json!({"expires_at_s": 951_868_800, "unused_since_s": 951_782_400}));
        let text = format_table(&[used, expired], 951_782_460);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].contains("self-service from k0"), "{text}");
        assert!(
            lines[1].ends_with("2000-02-29  never                 30s ago"),
            "{text}"
        );
        assert!(
            lines[2].ends_with("2000-02-29  2000-03-01 (expired)  not since 2000-02-29"),
            "{text}"
        );
    }
}
