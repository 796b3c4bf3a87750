use super::*;

#[test]
fn each_transformation_changes_values() {
    const CASES: &[(&str, &[u8], &[u8])] = &[
        ("lowercase", b"aBC", b"abc"),
        ("uppercase", b"aBc", b"ABC"),
        ("urlDecode", b"a+b%2Fc%u0041%zz%", b"a b/c%u0041%zz%"),
        ("urlDecodeUni", b"%u0041%uFF1C%u00zz+%3c", b"A<%u00zz <"),
        ("urlEncode", b"a b/", b"a+b%2f"),
        (
            "htmlEntityDecode",
            b"&lt;&#60;&#x3c&amp;&nbsp;&other;&",
            b"<<<&\xa0&other;&",
        ),
        (
            "jsDecode",
            b"\\u003c\\uff1c\\x3c\\74\\n\\q\\777\\",
            b"<<<<\nq?7\\",
        ),
        ("cssDecode", b"\\3c a\\00003cb\\\nc\\zd\\", b"<a<bczd"),
        (
            "escapeSeqDecode",
            b"\\x3c\\74\\n\\q\\\\\\xz",
            b"<<\n\\q\\\\xz",
        ),
        ("utf8toUnicode", "aé€😀".as_bytes(), b"a%u00e9%u20ac%u1f600"),
        ("utf8toUnicode", b"a\xff\xc3\xa9", b"a\xff%u00e9"),
        (
            "utf8toUnicode",
            b"\xc0\xaf\xe0\x80\xaf\xf0\x80\x80\xaf",
            b"%u002f%u002f%u002f",
        ),
        (
            "utf8toUnicode",
            b"\xed\xa0\xaf\xe0\x80a",
            b"%ud82f\xe0\x80a",
        ),
        ("base64Decode", b"PHNjcmlwdD4=", b"<script>"),
        ("base64Decode", b"PHNj!cmlw", b"<sc"),
        ("base64DecodeExt", b"PHNj!cmlw", b"<scrip"),
        ("base64Encode", b"<sc", b"PHNj"),
        ("hexDecode", b"3c7", b"<"),
        ("hexEncode", b"<\xff", b"3cff"),
        ("sqlHexDecode", b"a=0x414243x", b"a=ABCx"),
        ("length", b"abc", b"3"),
        ("removeNulls", b"a\0b", b"ab"),
        ("replaceNulls", b"a\0b", b"a b"),
        ("removeWhitespace", b"a \t\n\xa0b", b"ab"),
        ("compressWhitespace", b"a \t\n\xa0b c", b"a b c"),
        ("trim", b" a b ", b"a b"),
        ("trim", b"\x0b a \x0b", b"a"),
        ("trim", b" \x0b", b""),
        ("trimLeft", b" a ", b"a "),
        ("trimRight", b" a ", b" a"),
        ("replaceComments", b"a/**/b/* c */d*/ /* e", b"a b d*/  "),
        ("removeComments", b"a/*b*/c<!--d-->e--f", b"ace"),
        ("removeComments", b"a/*/b*/c", b"ac"),
        ("removeCommentsChar", b"a/*b*/c<!--d-->e--f#g", b"abcdefg"),
        ("cmdLine", b"C^M'D' ,;/C \"dir\" (a", b"cmd/c dir(a"),
        ("cmdLine", b" /a '/ \"(;", b"/a/( "),
        ("utf8toUnicode", "\u{10fffd}".as_bytes(), b"%u10fffd"),
        ("normalizePath", b"/a//b/./c/../d/", b"/a/b/d/"),
        ("normalisePath", b"../a/../../b", b"../../b"),
        ("normalizePath", b"/../a", b"/a"),
        ("normalizePathWin", b"\\a\\..\\b", b"/b"),
    ];

    for (name, value, expected) in CASES {
        let transform = Transform::parse(name).unwrap();
        let result = transform.apply(value);
        assert_eq!(
            result.escape_ascii().to_string(),
            expected.escape_ascii().to_string(),
            "{name}"
        );
    }
    let sha1 = Transform::HexEncode.apply(&Transform::Sha1.apply(b"abc"));
    assert_eq!(sha1, b"a9993e364706816aba3e25717850c26c9cd0d89d");
}

proptest::proptest! {
    #[test]
    fn values_without_triggers_stay_unchanged(
        value: Vec<u8>,
        text in "[a0%&\\\\/*+ ;.<!#\t-]{0,6}",
    ) {
        for value in [value.as_slice(), text.as_bytes()] {
            for transform in Transform::ALL {
                let bytes = ByteSet::scan(value);
                let is_triggered = TransformSet::triggered_by(bytes).contains(transform);
                let is_changed = transform.apply(value) != value;
                let may_change = is_triggered && transform.may_change(value, bytes);
                proptest::prop_assert!(may_change || !is_changed);
            }
        }
    }

    #[test]
    fn the_chunks_of_a_value_do_not_change_the_result(
        text in r"(?:%u0041|%4|&lt|&#x3|\\x3c|\\3|/\*|\*/|<!--|-->|\.\./|0x4|[aA1u%&;\\/*+ ,'(.#\t\x00é€😀-]){0,14}",
        wrong in proptest::collection::vec(proptest::sample::select(&b"\x80\xc3\xf0"[..]), 0..5),
        len in 1..9_usize,
    ) {
        let value = [text.as_bytes(), &wrong, text.as_bytes()].concat();
        for transform in Transform::ALL {
            let in_chunks = conversion::run_in_chunks(len, transform.convert(), &value);
            proptest::prop_assert_eq!(in_chunks, transform.apply(&value), "{:?}", transform);
        }
    }

    #[test]
    fn a_text_is_copied_up_to_the_first_sign(
        text in proptest::collection::vec(proptest::sample::select(&b"aaaa$$&&%\xa5"[..]), 0..30),
    ) {
        let mut output = b"-".to_vec();
        let rest = decode::copy_until(b'%', &text, &mut output);
        let mut parts = text.splitn(2, |byte| *byte == b'%');
        proptest::prop_assert_eq!(
            (output.strip_prefix(b"-"), rest),
            (parts.next(), parts.next())
        );
    }

    #[test]
    fn short_values_have_short_results(value: Vec<u8>) {
        for transform in Transform::ALL {
            let result = transform.apply(&value);
            proptest::prop_assert!(value.len() >= transform.shortest_input(result.len()));
        }
    }
}
