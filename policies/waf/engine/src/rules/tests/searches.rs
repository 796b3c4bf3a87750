//! Searches find the same as the crate `regex`, wherever they yield, and inspections take short
//! turns.

use proptest::{prop_assert_eq, proptest};

use super::*;
use crate::rules::{
    pattern::Pattern,
    search::{Detail, DfaCache, FirstMatch, Regex},
};
use crate::work::WorkMeter;

/// Searches in turns of this work. Every second turn has other tables, as on another thread.
pub(super) fn find(
    regex: &Regex,
    text: &[u8],
    turn: usize,
    tables: &mut [DfaCache; 2],
) -> Option<FirstMatch> {
    let mut suspended = None;
    let mut work = WorkMeter::unlimited();
    loop {
        work.begin_time_slice(turn);
        if let Ok(found) = regex.find(text, &mut suspended, &mut tables[0], &mut work) {
            return found;
        }
        tables.reverse();
    }
}

/// Returns the first match according to the crate `regex`.
fn expected(regex: &regex::bytes::Regex, text: &[u8]) -> Option<FirstMatch> {
    let captures = regex.captures(text)?;
    let groups = captures
        .iter()
        .take(10)
        .skip(1)
        .map(|group| Some(group?.range()))
        .collect();
    Some(FirstMatch {
        range: captures.get_match().range(),
        groups,
    })
}

/// Returns `a` and `b` in an order that never repeats.
fn noise(len: usize) -> String {
    let numbers = std::iter::successors(Some(1_u64), |n| {
        Some(n.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1))
    });
    numbers
        .take(len)
        .map(|number| if number >> 63 == 0 { 'a' } else { 'b' })
        .collect()
}

fn arguments(values: &[&str]) -> Request {
    Request {
        query: values.iter().map(|value| field("q", value)).collect(),
        ..Request::default()
    }
}

/// Returns how an inspection ends, its number of findings, and the work of its longest turn.
fn take_turns(rules: &str, request: &Request, factor: usize) -> (Progress, usize, usize) {
    let mut inspection =
        Inspection::new(Arc::new(compile(rules).unwrap()), [].into(), 5).with_work_factor(factor);
    let mut scratch = Scratch::default();
    let mut longest = 0;
    let mut progress = Progress::Done;
    for phase in [Phase::Head, Phase::Body] {
        inspection.begin(phase);
        loop {
            let before = inspection.work();
            progress = inspection.advance(request, &mut scratch, 50_000);
            longest = longest.max(inspection.work() - before);
            if progress != Progress::More {
                break;
            }
        }
        if progress != Progress::Done {
            break;
        }
    }
    (progress, inspection.findings().len(), longest)
}

/// Its automaton has a million states.
const EXPLODING: &str = r#"SecRule ARGS "!@rx a[ab]{19}c" "id:1,phase:1""#;

#[test]
fn new_states_count_as_work_and_a_search_yields_between_them() {
    let (progress, _, longest) = take_turns(EXPLODING, &arguments(&[&noise(200_000)]), 1);
    assert_eq!(progress, Progress::TooMuch);
    assert!(longest < 60_000, "{longest}");
    let (progress, findings, _) = take_turns(EXPLODING, &arguments(&[&"ab".repeat(100_000)]), 1);
    assert_eq!((progress, findings), (Progress::Done, 1));
}

#[test]
fn a_match_is_found_after_the_tables_were_full() {
    let text = format!("{}a{}c", noise(100_000), "b".repeat(19));
    let regex = Regex::new(
        &Pattern::parse("a[ab]{19}c").unwrap().tree().unwrap(),
        Detail::Range,
        0,
    )
    .unwrap();
    let mut tables = Default::default();
    assert_eq!(
        find(&regex, text.as_bytes(), usize::MAX, &mut tables)
            .unwrap()
            .range,
        100_000..100_021
    );
    assert!(tables[0].bytes() < 9 << 20, "{}", tables[0].bytes());
}

#[test]
fn a_rule_yields_between_its_values() {
    let rule = r#"SecRule ARGS "!@streq a" "id:1,phase:1,t:lowercase""#;
    let mut values = vec!["A"; 5_000];
    values.push("b");
    let (progress, findings, longest) = take_turns(rule, &arguments(&values), 1);
    assert_eq!((progress, findings), (Progress::Done, 1));
    assert!(longest < 60_000, "{longest}");
}

#[test]
fn a_yield_in_one_value_hides_no_form_of_the_next_one_from_multi_match() {
    let rules = r#"SecRule REQUEST_METHOD "@streq GET" "id:1,phase:1,chain"
        SecRule ARGS "@rx %4[0-9]" "t:urlDecode,multiMatch""#;
    // `urlDecode` is tried on the first value, and does not change it.
    let request = Request {
        method: b"GET".to_vec(),
        ..arguments(&["100% sure", "%41"])
    };
    assert_eq!(inspect(rules, &request).findings().len(), 1);
}

