use std::borrow::Cow;

use base::clock::Timestamp;
use bytes::Bytes;
use http::HeaderValue;
use model::{Name, Revision, api::ReportedFinding, credential::HIDDEN};
use policy::{CompiledPolicy, Upload, host::Compiler};
use testkit::{World, config, run_under};

use super::*;
use crate::{KIT, log::AttackLog};

/// Runs the policy on a request with this query, header and body. Returns the kind of the answer.
fn run(
    policy: &CompiledPolicy,
    query: &str,
    header: (&'static str, &str),
    body: &[u8],
) -> Option<(Reason, u16)> {
    let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
    let mut upload = (!body.is_empty()).then(|| Upload::from_bytes(Bytes::copy_from_slice(body)));
    let prepare = |exchange: &mut Exchange<'_>| {
        exchange.query = Some(Cow::Owned(query.to_owned()));
        exchange
            .headers
            .insert(header.0, base::header_value::from_text(header.1).unwrap());
        std::mem::swap(exchange.body, &mut upload);
    };
    let refusal = run_under(&World::default(), &compiled, policy, prepare, |_| ()).err()?;
    let status = refusal
        .form
        .and_then(|form| form.status)
        .map_or(0, |status| status.as_u16());
    Some((refusal.reason, status))
}

/// Returns a policy with `shadow: true`, and the log of its findings.
fn in_shadow_mode() -> (Arc<CompiledPolicy>, Arc<AttackLog>) {
    let mut state = policy::StateMap::default();
    let attacks = Arc::<AttackLog>::default();
    state.insert(attacks.clone());
    let spec = serde_json::from_str(r#"{"type": "waf", "shadow": true}"#).unwrap();
    let compiler = Compiler {
        node: Some(&state),
        ..KIT.compiler()
    };
    (
        compiler.build(&Name::new("p").unwrap(), &spec).unwrap(),
        attacks,
    )
}

const JSON: (&str, &str) = ("content-type", "application/json");
const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");
const ATTACK: &str = "q=1'%20or%201=1--";

#[test]
fn requests_with_attacks_are_refused_from_the_threshold_on() {
    let strict = KIT.policy(r#"{"type": "waf", "shadow": false}"#).unwrap();
    let tolerant = KIT
        .policy(r#"{"type": "waf", "shadow": false, "threshold": 10}"#)
        .unwrap();
    assert_eq!(run(&strict, "q=1", FORM, b"a=b"), None);
    assert_eq!(
        run(&strict, ATTACK, FORM, b""),
        Some((reasons::ATTACK_FOUND, 0))
    );
    assert_eq!(
        run(&strict, "", JSON, br#"["<script>"]"#),
        Some((reasons::ATTACK_FOUND, 0))
    );
    assert_eq!(run(&tolerant, ATTACK, FORM, b""), None);

    // The findings in the head and in the body count together.
    assert_eq!(
        run(&tolerant, ATTACK, FORM, b"a=<script>"),
        Some((reasons::ATTACK_FOUND, 0))
    );
}

#[test]
fn a_helper_thread_finds_attacks_in_long_bodies() {
    let built = KIT.policy(r#"{"type": "waf", "shadow": false}"#).unwrap();
    let form = format!("a={}&b=<script>", "x".repeat(8_000));
    assert_eq!(
        run(&built, "", FORM, form.as_bytes()),
        Some((reasons::ATTACK_FOUND, 0))
    );
}

#[test]
fn bodies_that_can_not_be_inspected_are_refused() {
    let built = KIT
        .policy(r#"{"type": "waf", "shadow": false, "max": "10B"}"#)
        .unwrap();
    let unclear = |status| Some((reasons::REQUEST_UNCLEAR, status));
    assert_eq!(run(&built, "", JSON, b"{"), unclear(0));
    assert_eq!(
        run(
            &built,
            "",
            ("content-type", "application/json; charset=utf-7"),
            b"{}"
        ),
        unclear(415)
    );
    assert_eq!(
        run(&built, "", FORM, b"a=123456789"),
        Some((Reason::BodyTooLarge, 413))
    );

    // Other bodies are not inspected.
    let png = ("content-type", "image/png");
    assert_eq!(run(&built, "", png, b"\x89PNG<script>123"), None);
    // But a body that looks like a form may be one.
    assert_eq!(
        run(&built, "", png, b"a=123456789"),
        Some((Reason::BodyTooLarge, 413))
    );
    assert_eq!(
        run(&built, "", png, b"a=<script>"),
        Some((reasons::ATTACK_FOUND, 0))
    );

    let passing = KIT
        .policy(r#"{"type": "waf", "shadow": false, "max": "10B", "larger": "pass"}"#)
        .unwrap();
    assert_eq!(
        run(&passing, "", FORM, b"a=<script>9"),
        Some((reasons::ATTACK_FOUND, 0))
    );
    assert_eq!(run(&passing, "", FORM, b"a=123456789"), None);
    let excepting = r#"{"type": "waf", "shadow": false, "except": [{"rules": [200002], "target": "REQUEST_BODY"}]}"#;
    assert_eq!(run(&KIT.policy(excepting).unwrap(), "", JSON, b"{"), None);
}

#[test]
fn in_shadow_mode_requests_are_only_counted_and_recorded() {
    let (built, attacks) = in_shadow_mode();
    assert_eq!(run(&built, ATTACK, FORM, b""), None);
    assert_eq!(run(&built, "", JSON, b"{"), None);
    assert_eq!(built.stats().sums(), [0, 0, 2]);

    let reports = attacks.explain("id", Revision(0));
    assert_eq!(reports.len(), 1, "both requests have the same id here");
    let found: Vec<_> = reports[0]
        .findings
        .iter()
        .map(|finding| (finding.rule, finding.target.as_str()))
        .collect();
    assert_eq!(
        (reports[0].outcome, found),
        (
            WafOutcome::WouldRefuse,
            vec![(942_100, "ARGS:q"), (200_002, "REQUEST_BODY")]
        )
    );
    assert!(attacks.explain("other", Revision(0)).is_empty());
}

#[test]
fn values_with_names_of_credentials_are_hidden() {
    let (built, attacks) = in_shadow_mode();
    run(&built, "comment=<script>&password=<script>", FORM, b"");
    let findings = attacks.explain("id", Revision(0)).swap_remove(0).findings;
    let values: Vec<_> = findings
        .iter()
        .map(|finding| (finding.target.as_str(), finding.value.as_str()))
        .collect();
    assert_eq!(
        values,
        [
            ("ARGS:comment", "<script>"),
            ("ARGS:password", model::credential::HIDDEN)
        ]
    );
}

fn finding(target: &str, value: &str, matched: &str) -> ReportedFinding {
    let target = target.to_owned();
    let value = value.to_owned();
    let matched = matched.to_owned();
    ReportedFinding {
        rule: 942_100,
        target,
        message: format!("SQL: {matched}"),
        value,
        matched,
        score: 5,
        has_macros: true,
    }
}

#[test]
fn credentials_in_other_values_are_hidden() {
    for (target, value, matched, expected) in [
        (
            "ARGS:q",
            "a=1' or 1",
            "' or 1",
            ["a=1' or 1", "' or 1", "SQL: ' or 1"],
        ),
        ("ARGS:password", "x", "x", [HIDDEN, HIDDEN, HIDDEN]),
        (
            "REQUEST_URI",
            "/?q=<a>&token=x",
            "<a>",
            [HIDDEN, "<a>", "SQL: <a>"],
        ),
        (
            "REQUEST_BODY",
            "{\"password\": \"x\"}",
            "{",
            [HIDDEN, "{", "SQL: {"],
        ),
    ] {
        let attacks = AttackLog::default();
        let inspection = log::Inspection {
            id: HeaderValue::from_static("id"),
            policy: Name::new("p").unwrap(),
            route: Name::new("r").unwrap(),
            revision: Revision(1),
            at: Timestamp::EPOCH,
            outcome: WafOutcome::Refused,
            score: 5,
            threshold: 5,
        };
        attacks.add(inspection, vec![finding(target, value, matched)]);

        let found = attacks
            .explain("id", Revision(0))
            .swap_remove(0)
            .findings
            .swap_remove(0);
        assert_eq!(
            [found.value, found.matched, found.message],
            expected,
            "{target}"
        );
        assert!(
            attacks.suggest(None, &model::Visibility::ALL, Revision(0))[0]
                .descriptions
                .is_empty(),
            "the message quotes the request"
        );
    }
}

#[test]
fn the_log_keeps_the_newest_findings() {
    let log = AttackLog::default();
    let finding = finding("ARGS:a", "v", "v");
    for id in 0..=10_000 {
        let inspection = log::Inspection {
            id: HeaderValue::from(id),
            policy: Name::new("p").unwrap(),
            route: Name::new("r").unwrap(),
            revision: Revision(1),
            at: Timestamp::from_millis(5),
            outcome: WafOutcome::Refused,
            score: 5,
            threshold: 5,
        };
        log.add(inspection, vec![finding.clone()]);
    }
    assert!(log.explain("0", Revision(0)).is_empty());
    assert_eq!(
        (
            log.explain("1", Revision(0))[0].at_ms,
            log.explain("10000", Revision(0)).len()
        ),
        (5, 1)
    );
}

#[test]
fn groups_can_have_another_threshold() {
    let spec = serde_json::from_str(r#"{"type": "waf", "shadow": false}"#).unwrap();
    let name = Name::new("p").unwrap();
    let group = Name::new("partners").unwrap();
    let with = |field: &str, value: u32| {
        let fields = [(field.to_owned(), value.into())].into_iter().collect();
        policy::host::build_override(&name, &spec, &group, &fields, KIT.compiler())
    };
    assert_eq!(
        run(&with("threshold", 10).unwrap(), ATTACK, FORM, b""),
        None
    );
    assert!(
        with("max", 10).unwrap_err()[0]
            .message
            .contains("shadow, threshold")
    );
}

#[test]
fn errors_in_the_config_name_their_field() {
    let error = |doc: &str| KIT.policy(doc).unwrap_err().swap_remove(0);
    // Nobody should refuse requests by accident, or believe that they do.
    assert!(error(r#"{"type": "waf"}"#).message.contains("shadow"));
    assert_eq!(
        error(r#"{"type": "waf", "shadow": true, "threshold": 0}"#).path,
        "policies.p.threshold"
    );
    assert_eq!(
        error(r#"{"type": "waf", "shadow": true, "max": "17MiB"}"#).path,
        "policies.p.max"
    );

    for field in [r#""paranoia": 2"#, r#""responses": true"#] {
        let message = error(&format!(r#"{{"type": "waf", "shadow": true, {field}}}"#)).message;
        assert!(message.starts_with("needs `rules`"), "{message}");
    }

    let doc = r#"{"type": "waf", "shadow": true, "rules": "crs", "paranoia": 5}"#;
    assert_eq!(error(doc).path, "policies.p.paranoia");
    for except in [
        r#"{"target": "ARGS"}"#,
        "{}",
        r#"{"rules": [1], "target": "ARGS"}"#,
        r#"{"tag": "attack-xss", "target": "A"}"#,
    ] {
        let error = error(&format!(
            r#"{{"type": "waf", "shadow": true, "except": [{except}]}}"#
        ));
        assert_eq!(error.path, "policies.p.except[0]", "{except}");
    }
}

#[test]
fn files_do_not_count_for_max_and_hide_no_fields() {
    let multipart = ("content-type", "multipart/form-data; boundary=x");
    let form = |before: &str, file_bytes: usize, after: &str| {
        let part = |parameters: &str, content: &str| {
            format!("--x\r\nContent-Disposition: form-data; {parameters}\r\n\r\n{content}\r\n")
        };
        let file = part("name=f; filename=a.png", &"y".repeat(file_bytes));
        format!(
            "{}{file}{}--x--",
            part("name=a", before),
            part("name=b", after)
        )
    };
    let attack = Some((reasons::ATTACK_FOUND, 0));
    let too_large = Some((Reason::BodyTooLarge, 413));
    let padded = format!("<script>{}", " ".repeat(2_000));
    for (body, refusing, passing) in [
        (form("1", 90_000, "2"), None, None),
        (form("<script>", 90_000, "2"), attack, attack),
        (form("1", 90_000, "<script>"), attack, attack),
        (form("1", 90_000, &padded), too_large, attack),
        (form("1", 200_000, "2"), too_large, None),
        (form("<script>", 200_000, "2"), too_large, attack),
    ] {
        for (larger, expected) in [("refuse", refusing), ("pass", passing)] {
            let limits = format!(r#""max": "1KiB", "max_files": "100KiB", "larger": "{larger}""#);
            let built = KIT
                .policy(&format!(r#"{{"type": "waf", "shadow": false, {limits}}}"#))
                .unwrap();
            assert_eq!(
                run(&built, "", multipart, body.as_bytes()),
                expected,
                "{larger}: {body:.70}"
            );
        }
    }
}

const BINARY: (&str, &str) = ("content-type", "application/octet-stream");
const UNTYPED: (&str, &str) = ("accept", "*/*");
const AWS_CHUNKED: (&str, &str) = ("content-encoding", "aws-chunked");
const SMALL_MAX: &str = r#"{"type": "waf", "shadow": false, "max": "4KiB"}"#;

/// Returns a body with this number of binary bytes between two texts.
fn padded(before: &str, len: usize, after: &str) -> Vec<u8> {
    let padding = b"\xff\x01%\x80".repeat(len / 4);
    [before.as_bytes(), &padding, after.as_bytes()].concat()
}

/// Encodes an object as boto3 does.
fn in_aws_chunks(object: &[u8]) -> Vec<u8> {
    let size = format!("{:x}\r\n", object.len());
    let end = "\r\n0\r\nx-amz-checksum-crc32:sOO8/Q==\r\n\r\n";
    [size.as_bytes(), object, end.as_bytes()].concat()
}

#[test]
fn files_of_any_size_pass() {
    let built = KIT.policy(SMALL_MAX).unwrap();
    let mut files = vec![b"a;b\n".repeat(1_000), b"a;b\n".repeat(10_000)];
    for beginning in ["\u{1}", "{", "[", "<\u{1}", "a="] {
        for len in [1_000, 20_000] {
            // As in random bytes, stray punctuation breaks JSON and ends a field.
            let head = padded(beginning, 8, "{&");
            files.push([head, padded("", len, "'<script>'")].concat());
        }
    }

    for file in files {
        let compressed = zstd::encode_all(file.as_slice(), 1).unwrap();
        for (header, body) in [
            (BINARY, file.clone()),
            (UNTYPED, file.clone()),
            (AWS_CHUNKED, in_aws_chunks(&file)),
            (("content-encoding", "zstd"), compressed.clone()),
            (
                ("content-encoding", "zstd,aws-chunked"),
                in_aws_chunks(&compressed),
            ),
        ] {
            let outcome = run(&built, "", header, &body);
            assert_eq!(outcome, None, "{header:?} {:?} {}", &file[..2], file.len());
        }
    }
}

#[test]
fn binary_padding_hides_no_attack() {
    let built = KIT.policy(SMALL_MAX).unwrap();
    let attack = Some((reasons::ATTACK_FOUND, 0));
    let too_large = Some((Reason::BodyTooLarge, 413));
    for (before, after) in [
        (r#"{"a": ""#, r#"", "q": "<script>"}"#),
        (r#"{"q": "<script>"}"#, ""),
        (r#"{"q"="<script>", "a": ""#, r#""}"#),
        ("{q: <script>, a: ", "}"),
        ("{q: <script>}", ""),
        ("[[1], <script>]", ""),
        ("{\u{a0}\"", r#"{": 1, "q": "<script>"}"#),
        ("{", r#": 1, "q": "<script>"}"#),
        ("{\0", r#": 1, "q": "<script>"}"#),
        ("<!--", "--><a>&lt;script></a>"),
        ("<a>&lt;script></a>", ""),
        ("q=<script>", ""),
        ("padding=123", "&q=<script>"),
    ] {
        for (len, expected) in [(3_000, attack), (20_000, too_large)] {
            let body = padded(before, len, after);
            for header in [BINARY, UNTYPED] {
                let outcome = run(&built, "", header, &body);
                assert_eq!(outcome, expected, "{header:?} {before} {len}");
            }
            let outcome = run(&built, "", AWS_CHUNKED, &in_aws_chunks(&body));
            assert_eq!(outcome, expected, "{before} {len}");
        }
    }

    for after in ["&q=<script>\u{1}", ";q=<script>", "<script>alert(1)"] {
        let body = padded("a=", 3_000, &format!("&b=\u{1}{after}"));
        for header in [BINARY, UNTYPED] {
            assert_eq!(run(&built, "", header, &body), attack, "{after:?}");
        }
    }

    // These are files, but a tolerant parser for forms would find the field.
    for (header, before) in [(BINARY, "a="), (UNTYPED, "")] {
        let body = padded(before, 3_000, "&q=<script>");
        assert_eq!(run(&built, "", header, &body), attack, "{header:?}");
    }
}

#[test]
fn a_body_that_only_claims_to_be_in_aws_chunks_is_refused() {
    let built = KIT.policy(SMALL_MAX).unwrap();
    assert_eq!(
        run(&built, "", AWS_CHUNKED, br#"["<script>"]"#),
        Some((reasons::REQUEST_UNCLEAR, 415))
    );
}
