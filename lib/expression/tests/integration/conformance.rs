//! Conformance with CEL, and the deliberate deviations.
//!
//! The cases are our own. They cover the same rules as the tests of the specification
//! (<https://github.com/google/cel-spec>, `tests/simple`). We have also run those, at commit
//! `508bd98`: all that have another result here depend on a difference that
//! docs/reference/expressions.md lists.

use expression::{Facts, Name, Program, Scope, Value};

/// Stands for any error, when the expression is compiled or when it runs.
const FAILS: &str = "fails";

struct Body(Value);

impl Facts for Body {
    fn value(&self, name: &Name) -> Option<Value> {
        (name.as_str() == "body").then(|| self.0.clone())
    }
}

/// Returns the value as JSON.
fn evaluate(text: &str) -> String {
    let body = r#"{"list": [1, 2, 3], "map": {"a": 1, "b": null}, "text": "abc", "number": 1.50}"#;
    let Ok(program) = Program::compile(text, &Scope::new().value("body")) else {
        return FAILS.to_owned();
    };
    let json = program.run_json(
        &Body(Value::from_json(body).expect("the body is JSON")),
        100_000,
    );
    json.map_or_else(
        |_| FAILS.to_owned(),
        |json| String::from_utf8(json).expect("JSON is text"),
    )
}

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let found: Vec<(&str, String)> = cases
        .iter()
        .map(|(text, _)| (*text, evaluate(text)))
        .collect();
    let wanted: Vec<(&str, String)> = cases
        .iter()
        .map(|(text, json)| (*text, (*json).to_owned()))
        .collect();
    assert_eq!(found, wanted);
}

#[test]
fn literals_have_the_usual_forms() {
    check(&[
        ("0x1F", "31"),
        ("-0xa", "-10"),
        ("17u", "17"),
        (".5", "0.5"),
        ("2e3", "2000"),
        ("'it\\'s'", "\"it's\""),
        ("\"\\u00e9\\x41\\101\\U0001F600\"", "\"éAA😀\""),
        ("r'\\d+'", "\"\\\\d+\""),
        ("'''a'b\"c'''", "\"a'b\\\"c\""),
        ("b'\\xc3\\xa9' == bytes('é')", "true"),
        ("[1, 'a', null,]", "[1,\"a\",null]"),
        ("{'a': 1,}", "{\"a\":1}"),
        ("1 // a comment", "1"),
        ("'\\q'", FAILS),
        ("'a", FAILS),
        ("9223372036854775808", FAILS),
        ("18446744073709551616u", FAILS),
    ]);
}

#[test]
fn operators_have_the_usual_precedence() {
    check(&[
        ("1 + 2 * 3 - 4", "3"),
        ("12 / 2 / 3", "2"),
        ("-2 * -3", "6"),
        ("!false && false", "false"),
        ("true || false && false", "true"),
        ("1 + 1 == 2 && 3 > 2", "true"),
        ("false ? 1 : true ? 2 : 3", "2"),
        ("(true ? false : true) ? 1 : 2", "2"),
        ("1 < 2 == true", "true"),
        ("2 in [1, 2] && !(3 in [1, 2])", "true"),
    ]);
}

#[test]
fn a_decided_condition_ignores_errors_on_both_sides() {
    check(&[
        ("false && 1 / 0 > 0", "false"),
        ("1 / 0 > 0 && false", "false"),
        ("true || body.none", "true"),
        ("body.none || true", "true"),
        ("1 / 0 > 0 && true", FAILS),
        ("body.none || false", FAILS),
        ("true ? 1 : 1 / 0", "1"),
        ("1 / 0 > 0 ? 1 : 1", FAILS),
        ("1 && true", FAILS),
        ("!1", FAILS),
        ("null ? 1 : 2", FAILS),
    ]);
}

#[test]
fn whole_numbers_have_64_bits_and_never_wrap() {
    check(&[
        ("9223372036854775807", "9223372036854775807"),
        ("-9223372036854775808", "-9223372036854775808"),
        ("9223372036854775807 + 1", FAILS),
        ("-9223372036854775808 - 1", FAILS),
        ("9223372036854775807 * 2", FAILS),
        ("-(-9223372036854775808)", FAILS),
        ("-9223372036854775808 / -1", FAILS),
        ("18446744073709551615u + 1u", FAILS),
        ("1u - 2u", FAILS),
        ("7 / 2", "3"),
        ("-7 / 2", "-3"),
        ("-7 % 4", "-3"),
        ("7 % -4", "3"),
        ("7 % 0", FAILS),
        ("1 / 0", FAILS),
    ]);
}

