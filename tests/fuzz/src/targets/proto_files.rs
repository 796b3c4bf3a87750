//! `.proto` files, as an admin stores them for the policy `transcode`.
//!
//! An input has the files `0.proto`, `1.proto` and so on, separated by form feeds. A zero byte and
//! a response message can follow.

use transcode::{Format, Match, Schema, Style};

use super::transcode::check_message;

pub(super) fn fuzz(data: &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let sources = parts.next().unwrap_or_default();
    let message = parts.next().unwrap_or_default();
    // Skip inputs meant for other targets: each compilation also parses the built-in files, which
    // is slow.
    let Some(sources) = std::str::from_utf8(sources)
        .ok()
        .filter(|text| text.contains("service"))
    else {
        return;
    };

    let sources = sources.split('\x0c').enumerate();
    let files: Vec<_> = sources
        .map(|(number, source)| (format!("{number}.proto"), source))
        .collect();
    let files: Vec<_> = files
        .iter()
        .map(|(name, source)| (name.as_str(), *source))
        .collect();
    match Schema::compile(&files) {
        Ok(schema) => {
            if let Match::Call(call) = schema.find("POST", "/S/M")
                && call.reply(Format::List, Style::default(), 0).content_type()
                    == "application/json"
            {
                check_message(&call, message, false);
            }
        }
        Err(error) => assert!(!error.problems.is_empty(), "a refusal has a reason"),
    }
}
