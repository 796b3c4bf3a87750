//! Programs find the same as the simple interpreter.

use std::path::PathBuf;

use proptest::{collection::vec, prop_assert_eq, proptest};

use super::{oracle::Oracle, *};

/// Rules with all kinds of conditions and effects, as CRS has them.
const RULES: &str = r#"
    SecAction "id:1,phase:1,nolog,setvar:tx.critical=5,setvar:tx.pl1=0,setvar:tx.allowed=|a| |b|"
    SecRule &TX:other "@eq 0" "id:2,phase:1,nolog,setvar:tx.other=%{tx.critical}"
    SecRule TX:DETECTION_PARANOIA_LEVEL "@lt 2" "id:3,phase:2,nolog,skipAfter:END-2"
    SecRule ARGS "@rx ." "id:4,phase:2"
    SecMarker END-2
    SecRule REQUEST_METHOD "!@within POST GET" "id:5,phase:1"
    SecRule REQUEST_HEADERS:Referer "@rx ^(.*)/" "id:6,phase:1,capture,setvar:tx.site=|%{tx.1}|,chain"
        SecRule TX:site "!@within %{tx.allowed}" "t:lowercase,setvar:tx.pl1=+%{tx.critical}"
    SecRule REQUEST_HEADERS_NAMES "@rx ^.*$" "id:7,phase:1,capture,t:lowercase,setvar:tx.header_%{tx.0}=/%{tx.0}/,chain"
        SecRule TX:/^header_/ "@within /proxy/ /accept/" "setvar:tx.pl1=+1"
    SecRule ARGS|ARGS_NAMES|REQUEST_HEADERS:Referer "@rx (?i)(?:union|select)[\s/*]+(?:all|from)" "id:8,t:urlDecodeUni,t:replaceComments,setvar:tx.pl1=+%{tx.other}"
    SecRule ARGS "@rx (?i)w[\"']*h[\"']*o" "id:9,t:none,t:cmdLine,capture,chain"
        SecRule MATCHED_VARS "!@rx ^who$" "t:none"
    SecRule ARGS "@pmFromFile words.data" "id:10,t:urlDecode,t:removeWhitespace,multiMatch"
    SecRule ARGS "@pm ../ /etc" "id:11,t:urlDecodeUni,t:normalizePath,ctl:ruleRemoveTargetById=12;ARGS:q"
    SecRule ARGS|!ARGS:/^x/ "@rx [<>]" "id:12,t:htmlEntityDecode,t:jsDecode,t:cssDecode"
    SecRule ARGS "@rx <s" "id:13,t:base64Decode"
    SecRule ARGS "@validateByteRange 32-126" "id:14,t:urlDecodeUni"
    SecRule ARGS "@detectSQLi" "id:15"
    SecRule ARGS_NAMES "@rx ." "id:16,nolog,setvar:tx.count_%{MATCHED_VAR_NAME}=+1"
    SecRule TX:/^count_/ "@gt 1" "id:17"
    SecRule TX:pl1 "@ge %{tx.inbound_anomaly_score_threshold}" "id:18"
"#;

/// Inspects a request in turns of this work.
fn found(
    program: &Arc<Program>,
    request: &Request,
    turn: usize,
    scratch: &mut Scratch,
) -> Vec<u32> {
    let mut inspection = Inspection::new(program.clone(), [].into(), 5);
    inspection.begin(Phase::Head);
    while inspection.advance(request, scratch, turn) == Progress::More {}
    inspection.begin(Phase::Body);
    while inspection.advance(request, scratch, turn) == Progress::More {}
    inspection
        .findings()
        .iter()
        .map(|finding| finding.rule)
        .collect()
}

const VALUE: &str = r#"(?:union|SELECT|all|from|w'ho|who|/\*x\*/|/etc/|\.\./|%2e|%3C|%u003c|&lt;|\\x3c|\\3c |<s|PHNj|drop|table|[ a+'"1=\x01-]){0,6}"#;

/// Attacks that match many rules of CRS, and texts that almost do.
const ATTACKS: [&str; 14] = [
    "1' or 1=1 --",
    "union/**/select 1 from a",
    "<script>alert(1)</script>",
    "javascript:alert`1`",
    "/etc/passwd",
    "..%2f..%2f",
    ";cat /etc/passwd|w'h'o",
    "$(ls -l)",
    "<?php system('a');",
    "http://10.0.0.1/?a",
    "\\u003cimg src=x onerror=a()>",
    "{{constructor.constructor('a')()}}",
    "I'd select a table from the \"second\" list; thanks!",
    "PHNjcmlwdD5hbGVydCgxKQ==",
];