#[test]
fn groups_of_a_long_match_are_only_an_obstacle_if_a_rule_reads_them() {
    let request = arguments(&[&"a".repeat(20_000)]);
    let capturing = r#"SecRule ARGS "@rx (a+)" "id:1,phase:1,capture""#;
    assert_eq!(take_turns(capturing, &request, 1).0, Progress::Done);
    for reader in [
        "TX:1 \"@rx b\"",
        "TX:/^1/ \"@rx b\"",
        "ARGS \"@streq %{tx.1}\"",
    ] {
        let rules = format!("{capturing}\nSecRule {reader} \"id:2,phase:1\"");
        assert_eq!(
            take_turns(&rules, &request, 1).0,
            Progress::TooMuch,
            "{reader}"
        );
    }
}

#[test]
fn all_operators_yield_in_a_long_value() {
    for (operator, part, attack) in [
        ("@detectSQLi", "1+", "1 union select 1"),
        ("@detectSQLi", "/**/", "1 union select 1"),
        ("@detectXSS", "<a b=c>", "<script>"),
        ("@pm select union", "selec ", "union"),
    ] {
        // The first link keeps the search for the literals of all rules out of the test.
        let rules =
            format!("SecRule &ARGS \"@eq 1\" \"id:1,phase:1,chain\"\nSecRule ARGS \"{operator}\"");
        let (progress, findings, longest) =
            take_turns(&rules, &arguments(&[&(part.repeat(20_000) + attack)]), 1);
        assert_eq!((progress, findings), (Progress::Done, 1), "{operator}");
        assert!(longest < 60_000, "{operator}: {longest}");
    }
}

#[test]
fn the_search_for_the_literals_of_all_rules_yields_in_a_long_value() {
    let rule = |id| format!("SecRule ARGS \"@rx word{id}\" \"id:{id},phase:1\"\n");
    let value = format!("word1 {} word4", "word ".repeat(30_000));
    let (progress, findings, longest) = take_turns(
        &(1..=4).map(rule).collect::<String>(),
        &arguments(&[&value]),
        1,
    );
    assert_eq!((progress, findings), (Progress::Done, 2));
    assert!(longest < 60_000, "{longest}");
}

#[test]
fn transformations_yield_in_a_long_value() {
    let rule = r#"SecRule ARGS "@rx ^(?:<a)+$" "id:1,phase:1,t:urlDecode,t:htmlEntityDecode,t:lowercase,multiMatch""#;
    let (progress, findings, longest) =
        take_turns(rule, &arguments(&[&"%26lt;A".repeat(10_000)]), 1);
    assert_eq!((progress, findings), (Progress::Done, 1));
    assert!(longest < 70_000, "{longest}");
}

