//! Chains, variables, and effects on other rules.

use super::*;
use crate::rules::Exception;

#[test]
fn a_chain_matches_if_all_links_match() {
    let chain = |second: &str| {
        ids(&format!(
            "SecRule ARGS:q \"@streq one\" \"id:1,chain\"\nSecRule {second} \"msg:'b'\""
        ))
    };
    assert_eq!(chain("REQUEST_METHOD \"@streq POST\""), [1]);
    assert_eq!(chain("REQUEST_METHOD \"@streq GET\""), [0_u32; 0]);
}

#[test]
fn the_finding_of_a_chain_names_the_value_of_the_request() {
    let rules = r#"
        SecRule ARGS "@rx ^(o|t)" "id:1,capture,setvar:'tx.%{tx.1}=%{matched_var}',setvar:tx.last=%{matched_var_name},chain"
            SecRule MATCHED_VARS "!@streq one" "chain"
                SecRule TX:/^t$/ "@endsWith wo"
    "#;
    let inspection = inspect(rules, &request());
    let [finding] = inspection.findings() else {
        panic!("{:?}", inspection.findings())
    };
    assert_eq!((&*finding.target, &*finding.value), ("ARGS:q", &b"two"[..]));
}

#[test]
fn variables_keep_numbers_and_texts() {
    let rules = r#"
        SecRule ARGS "@rx ." "id:1,nolog,setvar:tx.count=+2,setvar:tx.word=%{matched_var},setvar:TX.seen_%{matched_var}"
        SecRule TX:COUNT "@eq 6" "id:2"
        SecRule TX:count "@eq 6" "id:3,setvar:tx.count=-4"
        SecRule TX:count "@eq 2" "id:4,setvar:!tx.count"
        SecRule &TX:count "@eq 0" "id:5"
        SecRule TX:word "@streq Ann" "id:6"
        SecRule &TX:/^seen_/ "@eq 3" "id:7"
        SecRule TX:seen_one "@eq 1" "id:8"
        SecRule TX:missing "@streq a" "id:9"
    "#;
    assert_eq!(ids(rules), [2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn captures_are_variables() {
    let rules = r#"
        SecRule ARGS:name "@rx (A)(x)?(n+)" "id:1,capture,chain"
            SecRule TX:3 "@streq nn" "chain"
                SecRule &TX:2 "@eq 0"
        SecRule ARGS:name "@rx A" "id:2,capture,chain"
            SecRule &TX:1 "@eq 0" "chain"
                SecRule TX:0 "@streq A"
    "#;
    assert_eq!(ids(rules), [1, 2]);
}

#[test]
fn skipped_rules_do_not_run() {
    let rules = r#"
        SecRule REQUEST_METHOD "@streq POST" "id:1,phase:2,skipAfter:END"
        SecRule ARGS "@rx ." "id:2,phase:2"
        SecRule REQUEST_METHOD "@streq POST" "id:3,phase:1"
        SecMarker OTHER
        SecRule ARGS "@rx ." "id:4,phase:2"
        SecMarker "END"
        SecRule ARGS:name "@rx ." "id:5,phase:2"
    "#;
    assert_eq!(ids(rules), [3, 1, 5]);
}

/// CRS 4.25 has such a rule.
#[test]
fn skip_counts_the_rules_of_its_phase() {
    let rules = r#"
        SecRule REQUEST_METHOD "@streq POST" "id:1,phase:2,skip:2"
        SecRule ARGS:name "@rx ." "id:2,phase:2,chain"
            SecRule ARGS:name "@rx ." "t:none"
        SecRule REQUEST_METHOD "@streq POST" "id:3,phase:1"
        SecRule ARGS:name "@rx ." "id:4,phase:2"
        SecRule REQUEST_METHOD "@streq GET" "id:5,phase:2,skip:1"
        SecRule ARGS:name "@rx ." "id:6,phase:2"
    "#;
    assert_eq!(ids(rules), [3, 1, 6]);
}

/// The plugin for Nextcloud has such rules.
#[test]
fn rules_can_name_the_syntax_of_a_body_and_exclude_all_of_xml() {
    let rules = r#"
        SecRule REQUEST_METHOD "@streq POST" "id:1,phase:1,ctl:requestBodyProcessor=XML,ctl:ruleRemoveTargetById=2;XML"
        SecRule XML:/*|XML://@* "@rx ." "id:2"
    "#;
    assert_eq!(ids(rules), [1]);
}

#[test]
fn rules_switch_off_others() {
    let rules = r#"
        SecRule REQUEST_METHOD "@streq POST" "id:1,phase:1,nolog,ctl:ruleRemoveById=2 10-19,ctl:ruleRemoveByTag=old"
        SecRule REQUEST_METHOD "@streq POST" "id:7,phase:1,nolog,ctl:ruleRemoveTargetById=4;ARGS:q,ctl:ruleRemoveTargetByTag=new;ARGS:/^n/"
        SecRule ARGS "@rx ." "id:2"
        SecRule ARGS "@rx ." "id:15"
        SecRule ARGS "@rx ." "id:3,tag:old"
        SecRule ARGS "@rx ." "id:4"
        SecRule ARGS "@rx ." "id:5,tag:new"
        SecRule ARGS "@rx ." "id:6"
        SecRuleRemoveById 6
        SecRuleUpdateTargetById 4 "!ARGS:other|REQUEST_METHOD"
    "#;
    assert_eq!(ids(rules), [4, 4, 5, 5]);
}

#[test]
fn decisions_end_the_inspection() {
    let denied = |rules: &str| inspect(rules, &request()).is_denied();
    assert!(denied("SecRule ARGS \"@rx .\" \"id:1,deny\""));
    assert!(!denied("SecRule ARGS \"@rx .\" \"id:1,block\""));
    assert!(denied(
        "SecDefaultAction \"phase:2,deny\"\nSecRule ARGS \"@rx .\" \"id:1,block\""
    ));
    assert!(!denied(
        "SecRule ARGS \"@rx .\" \"id:1,allow\"\nSecRule ARGS \"@rx .\" \"id:2,deny\""
    ));
    assert!(!denied(
        "SecRule ARGS \"@rx .\" \"id:1,ctl:ruleEngine=Off\"\nSecRule ARGS \"@rx .\" \"id:2,deny\""
    ));
    assert!(!denied(
        "SecRule ARGS \"@rx .\" \"id:1,ctl:ruleEngine=DetectionOnly\"\n\
         SecRule ARGS \"@rx .\" \"id:2,deny\""
    ));
}

/// Two rules as in CRS, with the rules that sum up their points.
const SCORES: &str = r#"
    SecAction "id:1,phase:1,nolog,setvar:tx.critical=5,setvar:tx.inbound_anomaly_score_pl1=0"
    SecRule ARGS "@rx ^(?:one|two)$" "id:10,msg:'Found %{MATCHED_VAR}',tag:words,setvar:'tx.inbound_anomaly_score_pl1=+%{tx.critical}'"
    SecRule ARGS_NAMES "@streq name" "id:11,setvar:'tx.inbound_anomaly_score_pl1=+2'"
    SecRule TX:inbound_anomaly_score_pl1 "@ge %{tx.inbound_anomaly_score_threshold}" "id:20,deny"
"#;

#[test]
fn findings_have_their_points() {
    let inspection = inspect(SCORES, &request());
    assert_eq!(inspection.score(), 12);
    assert!(inspection.is_denied());
    let findings: Vec<_> = inspection
        .findings()
        .iter()
        .map(|finding| (finding.rule, finding.score))
        .collect();
    assert_eq!(findings, [(10, 5), (10, 5), (11, 2), (20, 0)]);
    let first = &inspection.findings()[0];
    assert_eq!(
        (&*first.target, &*first.message, first.tags[0].as_str()),
        ("ARGS:q", "Found one", "words")
    );
}

#[test]
fn rules_that_lead_to_a_refusal_are_reported_despite_nolog() {
    assert_eq!(ids("SecRule ARGS:name \"@rx .\" \"id:1,nolog,deny\""), [1]);
    assert_eq!(
        ids("SecRule ARGS:name \"@rx .\" \"id:1,nolog,setvar:tx.inbound_anomaly_score_pl1=+5\""),
        [1]
    );
}

#[test]
fn findings_are_short_whatever_the_request_has() {
    let long = "a".repeat(10_000);
    let request = Request {
        query: vec![field(&long, &long)],
        ..Request::default()
    };
    let inspection = inspect(
        "SecRule ARGS \"@rx .+\" \"id:1,msg:'%{MATCHED_VAR}'\"",
        &request,
    );
    let Finding {
        target,
        value,
        matched,
        message,
        ..
    } = &inspection.findings()[0];
    assert!(
        [target.len(), value.len(), matched.len(), message.len()]
            .iter()
            .all(|len| *len <= 200)
    );
}

#[test]
fn exceptions_hide_values_from_rules() {
    let score = |exceptions: Vec<Exception>| {
        let inspection = inspect_with(compile(SCORES).unwrap(), exceptions, &request());
        (inspection.score(), inspection.is_denied())
    };
    assert_eq!(
        score(vec![
            Exception::for_rules(&[10, 12], Some("ARGS:q")).unwrap()
        ]),
        (2, false)
    );
    assert_eq!(
        score(vec![
            Exception::for_tag("words", Some("ARGS:/^q/")).unwrap()
        ]),
        (2, false)
    );
    assert_eq!(
        score(vec![Exception::for_tag("other", Some("ARGS")).unwrap()]),
        (12, true)
    );
    assert_eq!(
        score(vec![
            Exception::for_rules(&[10], Some("REQUEST_COOKIES:q")).unwrap()
        ]),
        (12, true)
    );

    for target in ["", "ARGSS", "TX:a", "&ARGS", "ARGS:/(/"] {
        assert!(
            Exception::for_rules(&[1], Some(target)).is_err(),
            "{target}"
        );
    }
}

#[test]
fn exceptions_accept_both_names_of_json_members() {
    let request = Request {
        query: vec![field("json.items.0.name", "a")],
        ..Request::default()
    };
    for target in [
        "ARGS:json.items.0.name",
        "ARGS:json.items.array_0.name",
        r"ARGS:/^json\.items\.array_\d+\./",
    ] {
        let exception = Exception::for_rules(&[1], Some(target)).unwrap();
        let program = compile("SecRule ARGS \"@rx .\" \"id:1\"").unwrap();
        assert!(
            inspect_with(program, vec![exception], &request)
                .findings()
                .is_empty(),
            "{target}"
        );
    }
}

#[test]
fn transformations_run_before_the_comparison() {
    let value = |actions: &str| {
        let request = Request {
            query: vec![field("a", "%253Cb")],
            ..Request::default()
        };
        !inspect(
            &format!("SecRule ARGS \"@streq %3cb\" \"id:1,{actions}\""),
            &request,
        )
        .findings()
        .is_empty()
    };
    assert!(value("t:urlDecode,t:lowercase"));
    assert!(!value("t:urlDecode,t:lowercase,t:urlDecode"));
    assert!(value("t:urlDecode,t:lowercase,t:urlDecode,multiMatch"));
    assert!(!value("t:urlDecode,t:lowercase,t:none"));
}

#[test]
fn rules_for_other_levels_are_left_out() {
    let rules = rule_set(
        r#"
        SecAction "id:1,phase:1,nolog,setvar:tx.detection_paranoia_level=4"
        SecRule TX:DETECTION_PARANOIA_LEVEL "@lt 2" "id:2,phase:2,nolog,skipAfter:END"
        SecRule ARGS "@rx ." "id:3,phase:2"
        SecMarker END
        "#,
    );
    let steps = |level| {
        Program::compile(&rules, &Settings::new(level))
            .unwrap()
            .steps
            .len()
    };
    assert_eq!((steps(1), steps(2)), (0, 1));
}