#[test]
fn decimal_numbers_follow_ieee_754() {
    check(&[
        ("0.1 + 0.2 == 0.3", "false"),
        ("1.0 / 0.0 > 1e308", "true"),
        ("-1.0 / 0.0 < -1e308", "true"),
        ("0.0 / 0.0 == 0.0 / 0.0", "false"),
        ("0.0 / 0.0 != 0.0 / 0.0", "true"),
        ("0.0 == -0.0", "true"),
        ("double('NaN') < 1.0", "false"),
    ]);
}

#[test]
fn values_of_all_types_can_be_compared_for_equality() {
    check(&[
        ("1 == 1.0 && 1u == 1 && 2.5 == 2.5", "true"),
        ("1 == '1'", "false"),
        ("null == false", "false"),
        ("[1, 2.0] == [1.0, 2u]", "true"),
        ("[1, 2] == [2, 1]", "false"),
        ("{'a': 1, 'b': [2]} == {'b': [2.0], 'a': 1}", "true"),
        ("{'a': 1} == {'a': 1, 'b': null}", "false"),
        (
            "body.number == 1.5 && body.map == {'b': null, 'a': 1}",
            "true",
        ),
        ("'e\\u0301' == 'é'", "false"),
    ]);
}

#[test]
fn an_order_needs_values_of_one_type() {
    check(&[
        ("1 < 1.5 && 2u > 1.5 && -1 < 1u", "true"),
        ("'a' < 'b' && 'a' < 'ab' && 'Z' < 'a' && 'z' < 'é'", "true"),
        ("b'a' < b'b' && b'\\x01' < b'\\xff'", "true"),
        ("false < true && true >= true", "true"),
        ("1 < 'a'", FAILS),
        ("[1] < [2]", FAILS),
        ("{} < {}", FAILS),
        ("null < null", FAILS),
    ]);
}

#[test]
fn lists_and_objects_are_read_by_position_and_name() {
    check(&[
        ("[7, 8, 9][1]", "8"),
        ("[7, 8, 9][1.0]", "8"),
        ("[7, 8, 9][3]", FAILS),
        ("[7, 8, 9][-1]", FAILS),
        ("[7, 8, 9][0.5]", FAILS),
        ("{'a': {'b': 1}}.a.b", "1"),
        ("{'a b': 1}['a b']", "1"),
        ("{1: 'one', true: 'yes'}[1.0]", "\"one\""),
        ("{1: 'one', true: 'yes'}[true]", "\"yes\""),
        ("{'a': 1}.b", FAILS),
        ("{'a': 1, 'a': 2}", FAILS),
        ("{1: 1, 1u: 2}", FAILS),
        ("{[1]: 1}", FAILS),
        ("[1, 2] + [3] + []", "[1,2,3]"),
        ("[1] + 2", FAILS),
        ("'a' in {'a': null} && !('b' in {'a': null})", "true"),
        ("1.0 in [1] && !('1' in [1])", "true"),
        ("[] + [] == []", "true"),
    ]);
}

#[test]
fn has_asks_for_a_member() {
    check(&[
        (
            "has(body.map.a) && has(body.map.b) && !has(body.map.c)",
            "true",
        ),
        ("has({'a': 1}.a)", "true"),
        ("has({}.a)", "false"),
        ("has(1 + 1)", FAILS),
    ]);
}

#[test]
fn loops_ignore_errors_if_another_element_decides() {
    check(&[
        ("[0, 2].exists(n, 4 / n == 2)", "true"),
        ("[0, 3].exists(n, 4 / n == 2)", FAILS),
        ("[0, 4].all(n, 4 / n == 2)", "false"),
        ("[0, 2].all(n, 4 / n == 2)", FAILS),
        ("[1, 2, 3].exists_one(n, n > 2)", "true"),
        ("[1, 2, 3].exists_one(n, n > 1)", "false"),
        ("[0, 2].exists_one(n, 4 / n == 2)", FAILS),
        ("[].all(n, n) && ![].exists(n, n)", "true"),
        ("{'a': 1, 'b': 2}.exists(key, key == 'b')", "true"),
        ("{'a': 1, 'b': 2}.filter(key, key != 'a')", "[\"b\"]"),
        ("{'a': 1}.map(key, key + '!')", "[\"a!\"]"),
        ("[1, 2, 3].map(n, n != 2, n * n)", "[1,9]"),
        ("[[1, 2], [3]].map(n, n.map(n, n + 1))", "[[2,3],[4]]"),
        ("[1].map(n, n) + [2].map(n, n)", "[1,2]"),
        ("[1].map(1, 1)", FAILS),
        ("[1].exists(n, 1)", FAILS),
    ]);
}