#[test]
fn adding_counting_and_collecting_many_values_can_yield() {
    let elements = (0..5_000).map(|number| format!(r#"{{"a{number}": "b"}}"#));
    let json = format!("[{}]", Vec::from_iter(elements).join(","));
    let mut request = Request {
        headers: vec![field("content-type", "application/json")],
        target: b"/'".repeat(5_000),
        ..Request::default()
    };
    crate::yielding::run_to_end(request.read_body(json.into())).unwrap();
    for rules in [
        r#"SecRule &ARGS:/a\d/|&REQUEST_BASENAME "@eq 5000" "id:1,phase:2""#,
        r#"SecRule ARGS "@rx b" "id:1,phase:2,chain"
            SecRule MATCHED_VARS_NAMES "@endsWith .a0"
            SecRule ARGS_NAMES "@streq json.a4999" "id:2,phase:2""#,
        r#"SecRule ARGS_NAMES "@rx ." "id:1,phase:2,nolog,setvar:tx.name_%{MATCHED_VAR}=1"
            SecRule &TX:/^name_/ "@eq 5000" "id:2,phase:2"
            SecRule TX:/a4999/ "@eq 1" "id:3,phase:2""#,
    ] {
        let (progress, findings, longest) = take_turns(rules, &request, 10);
        assert_eq!((progress, findings), (Progress::Done, 2), "{rules}");
        assert!(longest < 70_000, "{longest}: {rules}");
    }
}

#[test]
fn a_long_name_is_compared_once_however_often_the_search_yields() {
    let rule = r#"SecRule ARGS:/1$/|!ARGS:/x/ "!@rx b" "id:1,phase:1""#;
    let query = vec![field(
        &format!("json{}", ".1".repeat(50_000)),
        &"a".repeat(100_000),
    )];
    let program = Arc::new(compile(rule).unwrap());
    let request = Request {
        query,
        ..Request::default()
    };
    let [yielding, whole] = [1_000, usize::MAX].map(|turn| {
        let mut inspection = Inspection::new(program.clone(), [].into(), 5);
        let mut scratch = Scratch::default();
        inspection.begin(Phase::Head);
        while inspection.advance(&request, &mut scratch, turn) == Progress::More {}
        assert_eq!(inspection.findings().len(), 1);
        inspection.work()
    });

    // Without the two patterns, it would be less than 500,000.
    assert!(whole > 700_000, "the name does not count: {whole}");
    assert!(
        yielding < whole * 2,
        "{yielding} with yields, {whole} without"
    );
}

#[test]
fn the_phrase_that_ends_first_is_reported() {
    let inspection = inspect(
        r#"SecRule ARGS "@pm abcdef bcde cd" "id:1,phase:1""#,
        &arguments(&["-abcdef-"]),
    );
    assert_eq!(inspection.findings()[0].matched, b"cd");
}

#[test]
fn each_of_many_equal_values_is_found() {
    let rule =
        r#"SecRule ARGS "@rx attack" "id:1,phase:1,t:lowercase,setvar:tx.anomaly_score_pl1=+1""#;
    let values: Vec<_> = (0..1_000)
        .map(|index| if index % 63 == 0 { "ATTACK" } else { "ATTIC" })
        .collect();
    assert_eq!(inspect(rule, &arguments(&values)).score(), 16);
}

#[test]
fn a_phase_that_begins_during_a_yield_keeps_its_values() {
    let rules =
        r#"SecRule ARGS "@rx attack" "id:1,phase:2,t:urlDecode,t:lowercase,t:removeWhitespace""#;
    let program = Arc::new(compile(rules).unwrap());
    let mut scratch = Scratch::default();
    let body = Body {
        arguments: Fields::from_iter([field("b", "AT+TACK")]),
        ..Body::default()
    };
    let request = Request {
        body,
        ..arguments(&["NO+THING+HERE"])
    };
    for turns in 0..40 {
        let mut inspection = Inspection::new(program.clone(), [].into(), 5);
        inspection.begin(Phase::Head);
        for _ in 0..turns {
            _ = inspection.advance(&request, &mut scratch, 1);
        }
        inspection.begin(Phase::Body);
        while inspection.advance(&request, &mut scratch, 1) == Progress::More {}
        assert_eq!(inspection.findings().len(), 1, "after {turns} turns");
    }
}

proptest! {
    /// Long texts are followed in lanes whose first states are guessed. These patterns remember
    /// much, so that guesses fail.
    #[test]
    fn searches_in_long_texts_agree_with_the_crate_regex(
        pattern in proptest::sample::select(&[
            "abba c", "c.*c.*cab", "^(?:[^c]*c[^c]*c)*[^c]*cbb", "c[ab ]{40}c", r"\bcab\b.*c",
            "(?:a[ab ]{14})+c$",
        ]),
        texts in proptest::collection::vec("(?:[ab ]{0,120}c?){0,40}", 4),
        turn in proptest::sample::select(&[900, usize::MAX]),
    ) {
        let pattern = Pattern::parse(pattern).unwrap();
        let regex = Regex::new(&pattern.tree().unwrap(), Detail::Range, 0).unwrap();
        let other = pattern.for_values().unwrap();
        let mut tables = Default::default();
        // The second time, most transitions are known.
        for text in texts.iter().chain(&texts).map(String::as_bytes) {
            prop_assert_eq!(
                find(&regex, text, turn, &mut tables),
                expected(&other, text)
            );
        }
    }

    #[test]
    fn searches_agree_with_the_crate_regex(
        pattern in r"(?:(?:[abA ]|\[a \]|\[\^a\]|\.|\((?:a|b\*|ab|\\b|)\|(?:b|a\+\?|\.|\$)\)|\(\?i:ab\))(?:[?*+]\??|\{2\})?\|?|\^|\$|\\[bB]|\(\?m:[$^]\)){1,6}",
        texts in proptest::collection::vec(r"(?:[abA \n]|b{20}| {9}){0,9}", 8),
    ) {
        let pattern = Pattern::parse(&pattern).unwrap();
        let tree = pattern.tree().unwrap();
        let other = pattern.for_values().unwrap();
        let exact = Regex::new(&tree, Detail::Groups, 0).unwrap();
        let rough = Regex::new(&tree, Detail::Existence, 1).unwrap();
        let mut tables = Default::default();
        let cases = texts
            .iter()
            .flat_map(|text| [(text.as_bytes(), 1), (text.as_bytes(), usize::MAX)]);
        for (text, turn) in cases {
            let expected = expected(&other, text);
            prop_assert_eq!(
                find(&rough, text, turn, &mut tables).is_some(),
                expected.is_some()
            );
            prop_assert_eq!(find(&exact, text, turn, &mut tables), expected);
        }
    }
}
