//! Tests of the settings. Requests and responses are tested with a real service, in
//! `gateway/proxy/tests/data_plane/policies/transcode.rs`.

use crate::KIT;

#[test]
fn wrong_settings_are_refused() {
    for (config, expected) in [
        (r#"{"type":"transcode"}"#, "schema"),
        (
            r#"{"type":"transcode","schema":"s","base":"v1"}"#,
            "base: must begin with a slash",
        ),
        (
            r#"{"type":"transcode","schema":"s","base":"/v1/"}"#,
            "base: must begin with a slash",
        ),
        (
            r#"{"type":"transcode","schema":"s","max":"17MiB"}"#,
            "max: must be at most 16MiB",
        ),
        (
            r#"{"type":"transcode","schema":"s","unknown_query":"keep"}"#,
            "unknown_query",
        ),
    ] {
        let problems = KIT.policy(config).unwrap_err();
        let text = problems
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ");
        assert!(text.contains(expected), "{config}: {text}");
    }
}
