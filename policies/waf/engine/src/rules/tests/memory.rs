//! Many values take little memory, and rules find the same in them.

use super::*;

fn with_arguments(arguments: impl Iterator<Item = Field>) -> Request {
    Request {
        body: Body {
            arguments: arguments.collect(),
            ..Body::default()
        },
        ..Request::default()
    }
}

#[test]
fn names_transformations_and_matches_of_many_values_are_not_kept() {
    let rules = r#"
        SecRule ARGS|ARGS_NAMES "!@rx ^[0-9a-f]+$" "id:1,t:hexEncode"
        SecRule ARGS "@rx A" "id:2,setvar:tx.anomaly_score_pl1=+1"
    "#;
    let fields = (0..5_000).map(|number| field(&format!("a rather long name {number}"), "A"));
    let inspection = inspect(rules, &with_arguments(fields));
    assert_eq!(inspection.score(), 5_000);
    // Only the first values keep their texts.
    assert!(inspection.memory() < 128 << 10, "{}", inspection.memory());
    assert!(inspection.state.matches.len() < 10);
}

#[test]
fn rules_find_the_same_after_many_other_values() {
    let rules = r#"
        SecRule ARGS "@rx ^<(.+)" "id:1,capture,t:urlDecode,t:lowercase,setvar:tx.tag=%{tx.1}"
        SecRule ARGS "@rx %3C" "id:2,t:urlDecode,multiMatch"
        SecRule TX:tag|TX:1 "@streq two" "id:3"
        SecRule ARGS_NAMES "@streq json.b" "id:4"
        SecRule ARGS "@rx one|two" "id:5,t:lowercase,chain"
            SecRule ARGS "@rx one" "t:lowercase,chain"
                SecRule MATCHED_VARS "@rx 3c"
    "#;
    let find = |others| {
        let values = [
            ("json.a", "%3CONE"),
            ("json.0.b", "%3CTWO"),
            ("json.1.b", "%41 THREE"),
        ];
        let fields = std::iter::repeat_n(("c", "%41"), others).chain(values);
        inspect(
            rules,
            &with_arguments(fields.map(|(name, value)| field(name, value))),
        )
        .findings()
        .to_vec()
    };
    assert!((1..=5).all(|id| find(0).iter().any(|finding| finding.rule == id)));
    assert_eq!(find(1_000), find(0));
}