/// Returns the rules in `tests/sample`, or in the release of CRS that `CRS_DIR` names.
pub(super) fn read_rules() -> RuleSet {
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sample");
    let folder = PathBuf::from(std::env::var_os("CRS_DIR").unwrap_or_else(|| sample.into()));
    let mut files = Files::default();
    files.insert(
        "crs-setup.conf",
        std::fs::read(folder.join("crs-setup.conf.example")).unwrap(),
    );
    for entry in std::fs::read_dir(folder.join("rules")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if !name.ends_with(".example") {
            files.insert(
                format!("rules/{name}"),
                std::fs::read(folder.join("rules").join(&name)).unwrap(),
            );
        }
    }
    RuleSet::parse(&files).unwrap()
}

#[test]
fn programs_agree_with_the_interpreter_for_attacks() {
    let rules = read_rules();
    let mut scratch = Scratch::default();
    for level in 1..=4 {
        let settings = Settings::new(level);
        let program = Arc::new(Program::compile(&rules, &settings).unwrap());
        let mut oracle = Oracle::new(&rules, &settings);
        for first in ATTACKS {
            for second in ATTACKS {
                // Long values are checked in other ways, and take most of the time.
                let padding = "Lorem ipsum. ".repeat(if first == second { 400 } else { 1 });
                let long = format!("{padding} {second} {first}");
                let query = vec![
                    field("q", first),
                    field(second, "1"),
                    field("r", &format!("{second} {first}")),
                    field("s", &long),
                ];
                let headers = vec![
                    field("user-agent", first),
                    field("referer", second),
                    field("accept", "*/*"),
                ];
                let cookies = vec![field("c", second)];
                let target = format!("/{first}/{second}?q").into_bytes();
                let request = Request {
                    method: b"GET".to_vec(),
                    target,
                    query,
                    headers,
                    cookies,
                    ..request()
                };
                assert_eq!(
                    found(&program, &request, 300, &mut scratch),
                    oracle.inspect(&request),
                    "{first} {second} {level}"
                );
            }
        }
    }
}

#[test]
fn equal_arguments_are_separate_matched_values() {
    let rules = r#"
        SecRule ARGS "@rx a" "id:1,chain"
            SecRule MATCHED_VARS "@rx b" "chain"
            SecRule MATCHED_VARS "@rx c" "t:none"
    "#;
    let rules = rule_set(rules);
    let settings = Settings::new(1);
    let program = Arc::new(Program::compile(&rules, &settings).unwrap());
    let request = Request {
        query: vec![field("q", "abc"), field("q", "abc")],
        ..Request::default()
    };

    let mut scratch = Scratch::default();
    assert_eq!(found(&program, &request, 1, &mut scratch), [1, 1]);
    assert_eq!(Oracle::new(&rules, &settings).inspect(&request), [1, 1]);
}

proptest! {
    #[test]
    fn programs_agree_with_the_interpreter(
        fields in vec(("[qx]", VALUE), 0..4),
        // Long values are checked in other ways.
        padding in proptest::sample::select(&[0, 0, 0, 300, 5_000]),
        referer in VALUE,
        method in "POST|PUT",
        header in "proxy|accept|other",
        level in 1_u8..3,
        turn in proptest::sample::select(&[1, 100, usize::MAX]),
    ) {
        let rules = rule_set(RULES);
        let settings = Settings::new(level);
        let program = Arc::new(Program::compile(&rules, &settings).unwrap());
        let query = fields
            .iter()
            .map(|(name, value)| field(name, &format!("{value}{}", "z".repeat(padding))))
            .collect();
        let headers = vec![field("referer", &referer), field(&header, "1")];
        let request = Request {
            method: method.into(),
            query,
            headers,
            ..Request::default()
        };
        let expected = Oracle::new(&rules, &settings).inspect(&request);
        // The second time, the states and the names are known.
        let mut scratch = Scratch::default();
        for _ in 0..2 {
            prop_assert_eq!(&found(&program, &request, turn, &mut scratch), &expected);
        }
    }
}
