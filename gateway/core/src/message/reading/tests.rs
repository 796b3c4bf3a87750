use std::collections::BTreeSet;

use super::*;

/// Shows values as `a|b`, with `-` for a missing value.
fn show(values: &Values<'_>) -> String {
    let texts = values
        .iter()
        .map(|value| value.map_or("-".to_owned(), |bytes| bytes.escape_ascii().to_string()));
    texts.collect::<Vec<_>>().join("|")
}

fn map(lines: &[(&'static str, &str)]) -> HeaderMap {
    let line = |(name, value): &(&'static str, &str)| {
        (
            HeaderName::from_static(name),
            base::header_value::from_text(*value).unwrap(),
        )
    };
    lines.iter().map(line).collect()
}

#[test]
fn ordinary_parameters_have_one_value() {
    for (query, name, want) in [
        ("", "a", "-"),
        ("a", "a", ""),
        ("tag=1&tag=2&a=x+y%20z&b=1;2", "a", "x y z"),
        ("%61=%C3%A9%3B", "a", r"\xc3\xa9;"),
        ("ab=1&a_=2&b[a]=3&a.b=4", "a", "-"),
        ("page[size]=1&page[number]=2", "page[size]", "1"),
        ("method=GET", "_method", "-"),
    ] {
        assert_eq!(show(&parameter(Some(query), name)), want, "{query}");
    }
}

#[test]
fn a_parameter_has_the_values_that_any_target_reads() {
    for (query, want) in [
        ("a_b=1&a%5Fb=2&a_b=3", "1|1,2,3|2|3"),
        ("a_b=1&A_B=2", "1|1,2|2"),
        ("a_b[]=1", "-|1"),
        ("a_b%5B0%5D=1", "-|1"),
        ("[a_b]=1", "-|1"),
        ("a.b=1", "-|1"),
        ("a[b=1", "-|1"),
        ("+a+b=1", "-|1"),
        ("a_b%00c=1", "-|1"),
        ("x=1;a_b=2", "-|2"),
        ("a_b=1;x", "1;x|-|1"),
        ("a_b=1%", "1%|-"),
        ("a_b=%E9", r"\xe9|\xef\xbf\xbd|\xc3\xa9"),
    ] {
        assert_eq!(show(&parameter(Some(query), "a_b")), want, "{query}");
    }
    let late = "x&".repeat(1_000) + "a=1";
    assert_eq!(show(&parameter(Some(&late), "a")), "1|-");
}

#[test]
fn a_header_has_the_values_that_any_target_reads() {
    for (lines, want) in [
        (&[("x-b", "1")][..], "-"),
        (&[("x-a", "1, 2")][..], "1, 2"),
        (&[("x-a", "1"), ("x-a", "2")][..], "1, 2|1|2|1,2"),
        (&[("x_a", "1")][..], "-|1"),
        (&[("x-a", "1"), ("x.a", "2")][..], "1|2|1, 2|1,2"),
    ] {
        assert_eq!(show(&header(&map(lines), "x-a")), want, "{lines:?}");
    }
    let cookies = map(&[("cookie", "a=1"), ("cookie", "b=2")]);
    assert_eq!(
        show(&header(&cookies, "cookie")),
        "a=1, b=2|a=1|b=2|a=1; b=2"
    );
}

#[test]
fn overrides_are_readings_of_the_method() {
    for (query, line, want) in [
        (None, ("x-a", "PUT"), "POST"),
        (None, ("x-http-method-override", "post"), "POST"),
        (None, ("x-http-method-override", "delete"), "POST|DELETE"),
        (None, ("x_http_method", "PUT, PATCH"), "POST|PUT|PATCH"),
        (None, ("x-method-override", "HEAD"), "POST|GET|HEAD"),
        (Some("a=1&%5Fmethod=put"), ("x-a", ""), "POST|PUT"),
        (Some(".method=DELETE"), ("x-http-method", ""), "POST|DELETE"),
    ] {
        assert_eq!(
            show(&methods("POST", query, &map(&[line]))),
            want,
            "{query:?} {line:?}"
        );
    }
}

#[test]
fn only_the_named_parts_of_a_path_have_other_cases() {
    for (path, named, want) in [
        ("/users/Ann/", "/users/", "/users/Ann/"),
        ("/USERS/Ann", "/users/", "/USERS/Ann|/users/Ann"),
        ("/deleteuser", "/deleteUser", "/deleteuser|/deleteUser"),
        ("/Secret/", "/secret", "/Secret/|/secret"),
        ("/db%3ADROP", ":drop", "/db%3ADROP|/db:drop|/db:DROP"),
        ("/", "/", "/"),
    ] {
        assert_eq!(show(&values::path(path, &[named])), want, "{path}");
    }
}

#[test]
fn path_variables_lose_their_parameters() {
    for (encoded, want) in [
        ("a%3Ab", "a:b"),
        ("a;x", "a;x|a"),
        ("a%3Bx", "a;x|a"),
        ("%2561", "%61|a"),
    ] {
        assert_eq!(show(&values::variable(encoded)), want, "{encoded}");
    }
}

#[test]
fn all_combinations_are_visited_also_of_parts_that_only_some_readings_ask_for() {
    let query = Some("A=1&B=2&c=3&c=4");
    let mut reading = Reading::default();
    let mut seen = BTreeSet::new();
    loop {
        let has = |name| reading.parameter(query, name).is_some();
        seen.insert(has("a").then(|| has("b")));
        if !reading.advance().unwrap() {
            break;
        }
    }
    assert_eq!(seen, BTreeSet::from([None, Some(false), Some(true)]));
    assert_eq!(reading.count(), 4, "nobody has asked for `c`");
}

#[test]
fn too_many_readings_are_an_error() {
    let query: String = (0..1_000).map(|number| format!("a={number}&")).collect();
    let mut reading = Reading::default();
    assert_eq!(
        reading.parameter(Some(&query), "a").as_deref(),
        Some(&b"0"[..])
    );
    assert!(reading.advance().unwrap_err().to_string().contains("`a`"));
}

#[test]
fn a_cookie_has_the_values_that_any_target_reads() {
    for (line, want) in [
        ("x=1; ab=2", "-"),
        ("x=1, 2; a=b+c%3D d", "b+c= d"),
        (r#"x="1"; a="2""#, "2"),
        ("a=1; a=2; A=3; %61=4", "1|2|3|4"),
        ("x=1, a=2", "-|2"),
        ("a=1 x=2", "1 x=2|1"),
        (r#"x="1; a=2; y=""#, "2|-"),
    ] {
        assert_eq!(
            show(&values::cookie(&map(&[("cookie", line)]), "a")),
            want,
            "{line}"
        );
    }
}