#[test]
fn texts_are_counted_in_characters() {
    check(&[
        ("size('é😀') == 2 && 'é😀'.size() == 2", "true"),
        ("bytes('é😀').size()", "6"),
        ("'é😀x'.indexOf('x')", "2"),
        ("'é😀x'.substring(1, 2)", "\"😀\""),
        ("'abc'.substring(2, 1)", FAILS),
        ("'abc'.charAt(3)", "\"\""),
        ("'abc'.charAt(4)", FAILS),
        ("'abc'.indexOf('')", "0"),
        ("'abcabc'.lastIndexOf('bc')", "4"),
        ("'a-b-c'.replace('-', '+', 1)", "\"a+b-c\""),
        ("'a-b-c'.split('-', 2)", "[\"a\",\"b-c\"]"),
        ("'abc'.split('')", "[\"a\",\"b\",\"c\"]"),
        (
            "'abc'.contains('') && 'abc'.startsWith('') && 'abc'.endsWith('')",
            "true",
        ),
        ("'AbÉ'.lowerAscii()", "\"abÉ\""),
        ("'hubba'.matches('ubb') && !'hubba'.matches('^ubb')", "true"),
        ("'a' + 'b'", "\"ab\""),
        ("'a' + 1", FAILS),
    ]);
}

#[test]
fn conversions_refuse_values_that_do_not_fit() {
    check(&[
        (
            "int(2.9) == 2 && int(-2.9) == -2 && int('-7') == -7",
            "true",
        ),
        ("int(1e20)", FAILS),
        ("int('7.5')", FAILS),
        ("int(18446744073709551615u)", FAILS),
        ("uint(-1)", FAILS),
        ("uint(3.7)", "3"),
        ("double('1e3') == 1000.0 && double(3) == 3.0", "true"),
        ("string(1.5) + string(true) + string(7u)", "\"1.5true7\""),
        ("string(b'abc')", "\"abc\""),
        ("string(b'\\xff')", FAILS),
        ("bool('true') && !bool('f') && bool('1')", "true"),
        ("bool('yes')", FAILS),
        (
            "type(1) == int && type(1u) == uint && type(1.0) == double && type(null) == null_type",
            "true",
        ),
        (
            "type([]) == list && type({}) == map && type('') == string && type(b'') == bytes",
            "true",
        ),
        ("type(type(1)) == type", "true"),
        ("dyn(1) == 1", "true"),
    ]);
}

#[test]
fn optional_values_are_chained() {
    check(&[
        ("{'a': {'b': 1}}.?a.b.orValue(0)", "1"),
        ("{}.?a.b.orValue(0)", "0"),
        ("{'a': 1}[?'b'].hasValue()", "false"),
        ("[1][?5].orValue(7)", "7"),
        ("optional.of(1) == optional.of(1.0)", "true"),
        ("optional.none() == optional.of(null)", "false"),
        (
            "optional.ofNonZeroValue([]).hasValue() || optional.ofNonZeroValue(0).hasValue()",
            "false",
        ),
        ("optional.none().or(optional.of(2)).value()", "2"),
        ("optional.none().value()", FAILS),
        ("optional.of(2).optMap(n, n + 1).value()", "3"),
        ("[?optional.none(), ?optional.of(1)]", "[1]"),
        ("{?'a': optional.none(), ?'b': optional.of(1)}", "{\"b\":1}"),
        ("[?1]", FAILS),
    ]);
}

/// docs/reference/expressions.md lists these differences. In other implementations, the expressions
/// fail, or have the result in the comment.
#[test]
fn some_rules_differ() {
    check(&[
        ("1 + 1.5", "2.5"),
        ("7.5 % 2.0", "1.5"),
        ("-(2u)", "-2"),
        ("math.round(2)", "2"),
        ("has(body.none.member) || has(body['none'])", "false"),
        ("{'a': null}.?a.b.hasValue()", "false"),
        // false: both numbers are converted to decimal ones, which are equal.
        ("9223372036854775807 < 9223372036854775808.0", "true"),
        // [a, 1]
        ("'%s'.format([['a', 1]])", "\"[\\\"a\\\",1]\""),
        // The text NaN, and the text YQ==.
        ("[0.0 / 0.0, b'a']", "[null,\"a\"]"),
        // These work elsewhere.
        ("'a'.matches(body.text)", FAILS),
        ("true || unknown", FAILS),
        ("timestamp(0) == timestamp(0)", FAILS),
        ("duration('1s') == duration('1s')", FAILS),
        ("google.protobuf.Int64Value{value: 1} == 1", FAILS),
    ]);
}

#[test]
fn the_parts_of_a_token_budget_work_together() {
    check(&[
        (
            "b'12345678'.size() / 4 + [?body.?none, ?body.?map.?a, ?body.?text, ?body.?number]
              .filter(n, type(n) == int && n > 0).sort().last().orValue(4096)",
            "3",
        ),
        (
            "[?body.?none].filter(n, type(n) == int && n > 0).sort().last().orValue(4096)",
            "4096",
        ),
        (
            "type(body) == map && body.?method.orValue('') != 'tools/call'",
            "true",
        ),
        (
            "has(body.total) ? body.total : body.map.a + body.?cached.orValue(0)",
            "1",
        ),
    ]);
}
