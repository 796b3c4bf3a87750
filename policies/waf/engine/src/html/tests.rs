use libinjectionrs::detect_xss;
use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

#[test]
fn attacks_are_found() {
    for attack in [
        "<script>alert(1)</script>",
        "\"><img src=x onerror=alert(1)>",
        "' onmouseover='alert(1)",
        "<a href=\"java\tscript:alert(1)\">",
        "<a href=&#x6a;avascript:alert(1)>",
        "<svg/onload=alert(1)>",
        "<p style=x>",
        "<!--[if IE]>",
        "x onpointerrawupdate=alert(1)",
    ] {
        assert!(find_script(attack.as_bytes()).is_some(), "{attack}");
    }
}

#[test]
fn harmless_texts_are_not_found() {
    for text in [
        "",
        "1 < 2 && 3 > 2",
        "I <3 you",
        "a=b",
        "<b>bold</b> and <i>italic</i>",
        "<a href=\"https://shop.example/\">shop</a>",
        "x = y; on = off",
        "Put the tag <p> first",
    ] {
        assert_eq!(find_script(text.as_bytes()), None, "{text}");
    }
}

/// Parts of HTML, so that random texts are often attacks.
#[rustfmt::skip]
const PARTS: &[&str] = &[
    "<", "<", ">", "/", " ", " ", "=", "=", "'", "\"", "`", "!", "-", "--", "?", "%", "[", "]",
    "CDATA[", "]]>", "<!--", "-->", "--!>", "doctype", "script", "SCRIPT", "img", "svg", "xsl:x",
    "iframe", "style", "a", "b", "div", "onerror", "onclick", "on", "onfoo", "href", "src", "xmlns",
    "xlink:href", "to", "by", "from", "data:x", "javascript:x", "&#x6a;ava", "&#106;", "vbscript:",
    "view-source:", "http://x", "\0", "\n", "\t", "x", "1", "attributename", "[if", "xml", "import",
    "entity ", "base", "formaction", "%>", "<%",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn nothing_is_missed_that_libinjection_finds(parts in vec(select(PARTS), 1..12)) {
        // Browsers end the comment `<!-->` at once, but libinjection does not.
        let value = parts.concat().replace("<!-->", "").replace("<!--->", "");
        if detect_xss(value.as_bytes()).is_injection() {
            prop_assert!(find_script(value.as_bytes()).is_some(), "{:?}", value);
        }
    }

    #[test]
    fn yielding_does_not_change_the_result(parts in vec(select(PARTS), 1..12)) {
        let value = parts.concat();
        let mut search = ScriptSearch::default();
        let found = WorkMeter::in_shortest_slices(|work| search.advance(value.as_bytes(), work));
        prop_assert_eq!(found, find_script(value.as_bytes()), "{:?}", value);
    }

    #[test]
    fn the_found_part_is_in_the_value(value in vec(select(&b"<>='\"/!-on ab\0"[..]), 0..60)) {
        if let Some(found) = find_script(&value) {
            prop_assert!(value.get(found).is_some());
        }
    }
}

#[test]
fn no_attribute_hides_behind_many_zeros() {
    let is_found = |count, last: &str| {
        find_script(format!("<a {}{last}=1>", "ab\0".repeat(count)).as_bytes()).is_some()
    };
    assert_eq!(
        [
            is_found(900, "title"),
            is_found(900, "onload"),
            is_found(2_000, "onload")
        ],
        [false, true, true]
    );
}
