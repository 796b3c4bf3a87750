//! Regular expressions, and the conditions for their matches.

use proptest::{prop_assert, proptest};

use super::searches::find;
use crate::rules::{
    budget::Budget,
    bytes::ByteSet,
    condition::Condition,
    filter::{ConditionSet, Filter, LiteralSearch},
    pattern::Pattern,
    search::{Detail, Regex},
};
use crate::work::WorkMeter;

fn is_match(pattern: &str, value: &[u8]) -> bool {
    let regex = Regex::new(
        &Pattern::parse(pattern).unwrap().tree().unwrap(),
        Detail::Existence,
        0,
    )
    .unwrap();
    find(&regex, value, usize::MAX, &mut Default::default()).is_some()
}

#[test]
fn patterns_mean_the_same_as_in_pcre() {
    for (pattern, value, expected) in [
        (r"^[--9]$", &b"."[..], true),
        (r"^[\--9]$", b"5", true),
        (r"^[a\x2d-9]$", b"5", true),
        (r"^[\w-]+$", b"a-b", true),
        (r"^[\w-9]+$", b"-", true),
        (r"^[]a]$", b"]", true),
        (r"^[^]a]$", b"b", true),
        (r"^[a[b&&~~]+$", b"[&~", true),
        (r"^[[:digit:]x]+$", b"1x", true),
        (r"a[[:punct:][:space:]]+b", b"a, b", true),
        (r"[^[:alpha:][:digit:]]", b"abc123", false),
        (r"[^[:alpha:][:digit:]]", b"a:b", true),
        (r"^[[:^alpha:]&&[x]+$", b"1x", true),
        (r"^[[:digit:]-z]+$", b"1-z", true),
        (r"^[a[:]+$", b"a[:", true),
        (r"^a{,2}$", b"a{,2}", true),
        (r"^a{2}b{$", b"aab{", true),
        (r"^a{2,}?$", b"aaa", true),
        (r"^\<\>\/\-\'$", b"<>/-'", true),
        (r"\x{e2}\x80", b"\xe2\x80", true),
        ("é", "é".as_bytes(), true),
        (r"^.$", b"\xff", true),
        (r"a.b", b"a\nb", true),
        (r"a$", b"a\n", false),
        (r"\bor\b", "éor".as_bytes(), true),
        (r"^(?i:AB)c$", b"abc", true),
        (r"^\h\e$", b"\t\x1b", true),
        (r"^[\h\b]+$", b" \x08", true),
        (r"^\v$", b"\r", true),
        (r"a\Z", b"a\n", true),
    ] {
        assert_eq!(
            is_match(pattern, value),
            expected,
            "{pattern} on {}",
            value.escape_ascii()
        );
    }
}

#[test]
fn patterns_that_need_backtracking_are_refused() {
    for pattern in [
        "(?=a)", "(?!a)", "(?<=a)", "(?<!a)", "(?>a)", "a++", "a*+", "a{2}+", r"(a)\1", "(?R)",
        r"\K", "(*UTF8)a",
    ] {
        assert!(
            Pattern::parse(pattern).unwrap_err().is_unsupported,
            "{pattern}"
        );
    }
    for pattern in ["(a", "[a", "a\\", r"\x{100}", r"\x{41"] {
        assert!(
            !Pattern::parse(pattern).unwrap_err().is_unsupported,
            "{pattern}"
        );
    }
}

/// Returns true if the text satisfies the condition of the pattern.
fn may_match(pattern: &Pattern, value: &[u8]) -> bool {
    let condition = Condition::from_pattern(&pattern.tree().unwrap(), &Budget::default());
    condition == Condition::Always
        || meets(
            &Filter::new(&[condition], &Budget::default()).unwrap(),
            value,
        )
}

/// Returns true if the text satisfies the first condition of the filter.
pub(super) fn meets(filter: &Filter, value: &[u8]) -> bool {
    let mut wanted = ConditionSet::default();
    wanted.insert(0);
    let bytes = ByteSet::scan(value);
    let mut work = WorkMeter::unlimited();
    let met = filter
        .check_bytes(value.len(), bytes, &wanted, &mut work)
        .unwrap_or_else(|| {
            let mut search = LiteralSearch::default();
            filter.search(value, &mut search, &mut work).unwrap();
            filter.check(&search, bytes, &wanted, &mut work)
        });
    met.contains(0)
}

#[test]
fn conditions_exclude_usual_values() {
    const SIGNS: &str = r#"["'\)\[]*(?:\$[a-z]*)?\x5c?"#;
    for (pattern, value, expected) in [
        ("(?i)union.+select", "union of all", false),
        ("(?i)union.+select", "UNION SELECT", true),
        ("(?:drop|alter)[ ]+table", "alter the table", true),
        ("(?:drop|alter)[ ]+table", "after the table", false),
        (&format!("(?i)w{SIGNS}h{SIGNS}o"), "what now", false),
        (&format!("(?i)w{SIGNS}h{SIGNS}o"), "WHO", true),
        (&format!("(?i)w{SIGNS}h{SIGNS}o"), "w$x\\ho", true),
        ("[;|]|`x", "a, b", false),
        ("abc?", "xaby", true),
    ] {
        assert_eq!(
            may_match(&Pattern::parse(pattern).unwrap(), value.as_bytes()),
            expected,
            "{pattern} on {value:?}"
        );
    }
}

proptest! {
    #[test]
    fn parsing_never_panics(pattern in r"[\[\](){}|?*+^$.\\a-dx0-9,:=!<>-]{0,20}", other: String) {
        let _ = Pattern::parse(&pattern);
        let _ = Pattern::parse(&other);
    }

    /// The filter must drop no match.
    #[test]
    fn matches_meet_their_condition(
        pattern in r#"(?:(?:[abAB;]|\[a;\]|\[\^a\]|\(a\|bb;?\)|\(\?i:ab\)|\.|\\x5c|\["']\*)[?*+]?(?:\{2\}|\|)?){1,8}"#,
        value in r#"[abAB;'"\\x]{0,12}"#,
    ) {
        let Ok(parsed) = Pattern::parse(&pattern) else {
            return Ok(());
        };
        let is_match = parsed.for_values().unwrap().is_match(value.as_bytes());
        prop_assert!(
            !is_match || may_match(&parsed, value.as_bytes()),
            "{pattern} on {value:?}"
        );
    }
}
