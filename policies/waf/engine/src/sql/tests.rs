use libinjectionrs::detect_sqli;
use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

#[test]
fn attacks_are_found() {
    for attack in [
        "1' OR '1'='1",
        "1 OR 1=1 --",
        "' UNION SELECT password FROM users --",
        "-1 union/**/select 1,2,3",
        "1; DROP TABLE users",
        "admin'--",
        "1 AND SLEEP(5)#",
        "$1into}outfile '",
        "@database=notsleep(5)",
    ] {
        assert!(find_sql(attack.as_bytes()).is_some(), "{attack}");
    }
}

#[test]
fn harmless_texts_are_not_found() {
    for text in [
        "",
        "O'Brien",
        "Select the best union for your family",
        "1-2-3",
        "rock 'n' roll",
        "a=b&c=d",
        "It's 5 o'clock; don't drop by",
        "2026-10-27T10:00:00Z",
    ] {
        assert_eq!(find_sql(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn a_tolerant_search_accepts_globs_and_code_but_no_padded_attack() {
    let is_found = |value: &str| {
        SqlSearch::tolerant()
            .advance(value.as_bytes(), &mut WorkMeter::unlimited())
            .unwrap()
            .is_some()
    };
    for text in ["images/*", "if a == '-':\n    stop()"] {
        assert!(
            find_sql(text.as_bytes()).is_some() && !is_found(text),
            "{text}"
        );
    }
    for attack in [
        "a\nb' or 'x",
        "a\nb'='",
        "a\nb'--",
        "a\nb'+ascii(c)+'d",
        "1/*",
    ] {
        assert!(is_found(attack), "{attack}");
    }
}

/// Parts of SQL, so that random texts are often attacks. There are no zeros, because libinjectionrs
/// reads them in another way than libinjection after a variable. `INTO` is in upper case, because
/// libinjectionrs, unlike libinjection, finds `INTO OUTFILE` only then.
#[rustfmt::skip]
const PARTS: &[&str] = &[
    " ", " ", " ", " ", "'", "\"", "`", "1", "0x1f", "1.5e3", "a", "name", "OR", "and", "=", "<",
    "<=>", "::", ":=", "--", "-- ", "#", "/*", "*/", "/*!", "/**/", ";", ",", ".", "(", ")", "{",
    "}", "[", "]", "@", "@@version", "$1", "$$", "$a$", "+", "-", "!", "~", "not", "in", "like",
    "union", "all", "select", "from", "where", "group", "by", "having", "limit", "order", "INTO",
    "outfile", "drop", "table", "if", "user", "database", "null", "\\", "\\N", "collate",
    "latin1_bin", "int", "binary", "x'1f'", "b'01'", "n'", "q'(", ")'", "u&'", "nq'[", "sleep(5)",
    "exec", "sp_password", "\n", "\t", "%", "|", "||", "&&", "^", "*", "/", "?", ":", "case",
    "when", "then", "end", "xor",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn the_results_agree_with_libinjection(parts in vec(select(PARTS), 1..12)) {
        let value = parts.concat();
        // libinjection reads `@user(` as a call. libinjectionrs does not, because it keeps the `@`.
        let has_function_name = parts.contains(&"user") || parts.contains(&"database");
        prop_assume!(!(parts.contains(&"@") && has_function_name));

        let expected = detect_sqli(value.as_bytes()).is_injection();
        prop_assert_eq!(
            find_sql(value.as_bytes()).is_some(),
            expected,
            "{:?}",
            value
        );
    }

    #[test]
    fn yielding_does_not_change_the_result(parts in vec(select(PARTS), 1..12)) {
        let value = parts.concat();
        let mut search = SqlSearch::default();
        let found = WorkMeter::in_shortest_slices(|work| search.advance(value.as_bytes(), work));
        prop_assert_eq!(found, find_sql(value.as_bytes()), "{:?}", value);
    }

    #[test]
    fn the_found_part_is_in_the_value(value in vec(any::<u8>(), 0..60)) {
        if let Some(found) = find_sql(&value) {
            prop_assert!(value.get(found).is_some_and(|part| !part.is_empty()));
        }
    }
}
